#!/bin/bash
# The readiness checks of `cub` in Confluent's images. Each repeats until it passes, or for SECONDS.
#
#   cub kafka-ready -b HOST:PORT[,…] [-c FILE] BROKERS SECONDS
#   cub sr-ready|connect-ready|ksql-server-ready|kr-ready|control-center-ready HOST PORT SECONDS
#       [--secure] [--ignore_cert] [--username NAME] [--password PASSWORD]
#   cub listeners ADVERTISED_LISTENERS
set -euo pipefail

# shellcheck source=config/docker/lib.sh
. /usr/local/libexec/ottla/lib.sh
# The path of each service's check, and a text that its response must contain.
declare -A SERVICES=([sr-ready]=/config:compatibilityLevel [connect-ready]=/:version [ksql-server-ready]=/info:Ksql
  [kr-ready]=/topics: [control-center-ready]='/:Control Center')

usage() {
  sed -n '2,/^set /{s/^# \{0,1\}//p}' "$0" >&2
  die "$@"
}

# repeat SECONDS CHECK: gives the function CHECK the remaining seconds. It prints why it fails.
repeat() {
  local reason deadline
  [[ $1 =~ ^[0-9]{1,9}$ ]] || usage "the timeout must be a number of seconds, not '$1'"
  deadline=$((SECONDS + 10#$1))
  until reason=$("$2" $((deadline > SECONDS ? deadline - SECONDS : 1)) 2>&1); do
    if [ "$SECONDS" -ge "$deadline" ]; then
      echo "error: not ready after $1 s: ${reason:-no response}" >&2
      exit 1
    fi
    sleep 0.5
  done
}

has_brokers() {
  local table count
  table=$(timeout "$1" kafka-cluster list-endpoints "${options[@]}") || return
  count=$(grep -c unfenced <<<"$table")
  echo "the cluster has $count of ${words[0]} brokers"
  [ "$count" -ge "${words[0]}" ]
}

responds() {
  local url=$scheme://${words[0]}:${words[1]}${SERVICES[$action]%%:*} expected=${SERVICES[$action]#*:} body
  body=$(curl --fail --silent --show-error --location --max-time "$1" "${options[@]}" \
    ${user:+--user "$user:$password"} --url "$url") || return
  echo "the response of $url lacks '$expected'"
  [[ $body == *"$expected"* ]]
}

run_under_init "$@"
action=${1:-} words=() options=() scheme=http user='' password=''
shift || usage 'name a check'
if [[ $action == zk-ready || $action == kafka-ready && " $* " =~ \ (-z|--zookeeper_connect) ]]; then
  die "Ottla has no ZooKeeper; use 'cub kafka-ready -b HOST:PORT BROKERS SECONDS'"
fi
while [ $# != 0 ]; do
  if [[ $1 == --*=* ]]; then set -- "${1%%=*}" "${1#*=}" "${@:2}"; fi
  case $action:$1 in
    kafka-ready:-b | kafka-ready:--bootstrap_broker_list) options+=(--bootstrap-server "${2:-}") && shift ;;
    kafka-ready:-c | kafka-ready:--config) options+=(--command-config "${2:-}") && shift ;;
    kafka-ready:-s | kafka-ready:--security-protocol) warn "$1 has no effect; set security.protocol in the file of -c" && shift ;;
    kafka-ready:-*) usage "unknown option $1" ;;
    *:--secure) scheme=https ;;
    *:--ignore_cert) options+=(--insecure) ;;
    *:--username) user=${2:-} && shift ;;
    *:--password) password=${2:-} && shift ;;
    *-ready:-*) usage "unknown option $1" ;;
    *) words+=("$1") ;;
  esac
  shift || usage 'the last option has no value'
done

if [ "$action" = kafka-ready ]; then
  [[ ${#words[@]} = 2 && ${words[0]} =~ ^[0-9]{1,9}$ && ${options[*]} == *--bootstrap-server* ]] ||
    usage 'kafka-ready needs -b, the number of brokers and a timeout'
  repeat "${words[1]}" has_brokers
elif [[ $action == listeners && ${#words[@]} = 1 ]]; then
  sed -E 's#://(\[[^]]*\]|[^:,]*):#://0.0.0.0:#g' <<<"${words[0]}"
elif [[ -n $action && -n ${SERVICES[$action]:-} ]]; then
  [ "${#words[@]}" = 3 ] || usage "$action needs a host, a port and a timeout"
  repeat "${words[2]}" responds
elif [ "$action" = ensure-topic ]; then
  die "ensure-topic is not supported; use 'kafka-topics --create --if-not-exists' or 'ottla apply'"
else
  usage "unknown check '$action', or wrong arguments"
fi
