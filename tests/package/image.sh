# shellcheck shell=bash
# Checks of the container image. Sourced after containers.sh.

: "${work:?}"

# skopeo reads archives with the library that Podman uses, and verifies the digests.
has_both_formats() {
  skopeo --insecure-policy copy --quiet "oci-archive:$ARCHIVE:$IMAGE_NAME" "dir:$work/copy"
  skopeo --insecure-policy copy --quiet "docker-archive:$ARCHIVE:$IMAGE_NAME" "dir:$work/copy"
  rm -r "$work/copy"
  (cd "${ARCHIVE%/*}" && sha256sum --check SHA256SUMS)
  equals '10001:10001 /var/lib/ottla /var/lib/ottla' image '"\(.User) \(.WorkingDir) \(.Volumes | keys[])"'
  equals '8083/tcp 8088/tcp 9092/tcp 9192/udp 9644/tcp' image '.ExposedPorts | keys | join(" ")'
}

does_not_describe_this_machine() {
  cd "$BUNDLE/rootfs" || return
  equals '' cat etc/{hostname,hosts,resolv.conf}
  equals '' find var/lib/apt/lists var/cache/apt var/log etc/apt/auth.conf.d -type f
  equals http://deb.debian.org sort -u <(grep -rhoE '[a-z+]+://[^/" ]+' etc/apt)
  test -s etc/ssl/certs/ca-certificates.crt
}

serves_without_variables() {
  start_container 1 -v data:/var/lib/ottla
  logs 1
  logs 1 'one-node cluster'
  on 2 kcat -b ottla-1:9092 -L -m 60 | has 'broker 1 at localhost:9092'
  on 2 curl -fsS http://ottla-1:9644/readyz
  on 2 curl -fsS http://ottla-1:9644/metrics | has '^ottla_'
  fails_with 404 on 2 curl -fsS http://ottla-1:9644/console/
  equals 'ottla 10001:10001' inside 1 stat -c '%U %u:%g' /proc/1/
  seq 100 | on 1 kcat -b localhost:9092 -P -t single -X transactional.id=writer
  equals 1 on 1 timeout 120 kcat -b localhost:9092 -q -c 1 -X auto.offset.reset=earliest -G readers single
}

has_kafkas_scripts() {
  local server=(--bootstrap-server localhost:9092)
  inside 1 nc -z localhost 9092
  inside 1 /opt/kafka/bin/kafka-broker-api-versions.sh "${server[@]}" | has Produce
  inside 1 kafka-topics "${server[@]}" --create --if-not-exists --topic scripted
  inside 1 bash /opt/kafka/bin/kafka-topics.sh "${server[@]}" --list | has '^scripted$'
  # Compose files for apache/kafka set KAFKA_LOG_DIRS to such directories.
  inside 1 mkdir /opt/kafka/data /var/lib/kafka/logs
}

# The variables are those of the manual of release 0.3.0.
keeps_its_volume() {
  stop_container 1
  start_container 1 --read-only -v data:/var/lib/ottla -e OTTLA_NODE_ID=1 -e OTTLA_BOOTSTRAP_VOTERS=1 \
    -e OTTLA_ADVERTISED_LISTENERS=PLAINTEXT://127.0.0.1:9092
  logs 1
  holds 1 single 100
  fails_with 'Failed to connect' on 2 curl -sS http://ottla-1:9644/readyz
}

passes_arguments_on() {
  equals "$("$OTTLA_BIN" --version)" run_container 1 --version
  run_container 1 link --help | has 'ottla link'
  fails_with 'unrecognized subcommand' run_container 1 topik
  fails_with 'node.id: must be set' run_container 1 server /usr/share/ottla/server.properties
  equals 1 run_container 1 -e A-B=1 /bin/sh -c 'printenv A-B'
  # The programs that the Helm chart's scripts call.
  run_container 1 --entrypoint /bin/sh -ec 'type ottla awk cat date grep mktemp mv sed sleep tr'
}

has_the_service() {
  run_container 1 --entrypoint "ottla-$1" --version | has "^ottla-$1 "
}

reads_a_mounted_file() {
  local mount
  mkdir "$work/volumes/config"
  printf '%s\n' node.id=7 ottla.bootstrap.voters=7 >"$work/volumes/config/server.properties"
  for mount in config:/mnt/shared/config config/server.properties:/usr/share/ottla/server.properties; do
    start_container 1 -v "$mount:ro" -v data:/var/lib/kafka/data -e KAFKA_LOG_DIRS=/var/lib/kafka/data
    logs 1
    on 2 kcat -b ottla-1:9092 -L -m 60 | has 'broker 7 at ottla-1:9092'
    stop_container 1
  done
  test -d "$work/volumes/data/quorum"
}

tunes_the_single_node() {
  start_container 1 -e KAFKA_ADVERTISED_LISTENERS=PLAINTEXT://ottla-1:29092 -e KAFKA_MIN_INSYNC_REPLICAS=1 \
    -e KAFKA_CREATE_TOPICS=orders:4:1,users:1:1:compact
  logs 1
  on 2 kcat -b ottla-1:29092 -L -m 60 | has '"orders" with 4 partitions'
  run_container 2 -b ottla-1:29092 config get --topic users | has compact
}

