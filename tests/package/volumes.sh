# shellcheck shell=bash
# Checks of the image's choice of a data directory. Sourced after image.sh.

: "${work:?}"
SINGLE_NODE=/usr/share/ottla/single-node.properties
BITNAMI=(-e KAFKA_CFG_NODE_ID=0 -e 'KAFKA_CFG_PROCESS_ROLES=controller,broker'
  -e KAFKA_CFG_CONTROLLER_QUORUM_VOTERS=0@localhost:9093 -e 'KAFKA_CFG_LISTENERS=PLAINTEXT://:9092,CONTROLLER://:9093'
  -e KAFKA_CFG_CONTROLLER_LISTENER_NAMES=CONTROLLER)

# write_records OPTION…: a new container takes ten records, and stops.
write_records() {
  start_container 1 "$@"
  logs 1
  produce 1 orders 1 10
  stop_container 1
}

# has_records OPTION…: a new container serves those records, and stops.
has_records() {
  start_container 1 "$@"
  logs 1
  on 1 kcat -b 127.0.0.1:9092 -L -m 60 | has '"orders"'
  holds 1 orders 10
  stop_container 1
}

# chooses DIRECTORY OPTION…: checks log.dirs of the single node. The messages go to $work/messages.
chooses() {
  run_container 1 "${@:2}" config check "$SINGLE_NODE" 2>"$work/messages" | has "^ log.dirs  *$1 "
}

# reported TEXT: checks the messages of `chooses`.
reported() {
  has "$1" <"$work/messages"
}

# own_directory NAME…: creates volumes as a bind mount has them, without the image's files.
own_directory() {
  (cd "$work/volumes" && install -d -o 10001 -g 10001 "$@")
}

# Prints the name, owner, mode, time and contents of everything in a volume.
fingerprint() {
  tar -C "$work/volumes/$1" --create --sort=name . | sha256sum
}

keeps_records_on() {
  write_records "$@"
  has_records --read-only "$@"
}

uses_each_images_directory() {
  local mount volume=0
  for mount in /bitnami{,/kafka{,/data}}=/bitnami/kafka/data /var/lib/kafka{,/data}=/var/lib/kafka/data \
    /tmp/kraft-combined-logs=/tmp/kraft-combined-logs /tmp/kafka-logs=/tmp/kafka-logs; do
    chooses "${mount#*=}" -v "$((++volume)):${mount%=*}"
    reported "the data is in ${mount#*=}"
  done
  own_directory bound
  mkdir -m 700 "$work/volumes/bound/lost+found"
  chooses /var/lib/kafka/data -v bound:/var/lib/kafka/data
  chooses /bitnami/kafka/data -v bound:/bitnami
  equals lost+found ls -A "$work/volumes/bound"
  equals 1777 run_container 1 stat -c %a /tmp
}

prefers_a_configured_directory() {
  local variable mount=(-v data:/bitnami/kafka) node=(node.id=1 ottla.bootstrap.voters=1)
  for variable in KAFKA_LOG_DIRS KAFKA_CFG_LOG_DIRS OTTLA_LOG_DIRS; do
    chooses /var/lib/ottla "${mount[@]}" -e "$variable=/var/lib/ottla"
    reported 'the mounted /bitnami/kafka/data is unused'
  done
  chooses /opt/kafka/data "${mount[@]}" -e KAFKA_CFG_NUM_PARTITIONS=1 -e KAFKA_LOGS_DIRS=/opt/kafka/data
  chooses /var/lib/ottla "${mount[@]}" -e KAFKA_METADATA_LOG_DIR=/opt/kafka/metadata
  reported 'is unused'
  own_directory other config
  chooses /data "${mount[@]}" -v other:/data -e KAFKA_LOG_DIR=/data
  chooses /var/lib/ottla "${mount[@]}" -e KAFKA_LOG_DIR=/var/lib/ottla
  chooses /bitnami/kafka/logs "${mount[@]}" -e KAFKA_LOG_DIRS=/bitnami/kafka/logs
  fails_with '^0$' grep -c unused "$work/messages"
  run_container 1 "${mount[@]}" config check --override log.dirs=/a "$SINGLE_NODE" | has '^ log.dirs  */a '

  mount+=(-v config:/mnt/shared/config)
  printf '%s\n' "${node[@]}" >"$work/volumes/config/plain.properties"
  printf '%s\n' "${node[@]}" 'log.dir : /var/lib/ottla' >"$work/volumes/config/set.properties"
  printf '%s\n' node.id=1 '[log]' 'dirs = ["/var/lib/ottla"]' >"$work/volumes/config/set.toml"
  run_container 1 "${mount[@]}" config check /mnt/shared/config/plain.properties | has '^ log.dirs  */bitnami/kafka/data '
  for variable in set.properties set.toml; do
    run_container 1 "${mount[@]}" config check "/mnt/shared/config/$variable" 2>&1 | has 'the data is in /var/lib/ottla, and'
  done
  chooses /var/lib/ottla "${mount[@]}" -v "config/set.toml:$SINGLE_NODE"
}

