#!/bin/bash
# Precedes the binary in the image's PATH, and chooses the data directory if none is configured.
# See "The data directory" in docs/reference/packages.md.
#
# The choice depends only on the configuration and the mounts, and this script writes nothing. The server, `docker exec` and
# an offline command in a new container therefore agree, also with a read-only root.
set -euo pipefail
shopt -s nullglob

# shellcheck source=config/docker/lib.sh
. /usr/local/libexec/ottla/lib.sh
BINARY=/usr/local/bin/ottla
# The data directories of Bitnami's image, of Confluent's, and of apache/kafka without and with variables.
KAFKA_DIRECTORIES=(/bitnami/kafka/data /var/lib/kafka/data /tmp/kraft-combined-logs /tmp/kafka-logs)
# The source of a volume of Docker or Podman. An anonymous volume has a random name.
VOLUME='/volumes/[^/]+/_data$'
ANONYMOUS_VOLUME='/[0-9a-f]{64}/_data$'
# The files that the images of Confluent and Bitnami generate from their variables.
GENERATED='^(--config=)?(/etc/kafka/kafka|/opt/bitnami/kafka/config/(kraft/)?server)\.properties$'

# Sets `arguments`, in which the node's file replaces a generated one. Here the node reads the variables itself.
# Bitnami's scripts name theirs as $KAFKA_CONF_FILE, which is empty here.
replace_generated_file() {
  local index
  arguments=("$@")
  for index in "${!arguments[@]}"; do
    if [[ ${arguments[index]} =~ $GENERATED && ! -e ${arguments[index]#--config=} ]] ||
      [[ ${arguments[index]} == --config= || ${arguments[index - 1]}:${arguments[index]} =~ ^(-c|--config):$ ]]; then
      select_config
      arguments[index]=${arguments[index]%%/*}$config
    fi
  done
}

# Sets `file`, `overrides` and `stores_data`. Fails unless the command reads a node's directories from its configuration.
parse_command() {
  local words=() adds_users=false
  file='' overrides=() stores_data=false
  while [ $# != 0 ]; do
    case $1 in
      -h | --help) return 1 ;;
      -c | --config) file=${2:-} && shift ;;
      --config=*) file=${1#*=} ;;
      -c*) file=${1#-c} && file=${file#=} ;;
      --override) overrides+=("$1" "${2:-}") && shift ;;
      --override=*) overrides+=("$1") ;;
      -[gsN] | --ignore-formatted | --standalone | --no-initial-controllers) [[ ${words[0]:-} == kafka-storage* ]] || shift ;;
      -S | --add-scram) adds_users=true && shift ;;
      -S* | --add-scram=*) adds_users=true ;;
      -- | --*=* | --any-service-port | --dry-run | --end-with-parent) ;;
      -? | --*) shift ;;
      -*) ;;
      *) words+=("$1") ;;
    esac
    shift || break
  done
  case "${words[*]:0:2} " in
    'server '* | 'kafka-server-start'*) file=${words[1]:-$file} stores_data=true ;;
    'kafka-storage'*' format ') "$adds_users" ;;
    'config check ') file=${words[2]:-} ;;
    'cluster restore ') stores_data=true && [ -n "$file" ] ;;
    'debug bundle ' | 'quorum recover ') [ -n "$file" ] ;;
    *) return 1 ;;
  esac
}

# Sets `mounts` to the kind of each mount point: temporary, named or unknown. See proc_pid_mountinfo(5).
read_mounts() {
  local root point rest
  declare -gA mounts=([/]=temporary)
  while read -r _ _ _ root point rest; do
    printf -v point %b "${point//\\/\\0}"
    if [[ $point == / || $rest == *' - tmpfs '* || $root =~ $ANONYMOUS_VOLUME ]]; then
      mounts[$point]=temporary
    elif [[ $root =~ $VOLUME || $root == / && $rest == *' - '*' /dev/'* ]]; then
      mounts[$point]=named
    else
      mounts[$point]=unknown
    fi
  done </proc/self/mountinfo
}

# find_mount PATH: sets `mount` to the mount point that contains the path.
find_mount() {
  mount=$1
  [[ $mount == /* ]] || mount=$PWD/$mount
  until [ -n "${mounts[${mount:=/}]:-}" ]; do mount=${mount%/*}; done
}

# add_candidate DIRECTORY: adds the directory to `candidates`, if it is on a mount.
add_candidate() {
  local directory=$1 parent
  find_mount "$directory"
  # Many containers mount /tmp for other purposes.
  if [[ $mount == / || $mount == /tmp && (! -d $directory || ${mounts[/tmp]} == temporary) ]]; then return; fi
  # A volume that was mounted at another depth has its data in a parent. A new subdirectory would hide Ottla's, and stop Kafka.
  for parent in "${directory%/*}" "$mount"; do
    if [[ $parent == "$mount"* && -e $parent/meta.properties ]]; then directory=$parent; fi
  done
  [[ " ${candidates[*]} " == *" $directory "* ]] || candidates+=("$directory")
}

any_exists() {
  local path
  for path; do [ ! -e "$path" ] || return 0; done
  return 1
}

has_ottlas_data() {
  any_exists "$1"/{quorum,ottla-log-directory,ottla-copy.*}
}

# Errs towards Kafka's data. The node makes the exact check before it writes, in src/broker/node/directories/foreign.rs.
has_any_data() {
  has_ottlas_data "$1" || any_exists "$1"/{meta.properties,bootstrap.checkpoint,*-[0-9]*/[0-9]*.log}
}

# Prints why a new node cannot store its data in a candidate. Fails if it can.
obstacle() {
  local directory existing=$1
  for directory in "$1" "$1"/*; do
    if has_ottlas_data "$directory"; then
      echo "it has other data of Ottla; set OTTLA_LOG_DIRS=$directory to start from that" && return
    elif has_any_data "$directory"; then
      echo "it has Apache Kafka's data, which Ottla cannot take over and does not change. To migrate, run Kafka on it" \
        "beside Ottla, and copy the topics with 'ottla link create' (see docs/links/migration.md)" && return
    fi
  done
  until [ -e "$existing/" ]; do existing=${existing%/*}; done
  find_mount "$1"
  if ! [[ -r $existing && -w $existing && -x $existing ]]; then
    echo "user $EUID cannot write to $existing; mount it read-write, make that user its owner, and set OTTLA_LOG_DIRS=$1"
  elif [[ $1 != "$log_dir" && ($mount == /tmp || ${mounts[$mount]} == temporary) ]]; then
    echo "the mount on $mount is for temporary files; set OTTLA_LOG_DIRS=$1 to store the data there"
  else
    return 1
  fi
}

# Whether log.dirs comes from one of the image's own files.
is_image_default() {
  local pattern='"key": *"log.dirs",[^}]*"source": *"file"'
  [[ $settings =~ $pattern ]] && is_unchanged "$file"
}

# Sets `chosen` to a mounted directory, unless the data belongs in the default one.
choose() {
  local candidate
  if [ ! -r "$DEFAULT" ] || has_any_data "$DEFAULT"; then return; fi
  # The image's log.dirs hides log.dir, so existing nodes have their data in the default directory in spite of that key.
  find_mount "${log_dir:-/}"
  if [[ $log_dir == /* && $mount != / ]] && { has_ottlas_data "$log_dir" || ! obstacle "$log_dir" >/dev/null; }; then
    chosen=$log_dir && return
  fi
  for candidate in "${candidates[@]}"; do
    has_ottlas_data "$candidate" || continue
    if [ -n "$chosen" ] && [ ! "$chosen" -ef "$candidate" ]; then
      # Release 0.4.0 starts with such mounts, in the default directory.
      echo "warning: both $chosen and $candidate have Ottla's data; set OTTLA_LOG_DIRS to this node's directories" >&2
      chosen='' && return
    fi
    chosen=${chosen:-$candidate}
  done
  if [[ -n $chosen || ${mounts[$DEFAULT]:-} == named ]]; then return; fi
  for candidate in "${candidates[@]}"; do
    if ! obstacle "$candidate" >/dev/null; then chosen=$candidate && return; fi
  done
}

# check_unused LOG_DIRS [METADATA_DIR]: the first argument has commas between its directories. Reports each unused mount.
# Exits if that mount would outlast the container but the data would not, unless the configuration names the default directory.
check_unused() {
  local directories path reason is_temporary=false
  local -A used=()
  IFS=, read -ra directories <<<"$1"
  for path in "${directories[@]}" "${@:2}"; do
    find_mount "$path"
    # A mount that has only the metadata does not keep the records.
    if [ "$path" != "${2:-}" ] || ! $is_temporary; then used[$mount]=1; fi
    if [ "${mounts[$mount]}" = temporary ]; then is_temporary=true; fi
  done
  for path in "${candidates[@]}"; do
    reason=$(obstacle "$path") || reason="set OTTLA_LOG_DIRS=$path to start a new node there"
    find_mount "$path"
    if [ -n "${used[$mount]:-}" ]; then continue; fi
    if $stores_data && $is_temporary && ! $accepts_loss && [[ $mount != /tmp && ${mounts[$mount]} != temporary ]]; then
      die "the data in $1 would be lost with the container, and the mounted $path is unused: $reason." \
        "To keep the data in the container anyway, set OTTLA_LOG_DIRS=$DEFAULT"
    fi
    echo "warning: the data is in $1, and the mounted $path is unused: $reason" >&2
  done
}

run_under_init "$@"
if [[ ${1:-} == kafka-storage* || ${1:-} == kafka-server-start* ]]; then
  replace_generated_file "$@"
  set -- "${arguments[@]}"
fi
parse_command "$@" || exec "$BINARY" "$@"
read_mounts
candidates=() chosen=''
for directory in "${KAFKA_DIRECTORIES[@]}"; do add_candidate "$directory"; done
[[ ${#candidates[@]} != 0 || $(realpath -m -- "${file:-.}") == /opt/kafka/config/* ||
  "${!KAFKA_*} ${!OTTLA_*} ${overrides[*]} " =~ _LOG_DIR\ |log\.dir= ]] || exec "$BINARY" "$@"

# Only the binary knows every way to set a key. A pipe cannot be read twice.
if [ -p "$file" ] || ! settings=$("$BINARY" config check --output json "${overrides[@]}" -- ${file:+"$file"} 2>/dev/null); then
  echo "warning: no mounted data directory is chosen, because 'ottla config check' cannot validate the configuration" >&2
  exec "$BINARY" "$@"
fi
log_dirs=$(setting log.dirs) log_dir=$(setting log.dir) metadata_dir=$(setting metadata.log.dir)
accepts_loss=false
if [ -z "$log_dirs$log_dir" ] || is_image_default; then
  if [ -z "$metadata_dir" ]; then choose; fi
  if [[ $log_dir == /* ]]; then add_candidate "$log_dir"; fi
elif [ "${log_dirs:-$log_dir}" = "$DEFAULT" ]; then
  # Any other path in the container may be a typo, or come from an example for another image.
  accepts_loss=true
fi
if [ -n "$chosen" ]; then
  export OTTLA_LOG_DIRS=$chosen
  echo "the data is in $chosen, because that directory is on a mount" >&2
elif [ "$log_dirs" != "$DEFAULT" ] && is_image_default; then
  log_dirs=$DEFAULT
  export OTTLA_LOG_DIRS=$DEFAULT
fi
check_unused "${chosen:-${log_dirs:-${log_dir:-$DEFAULT}}}" ${metadata_dir:+"$metadata_dir"}
exec "$BINARY" "$@"
