#!/bin/bash
# assemble.sh: adds the chart and SHA256SUMS to the files of all targets in target/artifacts.
. "$(dirname "$0")/common.sh"
[ -d "$artifacts" ] || fail "$artifacts does not exist; run package.sh first"

# The published chart defaults to the published image.
chart=$work/raptormq
cp -R packaging/helm/raptormq "$chart"
cp LICENSE NOTICE "$chart"
sed -i -E "s#^(  (repository|defaultImage):) raptormq\$#\1 $image#" "$chart/values.yaml" "$chart/Chart.yaml"
helm package "$chart" --destination "$work"
mv "$work/raptormq-$version.tgz" "$artifacts/raptormq-$version-chart.tgz"

cd "$artifacts" || exit
# GitHub would replace the tilde of a pre-release's packages, and their names would no longer match the list.
for file in raptormq*; do
  [[ $file != *~* ]] || mv "$file" "${file//\~/.}"
done
sha256sum raptormq* > SHA256SUMS
