#!/bin/bash
# check-tag.sh TAG: fails unless Cargo.toml, the chart and the changelog are ready for this tag.
. "$(dirname "$0")/common.sh"
[ $# = 1 ] || fail "usage: check-tag.sh TAG"

[ "$1" = "v$version" ] || fail "the tag is $1, but Cargo.toml has the version $version"
for key in version appVersion; do
  grep -qxF "$key: $version" packaging/helm/raptormq/Chart.yaml || fail "set $key to $version in Chart.yaml"
done
grep -qxE "## $version \([0-9]{4}-[0-9]{2}-[0-9]{2}\)" CHANGELOG.md ||
  fail "CHANGELOG.md needs the heading '## $version (YYYY-MM-DD)'"
