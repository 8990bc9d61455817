#!/usr/bin/env bash
# Measures failover as standard clients see it, first with Ottla and then with Apache Kafka. Uses
# three nodes, replication factor 3, min.insync.replicas=2, and idempotent librdkafka and Java
# producers with default settings at a steady rate. Afterwards it checks that every acknowledged
# record is in the log exactly once and in order.
#
#   scripts/failover [--kill | --stop | --rolling] [--only ottla|kafka] [--backoff MS] [ROUNDS]
#
#   --kill      kill the partition leader with SIGKILL, ROUNDS times (default: 5)
#   --stop      the same with SIGTERM (controlled shutdown)
#   --rolling   restart every node in turn under producers and consumer groups, ROUNDS times
#               (default: 1); no client may see an error
#   --only      test only one of the two systems
#   --backoff   the clients' retry.backoff.ms (default: 100); at 1, the remaining gap is the cluster's
#
# Without a mode, runs --kill and --stop. A round takes about 15 s, because librdkafka waits up to
# 10 s before it reconnects to a failed node. Set OTTLA_BIN to use a prebuilt binary.
#
# Example: scripts/failover --kill --only ottla 3
set -euo pipefail

# shellcheck source=scripts/lib.sh
. "$(dirname "${BASH_SOURCE[0]}")/../scripts/lib.sh"
cd "$ROOT"
nodes=3 modes=(kill stop) systems=(ottla kafka) rounds=
while [ $# -gt 0 ]; do
  case $1 in
  --kill | --stop | --rolling) modes=("${1#--}") ;;
  --only) systems=("${2:?ottla or kafka}"); shift ;;
  --backoff) export RETRY_BACKOFF_MS=${2:?milliseconds}; shift ;;
  [1-9]*) rounds=$1 ;;
  *) usage ;;
  esac
  shift
done
work=$(mktemp -d)
runner=
# It ends the nodes that it started.
stop_runner() {
  if [ -z "$runner" ]; then return; fi
  kill "$runner" 2>/dev/null || true
  wait "$runner" || true
}
trap 'stop_runner; stop_node; rm -rf "$work"' EXIT

need_python_clients || { echo 'install Python to run the librdkafka client' >&2; exit 1; }
need_kafka_jars || { echo 'install Java and Maven to run Kafka and its client' >&2; exit 1; }
need_ottla

status=0
for mode in "${modes[@]}"; do
  for system in "${systems[@]}"; do
    case $system in ottla | kafka) ;; *) echo "unknown system $system; use ottla or kafka" >&2; exit 2 ;; esac
    dir=$work/$mode-$system
    mkdir "$dir"
    configure_cluster "$system" "$nodes" "$dir"
    count=${rounds:-5}
    if [ "$mode" = rolling ]; then count=${rounds:-1}; fi
    say "$system: $mode, $count rounds"
    "$PYTHON" benches/failover/run.py "$system" "$mode" "$count" "$BOOTSTRAP" "$dir/log" \
      "$work/results-$mode" "${NODE_COMMANDS[@]}" &
    runner=$!
    if ! wait "$runner"; then
      status=1
      echo "FAIL $system: $mode" >&2
      tail -n 5 "$dir/log" >&2
    fi
    runner=
    rm -rf "$dir"
  done
done
for mode in "${modes[@]}"; do
  say "$mode"
  # The heading once, above the lines of all systems.
  awk '!seen[$0]++' "$work/results-$mode"
done
[ "$status" = 0 ]
