#!/bin/sh
# fast-try-namesrv-plugin.sh start|stop: runs three name servers, each with a controller, in the background.
# Their output goes to ~/logs/rocketmqlogs/fast-try. `stop` stops only the servers that use the three files below.
cd "$(dirname "$0")/../.." || exit 1
# shellcheck source=/dev/null
. ./bin/fast-try-common.sh
conf=./conf/controller/cluster-3n-namesrv-plugin

start() {
  require "$conf/namesrv-n0.conf" "$conf/namesrv-n1.conf" "$conf/namesrv-n2.conf"
  launch mqnamesrv "$conf/namesrv-n0.conf" "$conf/namesrv-n1.conf" "$conf/namesrv-n2.conf"
  await_leader "$conf/namesrv-n0.conf"
}

stop() {
  end "$conf/namesrv-n0.conf" "$conf/namesrv-n1.conf" "$conf/namesrv-n2.conf"
}

main "$@"
