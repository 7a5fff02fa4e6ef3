#!/bin/sh
# Builds the image and starts a name server and a broker in containers, for clients on this machine. Their data and
# their configuration files are in the volumes rmqnamesrv and rmqbroker.
set -eu
home=$(cd "$(dirname "$0")/.." && pwd)
docker build -f "$home/docker/Dockerfile" -t raptormq "$home"

# start NAME DIRECTORY SCRIPT SAMPLE KEYS: the first start copies the sample into the volume, and sets KEYS to loopback.
# shellcheck disable=SC2016 # the container's shell expands these
start() {
  docker run -d --name "$1" --stop-timeout 60 --network host -e NAMESRV_ADDR=127.0.0.1:9876 -v "$1:$2" raptormq sh -c '
    [ -f "$1" ] || { cat "$2" && printf "%s=127.0.0.1\n" $3; } > "$1"
    exec sh "$0" -c "$1"' "$3" "$2/raptormq.conf" "../conf/$4" "$5"
}
start rmqnamesrv /home/rocketmq/namesrv mqnamesrv namesrv.conf bindAddress
start rmqbroker /home/rocketmq/store mqbroker broker.conf 'bindAddress brokerIP1 brokerIP2'
