#!/usr/bin/env bash
# Compares the scripts in OTTLA_BIN with Kafka's tools, on the cluster at BOOTSTRAP and on a new node.
# Started by `run`, which sets CLASSPATH.
set -euo pipefail

here=$(dirname "${BASH_SOURCE[0]}")
# shellcheck source=scripts/lib.sh
. "$here/../../scripts/lib.sh"
cluster=${BOOTSTRAP:?}
work=$(mktemp -d)
trap 'stop_node; rm -rf "$work"' EXIT

start_node "${OTTLA_BIN:?}" "$work/node" 1 --override=group.initial.rebalance.delay.ms=0 \
  --override=authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer \
  --override=super.users=User:ANONYMOUS --override=min.insync.replicas=1
node=$BOOTSTRAP
BOOTSTRAP=$cluster "${QUICK_JAVA[@]}" ScriptsDriver "$here/../cluster/cli/kafka_scripts.txt" "$node"
