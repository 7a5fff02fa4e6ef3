# shellcheck shell=sh
# The functions of the fast-try scripts, which source this file from the installation directory and define `start` and
# `stop`. A server is named by its configuration file, or by `namesrv` if it is a name server without one.
home=$(pwd -P)
output=$HOME/logs/rocketmqlogs/fast-try

# running SERVER: prints its PID, even if it was restarted by hand.
running() {
  if [ "$1" = namesrv ]; then
    grep -lszxF "RAPTORMQ_FAST_TRY=$home" /proc/[0-9]*/environ | cut -d/ -f3
    return
  fi
  pattern="(^|/)${1##*/}\$"
  grep -lszE "$pattern" /proc/[0-9]*/cmdline | cut -d/ -f3 | while read -r pid; do
    grep -qszE '(^|/)(mq)?(broker|namesrv|controller)$' "/proc/$pid/cmdline" || continue
    file=$(grep -szE "$pattern" "/proc/$pid/cmdline" | tr -d '\0')
    case $file in /*) ;; *) file=/proc/$pid/cwd/$file ;; esac
    [ "$(readlink -f "$file")" != "$(readlink -f "$1")" ] || echo "$pid"
  done
}

# require FILE...: exits unless all of them exist.
require() {
  for file; do
    [ -f "$file" ] || { echo "Make sure the $(echo "$*" | sed 's/ /, /g') exists"; exit 1; }
  done
}

# launch 'SCRIPT [OPTION]' SERVER...: starts those that are not running. Prints each one's boot lines, or its output if
# it exits.
# shellcheck disable=SC2086 # the option is a word of its own
launch() {
  command=bin/$1
  shift
  mkdir -p "$output" || exit 1
  for server; do
    name=$(basename "$server" .conf)
    name=${name#broker-}
    log=$output/$name.log
    names="$names $name"
    [ -z "$(running "$server")" ] || { echo "$name is already running."; continue; }
    : > "$log"
    if [ "$server" = namesrv ]; then
      nohup env "RAPTORMQ_FAST_TRY=$home" sh $command < /dev/null >> "$log" 2>&1 &
    else
      nohup sh $command -c "$server" < /dev/null >> "$log" 2>&1 &
    fi
    until grep 'boot success' "$log"; do
      kill -0 $! 2> /dev/null || { cat "$log" >&2; has_failed=true; break; }
      sleep 0.1
    done
  done
}

# await WHAT PATTERN ARGUMENT...: waits up to 15 s for mqadmin to print PATTERN, because the next step in the guides
# needs it, and otherwise prints the servers' warnings and makes the script fail. Exits after an earlier failure.
await() {
  [ -z "$has_failed" ] || exit 1
  what=$1 pattern=$2
  shift 2
  for _ in $(seq 75); do
    sh bin/mqadmin "$@" 2> /dev/null | grep -q "$pattern" && return
    sleep 0.2
  done
  has_failed=true
  echo "No $what yet; see the logs in $output." >&2
  for name in $names; do
    sed -n "s/^warning:/$name:/p" "$output/$name.log" >&2
  done
}

# value KEY FILE: prints the key's value.
value() {
  sed -n "s/^$1 *= *//p" "$2"
}

# await_master FILE: waits for a master at the name servers of a broker's file.
await_master() {
  await "master is registered" 'true$' clusterList -n "$(value namesrvAddr "$1")"
}

# await_leader FILE: waits for a leader among the controllers of a controller's file.
await_leader() {
  controllers=$(value controllerDLegerPeers "$1" | sed -E 's/(^|;)[^-;]*-/\1/g')
  await "leader is elected" '^#ControllerLeaderAddress.*:' getControllerMetaData -a "$controllers"
}

# end SERVER...: sends SIGTERM, and SIGKILL to those still running after 8 s.
end() {
  tenths=0
  while pids=$(for server; do running "$server"; done) && [ -n "$pids" ]; do
    # shellcheck disable=SC2086 # one argument per process
    case $tenths in
      0) kill $pids ;;
      20 | 40 | 60) echo "Waiting to kill ..." ;;
      80) kill -9 $pids || exit 1 ;;
    esac
    tenths=$((tenths + 1))
    sleep 0.1
  done
}

# main ARGUMENT...: runs `start` or `stop`.
main() {
  has_failed='' names=''
  case ${1:-} in
    start) start ;;
    stop) stop ;;
    *) echo "Usage: sh $0 start|stop"; exit 1 ;;
  esac
  [ -z "$has_failed" ]
}
