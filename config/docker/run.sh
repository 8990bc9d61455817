#!/bin/bash
# The image's default command: chooses the node's file and starts it. See docs/kafka-images.md.
#
#   /etc/kafka/docker/run [NAME=VALUE…]
set -euo pipefail

DEFAULTS=/usr/share/ottla/server.properties
MOUNTED=/mnt/shared/config/server.properties
SINGLE_NODE=/usr/share/ottla/single-node.properties
# Testcontainers' modules wait for one of these two lines of Kafka's log.
READY_LINE='for Kafka tools: Transitioning from RECOVERY to RUNNING; Kafka Server started'
# Parts of names, so that most misspelled variables count too.
CLUSTER_WORDS='NODE|BROKER_?ID|ROLE|CONTROLLER|QUORUM|VOTER|SEED|CLUSTER|ZOOKEEPER|RACK'

die() {
  echo "error: $*" >&2
  exit 2
}

# Sets `evidence` to whatever suggests that this node is, or was meant to be, a member of a cluster.
find_evidence() {
  local name file
  evidence=()
  for name in "${!KAFKA_@}" "${!OTTLA_@}" "${!CLUSTER_ID@}"; do
    if [[ $name =~ $CLUSTER_WORDS ]] || [[ $name =~ REPLICATION_FACTOR|INSYNC|MIN_ISR && ${!name} != 1 ]]; then
      evidence+=("$name")
    fi
  done
  [ -r /etc/ottla ] || evidence+=(/etc/ottla)
  for file in /etc/ottla/* {/opt,}/bitnami/kafka/config/server.properties \
    {/etc/kafka{,/docker,/kraft},/opt/kafka/config{,/kraft}}/{server,kafka}.properties; do
    if [ -e "$file" ]; then evidence+=("$file"); fi
  done
}

# has_variable PATTERN: whether the name of a node's variable matches.
has_variable() {
  [[ "${!KAFKA_*} ${!OTTLA_*} " =~ $1\  ]]
}

for setting in "$@"; do
  [[ $setting =~ ^[A-Za-z_][A-Za-z0-9_]*= ]] ||
    die "$0 takes only NAME=VALUE; pass a file or options to 'ottla server' instead"
  export "${setting?}"
done
if grep -qs -e --add-scram /etc/confluent/docker/{configure,ensure}; then
  die "Ottla does not run 'kafka-storage format --add-scram'; set OTTLA_BOOTSTRAP_SCRAM_USERS instead"
fi
# Some versions of Testcontainers for .NET end this list with a comma.
if [[ ${KAFKA_ADVERTISED_LISTENERS:-} == *, ]]; then KAFKA_ADVERTISED_LISTENERS=${KAFKA_ADVERTISED_LISTENERS%,}; fi

if ! cmp -s "$DEFAULTS" "$DEFAULTS.dist"; then
  config=$DEFAULTS
elif [ -e "$MOUNTED" ] || [ -L "$MOUNTED" ] || [ ! -x "${MOUNTED%/*}" ]; then
  config=$MOUNTED
else
  config=$DEFAULTS
  find_evidence
  if [ "${#evidence[@]}" = 0 ]; then
    echo 'no cluster is configured, so this is node 1 of a one-node cluster' >&2
    config=$SINGLE_NODE
    has_variable _LISTENERS || export OTTLA_ADVERTISED_LISTENERS=PLAINTEXT://localhost:9092
  elif ! has_variable '(NODE|BROKER)_ID'; then
    echo "not starting a one-node cluster, because of ${evidence[*]}; set the node's id and its quorum" >&2
  fi
fi
exec ottla server "$config" --ready-line "$READY_LINE"
