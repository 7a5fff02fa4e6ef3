#!/bin/sh
# build-rpm.sh [BINARY [DIR [rpmbuild options]]]: builds the RPM package of a raptormq binary in DIR.
# The defaults are target/dist/raptormq, from `cargo build --profile dist`, and target/rpm. REVISION defaults to 1.
set -eu
checkout=$(cd "$(dirname "$0")/.." && pwd)
binary=$(realpath -m "${1:-$checkout/target/dist/raptormq}")
out=$(realpath -m "${2:-$checkout/target/rpm}")
shift $(($# < 2 ? $# : 2))
[ -f "$binary" ] || { echo "build-rpm.sh: $binary does not exist; run: cargo build --profile dist" >&2; exit 2; }
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# In an RPM version, a tilde marks a pre-release.
version=$(sed -n 's/^version = "\(.*\)"/\1/p' "$checkout/Cargo.toml" | tr - '~')
# The payload is gzip, because some systems default to zstd, which CentOS 7 cannot unpack.
rpmbuild -bb --quiet -D "_topdir $work" -D "_rpmdir $out" -D '_rpmfilename %%{NAME}-%%{VERSION}-%%{RELEASE}.%%{ARCH}.rpm' \
  -D "checkout $checkout" -D "binary $binary" -D "raptormq_version $version" -D "revision ${REVISION:-1}" \
  -D '_binary_payload w9.gzdio' "$@" "$checkout/packaging/raptormq.spec"
