"""The partition side of transactions: Produce, read_committed Fetch and ListOffsets, WriteTxnMarkers."""

from typing import Any

from batches import T0, TRANSACTIONAL, Record, batch
from builders import (
    EARLIEST,
    LATEST,
    MAX_TIMESTAMP,
    delete_records,
    fetched,
    fill,
    list_offsets,
    produce,
)
from cases.acls import (
    AUTHORIZER,
    GUEST,
    ON_CLUSTER,
    ON_TOPIC,
    ON_TRANSACTIONAL_ID,
    acl,
    reset,
)
from cases.transactions import await_state, begin, describe, init, strangers
from codec import Message
from session import MISSING, Session, Topic, case

IMPLICIT_VERSION = 12
COMMITTED = {"isolation_level": 1}


def writing(producer: Message, topic: Topic, sequence: int = 0, partition: int = 0, at: int = 0) -> Message:
    """A Produce request with one transactional record, whose timestamp is `at` after T0."""
    ids = {name: producer[name] for name in ("producer_id", "producer_epoch")}
    records = batch(Record(timestamp=T0 + at), **ids, base_sequence=sequence, attributes=TRANSACTIONAL)
    return produce(topic, records, partition, transactional_id=producer["transactional_id"])


def end(s: Session, producer: Message, committed: bool) -> Message:
    """Ends a version 2 transaction, waits for its markers, and returns the producer's next ids."""
    response = s.require("EndTxn", **producer, committed=committed)
    await_state(s, producer, "CompleteCommit" if committed else "CompleteAbort")
    return {**producer, "producer_epoch": response["producer_epoch"]}


def marking(producer: Message, name: str, *indexes: int, **fields: Any) -> Message:
    ids = {field: producer[field] for field in ("producer_id", "producer_epoch")}
    topics = [{"name": name, "partition_indexes": list(indexes)}]
    return {"markers": [{**ids, "transaction_result": False, "coordinator_epoch": 0, "topics": topics, **fields}]}


def interleaved(s: Session, topic: Topic) -> Message:
    """Writes aborted records at 0 and 3, committed ones at 1 and 2, an open one at 6 and a plain one at 7."""
    first, second = init(s, "first"), init(s, "second")
    s.require("Produce", **writing(first, topic, at=0))
    s.require("Produce", **writing(second, topic, at=1))
    fill(s, topic, [2])
    s.require("Produce", **writing(first, topic, 1, at=3))
    second = end(s, second, committed=True)
    end(s, first, committed=False)
    s.require("Produce", **writing(second, topic, at=6))
    fill(s, topic, [7])
    return second


@case("Produce")
def registration(s: Session) -> None:
    topic, producer = s.topic(partitions=2), init(s)
    s.check("not added", **writing(producer, topic, partition=1))
    if s.version < IMPLICIT_VERSION:
        begin(s, producer, topic)
        s.check("other partition", **writing(producer, topic, partition=1))
    for step, sequence in {"first": 0, "duplicate": 0, "second": 1, "gap": 5}.items():
        s.check(step, **writing(producer, topic, sequence))
    ids = {name: producer[name] for name in ("producer_id", "producer_epoch")}
    s.check("outside of the transaction", **produce(topic, batch(**ids, base_sequence=2)))
    s.check("unknown topic", **writing(producer, MISSING))
    describe(s, "state", producer)


@case("Produce")
def wrong_producer(s: Session) -> None:
    topic, producer = s.topic(partitions=2), init(s)
    for step, stranger in strangers(s, producer).items():
        s.check(step, **writing(stranger, topic))
    mixed = writing(producer, topic)
    other = writing({**producer, "producer_epoch": 1}, topic, partition=1)
    mixed["topic_data"][0]["partition_data"] += other["topic_data"][0]["partition_data"]
    s.check("two epochs", **mixed)
    describe(s, "state", producer)


@case("Produce")
def late_batches(s: Session) -> None:
    topic, producer = s.topic(partitions=2), init(s)
    begin(s, producer, topic)
    s.require("Produce", version=IMPLICIT_VERSION - 1, **writing(producer, topic))
    end(s, producer, committed=False)
    s.check("after the marker", **writing(producer, topic, 1))
    s.check("in another partition", **writing(producer, topic, partition=1))


