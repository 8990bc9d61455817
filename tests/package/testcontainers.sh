# shellcheck shell=bash
# Starts the image as Testcontainers' Kafka module for .NET does: with a shell that waits for a script, which the module then
# copies into the container. engine/testcontainers.sh runs the libraries of the other languages. Sourced after containers.sh.

starts_for_dotnet() {
  local script=/testcontainers.sh
  start_container 1 -e CLUSTER_ID=4L6g3nShT-eMCtK--X86sw -e KAFKA_NODE_ID=1 -e KAFKA_BROKER_ID=1 \
    -e KAFKA_PROCESS_ROLES=broker,controller -e KAFKA_CONTROLLER_QUORUM_VOTERS=1@localhost:9094 \
    -e KAFKA_LISTENERS=PLAINTEXT://:9092,BROKER://:9093,CONTROLLER://:9094 \
    -e KAFKA_LISTENER_SECURITY_PROTOCOL_MAP=BROKER:PLAINTEXT,PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT \
    -e KAFKA_INTER_BROKER_LISTENER_NAME=BROKER -e KAFKA_CONTROLLER_LISTENER_NAMES=CONTROLLER \
    -e KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR=1 -e KAFKA_OFFSETS_TOPIC_NUM_PARTITIONS=1 \
    -e KAFKA_TRANSACTION_STATE_LOG_REPLICATION_FACTOR=1 -e KAFKA_TRANSACTION_STATE_LOG_MIN_ISR=1 \
    -e KAFKA_LOG_FLUSH_INTERVAL_MESSAGES=9223372036854775807 -e KAFKA_GROUP_INITIAL_REBALANCE_DELAY_MS=0 \
    --entrypoint /bin/sh -c "while [ ! -f $script ]; do sleep 0.1; done; $script"
  printf '%s\n' '#!/bin/bash -e' 'export KAFKA_ADVERTISED_LISTENERS=PLAINTEXT://ottla-1:9092,BROKER://ottla-1:9093,' \
    'exec /etc/kafka/docker/run' | as_root_in 1 sh -ec "cat >$script.part; chmod 755 $script.part; mv $script.part $script"
  # The port must be open as soon as this is logged.
  logs 1 'Transitioning from RECOVERY to RUNNING'
  on 2 bash -c ': </dev/tcp/ottla-1/9092'
  echo hello | on 2 kcat -b ottla-1:9092 -P -t greetings
  equals hello on 2 timeout 120 kcat -b ottla-1:9092 -q -c 1 -X auto.offset.reset=earliest -G readers greetings
}

test_testcontainers() {
  check_on_new_hosts "image: Testcontainers' start for .NET" starts_for_dotnet
}
