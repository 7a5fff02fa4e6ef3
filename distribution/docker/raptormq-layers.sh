#!/bin/sh
# raptormq-layers.sh BINARY DIR: creates the layers DIR/program and DIR/home. DIR/system must come from system-layer.sh.
set -eu
umask 022
fail() { echo "$*" >&2; exit 2; }
[ $# = 2 ] || fail "usage: raptormq-layers.sh BINARY DIR"
source=$(cd "$(dirname "$0")/.." && pwd)
binary=$1 system=$2/system program=$2/program home=$2/home

elf_machine() { od -An -j18 -N2 -tx1 "$1"; }
[ "$(elf_machine "$binary")" = "$(elf_machine "$system/usr/bin/bash")" ] ||
  fail "$binary is not built for the image's architecture"
mkdir -p "$program/usr/bin" "$program/usr/local/bin"
"${STRIP:-strip}" -o "$program/usr/bin/raptormq" "$binary" ||
  fail "cannot strip $binary; for a foreign architecture, install binutils-multiarch or set STRIP"
chmod 755 "$program/usr/bin/raptormq"
if [ "$(elf_machine "$binary")" = "$(elf_machine /bin/sh)" ]; then
  "$system"/usr/lib/ld-linux-* --library-path "$system/usr/lib" "$program/usr/bin/raptormq" --version > /dev/null ||
    fail "$binary does not run with the image's C library; build it for musl, or on an older system"
fi
install "$source/docker/image/java" "$program/usr/local/bin"
ln -s java "$program/usr/local/bin/javac"
# An installation has the licenses in its top directory; the repository has them above distribution/.
licenses=$source
[ -f "$licenses/LICENSE" ] || licenses=$source/..
for file in LICENSE NOTICE THIRD-PARTY-LICENSES; do
  install -D -m 644 "$licenses/$file" "$program/usr/share/licenses/raptormq/$file"
done

release=rocketmq-5.3.3
# A named volume takes its owner from the directory that it is mounted on.
mkdir -p "$home/$release" "$home/logs" "$home/store" "$home/namesrv" "$home/DLedgerController" "$home/jRaftController"
tar -C "$source" --exclude='bin/raptormq*' -c benchmark bin conf | tar -C "$home/$release" -x
install "$source"/docker/image/*.sh "$home/$release/bin"
chmod -R u=rwX,go=rX "$home"
ln -s /usr/bin/raptormq "$home/$release/bin"
ln -s "$release/bin" "$release/conf" "$home"
# Existing deployments mount broker.conf at a path that contains the version of their previous image.
early='4.2.0 4.3.0 4.3.1 4.3.2 4.4.0'
for other in $early 4.5.0 4.5.1 4.5.2 4.6.0 4.6.1 4.7.0 4.7.1 4.8.0 4.9.0 4.9.1 4.9.2 4.9.3 4.9.4 4.9.5 4.9.6 4.9.7 4.9.8 \
  5.0.0 5.1.0 5.1.1 5.1.2 5.1.3 5.1.4 5.2.0 5.3.0 5.3.1 5.3.2 5.3.4 5.4.0 5.5.0 5.5.1; do
  ln -s "$release" "$home/rocketmq-$other"
done
# The images of those releases were installed in /opt.
mkdir -p "$program/opt"
for other in $early; do
  ln -s "../home/rocketmq/$release" "$program/opt/rocketmq-$other"
done
