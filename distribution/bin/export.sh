#!/bin/sh
# Exports a cluster's configuration, topics, groups and statistics to DIR/rocketmq-metadata-export.json. Prompts for the
# name servers, the cluster and the directory. If a broker cannot be read, the script fails, and leaves that file as it is.
here=$(cd "$(dirname "$(readlink -f "$0")")" && pwd)

names=
while [ -z "$names" ]; do
  printf 'Enter name server address list:'
  read -r names || exit 1
done
cluster=
while [ -z "$cluster" ]; do
  printf 'Choose a cluster to export:'
  read -r cluster || exit 1
done
printf 'Enter file path to export [default /tmp/rocketmq/export]:'
read -r directory
directory=${directory:-/tmp/rocketmq/export}
mkdir -p "$directory" || exit 1

# Files from an earlier run must not end up in this export.
rm -f "$directory/configs.json" "$directory/metadata.json" "$directory/metrics.json"
for what in Metrics Configs Metadata; do
  sh "$here/mqadmin" "export$what" -c "$cluster" -n "$names" -f "$directory" || exit 1
done

{
  printf '{"configs": ' && cat "$directory/configs.json" &&
    printf ',\n"metadata": ' && cat "$directory/metadata.json" &&
    printf ',\n"metrics": ' && cat "$directory/metrics.json" && echo '}'
} > "$directory/rocketmq-metadata-export.json" || exit 1
echo "[INFO] The RocketMQ metadata has been exported to the file:$directory/rocketmq-metadata-export.json"
