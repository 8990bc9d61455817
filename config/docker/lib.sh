# shellcheck shell=bash
# Functions that the image's scripts share. Sourced, not run.

OWN_FILES=/usr/share/ottla
# shellcheck disable=SC2034 # the default data directory, for the scripts
DEFAULT=/var/lib/ottla
BITNAMI_VARIABLE='KAFKA_CFG_[^ ]*'
# Parts of names, so that most misspelled variables count too.
CLUSTER_WORDS='NODE|BROKER_?ID|ROLE|CONTROLLER|QUORUM|VOTER|SEED|CLUSTER|ZOOKEEPER|RACK'
# Bitnami's variables that hold a command, each with the variable that gets its output.
COMMAND_VARIABLES=({KAFKA_,}BROKER_ID_COMMAND=KAFKA_CFG_BROKER_ID KAFKA_NODE_ID_COMMAND=KAFKA_CFG_NODE_ID
  KAFKA_CONTROLLER_QUORUM_VOTERS_COMMAND=KAFKA_CFG_CONTROLLER_QUORUM_VOTERS)

die() {
  echo "error: $*" >&2
  exit 2
}

warn() {
  echo "warning: $*" >&2
}

# run_under_init ARGUMENT…: if the calling script is PID 1, and not sourced, starts it again under tini.
# PID 1 ignores each signal that it does not handle, such as an early SIGTERM or its own abort, and must reap orphans.
run_under_init() {
  if [[ $$ = 1 && ${BASH_SOURCE[1]} == "$0" ]]; then exec tini -- "$0" "$@"; fi
}

# has_variable PATTERN: whether the name of a node's variable matches.
has_variable() {
  [[ "${!KAFKA_*} ${!OTTLA_*} " =~ $1\  ]]
}

# is_unchanged FILE: whether it is one of the image's own configuration files.
is_unchanged() {
  local file
  file=$(realpath -m -- "$1")
  case $file in
    "$OWN_FILES"/*) cmp -s "$file" "$file.dist" ;;
    /opt/kafka/config/*) cmp -s "$file" "$OWN_FILES/stock.properties.dist" ;;
    *) return 1 ;;
  esac
}

# Prints the files in the configuration directories of Kafka's images that a user has put there.
users_files() {
  local file
  for file in {/opt,}/bitnami/kafka/config/server.properties \
    {/etc/kafka{,/docker,/kraft},/opt/kafka/config{,/kraft}}/{server,kafka}.properties; do
    if [ -e "$file" ] && ! is_unchanged "$file"; then echo "$file"; fi
  done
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
  for file in /etc/ottla/* $(users_files); do
    if [ -e "$file" ]; then evidence+=("$file"); fi
  done
}

# Replaces each of COMMAND_VARIABLES with the variable that it computes, unless a variable or the file `config` has the value.
# Release 0.4.0 ran no command, and its nodes must keep their id and their voters.
run_command_variables() {
  local pair name target value keys
  for pair in "${COMMAND_VARIABLES[@]}"; do
    name=${pair%=*} target=${pair#*=} keys='(NODE|BROKER).ID'
    if [[ $target != *_ID ]]; then keys='(VOTERS|SEEDS|QUORUM.BOOTSTRAP.SERVERS)'; fi
    if [ -z "${!name:-}" ]; then
      :
    elif has_variable "$keys" || grep -qisE "^[^#=]*${keys}[[:space:]]*[=:]" "$config"; then
      warn "$name is not run, because the configuration already has its value"
    elif [ "$name" = BROKER_ID_COMMAND ] && ! has_variable "$BITNAMI_VARIABLE"; then
      warn "$name is not run without a KAFKA_CFG_* variable; rename it to KAFKA_NODE_ID_COMMAND"
    else
      value=$(bash -c "${!name}") || value=''
      [ -n "$value" ] || die "$name failed or printed nothing; correct it, or set $target"
      export "$target=$value"
    fi
    unset "$name"
  done
}

# Sets `config` to the file that a user has mounted, or else to the image's defaults.
find_file() {
  local mounted=/mnt/shared/config/server.properties file
  config=$OWN_FILES/server.properties
  if ! is_unchanged "$config"; then return; fi
  if [ -e "$mounted" ] || [ -L "$mounted" ] || [ ! -x "${mounted%/*}" ]; then config=$mounted && return; fi
  # With an id from another kind of variable, release 0.4.0 started without Bitnami's file.
  if has_variable "$BITNAMI_VARIABLE" || ! has_variable '(NODE|BROKER)_ID'; then
    for file in {"${KAFKA_MOUNTED_CONF_DIR:-/bitnami/kafka/config}",/opt/bitnami/kafka/config}/server.properties; do
      if [ -e "$file" ]; then config=$file && return; fi
    done
  fi
}

# Sets `config` to the node's file, and exports the variables that the image derives.
select_config() {
  find_file
  run_command_variables
  # Some versions of Testcontainers for .NET end this list with a comma.
  if [[ ${KAFKA_ADVERTISED_LISTENERS:-} == *, ]]; then KAFKA_ADVERTISED_LISTENERS=${KAFKA_ADVERTISED_LISTENERS%,}; fi
  if is_unchanged "$config"; then select_defaults; fi
  # The binary's default is the loopback address, which nothing outside the container reaches.
  if ! has_variable '(_LISTENERS|KAFKA_HOST_NAME|KAFKA_CFG_HOST_NAME)' && ! grep -qsE '^[^#]*(listeners|host\.name)' "$config"; then
    export OTTLA_LISTENERS=PLAINTEXT://:9092
  fi
}

# Replaces `config` with the file of a one-node cluster, unless the node may be a member of another.
select_defaults() {
  find_evidence
  if [ "${#evidence[@]}" = 0 ]; then
    echo 'no cluster is configured, so this is node 1 of a one-node cluster' >&2
    config=$OWN_FILES/single-node.properties
    has_variable _LISTENERS || export OTTLA_ADVERTISED_LISTENERS=PLAINTEXT://localhost:9092
  elif ! has_variable '(NODE|BROKER)_ID'; then
    echo "not starting a one-node cluster, because of ${evidence[*]}; set the node's id and its quorum" >&2
  fi
}

# setting KEY: prints a value from `settings`, the output of `ottla config check --output json`.
setting() {
  local pattern="\"key\": *\"$1\",[[:space:]]*\"value\": *\"([^\"]*)\""
  if [[ ${settings:-} =~ $pattern ]]; then echo "${BASH_REMATCH[1]}"; fi
}
