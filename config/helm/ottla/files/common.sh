# shellcheck shell=sh
# Functions that the chart puts in front of each of its scripts. The image has only sh and coreutils.
# During an upgrade, the pods of an older chart run these scripts too, so a new variable needs a default.
set -euf

die() {
  echo "error: $*" >&2
  exit 1
}

# create_profile SERVERS: saves the connection settings as the default profile of `ottla`.
create_profile() {
  set -- --bootstrap-server "$1" --set "security.protocol=$SECURITY_PROTOCOL"
  case $SECURITY_PROTOCOL in
    *SSL) set -- "$@" --set ssl.ca.location=/etc/ottla/tls/ca.crt ;;
  esac
  if [ -n "${CLIENT_CERTIFICATE:-}" ]; then
    set -- "$@" --set ssl.certificate.location=/etc/ottla/tls/tls.crt --set ssl.key.location=/etc/ottla/tls/tls.key
  fi
  if [ -n "${SASL_USER:-}" ]; then
    set -- "$@" --user "$SASL_USER" --password-file /etc/ottla/superuser/password --set "sasl.mechanism=$SASL_MECHANISM"
  fi
  if [ -n "${CONNECT_URL:-}" ]; then set -- "$@" --set "ottla.connect.url=$CONNECT_URL"; fi
  if [ -n "${SQL_URL:-}" ]; then set -- "$@" --set "ottla.sql.url=$SQL_URL"; fi
  ottla profile create cluster --force --use "$@" >/dev/null
}

# A dedicated voter's id is this plus its ordinal. A broker's id is its ordinal, which is lower.
FIRST_VOTER=1000

node_id() {
  if [ -n "${IS_VOTER:-}" ]; then echo $((FIRST_VOTER + ${POD_NAME##*-})); else echo "${POD_NAME##*-}"; fi
}

# is_wanted ID: whether the release has a pod for this node after the upgrade. Only for hooks.
is_wanted() {
  [ "$1" -lt "$REPLICAS" ] || { [ "$1" -ge "$FIRST_VOTER" ] && [ "$1" -lt $((FIRST_VOTER + DEDICATED_VOTERS)) ]; }
}

metadata_store() {
  echo "${OTTLA_METADATA_LOG_DIR:-/var/lib/ottla/data}/quorum"
}

export_rack() {
  zone=$(cat /etc/ottla/rack/zone)
  remedy='label the Kubernetes node, and set rack.lookupImage unless Kubernetes copies the label to pods'
  if [ -n "$zone" ]; then
    export OTTLA_BROKER_RACK="$zone"
  elif [ "${RACK_MODE:-}" = optional ]; then
    echo "warning: starting without broker.rack, so replicas and voters ignore this pod's zone:" \
      "the label $RACK_LABEL is missing; $remedy, or set rack.enabled=false" >&2
  else
    die "cannot set broker.rack: the label $RACK_LABEL is missing; $remedy"
  fi
}

# export_node_settings ID: exports the settings that differ between pods.
export_node_settings() {
  if [ -n "${RACK_LABEL:-}" ]; then export_rack; fi
  export OTTLA_NODE_ID="$1" OTTLA_CLUSTER_ADVERTISED_LISTENER="$POD_NAME.$POD_DOMAIN:9192"
  if [ -n "${IS_VOTER:-}" ]; then return; fi

  OTTLA_ADVERTISED_LISTENERS=INTERNAL://$POD_NAME.$POD_DOMAIN:9092
  if [ -n "${EXTERNAL_PORT:-}" ]; then
    host=${EXTERNAL_HOST:?}
    case $host in
      *'{id}'*) host=${host%%'{id}'*}$1${host#*'{id}'} ;;
      *:*) host=[$host] ;;
    esac
    OTTLA_ADVERTISED_LISTENERS=$OTTLA_ADVERTISED_LISTENERS,EXTERNAL://$host:$((EXTERNAL_PORT + $1 * EXTERNAL_PORT_STEP))
  fi
  export OTTLA_ADVERTISED_LISTENERS
}

# Reads `ottla node list` and prints "ID STATE REPLICAS" for each of this release's nodes.
own_nodes() {
  while read -r id address rest; do
    case $address in "$STATEFULSET-$id".* | "$STATEFULSET-voter-"[0-9].*) ;; *) continue ;; esac
    # Counted from the right, because a rack may contain blanks.
    # shellcheck disable=SC2086
    set -- $rest
    shift $(($# - 4))
    echo "$id $1 $2"
  done
}

# first_column_has ID: whether a row of the table on standard input starts with ID.
first_column_has() {
  while read -r first _; do
    if [ "$first" = "$1" ]; then return 0; fi
  done
  return 1
}
