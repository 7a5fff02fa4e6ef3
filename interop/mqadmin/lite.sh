#!/usr/bin/env bash
# Like run.sh, for lite-list.txt and a running cluster with one broker.
# Usage: lite.sh ours|java|abroad|reference WORK NAMESRV BROKER. `reference` rewrites the record of Java's mqadmin on Java's servers.
# LIB is the jars of 5.5's tools. ACTION=record rewrites golden/mqadmin/expected.
set -euo pipefail
kit=$(cd "$(dirname "$0")" && pwd)
pairing=$1 work=$2
record=$kit/../../golden/mqadmin/5.5-lite.txt list=$kit/lite-list.txt
mkdir -p "$work/bin"
ln -sf "$RAPTORMQ_BIN" "$work/bin/mqadmin"
printf '%s\n' "NS=$3" "A=$4" B=127.0.0.1:21911 S=127.0.0.1:22911 "DATA=$work" "MQADMIN=$work/bin/mqadmin" > "$work/env"
if [[ $pairing = java || $pairing = reference ]]; then
  echo "MQADMIN_SERVER='java -Xmx256m -Djava.net.preferIPv4Stack=true -Djava.security.manager=allow -Duser.home=$work/cli" \
    "-Drocketmq.home.dir=$work/cli -Drocketmq.client.logRoot=$work/cli/logs" \
    "-Drmq.logback.configurationFile=rmq.tools.logback.xml'" >> "$work/env"
fi
KIT_CP="$LIB/*" "$kit/scenario.sh" "$list" "$work/env" "$work/records"
if [ "$pairing" = reference ]; then
  python3 "$kit/record.py" pack "$work/records" "$record"
else
  python3 "$kit/record.py" unpack "$work/golden" "$record"
  python3 -B "$kit/expected.py" "${ACTION:-check}" "$pairing" "$list" "$work/golden" "$work/records" "lite-$pairing"
fi