@case("Produce")
def first_sequence(s: Session) -> None:
    topic, producer = s.topic(), init(s)
    begin(s, producer, topic)
    s.check("not zero", **writing(producer, topic, 3))


@case("Produce", profile=AUTHORIZER, once=True)
def transactional_rights(s: Session) -> None:
    reset(s)
    topic, producer, guest = s.topic(), init(s), s.connect(source=GUEST)
    on_topic = acl(ON_TOPIC, topic.name, "WRITE")
    on_id = acl(ON_TRANSACTIONAL_ID, producer["transactional_id"], "WRITE")
    for step, acls in {"topic": [on_topic], "id": [on_id], "both": [on_topic, on_id]}.items():
        reset(s, *acls)
        s.check(step, via=guest, **writing(producer, topic))
    for operation in ("DESCRIBE", "ALTER", "CLUSTER_ACTION"):
        reset(s, acl(ON_CLUSTER, "kafka-cluster", operation))
        s.check(operation, "WriteTxnMarkers", via=guest, **marking(producer, topic.name, 0))


@case("Fetch")
def read_committed(s: Session) -> None:
    topic = s.topic()
    producer = interleaved(s, topic)
    for offset in range(9):
        s.check(f"offset {offset}", topics=[fetched(topic, offset)], **COMMITTED)
    s.check("one batch", topics=[fetched(topic, 1, partition_max_bytes=1)], **COMMITTED)
    s.check("uncommitted", topics=[fetched(topic)])
    waiting = {"via": s.connect(), "max_wait_ms": 600_000, "min_bytes": 100}
    delayed = s.begin("delayed", topics=[fetched(topic, 6)], **waiting, **COMMITTED)
    end(s, producer, committed=False)
    delayed()
    s.check("first abort only", topics=[fetched(topic, 0, partition_max_bytes=1)], **COMMITTED)


@case("ListOffsets", since=2)
def stable_offsets(s: Session) -> None:
    topic = s.topic()
    interleaved(s, topic)
    timestamps = {"latest": LATEST, "earliest": EARLIEST, "aborted": T0 + 3, "open": T0 + 6}
    if s.version >= 7:
        timestamps["newest"] = MAX_TIMESTAMP
    for step, timestamp in timestamps.items():
        s.check(step, **list_offsets(topic, timestamp), **COMMITTED)
    s.check("uncommitted", **list_offsets(topic, LATEST))
    s.require("DeleteRecords", **delete_records(topic, 7))
    s.check("start inside a transaction", **list_offsets(topic, LATEST), **COMMITTED)


@case("WriteTxnMarkers")
def markers(s: Session) -> None:
    topic, producer = s.topic(), init(s)
    s.require("Produce", **writing(producer, topic))
    s.check("no markers", markers=[])
    s.check("unknown topic", **marking(producer, MISSING.name, 0))
    s.check("abort", **marking(producer, topic.name, 0, 1, coordinator_epoch=5))
    s.check("old coordinator", **marking(producer, topic.name, 0, coordinator_epoch=4))
    s.check("new epoch", **marking(producer, topic.name, 0, coordinator_epoch=5, producer_epoch=2))
    s.check("old epoch", **marking(producer, topic.name, 0, coordinator_epoch=5, transaction_result=True))
    s.check("log", "Fetch", topics=[fetched(topic)], **COMMITTED)
    s.check("producers", "DescribeProducers", topics=[{"name": topic.name, "partition_indexes": [0]}])


@case("WriteTxnMarkers", since=2)
def late_duplicates(s: Session) -> None:
    topic, producer = s.topic(), init(s)
    s.require("Produce", **writing(producer, topic))
    s.check("same epoch", **marking(producer, topic.name, 0, transaction_version=2))
    for step in ("next epoch", "retry"):
        s.check(step, **marking(producer, topic.name, 0, transaction_version=2, producer_epoch=1))
    s.check("log", "Fetch", topics=[fetched(topic)], **COMMITTED)
