#!/bin/bash
# install-tools.sh: installs the Debian packages that compile.sh and package.sh need besides rustup and a C compiler.
. "$(dirname "$0")/common.sh"

apt-get update -qq
DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends binutils dpkg-dev musl-tools python3 rpm
