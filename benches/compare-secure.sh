#!/usr/bin/env bash
# Measures the cost of security on one node, with librdkafka as the client, and prints tables.
#
#   scripts/compare-secure [SECONDS_PER_RUN] [ROUNDS] [PARTS]
#
#   acls     Produce throughput with 100,000 ACLs, against no authorizer
#   tls      Throughput and broker CPU over SASL_SSL, against Apache Kafka
#   quotas   The rates that a producer and a consumer reach under a quota, on Ottla and Kafka
#
# The defaults are 5 seconds, 3 rounds and all parts, which take about five minutes. PARTS is a
# regular expression. A quota is measured for six times SECONDS_PER_RUN. ACL_COUNT changes the
# number of ACLs. Run it on an idle machine, and compare only the ratios.
set -euo pipefail

# shellcheck source=scripts/lib.sh
. "$(dirname "${BASH_SOURCE[0]}")/../scripts/lib.sh"
# shellcheck source=scripts/lib/secure.sh
. "$ROOT/scripts/lib/secure.sh"
cd "$ROOT"
seconds=${1:-5} rounds=${2:-3} parts=${3:-.}
if ! [[ $seconds =~ ^[1-9][0-9]*$ && $rounds =~ ^[1-9][0-9]*$ && "acls tls quotas" =~ $parts ]]; then usage; fi
work=$(mktemp -d)
trap 'stop_servers; rm -rf "$work"' EXIT
QUOTA=$((4 << 20))
export KAFKA_HEAP=2g PASSWORD=user-$RANDOM-$RANDOM

need_kafka_jars || { echo 'install Java and Maven to run Kafka' >&2; exit 1; }
need_python_clients || { echo 'install Python to run the librdkafka client' >&2; exit 1; }
apt_install openssl curl
need_ottla

# start NAME ottla|kafka PROTOCOL [SETTING…]: starts a node and adds it to `nodes`.
start() {
  local address listener=listener.name.client
  address=127.0.0.1:$(free_port)
  start_secured "$2" "$work/$1" < <(printf '%s\n' "${@:4}" "listeners=CLIENT://$address" \
    "listener.security.protocol.map=CLIENT:$3" sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-512 \
    "$listener.plain.sasl.jaas.config=$LOGIN_MODULES.plain.PlainLoginModule required \
user_app=\"$PASSWORD\" user_limited=\"$PASSWORD\";" \
    "$listener.scram-sha-512.sasl.jaas.config=$LOGIN_MODULES.scram.ScramLoginModule required;" \
    log.segment.delete.delay.ms=0)
  nodes+=("$1,$SERVER_PID,$address")
}

measure() {
  "$PYTHON" -B benches/compare_secure.py --seconds "$seconds" --rounds "$rounds" "$@" "${nodes[@]}"
}

if [[ acls =~ $parts ]]; then
  say "${ACL_COUNT:-100000} ACLs, SASL_PLAINTEXT"
  nodes=()
  start no-authorizer ottla SASL_PLAINTEXT
  start authorizer ottla SASL_PLAINTEXT "$AUTHORIZER"
  measure --acls "${ACL_COUNT:-100000}" acls
  stop_servers
fi
if ! [[ tls =~ $parts || quotas =~ $parts ]]; then exit 0; fi

create_ca "$work" ca
issue_certificate "$work" ca node
nodes=()
for system in kafka ottla; do
  start $system $system SASL_SSL ssl.keystore.type=PEM "ssl.keystore.location=$work/node.pem"
done
if [[ tls =~ $parts ]]; then
  say "SASL_SSL, Kafka $KAFKA_VERSION and Ottla"
  measure --ca "$work/ca.crt" tls
fi
if [[ quotas =~ $parts ]]; then
  say 'quotas'
  {
    printf '%s\n' security.protocol=SASL_SSL ssl.truststore.type=PEM "ssl.truststore.location=$work/ca.crt"
    scram_properties "$SUPERUSER" "$SUPERUSER_PASSWORD"
  } >"$work/client.properties"
  for node in "${nodes[@]}"; do
    kafka_tool org.apache.kafka.tools.ConfigCommand --bootstrap-server "${node##*,}" \
      --command-config "$work/client.properties" --alter --user limited \
      --add-config "producer_byte_rate=$QUOTA,consumer_byte_rate=$QUOTA" >/dev/null
  done
  measure --ca "$work/ca.crt" --quota $QUOTA quotas
fi
