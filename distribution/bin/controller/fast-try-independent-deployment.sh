#!/bin/sh
# fast-try-independent-deployment.sh start|stop: runs three controllers in the background.
# Their output goes to ~/logs/rocketmqlogs/fast-try. `stop` stops only the servers that use the three files below.
cd "$(dirname "$0")/../.." || exit 1
# shellcheck source=/dev/null
. ./bin/fast-try-common.sh
conf=./conf/controller/cluster-3n-independent

start() {
  require "$conf/controller-n0.conf" "$conf/controller-n1.conf" "$conf/controller-n2.conf"
  launch mqcontroller "$conf/controller-n0.conf" "$conf/controller-n1.conf" "$conf/controller-n2.conf"
  await_leader "$conf/controller-n0.conf"
}

stop() {
  end "$conf/controller-n0.conf" "$conf/controller-n1.conf" "$conf/controller-n2.conf"
}

main "$@"
