#!/usr/bin/env bash
# Compares an mqadmin's output with what Java's printed on a Java cluster (golden/mqadmin). Prints PASS or FAIL for each line.
# Usage: run.sh ours|java|java4|abroad|record4 WORK NAMESRV_PORT BROKER_A_PORT BROKER_B_PORT SLAVE_PORT
# ours, java (5.3.3) and java4 (4.9.8) use a running cluster. abroad (our mqadmin) and record4 (rewrites the record of 4.9.8)
# start a Java cluster. LIB and LIB4 are the jars of 5.3.3 and 4.9.8. ACTION=record rewrites golden/mqadmin/expected.
set -euo pipefail
kit=$(cd "$(dirname "$0")" && pwd)
pairing=$1 work=$2 namesrv=$3 a=$4 b=$5 slave=$6 lib=$LIB lib4=$LIB4
record=$kit/../../golden/mqadmin/5.3.3.txt
mkdir -p "$work/bin"

if [[ $pairing = abroad || $pairing = record4 ]]; then
  trap '"$kit/java-cluster.sh" down "$work/java"' EXIT
  JAVA_HEAP=${JAVA_HEAP:-256m} "$kit/java-cluster.sh" up "$work/java" "$namesrv" "$a" "$b" "$slave"
fi

# Of unimplemented commands, run only the help and missing-option lines.
# Static topics and cold reads have their own jobs, `static_topics` and `cold_reads`.
# Users and policies are compared with golden/access instead, on a broker that enforces them.
absent='addBroker|removeBroker|updateStaticTopic|remappingStaticTopic|exportMetadataInRocksDB'
absent+='|\w+ColdData\w+|\w+User|\w+Acl|rocksDBConfigToJson|checkRocksdbCqWriteProgress'
grep -vP "^($absent)/(?!\d+-(help|missing)\b)" "$kit/list.txt" > "$work/list"
# Skipped for Java's mqadmin: option errors, which reach no server, and commands that never exit, which each need a JVM.
for_java='^_main/|/[0-9]+-(help|missing)|^[^|]* t=|^getConsumerStatus/'
# The commands that 4.9.8 lacks, or that run until they are stopped.
absent4='updateTopicList|updateSubGroupList|setConsumeMode|resetMasterFlushOffset|export\w+|haStatus|clusterRT|startMonitoring'
absent4+='|setCommitLogReadAheadMode|dumpCompactionLog|getBrokerEpoch|getControllerMetaData'
# Long listings of settings and stack traces, which differ throughout.
long4='^(getBrokerConfig/0[123]|consumerStatus/10)-'
opens=()
for package in java.nio sun.nio.ch java.lang java.util jdk.internal.ref; do
  opens+=("--add-opens=java.base/$package=ALL-UNNAMED")
done
jvm="java -Xmx256m -XX:TieredStopAtLevel=1 -Djava.security.manager=allow -Djava.net.preferIPv4Stack=true ${opens[*]} \
--add-exports=java.base/jdk.internal.ref=ALL-UNNAMED -Duser.home=$work/cli -Drocketmq.home.dir=$work/cli \
-Drocketmq.client.logRoot=$work/cli/logs -Drmq.logback.configurationFile=rmq.tools.logback.xml"
data=$work
case $pairing in
  ours | abroad)
    ln -sf "$RAPTORMQ_BIN" "$work/bin/mqadmin"
    settings="MQADMIN=$work/bin/mqadmin"
    [ "$pairing" = ours ] || data=$work/java
    ;;
  java)
    grep -vE "$for_java" "$work/list" > "$work/list.java"
    mv "$work/list.java" "$work/list"
    settings="MQADMIN=\"env DIR=$work LIB=$lib $kit/java-mqadmin.sh\"
MQADMIN_SERVER=\"$jvm\""
    ;;
  java4 | record4)
    # 4.9.8 has no topic attributes. Remove the option, so that the topics that later lines need are still created.
    grep -vE "$for_java|^($absent4)/|$long4" "$work/list" | sed -E 's/ -a \+message\.type=\w+//' > "$work/list.java"
    mv "$work/list.java" "$work/list"
    # Run many calls in one JVM, as for 5.3.3. The field with the commands has another name in 4.9.8.
    mkdir -p "$work/classes" "$work/cli/conf"
    sed 's/"SUB_COMMANDS"/"subCommandList"/' "$kit/InProcess.java" > "$work/classes/InProcess.java"
    javac -nowarn -d "$work/classes" -cp "$lib4/*" "$work/classes/InProcess.java"
    printf '#!/bin/sh\nexec %s -cp "%s:%s/*" InProcess\n' "$jvm" "$work/classes" "$lib4" > "$work/bin/tools"
    chmod +x "$work/bin/tools"
    echo '<configuration><root level="OFF"/></configuration>' > "$work/cli/conf/logback_tools.xml"
    settings="MQADMIN=\"env DIR=$work LIB=$lib4 $kit/java-mqadmin.sh\"
MQADMIN_SERVER=$work/bin/tools"
    record=${record%/*}/4.9.8.txt
    ;;
esac
cat > "$work/env" <<ENV
NS=127.0.0.1:$namesrv
A=127.0.0.1:$a
B=127.0.0.1:$b
S=127.0.0.1:$slave
DATA=$data
$settings
ENV
if [ "$pairing" = record4 ]; then
  # The exit status is not meaningful.
  KIT_CP="$lib/*" "$kit/scenario.sh" "$work/list" "$work/env" "$work/records" || true
  python3 "$kit/mask.py" record "$work/records"
  python3 "$kit/record.py" pack "$work/records" "$record"
  exit
fi
python3 "$kit/record.py" unpack "$work/golden" "$record"
KIT_CP="$lib/*" "$kit/scenario.sh" "$work/list" "$work/env" "$work/records"
python3 -B "$kit/expected.py" "${ACTION:-check}" "$pairing" "$work/list" "$work/golden" "$work/records"
