#!/bin/sh
# install-files.sh BINARY ROOT: installs the files of the deb and rpm packages under ROOT.
set -eu
umask 022
[ $# = 2 ] || { echo "usage: install-files.sh BINARY ROOT" >&2; exit 2; }
binary=$(realpath -e "$1")
root=$(realpath -m "$2")
cd "$(dirname "$0")/.."

install -D -s --strip-program="${STRIP:-strip}" "$binary" "$root/usr/bin/raptormq"
install -D -t "$root/usr/lib/raptormq/bin" distribution/bin/mq* distribution/bin/*.sh
install -D -t "$root/usr/lib/raptormq/benchmark" distribution/benchmark/*
ln -s /etc/raptormq "$root/usr/lib/raptormq/conf"
for file in broker.conf namesrv.conf rmq-proxy.json console.properties; do
  install -D -m 644 -t "$root/etc/raptormq" "distribution/conf/$file"
done
install -D -m 644 -t "$root/usr/lib/systemd/system" packaging/systemd/*
install -D -m 644 packaging/sysusers.conf "$root/usr/lib/sysusers.d/raptormq.conf"
install -D -m 644 packaging/tmpfiles.conf "$root/usr/lib/tmpfiles.d/raptormq.conf"
# Samples, not conffiles: dpkg would stop an upgrade to ask about a file of the same name that the administrator has
# created, and two of them contain well-known passwords.
install -D -m 644 distribution/conf/controller/controller-standalone.conf "$root/usr/share/raptormq/conf/controller.conf"
install -D -m 644 -t "$root/usr/share/raptormq/conf" distribution/conf/tools.yml distribution/conf/plain_acl.yml
install -D -m 644 -t "$root/usr/share/raptormq/monitoring" distribution/monitoring/*

# The binary generates the manual page and the completions.
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
"${HOST_BINARY:-$binary}" dist "$work" > /dev/null ||
  { echo "install-files.sh: for a foreign architecture, set HOST_BINARY to the absolute path of a native raptormq" >&2; exit 2; }
gzip -9n "$work/share/man/man1/mqadmin.1"
# Debian's zsh reads this directory, and Fedora's reads site-functions.
cp -R "$work/share/zsh/site-functions" "$work/share/zsh/vendor-completions"
cp -R "$work/share" "$root/usr"

doc=$root/usr/share/doc/raptormq
(cd docs && find . -name '*.md' -exec sh -ec 'for page; do install -D -m 644 "$page" "$0/$page"; done' "$doc" {} +)
cat NOTICE LICENSE > "$doc/copyright"
# Not under /usr/share/doc, which minimal systems configure their package manager to skip.
install -D -m 644 -t "$root/usr/share/licenses/raptormq" LICENSE NOTICE THIRD-PARTY-LICENSES
