# shellcheck shell=bash
# Functions for the tests of the SQL server. Sourced after lib.sh, not run.

# Fetches Kafka Streams and its TopologyTestDriver into OTTLA_STREAMS_LIB.
need_streams_test_jars() {
  export OTTLA_STREAMS_LIB=$CACHE/kafka-streams-test-utils-$KAFKA_VERSION
  need_java && maven_fetch "$OTTLA_STREAMS_LIB" \
    org.apache.kafka:{kafka-streams-test-utils,kafka-streams}:"$KAFKA_VERSION" org.slf4j:slf4j-nop:1.7.36
}

# Installs ksqlDB's Python and Node.js clients and DuckDB, and sets PYTHON and NODE_PATH.
need_sql_clients() {
  local npm=$CACHE/sql-npm
  pip_install "$CACHE/sql-venv" "${PYTHON_CLIENTS[@]}" duckdb==2.0.1 ksqldb==1.0.1 && need_node || return 1
  export NODE_PATH=$npm/node_modules
  [ -d "$NODE_PATH/ksqldb-client" ] ||
    npm install --silent --no-audit --no-fund --no-save --prefix "$npm" ksqldb-client@1.0.5
}
