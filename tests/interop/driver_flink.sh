#!/usr/bin/env bash
# Prepares three new nodes of OTTLA_BIN for FlinkDriver, which starts and kills them. Started by `run`.
set -euo pipefail

# shellcheck source=scripts/lib.sh
. "$(dirname "${BASH_SOURCE[0]}")/../../scripts/lib.sh"
: "${OTTLA_BIN:?set OTTLA_BIN to an ottla binary}"
work=$(mktemp -d)
trap 'stop_node; rm -rf "$work"' EXIT

configure_cluster ottla 3 "$work"
commands=$(printf '%s\n' "${NODE_COMMANDS[@]}")
if ! env REPLICATION_FACTOR=3 "NODE_COMMANDS=$commands" "${QUICK_JAVA[@]}" -Xmx1g "-Djava.io.tmpdir=$work" FlinkDriver; then
  tail -n 30 "$work"/node-*.log
  exit 1
fi
