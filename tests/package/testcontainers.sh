# shellcheck shell=bash
# Starts the image as Testcontainers' Kafka modules do in KRaft mode. Each starts a shell that waits for
# a script, copies that script into the container, and waits for the node. Sourced after containers.sh.

KAFKA_IS_RUNNING='Transitioning from RECOVERY to RUNNING'
CONFLUENT=/etc/confluent/docker
ADVERTISE='export KAFKA_ADVERTISED_LISTENERS=PLAINTEXT://ottla-1:9092,BROKER://ottla-1:9093'
# The modules for Confluent's image swap the two ports.
ADVERTISE_SWAPPED='export KAFKA_ADVERTISED_LISTENERS=PLAINTEXT://ottla-1:9093,BROKER://ottla-1:9092'
SWAPPED=(-e KAFKA_BROKER_ID=1
  -e 'KAFKA_LISTENERS=PLAINTEXT://0.0.0.0:9093,BROKER://0.0.0.0:9092,CONTROLLER://0.0.0.0:9094')
EDIT_CONFIGURE="sed -i /KAFKA_ZOOKEEPER_CONNECT/d $CONFLUENT/configure
echo 'kafka-storage format --ignore-formatted -t id -c /etc/kafka/kafka.properties' >>$CONFLUENT/configure"

# start_module SCRIPT ARGUMENT…: the arguments end in a shell's `-c`. The script is standard input.
# Unlike the modules' scripts, it stops at the first command that fails.
start_module() {
  start_container 1 -e CLUSTER_ID=4L6g3nShT-eMCtK--X86sw -e KAFKA_NODE_ID=1 \
    -e KAFKA_PROCESS_ROLES=broker,controller -e KAFKA_CONTROLLER_QUORUM_VOTERS=1@localhost:9094 \
    -e KAFKA_LISTENERS=PLAINTEXT://:9092,BROKER://:9093,CONTROLLER://:9094 \
    -e KAFKA_LISTENER_SECURITY_PROTOCOL_MAP=BROKER:PLAINTEXT,PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT \
    -e KAFKA_INTER_BROKER_LISTENER_NAME=BROKER -e KAFKA_CONTROLLER_LISTENER_NAMES=CONTROLLER \
    -e KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR=1 -e KAFKA_OFFSETS_TOPIC_NUM_PARTITIONS=1 \
    -e KAFKA_TRANSACTION_STATE_LOG_REPLICATION_FACTOR=1 -e KAFKA_TRANSACTION_STATE_LOG_MIN_ISR=1 \
    -e KAFKA_LOG_FLUSH_INTERVAL_MESSAGES=9223372036854775807 -e KAFKA_GROUP_INITIAL_REBALANCE_DELAY_MS=0 \
    "${@:2}" "while [ ! -f $1 ]; do sleep 0.1; done; $1"
  sed '1i #!/bin/bash -e' | as_root_in 1 sh -ec "cat >$1.part; chmod 755 $1.part; mv $1.part $1"
}

# serves_after TEXT PORT: the port must be open as soon as the text is logged.
serves_after() {
  logs 1 "$1"
  on 2 bash -c ": </dev/tcp/ottla-1/$2"
  echo hello | on 2 kcat -b "ottla-1:$2" -P -t greetings
  equals hello on 2 timeout 120 kcat -b "ottla-1:$2" -q -c 1 -X auto.offset.reset=earliest -G readers greetings
}

starts_for_java() {
  start_module /tmp/testcontainers_start.sh sh -c <<<"$ADVERTISE; /etc/kafka/docker/run"
  serves_after "$KAFKA_IS_RUNNING" 9092
}

starts_for_dotnet() {
  start_module /testcontainers.sh -e KAFKA_BROKER_ID=1 --entrypoint /bin/sh -c \
    <<<"$ADVERTISE,; exec /etc/kafka/docker/run"
  serves_after "$KAFKA_IS_RUNNING" 9092
}

starts_for_go() {
  start_module /usr/sbin/testcontainers_start.sh "${SWAPPED[@]}" \
    -e KAFKA_REST_BOOTSTRAP_SERVERS=PLAINTEXT://0.0.0.0:9093 --entrypoint sh -c <<<"source $CONFLUENT/bash-config
      $ADVERTISE_SWAPPED; $EDIT_CONFIGURE; echo >$CONFLUENT/ensure; $CONFLUENT/configure; $CONFLUENT/launch"
  serves_after "$KAFKA_IS_RUNNING" 9093
}

starts_for_python() {
  start_module /tc-start.sh "${SWAPPED[@]}" sh -c <<<"$EDIT_CONFIGURE
    export KAFKA_ADVERTISED_LISTENERS=PLAINTEXT://ottla-1:9093,BROKER://\$(hostname -i):9092
    . $CONFLUENT/bash-config; $CONFLUENT/configure; $CONFLUENT/launch"
  serves_after 'Kafka Server started' 9093
}

starts_for_node() {
  start_module /testcontainers_start.sh "${SWAPPED[@]}" -e KAFKA_CONFLUENT_SUPPORT_METRICS_ENABLE=false \
    --entrypoint sh -c <<<"$ADVERTISE_SWAPPED; $CONFLUENT/run"
  serves_after '^ready: ' 9093
}

test_testcontainers() {
  local language
  for language in java dotnet go python node; do
    check_on_new_hosts "image: Testcontainers' start for $language" "starts_for_$language"
  done
}
