#!/usr/bin/env bash
# Compares a cluster link with MirrorMaker 2 and prints a Markdown table. Each copies the same topics
# from one Kafka node to its own new Ottla node.
#
#   scripts/compare-link [MEGABYTES] [SECONDS] [PARTS]
#
#   catch-up   Throughput and CPU time for a backlog of MEGABYTES, uncompressed and with lz4
#   lag        The delay between the source and the mirror at 10 MB/s, for SECONDS
#   idle       Connections to the source and CPU time with 1,000 idle partitions, for SECONDS
#
# The defaults are 2000 MB, 20 seconds and all parts, which take about five minutes. PARTS is a
# regular expression. OTTLA_BIN names the binary; otherwise the script builds a release.
# SYSTEMS=link or SYSTEMS=mirrormaker runs only one, and PARTITIONS changes the idle part's count.
# SOURCE_TMPDIR puts Kafka's data on another file system than Ottla's.
# Run it on an idle machine, and compare only the ratios. docs/benchmarks/methods.md describes the method.
set -euo pipefail

# shellcheck source=scripts/lib.sh
. "$(dirname "${BASH_SOURCE[0]}")/../scripts/lib.sh"
# shellcheck source=scripts/lib/secure.sh
. "$ROOT/scripts/lib/secure.sh"
cd "$ROOT"
# Maven Central has no connect-mirror 4.4.0.
MIRRORMAKER_VERSION=4.3.1
megabytes=${1:-2000} seconds=${2:-20} partitions=${PARTITIONS:-1000} systems=${SYSTEMS:-mirrormaker link} parts=
for part in catch-up lag idle; do
  if [[ $part =~ ${3:-.} ]]; then parts+=$part,; fi
done
if [ $# -gt 3 ] || [ -z "$parts" ] ||
  ! [[ "$megabytes $seconds $partitions $systems " =~ ^([1-9][0-9]*\ ){3}((mirrormaker|link)\ )+$ ]]; then usage; fi
work=$(mktemp -d)
source_dir=$(mktemp -d -p "${SOURCE_TMPDIR:-$work}")
trap 'stop_node; stop_servers; rm -rf "$work" "$source_dir"' EXIT

# Starts a standalone Connect worker that writes to BOOTSTRAP. It stays warm between the connectors
# that LinkCopier.java creates. Sets WORKER_URL and WORKER_PID.
start_worker() {
  local port converter=org.apache.kafka.connect.converters.ByteArrayConverter
  port=$(free_port)
  WORKER_URL=http://127.0.0.1:$port
  printf '%s\n' "bootstrap.servers=$BOOTSTRAP" "listeners=$WORKER_URL" plugin.discovery=service_load \
    {key,value,header}.converter=$converter "offset.storage.file.filename=$work/offsets" >"$work/worker.properties"
  java -Xms2g -Xmx2g -XX:+UseParallelGC -Dorg.slf4j.simpleLogger.defaultLogLevel=warn -cp "$mirrormaker/*" \
    org.apache.kafka.connect.cli.ConnectStandalone "$work/worker.properties" >"$work/worker.log" 2>&1 &
  WORKER_PID=$!
  server_pids+=("$WORKER_PID")
  await_server "$WORKER_PID" "$work/worker.log" curl -fsS --noproxy '*' "$WORKER_URL/health"
}

stop_worker() {
  kill -KILL "$WORKER_PID"
  wait "$WORKER_PID" 2>/dev/null || true
  unset 'server_pids[-1]'
}

# load ARGUMENT…: runs LinkLoad.
load() {
  java -XX:+UseSerialGC -Xmn256m -cp "$work/classes:$KAFKA_LIB/*" LinkLoad \
    "$parts" "$megabytes" "$seconds" "$partitions" "$KAFKA" "$kafka_pid" "$@" ||
    { tail -n 20 "$work"/*.log "$work"/*.err >&2; return 1; }
}

mirrormaker=$CACHE/mirrormaker-$MIRRORMAKER_VERSION
need_kafka_jars || { echo 'install Java 25 or newer and Maven to run Kafka' >&2; exit 1; }
if [[ $systems == *mirrormaker* ]]; then
  maven_fetch "$mirrormaker" org.apache.kafka:connect-{mirror,runtime}:$MIRRORMAKER_VERSION org.slf4j:slf4j-simple:1.7.36
fi
apt_install curl iproute2
need_ottla
export OTTLA_BIN
javac -proc:none -cp "$KAFKA_LIB/*" -d "$work/classes" benches/load/*.java

say "writing the topics to Kafka $KAFKA_VERSION"
configure_kafka 1 "$source_dir"
read -ra command < <(kafka_command "${KAFKA_HEAP:-1g}" "$source_dir/kafka-1.properties")
"${command[@]}" >"$work/kafka.log" 2>&1 &
kafka_pid=$!
server_pids+=("$kafka_pid")
await_server "$kafka_pid" "$work/kafka.log" is_listening "${KAFKA##*:}"
load

for system in $systems; do
  say "$system"
  sync # so that this system does not pay for earlier writes
  start_node "$OTTLA_BIN" "$work/$system"
  worker=()
  if [ "$system" = mirrormaker ]; then
    start_worker
    worker=("$WORKER_URL" "$WORKER_PID")
  fi
  load "$BOOTSTRAP" "$NODE_PID" "${worker[@]}" | sed -u "s/^/$system\t/" | tee -a "$work/results"
  if [ "$system" = mirrormaker ]; then stop_worker; fi
  stop_node
  rm -rf "${work:?}/$system"
done

say "Kafka $KAFKA_VERSION to Ottla on $(nproc) cores, $megabytes MB per backlog"
awk -F '\t' -v version="$MIRRORMAKER_VERSION" '
  function cell(name, metric) { return (name, metric) in value ? value[name, metric] : "-" }
  !($2 in seen) { seen[$2]; metrics[++count] = $2 }
  { value[$1, $2] = $3 }
  END {
    print "| Measure | MirrorMaker " version " | Link | Ratio |\n|---|---:|---:|---:|"
    for (row = 1; row <= count; row++) {
      baseline = cell("mirrormaker", metrics[row]); link = cell("link", metrics[row])
      ratio = baseline + 0 > 0 && link != "-" ? sprintf("%.2f", link / baseline) : "-"
      print "| " metrics[row] " | " baseline " | " link " | " ratio " |"
    }
  }' "$work/results"
