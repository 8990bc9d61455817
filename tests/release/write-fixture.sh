#!/usr/bin/env bash
# Writes a data directory with a released binary, and the contents that later builds must return.
#
# Usage: write-fixture.sh BINARY NODES OUTPUT [--kill]
# Creates OUTPUT.tar.gz and OUTPUT.jsonl. With --kill, the nodes end by SIGKILL.
# Needs cc, jq, kcat, pgrep, ss, GNU tar and Python.
set -euo pipefail

binary=$(realpath "${1:?path of the released binary}")
nodes=${2:?number of nodes}
output=$(realpath -m "${3:?output path without an extension}")
ending=${4:-}

# shellcheck source=scripts/lib.sh
. "$(dirname "${BASH_SOURCE[0]}")/../../scripts/lib.sh"
need_python_clients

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
    tail -n 20 stderr data/*.log >&2 || true
    exit 1
}

# Producer state expires after at most 24 days and committed offsets after 7, and no dynamic config
# can prevent that. The nodes therefore run with a wall clock that is 100 years ahead.
cc -shared -fPIC -o future.so "$ROOT/tests/release/relocate.c"
export CLOCK_SHIFT_S=$((100 * 365 * 24 * 3600))

# The metadata stores these ports, and a restored node dials them until it finds its peers through
# the seeds. Stay below the range of the tests and the kernel's ephemeral range.
while :; do
    port=$((10000 + RANDOM % 800 * 10))
    [[ -n $(ss -Hantu "sport >= :$port and sport <= :$((port + 9))") ]] || break
done
bootstrap=127.0.0.1:$port

# Release e26cc3e has no pins, users, quotas, transactions or KIP-848 groups.
has_pins() { "$binary" topic pins --help >/dev/null 2>&1; }
has_subscriptions() { "$binary" config get --client-metrics name --help >/dev/null 2>&1; }
has_transactions() { "$binary" txn --help >/dev/null 2>&1; }
has_users() { "$binary" user --help >/dev/null 2>&1; }
has_storage_limits() { "$binary" tenant create name --storage-limit none --help >/dev/null 2>&1; }
has_budgets() { grep -qaF ottla.budget.producers.bytes "$binary"; }
has_masks() { grep -qaF ottla.masking.visible.fields "$binary"; }
has_share_groups() { "$binary" consume topic --share-group name --help >/dev/null 2>&1; }

ottla() { "$binary" --bootstrap-server "$bootstrap" "$@"; }

# Runs a command until it succeeds, for about a minute.
eventually() {
    for _ in {1..300}; do
        if "$@"; then return; fi
        sleep 0.2
    done
    fail "timed out: $*"
}

start() {
    : >stdout
    LD_PRELOAD=$work/future.so "$binary" dev --nodes "$nodes" --dir data --kafka-port "$port" \
        --cluster-port $((port + 3)) --http-port $((port + 6)) >stdout 2>stderr &
    pid=$!
    eventually grep -q '^ready:' stdout
}

# Prints KEY:VALUE lines with the numbers FIRST to LAST. The values compress well.
records() {
    for number in $(seq "$2" "$3"); do
        echo "key-$((number % 5)):$1 $number ottla ottla ottla ottla ottla ottla"
    done
}

# Writes with librdkafka's idempotent producer.
produce() {
    kcat -b "$bootstrap" -P -K : -Z -X enable.idempotence=true -X linger.ms=100 -t "$@"
}

# Writes the records FIRST to LAST to every topic but the compacted one.
write_round() {
    for partition in 0 1 2; do
        records "plain-$partition" "$@" |
            kcat -b "$bootstrap" -P -K : -t plain -p "$partition" -H origin=kcat -H empty=
    done
    for codec in "${codecs[@]}"; do
        records "$codec" "$@" | ottla produce "$codec" -k : --compression "$codec" --linger 100ms
    done
    records idempotent "$@" | produce idempotent -X batch.num.messages=2
}

# Commits and aborts a transaction, each with a record and an offset of a KIP-848 group.
write_transactions() {
    ottla topic create transactional --config retention.ms=-1
    "$PYTHON" - "$bootstrap" <<'EOF'
import sys
from confluent_kafka import Consumer, Producer, TopicPartition

servers = {"bootstrap.servers": sys.argv[1]}
settings = {"group.protocol": "consumer", "auto.offset.reset": "earliest", "enable.auto.commit": False}
consumer = Consumer({**servers, **settings, "group.id": "copier"})
consumer.subscribe(["gzip"])
producer = Producer({**servers, "transactional.id": "copier"})
producer.init_transactions(60)
for end in (producer.commit_transaction, producer.abort_transaction):
    record = consumer.poll(60)
    producer.begin_transaction()
    producer.produce("transactional", record.value())
    offsets = [TopicPartition("gzip", 0, record.offset() + 1)]
    producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata(), 60)
    producer.flush()
    end(60)
consumer.close()
EOF
}

# Leaves a static member in a group of each protocol. These groups have no offsets, so only their own
# records have their owner.
write_members() {
    "$PYTHON" - "$bootstrap" <<'EOF'
import sys
from confluent_kafka import Consumer

settings = {"bootstrap.servers": sys.argv[1], "auto.offset.reset": "earliest", "enable.auto.commit": False}
for protocol, session in {"classic": {"session.timeout.ms": 300_000}, "consumer": {}}.items():
    group = {"group.protocol": protocol, "group.id": f"static-{protocol}", "group.instance.id": "member"}
    consumer = Consumer({**settings, **session, **group})
    consumer.subscribe(["gzip"])
    record = consumer.poll(60)
    if record is None or record.error():
        sys.exit(f"the {protocol} member received no record")
    consumer.close()
EOF
}

# Sends AlterClientQuotas 0, because `ottla tenant create` needs an authorizer.
write_storage_limit() {
    "$PYTHON" - "$port" <<'EOF'
import socket, struct, sys

def string(text):
    return struct.pack(">h", len(text)) + text.encode()

limits = {"ottla.partition.limit": 10, "ottla.storage.limit": 1 << 30}
request = struct.pack(">hhihii", 49, 0, 1, -1, 1, 1) + string("user") + string("search")
request += struct.pack(">i", len(limits))
request += b"".join(string(key) + struct.pack(">d?", value, False) for key, value in limits.items()) + b"\0"
with socket.create_connection(("127.0.0.1", int(sys.argv[1]))) as connection:
    connection.sendall(struct.pack(">i", len(request)) + request)
    response = connection.makefile("rb")
    body = response.read(int.from_bytes(response.read(4), "big"))
if body[12:14] != bytes(2):
    sys.exit(f"the storage limit was rejected: {body}")
EOF
}

# The rejected records wait for a missing dead-letter topic, so the state has ranges above its start.
write_share_group() {
    ottla group reset-offsets workers --share --topic gzip --to-earliest --execute
    ottla config set --group workers errors.deadletterqueue.topic.name=dlq.missing
    ottla consume gzip --share-group workers --max-records 2 >/dev/null
    ottla consume gzip --share-group workers --max-records 1 --reject >/dev/null
    ottla consume gzip --share-group workers --max-records 3 >/dev/null
}

# Joins a Streams group with StreamsGroupHeartbeat 0, and leaves the member in it.
write_streams_group() {
    ottla config set --group application streams.initial.rebalance.delay.ms=0
    "$PYTHON" - "$port" "$nodes" <<'EOF'
import socket, struct, sys

def string(text):
    return bytes([len(text) + 1]) + text.encode()

NULL, EMPTY, ONE, NO_TAGS = b"\0", b"\1", b"\2", b"\0"
subtopology = string("0") + ONE + string("plain") + EMPTY * 5 + NO_TAGS
request = struct.pack(">hhih", 88, 0, 1, -1) + NO_TAGS + string("application") + string("member")
request += struct.pack(">ii", 0, 0) + NULL * 2 + struct.pack(">ibi", 60_000, 1, 0) + ONE + subtopology + NO_TAGS
request += EMPTY * 3 + string("process") + b"\xff" + EMPTY + NULL * 2 + b"\0" + NO_TAGS
# Only the group's coordinator accepts the request.
for node in range(int(sys.argv[2])):
    with socket.create_connection(("127.0.0.1", int(sys.argv[1]) + node)) as connection:
        connection.sendall(struct.pack(">i", len(request)) + request)
        response = connection.makefile("rb")
        body = response.read(int.from_bytes(response.read(4), "big"))
    if body[9:11] == bytes(2):
        sys.exit()
sys.exit(f"the Streams member was rejected: {body}")
EOF
}

is_compacted() {
    for node in $(seq "$nodes"); do
        ottla log dump "data/node-$node/compacted-0" -o json 2>/dev/null |
            jq -e '[.[].batches[].count] | add == 6' >/dev/null || return 1
    done
}

is_in_sync() {
    ottla topic describe "${topics[@]}" __consumer_offsets -o json |
        jq -e "all(.[].partitions[]; .isr | length == $nodes)" >/dev/null
}

# Records the output of a command, reduced by a jq filter, as one line of the expected contents.
expect() {
    local filter=$1
    shift
    ottla "$@" -o json | jq -cs --arg command "$*" "{command: \$command, output: map($filter)}"
}

expected_contents() {
    expect 'map({topic, id, partitions, replication_factor})' topic list
    for topic in "${topics[@]}"; do
        expect . consume "$topic" --partition 0 --from-beginning --until-end
        expect 'map({key, value})' config get --topic "$topic"
    done
    expect . consume plain --partition 1 --from-beginning --until-end
    expect . consume plain --partition 2 --from-beginning --until-end
    expect 'map({key, value})' config get --brokers
    expect 'map({key, value})' config get --group subscribed consumer.session.timeout.ms
    for node in $(seq "$nodes"); do
        expect 'map({key, value})' config get --broker "$node" max.connections
    done
    expect 'map({group, partitions: [.partitions[] | {topic, partition, committed, end_offset}]})' \
        group describe subscribed assigned
    if has_subscriptions; then expect 'map({key, value})' config get --client-metrics stored; fi
    if has_transactions; then
        expect . consume transactional --from-beginning --until-end --read-committed
        expect . consume transactional --from-beginning --until-end
        expect 'map(del(.coordinator))' txn list
        expect 'map({group, kind})' group list
        expect 'map({partitions: [.partitions[] | {topic, committed}]})' group describe copier
    fi
    if has_share_groups; then
        expect 'map({kind, partitions: [.partitions[] | {topic, start_offset, lag}]})' group describe workers
        expect 'map({kind, topology})' group describe application
    fi
    if has_pins; then expect . topic pins; fi
    if has_users; then
        expect . user list
        expect . quota list
    fi
    if has_storage_limits; then expect 'map({tenant, storage_limit})' tenant list; fi
}

codecs=(gzip snappy lz4 zstd)
topics=(plain compacted idempotent "${codecs[@]}")

start
ottla config set --brokers log.retention.ms=-1 log.cleaner.backoff.ms=500 ottla.balancer.enable=false
if has_budgets; then
    # A node stores the owners of producers and groups while a sixteenth of their budget is used.
    ottla config set --brokers ottla.budget.producers.bytes=32768 ottla.budget.groups.bytes=65536
fi
ottla config set --group subscribed consumer.session.timeout.ms=50000
if has_subscriptions; then ottla config set --client-metrics stored metrics=a match=client_id=b; fi
ottla topic create plain --partitions 3 --config retention.ms=-1 --config max.message.bytes=500000
ottla topic create compacted --config cleanup.policy=compact --config segment.ms=1 \
    --config min.cleanable.dirty.ratio=0 --config delete.retention.ms=9000000000000
for topic in idempotent "${codecs[@]}" deleted; do
    ottla topic create "$topic" --config retention.ms=-1
done
ottla topic delete deleted
if has_pins; then ottla topic pin plain:0,1; fi
if has_users; then
    echo secret | ottla user create alice
    ottla quota set --user alice --client-id backfill --producer-byte-rate 1MiB
    ottla quota set --default-ip --connection-creation-rate 1000
fi
if has_storage_limits; then write_storage_limit; fi
write_round 1 6

# Five keys with four values each, a tombstone, and a last record that rolls the segment.
for first in 1 6 11 16; do
    records compacted "$first" $((first + 4)) | produce compacted
done
echo key-2: | produce compacted
echo last:record | produce compacted
eventually is_compacted
ottla config unset --topic compacted segment.ms
ottla consume plain --group subscribed --from-beginning --max-records 18 >/dev/null
if has_transactions; then write_transactions; fi
if has_budgets; then write_members; fi

# The restart flushes RocksDB's write-ahead log to SST files. Later changes stay in the new log.
stop
start
eventually is_in_sync
write_round 7 10
if has_pins; then
    ottla topic unpin plain:1
    ottla topic pin zstd
fi
ottla config set --topic plain max.message.bytes=600000
if has_masks; then ottla config set --topic gzip ottla.masking.visible.fields=key,value.id; fi
for node in $(seq "$nodes"); do
    ottla config set --broker "$node" max.connections=$((2000 + node))
done
ottla group reset-offsets assigned --topic plain:1 --topic zstd --to-offset 4 --execute
if has_share_groups; then
    write_share_group
    write_streams_group
fi
eventually is_in_sync
expected_contents >expected.jsonl
cluster_id=$(ottla cluster status --http "127.0.0.1:$((port + 6))" -o json | jq -r .cluster_id)
if [[ $ending == --kill ]]; then
    mapfile -t children < <(pgrep -P "$pid")
    kill -KILL "$pid" "${children[@]}"
    wait "$pid" || true
    pid=
fi
stop

for codec in "${codecs[@]}"; do
    ottla log dump "data/node-1/$codec-0" -o json |
        jq -e --arg codec "$codec" 'all(.[].batches[]; .codec == $codec)' >/dev/null ||
        fail "topic $codec has a batch with another codec"
done
for node in $(seq "$nodes"); do
    compgen -G "data/node-$node/quorum/*.sst" >/dev/null || fail "node $node has no SST file"
done

# Certificates expire, so the test issues new ones for this cluster ID.
echo "$cluster_id" >data/cluster-id
rm -rf data/certificates data/node-*.{toml,log} data/node-*/quorum/LOG*
if grep -rlF "$work" data; then fail "these files contain the path $work"; fi

mkdir -p "$(dirname "$output")"
tar --create --sort=name --owner=0 --group=0 --numeric-owner --mtime=2026-01-01 --directory data . |
    gzip -9n >"$output.tar.gz"
cp expected.jsonl "$output.jsonl"
