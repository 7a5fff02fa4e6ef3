#!/bin/bash
# package.sh TARGET [build-image.py options]: tests the binary of compile.sh, and writes its tarball, deb and rpm to
# target/artifacts. A glibc target also gets an image archive. The target must have this machine's architecture.
. "$(dirname "$0")/common.sh"
[ $# -ge 1 ] || fail "usage: package.sh TARGET [build-image.py options]"
target=$1
compiled=target/$target/dist/raptormq
binary=$work/raptormq
architecture=$(dpkg --print-architecture)

# build_packages PLATFORM REVISION
build_packages() {
  "$binary" dist "$work/raptormq-$version"
  tar -C "$work" --owner=0 --group=0 --sort=name -czf "$artifacts/raptormq-$version-linux-$1.tar.gz" "raptormq-$version"
  REVISION=$2 packaging/build-deb.sh "$binary" "$artifacts"
  REVISION=$2 packaging/build-rpm.sh "$binary" "$artifacts"
}

[ -f "$compiled" ] || fail "$compiled does not exist; run: packaging/release/compile.sh $target"
strip -o "$binary" "$compiled"
[[ $("$binary" --version) == "raptormq $version "* ]] || fail "$compiled is not version $version; compile it again"
env -C "$work" "$binary" quickstart --brief
mkdir -p "$artifacts"

if [[ $target == *-musl ]]; then
  [[ $(readelf --dynamic "$binary") != *NEEDED* ]] || fail "$compiled needs shared libraries, but must be static"
  # The filter has only the system call numbers of amd64.
  [ "$architecture" != amd64 ] || python3 -I .ci/runner/old_kernel.py env -C "$work" "$binary" quickstart --brief
  build_packages "$architecture-static" 1.static
else
  build_packages "$architecture" 1
  # GitHub links an image to the repository that its label names.
  source_url=${GITHUB_REPOSITORY:+$GITHUB_SERVER_URL/$GITHUB_REPOSITORY}
  distribution/docker/build-image.py --tag "$image:$version" --source "$source_url" "${@:2}" \
    "$binary" "$artifacts/raptormq-$version-image-$architecture.tar"
fi
