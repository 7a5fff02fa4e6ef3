#!/bin/sh
# Starts a rocketmq-operator pod. Its environment variables determine the role, and its volumes are under /root.
set -eu
cd "$(dirname "$0")"
home=/home/rocketmq
# As the first line of a file, this tells the server that it cannot save a change there.
generated="# Generated at each start from rocketmq-operator's resources"
for volume in /root/logs ${BROKER_NAME:+/root/store} ${controllerDLegerPeers:+/root/store}; do
  [ -w "$volume" ] || { echo "user $(id -u) cannot write to $volume; set securityContext.fsGroup: $(id -g)" >&2; exit 1; }
done
if [ -n "${controllerDLegerPeers:-}" ]; then
  # The operator lists the pod controller-0 under the id controller0.
  printf '%s\n' "$generated" "controllerDLegerGroup=$controllerDLegerGroup" "controllerDLegerPeers=$controllerDLegerPeers" \
    "controllerDLegerSelfId=$(echo "$MY_POD_NAME" | tr -d -)" "controllerStorePath=${controllerStorePath:-/root/store}" \
    > "$home/controller.conf"
  exec sh mqcontroller -Duser.home=/root -c "$home/controller.conf"
fi
if [ -z "${BROKER_NAME:-}" ]; then
  printf '%s\n' "$generated" "kvConfigPath=$home/namesrv/kvConfig.json" > "$home/namesrv.conf"
  exec sh mqnamesrv -Duser.home=/root -c "$home/namesrv.conf"
fi

own() {
  printf '%s\n' "$generated" "brokerClusterName=$BROKER_CLUSTER_NAME" "brokerName=$BROKER_NAME" "brokerId=$BROKER_ID"
  [ "$BROKER_ID" = 0 ] || echo brokerRole=SLAVE
  [ -z "${POD_IP:-}" ] || echo "brokerIP1=$POD_IP"
  [ "${enableControllerMode:-}" != true ] || printf '%s\n' enableControllerMode=true "controllerAddr=${controllerAddr:-}"
}
# The pod's own keys, followed by the other keys of the common file.
own | awk -F '[ \t]*=' 'NR == FNR { own[$1] } NR == FNR || !($1 in own)' - /root/rocketmq/broker/conf/broker-common.conf \
  > "$home/broker.conf"

# A hook copies topics and then groups into a broker that is added to a cluster. It runs concurrently with this script and
# relies on the seconds that a JVM takes to start.
for _ in $(seq "${OPERATOR_HOOK_WAIT_SECONDS:-10}"); do
  [ ! -d /root/store/commitlog ] || break
  # One more second, as the hook may still be writing it.
  [ ! -s /root/store/config/subscriptionGroup.json ] || { sleep 1; break; }
  sleep 1
done
exec sh mqbroker -Duser.home=/root -n "$NAMESRV_ADDR" -c "$home/broker.conf"
