#!/usr/bin/env bash
# Compares ottla-connect with Debezium on Kafka Connect and prints a Markdown table. Each captures the
# same PostgreSQL tables into one Ottla node, with exactly-once delivery.
#
#   scripts/compare-connect [ROWS]
#
# It measures the start time and idle memory, snapshots of ROWS / 10 and of ROWS rows, and a backlog of
# ROWS inserts. The default is 1000000 rows, which takes about three minutes. OTTLA_BIN and
# OTTLA_CONNECT_BIN name the binaries; otherwise the script builds releases. SYSTEMS=ottla or
# SYSTEMS=debezium runs only one, and SCHEMAS=true adds the schema to each JSON record.
# SOURCE=mysql or SOURCE=mariadb captures that server's tables instead.
# SYSTEMS=sink instead prints the rate of the JDBC sink in OTTLA_CONNECT_BIN, to compare two binaries.
# SYSTEMS=search prints that of the Elasticsearch sink with OpenSearch, and the share of a core that the worker uses.
# SYSTEMS=iceberg compares the Iceberg sink with Apache's; use 10000000 rows.
# SYSTEMS=mirror measures COMMITS (60) commits of UPDATES (300000) updates to a mirrored table with ROWS rows,
# and then the fastest of SCANS (3) full scans.
# BROKER=kafka keeps the topics in Apache Kafka. The node is then only the Schema Registry.
# Run it on an idle machine, and compare only the ratios. docs/benchmarks/methods.md describes the method.
set -euo pipefail

# shellcheck source=scripts/lib.sh
. "$(dirname "${BASH_SOURCE[0]}")/../scripts/lib.sh"
# shellcheck source=scripts/lib/secure.sh
. "$ROOT/scripts/lib/secure.sh"
# shellcheck source=scripts/lib/connect.sh
. "$ROOT/scripts/lib/connect.sh"
# shellcheck source=scripts/lib/iceberg.sh
. "$ROOT/scripts/lib/iceberg.sh"
cd "$ROOT"
rows=${1:-1000000}
read -ra systems <<<"${SYSTEMS:-debezium ottla}"
if [ $# -gt 1 ] || ! [[ "$rows ${systems[*]} " =~ ^[1-9][0-9]{2,}\ (sink\ |search\ |iceberg\ |mirror\ |((debezium|ottla)\ )+)$ ]]; then usage; fi
if ! [[ ${SOURCE:=postgres} =~ ^(postgres|mysql|mariadb)$ ]]; then usage; fi
if ! [[ ${BROKER:=ottla} =~ ^(ottla|kafka)$ ]]; then usage; fi

need_postgres
need_connect_clients
if [[ ${systems[*]} == *debezium* ]]; then
  need_kafka_connect || { echo 'install Java 25 or newer and Maven to run Debezium' >&2; exit 1; }
fi
if [[ ${systems[*]} =~ ottla|sink|search|iceberg|mirror ]]; then need_binaries ottla ottla-connect; else need_ottla; fi

SUITE_DIR=$(mktemp -d)
export SUITE_DIR SOURCE
trap 'stop_servers; stop_iceberg_catalog; stop_s3; stop_opensearch; stop_postgres; stop_mysql; stop_node; rm -rf "$SUITE_DIR"' EXIT
start_postgres "$SUITE_DIR/postgres" "max_wal_size = '8GB'" 'autovacuum = off'
if [ "$SOURCE" != postgres ]; then
  need_mysql "$SOURCE" || { echo "cannot install $SOURCE; MySQL needs micromamba" >&2; exit 1; }
  start_mysql "$SOURCE" "$SUITE_DIR/$SOURCE" --innodb-buffer-pool-size=1G
fi
start_node "$OTTLA_BIN" "$SUITE_DIR/ottla"
if [ "$BROKER" = kafka ]; then
  need_kafka_jars
  start_plaintext_kafka "$SUITE_DIR"
fi
if [ "${systems[*]}" = search ]; then
  need_opensearch
  launch_opensearch "$SUITE_DIR/opensearch" -Xms2g -Xmx2g
  await_opensearch
elif [[ ${systems[*]} =~ iceberg|mirror ]]; then
  export AWS_EC2_METADATA_DISABLED=true
  need_seaweedfs
  need_iceberg_sink
  start_s3 "$SUITE_DIR/s3"
  start_iceberg_catalog "$SUITE_DIR/catalog"
elif [ "${systems[*]}" != sink ]; then
  say "Debezium $DEBEZIUM_VERSION on Kafka Connect $KAFKA_VERSION and ottla-connect, on $(nproc) cores"
fi
benchmark=benchmark
if [ "${systems[*]}" = mirror ]; then benchmark=benchmark_mirror; fi
PYTHONPATH=tests/interop/connect:tests/interop "$PYTHON" -B "benches/connect/$benchmark.py" "$rows" "${systems[@]}" ||
  { tail -n 20 "$SUITE_DIR"/worker-*.log >&2; exit 1; }