# Release 0.4.0 stored the data in /var/lib/ottla in spite of these mounts and of log.dir.
keeps_existing_data_in_place() {
  local mounts=(-v old:/var/lib/ottla -v data:/var/lib/kafka/data -v other:/data)
  own_directory other
  write_records -v old:/var/lib/ottla
  has_records "${mounts[@]}" -e KAFKA_LOG_DIR=/data
  logs 1 'the mounted /var/lib/kafka/data is unused'
  equals '' find "$work"/volumes/{data,other} -mindepth 1
  # The same volume, at the path of another image.
  has_records -v old:/bitnami/kafka
}

chooses_among_several_mounts() {
  local both=(-v first:/bitnami/kafka -v second:/var/lib/kafka/data)
  chooses /bitnami/kafka/data "${both[@]}"
  reported 'the mounted /var/lib/kafka/data is unused'
  chooses /var/lib/ottla "${both[@]}" -v named/_data:/var/lib/ottla
  reported 'the mounted /bitnami/kafka/data is unused'
  chooses /bitnami/kafka/data "${both[@]}" -v "$(printf %064d 7)/_data:/var/lib/ottla"
  write_records -v second:/var/lib/kafka/data
  has_records "${both[@]}" -v named/_data:/var/lib/ottla
  cp -a "$work/volumes/second/." "$work/volumes/first/data"
  chooses /var/lib/ottla "${both[@]}"
  reported 'both /bitnami/kafka/data and /var/lib/kafka/data'
}

passes_over_unfit_mounts() {
  mkdir "$work/volumes/roots"
  chooses /var/lib/ottla -v roots:/bitnami/kafka
  reported 'user 10001 cannot write to /bitnami/kafka;'
  chooses /var/lib/kafka/data -v roots:/bitnami/kafka -v data:/var/lib/kafka/data
  chooses /var/lib/ottla -v data:/var/lib/kafka/data:ro
  reported 'cannot write to /var/lib/kafka/data;'
  chooses /var/lib/ottla --tmpfs /var/lib/kafka/data
  reported 'is for temporary files'
  chooses /var/lib/ottla -v scratch:/tmp
  reported 'is for temporary files'
  chooses /var/lib/ottla --tmpfs /tmp
  fails_with '^0$' grep -c unused "$work/messages"
}

does_not_start_beside_an_unusable_mount() {
  local variable
  mkdir "$work/volumes/roots"
  does_not_start 'would be lost with the container.*cannot write to /bitnami/kafka;' -v roots:/bitnami/kafka
  does_not_start 'would be lost with the container.*cannot write to /data;' -v roots:/data -e KAFKA_LOG_DIR=/data
  for variable in KAFKA_LOG_DIRS=/tmp/kraft-combined-logs KAFKA_LOG_DIRS=/var/lib/kafka/dta KAFKA_METADATA_LOG_DIR=/var/lib/kafka/data; do
    does_not_start 'would be lost with the container.*/var/lib/kafka/data is unused' -v data:/var/lib/kafka/data -e "$variable"
  done
  write_records -v roots:/bitnami/kafka -v data:/var/lib/ottla
  write_records --tmpfs /var/lib/kafka/data
}

does_not_start_empty_beside_its_data() {
  write_records -v data:/var/lib/kafka/data
  fails_with 'Read-only file system' run_container 1 -v data:/var/lib/kafka/data:ro timeout 120 /etc/kafka/docker/run
}

