#!/bin/sh
# fast-try.sh start|stop: runs a name server with a controller, and two brokers, in the background. Their output goes to
# ~/logs/rocketmqlogs/fast-try. `stop` stops only the servers that use the files in conf/controller/quick-start.
cd "$(dirname "$0")/../.." || exit 1
# shellcheck source=/dev/null
. ./bin/fast-try-common.sh
conf=./conf/controller/quick-start

start() {
  require "$conf/broker-n0.conf" "$conf/broker-n1.conf" "$conf/namesrv.conf"
  # The controller's data belongs with the brokers' stores. RocketMQ's file would share it with the other two scripts.
  option=-Duser.home=$(dirname "$(value storePathRootDir "$conf/broker-n0.conf")")
  [ -z "$(value controllerStorePath "$conf/namesrv.conf")" ] || option=
  launch "mqnamesrv $option" "$conf/namesrv.conf"
  # RocketMQ's guide expects n0 to be the first master, and finds its process with `grep java`.
  broker='mqbroker -Djava.replaced.by=raptormq'
  launch "$broker" "$conf/broker-n0.conf"
  await "master is elected" '^#MasterEpoch.[1-9]' getSyncStateSet \
    -a "$(value controllerAddr "$conf/broker-n0.conf")" -b "$(value brokerName "$conf/broker-n0.conf")"
  launch "$broker" "$conf/broker-n1.conf"
  await_master "$conf/broker-n0.conf"
}

stop() {
  end "$conf/broker-n0.conf" "$conf/broker-n1.conf"
  end "$conf/namesrv.conf"
}

main "$@"
