#!/usr/bin/env bash
# Writes a data directory and its directory store, and the contents that later builds must return.
#
# Usage: write-tiered-fixture.sh BINARY OUTPUT
# Creates OUTPUT.tar.gz and OUTPUT.jsonl. Needs cc, jq and GNU tar.
set -euo pipefail

binary=$(realpath "${1:?path of the released binary}")
output=$(realpath -m "${2:?output path without an extension}")
here=$(realpath "$(dirname "${BASH_SOURCE[0]}")")

work=$(mktemp -d)
pid=
stop() {
    if [[ -n $pid ]]; then
        kill "$pid"
        wait "$pid"
        pid=
    fi
}
trap 'stop || true; rm -rf "$work"' EXIT
cd "$work"

fail() {
    echo "error: $*" >&2
    tail -n 20 stderr >&2 || true
    exit 1
}

# The node's clock is 100 years ahead, so that no offset expires and no deleted topic is purged.
cc -shared -fPIC -o future.so "$here/relocate.c"
export CLOCK_SHIFT_S=$((100 * 365 * 24 * 3600)) OTTLA_PROFILE=

ottla() { "$binary" --bootstrap-server "$bootstrap" "$@"; }
restore() { LD_PRELOAD=$work/future.so "$binary" cluster restore --config node.properties "$@"; }

# Runs a command until it succeeds, for about a minute.
eventually() {
    for _ in {1..300}; do
        if "$@"; then return; fi
        sleep 0.2
    done
    fail "timed out: $*"
}

# Starts the node, and sets its address.
start() {
    : >stderr
    LD_PRELOAD=$work/future.so "$binary" server node.properties >/dev/null 2>stderr &
    pid=$!
    eventually grep -q '"message":"ready"' stderr
    bootstrap=$(jq -r '(.fields // .) | select(.message == "ready") | .servers' stderr)
}

# Writes the records FIRST to LAST to a topic.
produce() {
    for number in $(seq "$2" "$3"); do echo "key-$number:$1 $number"; done | ottla produce "$1" -k : "${@:4}"
}

# Whether the report of a dry run meets a jq condition.
bucket_has() { restore --dry-run -o json 2>/dev/null | jq -e "$1" >/dev/null; }

is_uploaded() {
    bucket_has ".topics[] | select(.topic == \"$1\") | .partitions[0].end_offset >= $2"
}

# Whether only a tail has the records of the topic `table` from offset FIRST to offset END.
is_in_tail() {
    local status=0
    is_uploaded table "$2" || return 1
    mv bucket/tails held-tails
    bucket_has ".topics[] | select(.topic == \"table\") | .partitions[0].end_offset == $1" || status=1
    mv held-tails bucket/tails
    return "$status"
}

is_evicted() {
    local segments=("data/$1-0"/*.log)
    [[ ${segments[0]} == */$(printf %020d "$2").log ]]
}

topic_id() { ottla topic list --internal -o json | jq -r ".[] | select(.topic == \"$1\") | .id"; }

# Records the output of a command, reduced by a jq filter, as one line of the expected contents.
expect() {
    local filter=$1
    shift
    ottla "$@" -o json | jq -cs --arg command "$*" "{command: \$command, output: map($filter)}"
}

mkdir bucket
"$binary" cert secret --file secret >/dev/null
cat >common.properties <<'END'
node.id=1
log.dirs=data
ottla.bootstrap.voters=1
ottla.cluster.secret.file=secret
ottla.remote.encryption.key=the key of this fixture protects nothing else
ottla.remote.upload.interval.ms=100
ottla.remote.backup.interval.ms=100
remote.log.manager.task.interval.ms=100
offsets.topic.num.partitions=1
transaction.state.log.num.partitions=1
group.initial.rebalance.delay.ms=0
log.retention.ms=-1
END
cat common.properties - >node.properties <<END
listeners=PLAINTEXT://127.0.0.1:0
ottla.cluster.listener=127.0.0.1:0
ottla.http.listener=
ottla.log.format=json
ottla.remote.url=file://$work/bucket
END
tiered=(--config remote.storage.enable=true --config local.retention.ms=1)

start
ottla topic create events "${tiered[@]}"
ottla topic create table --config cleanup.policy=compact
ottla topic create local
echo secret-password | ottla user create alice
produce events 1 5
produce events 6 9 --transactional-id writer
produce table 1 5
produce local 1 5
ottla group reset-offsets readers --topic events --topic local --to-offset 4 --execute
offsets=bucket/topics/$(topic_id __consumer_offsets)/0/0/chunks
eventually is_uploaded events 10
eventually is_uploaded table 5
eventually is_uploaded __consumer_offsets 2
eventually bucket_has '.topics | any(.topic == "local")'
stop

# Without its chunks, the offsets topic stays in the restoring state until the fixture is opened. It
# then lowers the group's offset in `local` to the end that `restores/` has.
rm -r data
restore >/dev/null
mv "$offsets" held
start
produce events 10 14
eventually is_evicted events 15

# Turning tiering off raises the topic's incarnation, and records a purge, as a deletion does.
for topic in retiered deleted; do
    ottla topic create "$topic" "${tiered[@]}" --config remote.log.delete.on.disable=true
    produce "$topic" 1 3
    eventually is_evicted "$topic" 3
done
ottla config set --topic retiered remote.storage.enable=false
ottla config set --topic retiered remote.storage.enable=true
produce retiered 4 6
eventually is_evicted retiered 6
ottla topic delete deleted
eventually bucket_has '.topics | any(.topic == "deleted" and .records == "skipped")'

# A quiet copy gets a tail only if its uploads are less frequent than the backups.
ottla config set --brokers ottla.remote.backup.interval.ms=5000 ottla.remote.upload.interval.ms=3600000
produce table 6 8
eventually is_uploaded table 8
stop
is_in_tail 5 8 || fail "the newest records of the topic table are not in a tail"
mv held "$offsets"

rm -rf data/quorum/LOG*
if grep -rlF "$work" data bucket; then fail "these files contain the path $work"; fi
tar --create --sort=name --owner=0 --group=0 --numeric-owner --mtime=2026-01-01 \
    bucket common.properties data secret | gzip -9n >fixture.tar.gz

start
eventually ottla group describe readers
{
    expect 'map({topic, id})' topic list
    for topic in events table retiered; do
        expect . consume "$topic" --partition 0 --from-beginning --until-end --read-committed
    done
    expect 'map({partitions: [.partitions[] | {topic, committed}]})' group describe readers
    expect . user list
    expect . topic restore --dry-run
} >expected.jsonl
stop

mkdir -p "$(dirname "$output")"
cp fixture.tar.gz "$output.tar.gz"
cp expected.jsonl "$output.jsonl"
