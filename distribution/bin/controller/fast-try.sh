#!/bin/sh
# fast-try.sh start|stop: runs a name server with a controller, and two brokers, in the background. Their output goes to
# ~/logs/rocketmqlogs/fast-try. `stop` stops only the servers that use the files in conf/controller/quick-start.
cd "$(dirname "$0")/../.." || exit 1
# shellcheck source=/dev/null
. ./bin/fast-try-common.sh
conf=./conf/controller/quick-start

start() {
  require "$conf/broker-n0.conf" "$conf/broker-n1.conf" "$conf/namesrv.conf"
  launch mqnamesrv "$conf/namesrv.conf"
  launch mqbroker "$conf/broker-n0.conf" "$conf/broker-n1.conf"
  await_master "$conf/broker-n0.conf"
}

stop() {
  end "$conf/broker-n0.conf" "$conf/broker-n1.conf"
  end "$conf/namesrv.conf"
}

main "$@"
