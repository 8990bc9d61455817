#!/usr/bin/env bash
# Runs StreamsDriver against three new nodes of OTTLA_BIN, because it kills one. Started by `run`.
set -euo pipefail

# shellcheck source=scripts/lib.sh
. "$(dirname "${BASH_SOURCE[0]}")/../../scripts/lib.sh"
work=$(mktemp -d)
trap 'stop_node; rm -rf "$work"' EXIT

start_node "${OTTLA_BIN:?set OTTLA_BIN to an ottla binary}" "$work/nodes" 3
if ! REPLICATION_FACTOR=3 NODE_PIDS=$(node_pids 3) "${QUICK_JAVA[@]}" "-Djava.io.tmpdir=$work" StreamsDriver; then
  tail -n 30 "$work/nodes.err" "$work"/nodes/node-*.log
  exit 1
fi