# does_not_start TEXT OPTION…
does_not_start() {
  start_container 1 "${@:2}"
  exits_with 1 2
  logs 1 "$1"
}

never_starts_a_member_alone() {
  local variable
  for variable in OTTLA_SEEDS=ottla-2:9192 OTTLA_SEED=ottla-2:9192 OTTLA_BOOTSTRAP_VOTERS=1,2,3 CLUSTER_ID=a \
    OTTLA_CLUSTER_SECRET= KAFKA_CFG_PROCESS_ROLES=broker KAFKA_CONTROLLER_QUORUM_VOTERS=1@ottla-2:9093 \
    KAFKA_ZOOKEEPER_CONNECT=ottla-2:2181 KAFKA_DEFAULT_REPLICATION_FACTOR=3; do
    does_not_start "because of ${variable%%=*}" -e "$variable"
  done
  does_not_start node.id -e KAFKA_NODE_ID=
  install -D /dev/null "$work/volumes/secret/cluster.secret"
  does_not_start 'because of /etc/ottla/cluster.secret' -v secret:/etc/ottla
  mkdir -m 700 "$work/volumes/private"
  does_not_start 'Permission denied' -v private:/mnt/shared/config
  does_not_start 'because of /etc/ottla' -v private:/etc/ottla
  start_container 1 -e KAFKA_NODE_ID=1
  await is_unready_because bootstrap
}

is_unready_because() {
  on 1 curl -sS http://127.0.0.1:9644/readyz | has "$1"
}

# The variables are those of apache/kafka in combined mode, and a secret.
runs_three_nodes() {
  local host secret
  secret=$(run_container 1 cert secret)
  for host in "${HOSTS[@]}"; do
    start_container "$host" -v "data-$host:/var/lib/ottla" -e "OTTLA_CLUSTER_SECRET=$secret" \
      -e "KAFKA_NODE_ID=$host" -e KAFKA_PROCESS_ROLES=broker,controller -e KAFKA_CONTROLLER_LISTENER_NAMES=CONTROLLER \
      -e KAFKA_CONTROLLER_QUORUM_VOTERS=1@ottla-1:9093,2@ottla-2:9093,3@ottla-3:9093 \
      -e KAFKA_LISTENERS=PLAINTEXT://:9092,CONTROLLER://:9093 -e "KAFKA_ADVERTISED_LISTENERS=PLAINTEXT://ottla-$host:9092" \
      -e KAFKA_AUTO_CREATE_TOPICS_ENABLE=false -e KAFKA_CREATE_TOPICS=orders:3:3
  done
  for host in "${HOSTS[@]}"; do logs "$host"; done
  await is_fully_replicated
  produce 1 orders 1 1000
  stop_container 1
  holds 3 orders 1000
}

does_not_serve_a_members_volume_alone() {
  start_container 1 -v data-1:/var/lib/ottla
  await is_unready_because 'no leader'
  fails_with 'Connection refused' on 1 bash -c ': </dev/tcp/127.0.0.1/9092'
  stop_container 1
}

# Writes the milliseconds from the entry point to the ready line, for five new containers.
measure_starts() {
  local line
  for _ in 1 2 3 4 5; do
    run_container 1 | while read -r -t 120 line; do
      if [[ $line == ready:* ]]; then
        echo $(((${EPOCHREALTIME/[.,]/} - $(<"$work/containers/1/started")) / 1000)) >>"$work/times"
        on 1 kill -TERM "$(container_pid 1)"
      fi
    done
  done
  equals 5 wc -l <"$work/times"
}

test_image() {
  check 'image: the archive is valid as an OCI and as a Docker archive' has_both_formats
  check 'image: it has no name or mirror of this machine' does_not_describe_this_machine
  check_on_new_hosts 'image: without variables, one unprivileged node serves clients' serves_without_variables
  check "image: Kafka's scripts reach the node" has_kafkas_scripts
  check 'image: it stops on SIGTERM, and a configured node resumes from its volume' keeps_its_volume
  check_on_new_hosts 'image: the entry point runs commands of ottla and other programs' passes_arguments_on
  check_services 'image: the service is another entry point' has_the_service
  check_on_new_hosts 'image: it reads a mounted file' reads_a_mounted_file
  check_on_new_hosts 'image: the single node takes listeners and topics' tunes_the_single_node
  check_on_new_hosts 'image: a half-configured member does not start alone' never_starts_a_member_alone
  test_volumes
  test_layout
  test_testcontainers
  check_on_new_hosts 'image: three nodes create their topic, and survive the stop of one' runs_three_nodes
  check "image: a member's volume does not become a one-node cluster" does_not_serve_a_members_volume_alone
  : >"$work/times"
  check_on_new_hosts 'image: five new containers start and stop' measure_starts
  echo "milliseconds until the image is ready: $(sort -n "$work/times" | paste -sd ' ')"
}
