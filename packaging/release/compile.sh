#!/bin/bash
# compile.sh TARGET: builds target/TARGET/dist/raptormq with the pinned toolchain.
. "$(dirname "$0")/common.sh"
[ $# = 1 ] || fail "usage: compile.sh TARGET"

# In a job's container, Git rejects the checkout because another user owns it.
commit=${GITHUB_SHA:-$(git rev-parse HEAD)}
rustup toolchain install "$toolchain" --no-self-update --profile minimal --target "$1"
RAPTORMQ_COMMIT=${commit:0:12} cargo "+$toolchain" build --profile dist --locked --target "$1"
