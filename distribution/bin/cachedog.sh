#!/bin/sh
# cachedog.sh [MEGABYTES]: drops the page cache whenever available memory falls below this many MiB (default 1024).
# Requires root. Runs until it is stopped.
set -eu
minimum=${1:-1024}
case $minimum in *[!0-9]*) echo "usage: cachedog.sh [MEGABYTES]" >&2; exit 1 ;; esac
here=$(dirname "$(readlink -f "$0")")
while :; do
  available=$(awk '/^MemAvailable:/ { print int($2 / 1024) }' /proc/meminfo)
  if [ "$available" -lt "$minimum" ]; then
    echo "$(date '+%F %T') $available MiB are available"
    sh "$here/cleancache.sh"
  fi
  sleep 10
done
