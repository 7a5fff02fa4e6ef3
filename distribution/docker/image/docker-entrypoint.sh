#!/bin/sh
# Starts the role named by the first argument or NODE_ROLE. Any other program is run unchanged.
# A first word that is no program, such as `quickstart`, is a command of raptormq.
here=$(dirname "$(readlink -f "$0")")
case ${1:--} in -*) [ -z "${NODE_ROLE:-}" ] || set -- "$NODE_ROLE" "$@" ;; esac
case ${1:-} in
  nameserver) shift; exec sh "$here/run.sh" namesrv "$@" ;;
  standalone) shift; exec sh "$here/run.sh" standalone --in-container "$@" ;;
  namesrv | broker | proxy | controller | console) exec sh "$here/run.sh" "$@" ;;
  --version | -V | help | --help | -h) exec raptormq "$@" ;;
  */*) exec "$@" ;;
  [!-]*)
    if ! command -v "$1" > /dev/null && raptormq help "$1" > /dev/null 2>&1; then
      exec raptormq "$@"
    fi
    exec "$@"
    ;;
esac
# rocketmq-operator passes no command, and mounts this directory in each of its pods.
[ ! -d /root/logs ] || exec sh "$here/operator-start.sh"
echo "Specify a role (standalone, nameserver, controller, broker, proxy, console) or a command, such as:" \
  "sh mqbroker -n HOST:9876" >&2
exit 2
