# shellcheck shell=bash
# Functions for the tests of the SQL server. Sourced after lib.sh, not run.

# Fetches Kafka Streams and its TopologyTestDriver into OTTLA_STREAMS_LIB.
need_streams_test_jars() {
  export OTTLA_STREAMS_LIB=$CACHE/kafka-streams-test-utils-$KAFKA_VERSION
  have_java && maven_fetch "$OTTLA_STREAMS_LIB" \
    org.apache.kafka:{kafka-streams-test-utils,kafka-streams}:"$KAFKA_VERSION" org.slf4j:slf4j-nop:1.7.36
}