leaves_kafkas_data_alone() {
  local before mount
  own_directory kafka kafka/orders-0
  printf '%s\n' '#' '#Sat Dec 26 03:02:29 UTC 2026' node.id=1 version=1 >"$work/volumes/kafka/meta.properties"
  echo records >"$work/volumes/kafka/orders-0/00000000000000000000.log"
  before=$(fingerprint kafka)
  for mount in /var/lib/kafka/data /bitnami/kafka; do
    does_not_start "would be lost.*$mount is unused: it has Apache Kafka's data.*ottla link create" -v "kafka:$mount"
    write_records -v "kafka:$mount" -e OTTLA_LOG_DIRS=/var/lib/ottla
    logs 1 "$mount is unused: it has Apache Kafka's data.*ottla link create"
  done
  equals "$before" fingerprint kafka
}

gives_every_command_the_directory() {
  local mount=(-v data:/bitnami/kafka)
  start_container 1 "${mount[@]}" server "$SINGLE_NODE"
  logs 1
  produce 1 orders 1 10
  inside 1 ottla -o table config check "$SINGLE_NODE" | has '^ log.dirs  */bitnami/kafka/data '
  equals '' inside 1 sh -c 'ottla topic create server 2>&1 >/dev/null | sed -n /mount/p'
  stop_container 1
  fails_with 'is the only voter' run_container 1 "${mount[@]}" --log-level warn quorum recover "--config=$SINGLE_NODE"
  has_records "${mount[@]}" kafka-server-start.sh "$SINGLE_NODE" --override num.partitions=2
}

# Writes and unpacks the image of LAST_RELEASE with that release's script.
unpack_released_image() {
  mkdir "$work/released"
  git -C "$ROOT" archive "$LAST_RELEASE" | tar -x -C "$work/released"
  OTTLA_BIN=$OTTLA_RELEASED_BIN OTTLA_CONNECT_BIN='' OTTLA_SQL_BIN='' OTTLA_FORMATS=image SOURCE_DATE_EPOCH=0 \
    OTTLA_MAINTAINER='test <test@example.com>' "$work/released/scripts/package" "$work/released/image"
  unpack_image "$work"/released/image/*.oci.tar "$work/released/bundle"
}

# upgrades OPTION…: the released image creates the volumes, so they have its owners and modes.
upgrades() {
  BUNDLE=$work/released/bundle write_records "$@"
  has_records "$@"
}

test_upgrade() {
  if [ -z "${OTTLA_RELEASED_BIN:-}" ]; then skip upgrade 'needs OTTLA_RELEASED_BIN' && return; fi
  check 'upgrade: the last release writes its image' unpack_released_image
  check 'upgrade: both images have the same user and volume' equals "$(image '[.User, .Volumes]')" \
    jq '.config | [.User, .Volumes]' "$work/released/bundle/image.json"
  check_on_new_hosts 'upgrade: a container keeps the records on its volume' upgrades -v data:/var/lib/ottla
  check_on_new_hosts "upgrade: also beside a volume of Bitnami's image" upgrades -v data:/var/lib/ottla -v other:/bitnami/kafka "${BITNAMI[@]}"
  check_on_new_hosts 'upgrade: also in a configured directory' upgrades -v data:/var/lib/kafka/data -e KAFKA_LOG_DIRS=/var/lib/kafka/data
}

test_volumes() {
  check_on_new_hosts "image: a volume of Bitnami's image keeps the records" \
    keeps_records_on -v data:/bitnami/kafka "${BITNAMI[@]}"
  check_on_new_hosts "image: a volume of Confluent's image keeps the records" keeps_records_on -v data:/var/lib/kafka/data
  check_on_new_hosts "image: it uses a mount on or above each image's data directory" uses_each_images_directory
  check_on_new_hosts 'image: a configured directory wins over a mount' prefers_a_configured_directory
  check_on_new_hosts 'image: data in /var/lib/ottla wins over a mount' keeps_existing_data_in_place
  check_on_new_hosts 'image: of several mounts, the one with its data wins' chooses_among_several_mounts
  check_on_new_hosts 'image: it reports a mount that cannot keep data' passes_over_unfit_mounts
  check_on_new_hosts 'image: it stores nothing in the container beside an unusable mount' does_not_start_beside_an_unusable_mount
  check_on_new_hosts 'image: it does not start empty beside its read-only data' does_not_start_empty_beside_its_data
  check_on_new_hosts "image: Kafka's data stays unchanged, and the error names the migration" leaves_kafkas_data_alone
  check_on_new_hosts 'image: other commands see the directory of the server' gives_every_command_the_directory
}
