#!/bin/bash
# start.sh ROLE: completes the role's configuration with the pod's identity and the secrets, and starts the server.
# The result is written to a volume in memory. No secret appears in a command line: printf is a shell builtin.
set -euo pipefail
umask 027
# Process 1 ignores a signal for which it has no handler.
trap 'exit 0' TERM
role=$1
conf=$ROCKETMQ_HOME/conf
declare -A settings=()

fail() { echo "start.sh: $*" >&2; exit 1; }

# Prints a file of a Secret without its final line break.
read_secret() {
  local value
  value=$(< "$1")
  value=${value%$'\r'}
  [[ -n $value && $value != *[[:cntrl:]]* ]] || fail "the Secret's key ${1##*/} must be one line of text, and not empty"
  printf %s "$value"
}

json_string() {
  local text=${1//\\/\\\\}
  printf '"%s"' "${text//\"/\\\"}"
}

credentials() { printf '{"accessKey":%s,"secretKey":%s}' "$(json_string "$1")" "$(json_string "$2")"; }

# Only the secrets that this role needs are mounted.
declare -A secrets=() others=()
shopt -s nullglob
for file in /etc/raptormq/auth/*; do secrets[${file##*/}]=$(read_secret "$file"); done
for file in /etc/raptormq/also-accept/*; do others[${file##*/}]=$(read_secret "$file"); done
admin=$(credentials "$ADMIN_USER" "${secrets[admin-password]:-}")
server=$(credentials "$SERVER_USER" "${secrets[server-password]:-}")
# A controller signs with the first entry.
writers=$server,$admin

# also_accept KEY USER OTHER_USER: during a rotation, adds the other Secret's credentials to the writers.
also_accept() {
  [[ -n ${others[$1]:-} ]] || return 0
  if [[ $2 != "$3" ]]; then
    writers+=,$(credentials "$3" "${others[$1]}")
  elif [[ ${others[$1]} != "${secrets[$1]}" ]]; then
    fail "the two Secrets differ in $1, but the user $2 can have only one password; name another user in auth.alsoAccept"
  fi
}
also_accept server-password "$SERVER_USER" "${OTHER_SERVER_USER:-}"
also_accept admin-password "$ADMIN_USER" "${OTHER_ADMIN_USER:-}"

mkdir -p "$conf"
case $role in
  namesrv)
    settings[namesrvWriteCredentials]="[$writers]"
    ;;
  controller)
    settings[controllerDLegerSelfId]=n${POD_NAME##*-}
    settings[controllerWriteCredentials]="[$writers]"
    ;;
  broker)
    # Not the pod's DNS name, which caches would resolve to its previous address after a restart.
    settings[brokerIP1]=$POD_IP
    settings[brokerIP2]=$POD_IP
    settings[haSharedSecret]=${secrets[replication-secret]}
    [[ -z ${others[replication-secret]:-} ]] || settings[haAlternateSharedSecret]=${others[replication-secret]}
    settings[innerClientAuthenticationCredentials]=$server
    settings[initAuthenticationUser]="{\"username\":\"$ADMIN_USER\",\"password\":$(json_string "${secrets[admin-password]}")}"
    # For `kubectl exec POD -- mqadmin`. JSON is valid YAML.
    printf '%s\n' "$admin" > "$conf/tools.yml"
    ;;
  proxy)
    settings[innerClientAuthenticationCredentials]=$server
    ;;
  console)
    settings[rocketmq.config.accessKey]=$ADMIN_USER
    settings[rocketmq.config.secretKey]=${secrets[admin-password]}
    printf '%s\n' "${secrets[console-password]}" | raptormq console --data-dir /data/console --add-user admin --role admin
    ;;
esac
# Probes and Services connect to the pod's address, which may be IPv6.
[[ $POD_IP == *:* ]] && wildcard=:: || wildcard=0.0.0.0
case $role in
  controller | broker | proxy) settings[metricsPromExporterHost]=$wildcard ;;
  console) grep -qiE '^server[._-]?address=' /etc/raptormq/config/console.properties || settings[server.address]=$wildcard ;;
esac

# set_default KEY VALUE: sets a key that the role's `config` lacks.
set_default() { grep -qsE "^ *\"?$1(=|\":)" /etc/raptormq/config/{"$role".properties,proxy.json} || settings[$1]=$2; }
tls=/etc/raptormq/server-tls
if [[ -e $tls/ca.crt ]]; then
  set_default tls.client.trustCertPath $tls/ca.crt
  if [[ $role == console ]]; then
    set_default rocketmq.config.useTLS true
  else
    set_default tls.enable true
    set_default tls.server.certPath $tls/tls.crt
    set_default tls.server.keyPath $tls/tls.key
  fi
  [[ $role != broker ]] || set_default haTlsMode enforcing
fi

for file in /etc/raptormq/config-secret/*; do settings[${file##*/}]=$(read_secret "$file"); done

if [[ $role == proxy ]]; then
  {
    echo '{'
    for key in "${!settings[@]}"; do printf '  "%s": %s,\n' "$key" "$(json_string "${settings[$key]}")"; done
    tail -n +2 /etc/raptormq/config/proxy.json
  } > "$conf/proxy.json"
  exec raptormq proxy -pc "$conf/proxy.json"
fi
{
  # This line tells the server that it cannot save a change here.
  echo "# Generated at each start from the Helm chart's values"
  # A Secret may override a default, and a repeated key would get a warning.
  while IFS= read -r line || [[ -n $line ]]; do
    [[ $line == ?*=* && -n ${settings[${line%%=*}]:-} ]] || printf '%s\n' "$line"
  done < "/etc/raptormq/config/$role.properties"
  for key in "${!settings[@]}"; do printf '%s=%s\n' "$key" "${settings[$key]//\\/\\\\}"; done
} > "$conf/$role.properties"
if grep -qsxF "$POD_NAME" /etc/raptormq/config/maintenance-pods; then
  echo "The broker is stopped for maintenance. To start it, remove $POD_NAME from broker.maintenancePods and delete the pod."
  # For the probes. The list may change while the pod runs.
  : > "$ROCKETMQ_HOME/maintenance"
  # Bash runs the trap only between commands.
  while true; do sleep 1; done
fi
rm -f "$ROCKETMQ_HOME/maintenance"
exec raptormq "$role" -c "$conf/$role.properties"
