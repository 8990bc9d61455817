#!/usr/bin/env bash
# Runs FlinkSqlDriver against a secured and a plain node of OTTLA_BIN. They are new, because the manual's
# example has fixed names. Started by `run`.
set -euo pipefail

# shellcheck source=scripts/lib.sh
. "$(dirname "${BASH_SOURCE[0]}")/../../scripts/lib.sh"
OTTLA_BIN=$(realpath "${OTTLA_BIN:?set OTTLA_BIN to an ottla binary}")
work=$(mktemp -d) secure_pid=''
trap 'stop_node; NODE_PID=$secure_pid; stop_node; rm -rf "$work"' EXIT

start_node "$OTTLA_BIN" "$work/secure" 1 --secure
secure_pid=$NODE_PID
start_node "$OTTLA_BIN" "$work/plain"
if ! PAGE=$ROOT/docs/sql/flink.md SECURE_DIR=$work/secure "${QUICK_JAVA[@]}" -Xmx1g "-Djava.io.tmpdir=$work" FlinkSqlDriver; then
  tail -n 30 "$work"/{secure,plain}.err
  exit 1
fi
