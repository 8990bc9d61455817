# Three nodes on one machine, without TLS or authentication for clients. See docs/install/docker.md.
#
#   docker compose -f config/docker/compose.yaml up --build --wait
#
# Clients on the host use 127.0.0.1:9092. Containers on this network use ottla-1:9092.
name: ottla

x-container: &container
  image: ottla:local
  pull_policy: never
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-node: &node
  <<: *container
  depends_on:
    secret:
      condition: service_completed_successfully
  # Unlike on-failure, this also starts the nodes after a restart of the engine or the machine.
  restart: unless-stopped
  # Docker's default of 10 s can interrupt a controlled shutdown.
  stop_grace_period: 3m
  healthcheck:
    # A node opens its Kafka listeners once it has joined the cluster.
    test: [CMD, ottla, topic, list, --timeout, 4s]
    interval: 5s
    timeout: 5s
    start_period: 1m

x-settings: &settings
  OTTLA_SEEDS: ottla-1:9192,ottla-2:9192,ottla-3:9192
  OTTLA_BOOTSTRAP_VOTERS: 1,2,3
  OTTLA_QUORUM_VOTERS_TARGET: 3
  OTTLA_CLUSTER_SECRET_FILE: /etc/ottla/cluster.secret
  OTTLA_LISTENERS: PLAINTEXT://:9092,HOST://:19092
  OTTLA_LISTENER_SECURITY_PROTOCOL_MAP: PLAINTEXT:PLAINTEXT,HOST:PLAINTEXT

services:
  # Generates the cluster secret on the first start.
  secret:
    <<: *container
    build:
      context: ../..
      dockerfile: config/docker/Dockerfile
    network_mode: none
    entrypoint: [sh, -c]
    command: ["test -e /etc/ottla/cluster.secret || ottla cert secret --file /etc/ottla/cluster.secret"]
    volumes: ["secret:/etc/ottla"]

  ottla-1:
    <<: *node
    hostname: ottla-1
    environment:
      <<: *settings
      OTTLA_NODE_ID: 1
      OTTLA_ADVERTISED_LISTENERS: PLAINTEXT://ottla-1:9092,HOST://127.0.0.1:9092
    ports: ["127.0.0.1:9092:19092"]
    volumes: ["data-1:/var/lib/ottla", "secret:/etc/ottla:ro"]

  ottla-2:
    <<: *node
    hostname: ottla-2
    environment:
      <<: *settings
      OTTLA_NODE_ID: 2
      OTTLA_ADVERTISED_LISTENERS: PLAINTEXT://ottla-2:9092,HOST://127.0.0.1:9093
    ports: ["127.0.0.1:9093:19092"]
    volumes: ["data-2:/var/lib/ottla", "secret:/etc/ottla:ro"]

  ottla-3:
    <<: *node
    hostname: ottla-3
    environment:
      <<: *settings
      OTTLA_NODE_ID: 3
      OTTLA_ADVERTISED_LISTENERS: PLAINTEXT://ottla-3:9092,HOST://127.0.0.1:9094
    ports: ["127.0.0.1:9094:19092"]
    volumes: ["data-3:/var/lib/ottla", "secret:/etc/ottla:ro"]

volumes:
  secret:
  data-1:
  data-2:
  data-3:
