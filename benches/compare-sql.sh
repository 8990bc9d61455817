#!/usr/bin/env bash
# Compares ottla-sql with the same topologies in Kafka Streams, on one Ottla node, and prints a Markdown
# table. It then measures memory with more keys, an ad-hoc query and pull queries.
#
#   scripts/compare-sql [RECORDS]
#
# The default is 2000000 records. OTTLA_BIN and OTTLA_SQL_BIN name the binaries; otherwise the script
# builds releases. Run it on an idle machine, and compare only the ratios. docs/benchmarks/methods.md describes
# the method.
set -euo pipefail

# shellcheck source=scripts/lib.sh
. "$(dirname "${BASH_SOURCE[0]}")/../scripts/lib.sh"
# shellcheck source=scripts/lib/sql.sh
. "$ROOT/scripts/lib/sql.sh"
cd "$ROOT"
records=${1:-2000000}
if [ $# -gt 1 ] || ! [[ $records =~ ^[1-9][0-9]{5,}$ ]]; then usage; fi

need_sql_clients
need_flights
need_streams_test_jars || { echo 'install Java 25 or newer and Maven to run Kafka Streams' >&2; exit 1; }
need_binaries ottla ottla-sql

SUITE_DIR=$(mktemp -d)
export SUITE_DIR
trap 'stop_node; rm -rf "$SUITE_DIR"' EXIT
javac -proc:none -cp "$OTTLA_STREAMS_LIB/*" -d "$SUITE_DIR" benches/sql/StreamsBenchmark.java
start_node "$OTTLA_BIN" "$SUITE_DIR/ottla" 1 --override group.initial.rebalance.delay.ms=0
say "Kafka Streams $KAFKA_VERSION and ottla-sql, on $(nproc) cores"
PYTHONPATH=tests/interop/sql:tests/interop "$PYTHON" -B benches/sql/benchmark.py "$records" ||
  { tail -n 20 "$SUITE_DIR"/*.log >&2; exit 1; }
