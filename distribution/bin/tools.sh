#!/bin/sh
# tools.sh CLASS [options]: runs the equivalent of a RocketMQ class.
#
# Add system properties for mqadmin and the example classes as plain lines like the one below.
# The binary reads these lines at each start; it does not evaluate conditions or commands.
#   JAVA_OPT="${JAVA_OPT} -Duser.timezone=Asia/Shanghai"
RAPTORMQ_START_SCRIPT=$(readlink -f "$0")
export RAPTORMQ_START_SCRIPT
exec sh "$(dirname "$RAPTORMQ_START_SCRIPT")/run.sh" "$@"
