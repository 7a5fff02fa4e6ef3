#!/bin/sh
# fast-try.sh start|stop: runs a name server and the three brokers of conf/dledger in the background. Their output goes
# to ~/logs/rocketmqlogs/fast-try. `stop` stops that name server and the brokers that use those three files.
cd "$(dirname "$0")/../.." || exit 1
# shellcheck source=/dev/null
. ./bin/fast-try-common.sh
conf=./conf/dledger

start() {
  require "$conf/broker-n0.conf" "$conf/broker-n1.conf" "$conf/broker-n2.conf"
  launch mqnamesrv namesrv
  launch mqbroker "$conf/broker-n0.conf" "$conf/broker-n1.conf" "$conf/broker-n2.conf"
  await_master "$conf/broker-n0.conf"
}

stop() {
  end "$conf/broker-n0.conf" "$conf/broker-n1.conf" "$conf/broker-n2.conf"
  end namesrv
}

main "$@"
