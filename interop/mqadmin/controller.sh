#!/usr/bin/env bash
# Like run.sh, for controller-list.txt. It starts a name server, a controller and two brokers, ours or Java's, from the same files.
# Usage: controller.sh ours|java|abroad|reference WORK. `reference` rewrites the record of Java's mqadmin on Java's servers.
# LIB is the jars of 5.3.3. ACTION=record rewrites golden/mqadmin/expected.
set -euo pipefail
kit=$(cd "$(dirname "$0")" && pwd)
pairing=$1 work=$2
record=$kit/../../golden/mqadmin/5.3.3-controller.txt list=$kit/controller-list.txt
namesrv=127.0.0.1:29876 controller=127.0.0.1:29878
jvm=(java -Xmx384m -XX:TieredStopAtLevel=1 -Djava.net.preferIPv4Stack=true --add-exports=java.base/jdk.internal.ref=ALL-UNNAMED)
for package in java.nio sun.nio.ch java.lang java.util jdk.internal.ref; do
  jvm+=("--add-opens=java.base/$package=ALL-UNNAMED")
done
mkdir -p "$work/bin"
ln -sf "$RAPTORMQ_BIN" "$work/bin/mqadmin"
servers=()
trap 'kill -9 "${servers[@]}"; wait 2> /dev/null' EXIT

serve() { # directory, role, lines of its file
  local home=$work/$1 role=$2 command
  shift 2
  mkdir -p "$home"
  printf '%s\n' "$@" > "$home/server.conf"
  case $pairing in
    ours | java) command=("$RAPTORMQ_BIN" "$role") ;;
    *) command=("${jvm[@]}" "-Drmq.logback.configurationFile=rmq.$role.logback.xml" -cp "$LIB/*" "-Duser.home=$home"
      "org.apache.rocketmq.$role.${role^}Startup") ;;
  esac
  : > "$home/out"
  HOME=$home ROCKETMQ_HOME=$home "${command[@]}" -c "$home/server.conf" >> "$home/out" 2>&1 &
  servers+=($!)
  until grep -q 'boot success' "$home/out"; do
    kill -0 $! || { cat "$home/out"; exit 1; }
    sleep 0.1
  done
}

# The long timeouts keep a busy machine from causing an election.
broker() { # directory, port
  serve "$1" broker brokerName=broker-a brokerIP1=127.0.0.1 brokerIP2=127.0.0.1 "listenPort=$2" "namesrvAddr=$namesrv" \
    enableControllerMode=true "controllerAddr=$controller" brokerId=-1 brokerRole=SLAVE allAckInSyncStateSet=true \
    controllerHeartBeatTimeoutMills=60000 haMaxTimeSlaveNotCatchup=60000 mappedFileSizeCommitLog=67108864 \
    maxHashSlotNum=50000 maxIndexNum=200000 diskMaxUsedSpaceRatio=95 timerFlushIntervalMs=60000
}

serve ns namesrv "listenPort=${namesrv#*:}"
serve ctrl controller controllerDLegerGroup=group1 "controllerDLegerPeers=n0-$controller" controllerDLegerSelfId=n0
broker a 20911
until [[ $("$work/bin/mqadmin" clusterList -n $namesrv 2>&1) =~ broker-a\ +0 ]]; do sleep 0.2; done
broker s 22911

printf '%s\n' NS=$namesrv CTRL=$controller A=127.0.0.1:20911 B=127.0.0.1:21911 S=127.0.0.1:22911 "DATA=$work" \
  "MQADMIN=$work/bin/mqadmin" > "$work/env"
if [[ $pairing = java || $pairing = reference ]]; then
  echo "MQADMIN_SERVER='${jvm[*]} -Djava.security.manager=allow -Duser.home=$work/cli -Drocketmq.home.dir=$work/cli" \
    "-Drocketmq.client.logRoot=$work/cli/logs -Drmq.logback.configurationFile=rmq.tools.logback.xml'" >> "$work/env"
fi
KIT_CP="$LIB/*" "$kit/scenario.sh" "$list" "$work/env" "$work/records"
if [ "$pairing" = reference ]; then
  python3 "$kit/record.py" pack "$work/records" "$record"
else
  python3 "$kit/record.py" unpack "$work/golden" "$record"
  python3 -B "$kit/expected.py" "${ACTION:-check}" "$pairing" "$list" "$work/golden" "$work/records" "controller-$pairing"
fi
