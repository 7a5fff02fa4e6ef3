#!/bin/sh
# runclass.sh [--background] CLASS [options]: runs one of RocketMQ's benchmark programs. With --background, the script
# returns after 2 s. If the program ends before that, for example because it cannot start, the script has its status.
[ $# -ge 1 ] || { echo "USAGE: $0 classname opts"; exit 1; }
run=$(dirname "$(readlink -f "$0")")/../bin/run.sh
[ "$1" = --background ] || exec sh "$run" "$@"

shift
sh "$run" "$@" &
program=$!
for _ in $(seq 20); do
  sleep 0.1
  kill -0 "$program" 2> /dev/null || { wait "$program"; exit; }
done
