#!/usr/bin/env bash
# Benchmarks the transaction and group coordinators of Ottla and Apache Kafka on this machine. Each
# system runs alone, on three nodes with its default settings, under the same Java load:
#
#   - read-process-write transactions of one record, with 1 and with 16 producers;
#   - one KIP-848 group with two partitions per member, which another member joins and leaves.
#
#   scripts/compare-coordinators [SECONDS_PER_RUN] [MEMBERS] [JOINS]
#
# The defaults are 12 seconds, 1000 members and 3 joins. OTTLA_BIN names the binary; otherwise the
# script builds a release. SYSTEMS=ottla or SYSTEMS=kafka runs only one system.
set -euo pipefail

# shellcheck source=scripts/lib.sh
. "$(dirname "${BASH_SOURCE[0]}")/../scripts/lib.sh"
cd "$ROOT"
seconds=${1:-12} members=${2:-1000} joins=${3:-3} systems=${SYSTEMS:-kafka ottla}
if [ $# -gt 3 ] || ! [[ "$seconds $members $joins $systems " =~ ^([1-9][0-9]*\ ){3}((kafka|ottla)\ )+$ ]]; then usage; fi
work=$(mktemp -d)
pids=()
stop_cluster() {
  if [ "${#pids[@]}" = 0 ]; then return; fi
  kill -KILL "${pids[@]}" 2>/dev/null || true
  wait "${pids[@]}" 2>/dev/null || true
  pids=()
}
trap 'stop_node; stop_cluster; rm -rf "$work"' EXIT

# start_cluster SYSTEM: sets BOOTSTRAP, and `pids` in the order of the node ids.
start_cluster() {
  local node command
  mkdir "$work/$1"
  KAFKA_HEAP=2g configure_cluster "$1" 3 "$work/$1"
  for node in 1 2 3; do
    read -ra command <<<"${NODE_COMMANDS[node - 1]}"
    "${command[@]}" >"$work/$1/node-$node.log" 2>&1 &
    pids+=($!)
  done
}

need_kafka_jars || { echo 'install Java 25 or newer and Maven to run Kafka' >&2; exit 1; }
if [[ $systems == *ottla* ]]; then need_ottla; fi
javac -proc:none -cp "$KAFKA_LIB/*" -d "$work/classes" benches/load/*.java

for system in $systems; do
  say "$system: runs of $seconds s, $members members, $joins joins"
  start_cluster "$system"
  java -XX:+UseSerialGC -cp "$work/classes:$KAFKA_LIB/*" CoordinatorLoad \
    "$BOOTSTRAP" "$seconds" "$members" "$joins" "${pids[@]}" | sed -u "s/^/$system\t/" | tee -a "$work/results" ||
    { tail -n 20 "$work/$system"/node-*.log >&2; exit 1; }
  stop_cluster
  rm -rf "${work:?}/$system"
  sync # so that the next system does not pay for these writes
done

say "Kafka $KAFKA_VERSION and Ottla, three nodes each"
awk -F '\t' '
  function cell(system_name, metric) { return (system_name, metric) in value ? value[system_name, metric] : "-" }
  !($2 in seen) { seen[$2]; metrics[++count] = $2 }
  { value[$1, $2] = $3 }
  END {
    printf "%-56s %10s %10s %7s\n", "", "Kafka", "Ottla", "ratio"
    for (row = 1; row <= count; row++) {
      kafka = cell("kafka", metrics[row]); ottla = cell("ottla", metrics[row])
      ratio = kafka + 0 > 0 && ottla != "-" ? sprintf("%.2f", ottla / kafka) : "-"
      printf "%-56s %10s %10s %7s\n", metrics[row], kafka, ottla, ratio
    }
  }' "$work/results"
