#!/bin/sh
# Tunes the kernel for brokers and prints each setting. Requires root; `os.sh -n` only prints. The settings last until the
# next boot: put them in /etc/sysctl.d to make them permanent.
# RocketMQ's script also sets the following, which this one leaves out:
# - vm.drop_caches=1, which empties the page cache once. Use cleancache.sh for that.
# - vm.dirty_writeback_centisecs of one hour, which increases the data lost in a power failure.
# - Unlimited memlock, which RocketMQ needs because it locks memory.
# - The I/O scheduler, for which current kernels choose a good default.
set -eu
dry=${1:-}
case $dry in '' | -n) ;; *) echo "usage: os.sh [-n]" >&2; exit 1 ;; esac
put() { # key value why
  echo "$1 = $2    # $3"
  [ "$dry" = -n ] || echo "$2" > "/proc/sys/$(echo "$1" | tr . /)"
}
put vm.overcommit_memory 1 "never reject a memory reservation"
put vm.zone_reclaim_mode 0 "use the memory of other NUMA nodes before reclaiming page cache"
put vm.max_map_count 655360 "each log file that is read needs a mapping"
put vm.swappiness 1 "do not swap the process out in favor of the page cache"
put vm.page-cluster 3 "pages to swap in at once, as a power of two"
put vm.dirty_background_ratio 50 "the broker flushes by itself, so the kernel need not start writeback early"
put vm.dirty_ratio 50 "do not throttle writers before that threshold"
put net.core.somaxconn 4096 "length of the accept queue"
limits=/etc/security/limits.d/raptormq.conf
echo "nofile 655350 in $limits, for new sessions"
if [ "$dry" != -n ] && [ -d /etc/security/limits.d ]; then
  printf '* soft nofile 655350\n* hard nofile 655350\n' > "$limits"
fi
