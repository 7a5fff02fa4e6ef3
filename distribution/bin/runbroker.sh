#!/bin/sh
# runbroker.sh CLASS [options]: runs the equivalent of a RocketMQ class.
# There is no heap to size: if a guide tells you to edit -Xms, -Xmx or -Xmn here, skip that step.
#
# Add system properties for brokers as plain lines like the one below.
# The binary reads these lines at each start; it does not evaluate conditions or commands.
#   JAVA_OPT="${JAVA_OPT} -Duser.timezone=Asia/Shanghai"
RAPTORMQ_START_SCRIPT=$(readlink -f "$0")
export RAPTORMQ_START_SCRIPT
exec sh "$(dirname "$RAPTORMQ_START_SCRIPT")/run.sh" "$@"
