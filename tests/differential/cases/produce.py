"""Produce, InitProducerId and DescribeProducers."""

import struct
import zlib

from batches import (
    CODECS,
    CONTROL,
    DELETE_HORIZON,
    GZIP,
    LOG_APPEND_TIME,
    NONE,
    T0,
    TRANSACTIONAL,
    Record,
    batch,
    compress,
    varint,
)
from brokers import TUNED
from builders import (
    LATEST,
    MAX_TIMESTAMP,
    TOPIC,
    delete_records,
    delete_topics,
    fetched,
    fill,
    list_offsets,
    produce,
)
from session import MISSING, Session, Topic, case

HOUR = 3_600_000


def check_log(s: Session, topic: Topic, step: str = "log", offset: int = 0) -> None:
    s.check(step, "Fetch", topics=[fetched(topic, offset)])


def producer(s: Session) -> dict[str, int]:
    producer_id = s.require("InitProducerId", transactional_id=None)["producer_id"]
    s.name_id("producer_id", producer_id)
    return {"producer_id": producer_id, "producer_epoch": 0}


@case("Produce")
def acks(s: Session) -> None:
    topic = s.topic()
    for acks in (1, -1, 2, -2):
        s.check(f"acks {acks}", **produce(topic, batch(), acks=acks))
        s.check(f"acks {acks} without time", **produce(topic, batch(), acks=acks, timeout_ms=0))
    s.check("invalid acks and unknown topic", **produce(MISSING, batch(), acks=2))
    # No response follows acks=0, so the next response on the connection is that of the next request.
    s.begin(None, **produce(topic, batch(), acks=0))
    s.check("after acks 0", **produce(topic, batch()))
    s.check("failure with acks 0", **produce(MISSING, batch(), acks=0))
    check_log(s, topic)


@case("Produce")
def partitions(s: Session) -> None:
    topic, other = s.topic(partitions=2), s.topic("other")
    s.check("no topics", acks=1)
    s.check("no partitions", acks=1, topic_data=[{"name": topic.name, "topic_id": topic.id}])
    s.check("unknown topic", **produce(MISSING, batch()))
    s.check("illegal name", **produce(Topic("a b", MISSING.id), batch()))
    for partition in (-1, 2):
        s.check(f"partition {partition}", **produce(topic, batch(), partition))
    request = produce(topic, batch())
    request["topic_data"][0]["partition_data"] += [{"index": 1, "records": batch()}, {"index": 7, "records": batch()}]
    request["topic_data"] += produce(other, batch(crc=0))["topic_data"] + produce(MISSING, batch())["topic_data"]
    s.check("mixed results", **request)
    offsets = s.require("Metadata", topics=[{"name": "__consumer_offsets"}])["topics"][0]
    s.name_id("topic_id", offsets["topic_id"])
    s.check("internal topic", **produce(Topic(offsets["name"], offsets["topic_id"]), batch()))
    s.require("DeleteRecords", **delete_records(topic, 1))
    s.check("after DeleteRecords", **produce(topic, batch()))
    s.require("DeleteTopics", **delete_topics(other.name))
    s.check("deleted topic", **produce(other, batch()))


@case("Produce", once=True)
def repeated_partition(s: Session) -> None:
    topic = s.topic()
    request = produce(topic, batch(Record(b"first")))
    request["topic_data"][0]["partition_data"].append({"index": 0, "records": batch(Record(b"second"))})
    s.check("twice", **request)
    check_log(s, topic)


@case("Produce")
def codecs(s: Session) -> None:
    topic = s.topic()
    records = Record(None, None), Record(b"", b"", headers=[(b"h", b"1"), (b"h", None), (b"", b"")]), Record()
    for name, codec in CODECS.items():
        s.check(name, **produce(topic, batch(*records, codec=codec)))
    check_log(s, topic)


@case("Produce", once=True)
def recompression(s: Session) -> None:
    for target in ("uncompressed", "gzip", "snappy", "lz4", "zstd"):
        topic = s.topic(target, configs={"compression.type": target})
        for name, codec in CODECS.items():
            records = Record(timestamp=T0 + 5), Record(headers=[(b"h", b"1")])
            s.check(f"{name} to {target}", **produce(topic, batch(*records, codec=codec)))
        check_log(s, topic, f"{target} log")


def legacy_message(magic: int) -> bytes:
    body = bytes([magic, 0]) + struct.pack(">q", T0) * magic + struct.pack(">ii", -1, 60) + b"v" * 60
    return struct.pack(">qiI", 0, len(body) + 4, zlib.crc32(body)) + body


@case("Produce")
def malformed_batches(s: Session) -> None:
    topic = s.topic()
    # Null records are left out, because Kafka never responds to them.
    malformed = {
        "empty": b"",
        "part of a header": batch()[:10],
        "truncated": batch()[:-1],
        "wrong crc": batch(crc=1),
        "length below a header": batch(length=20),
        "length below any message": batch(length=3),
        "negative length": batch(length=-1),
        "two batches": batch() + batch(),
        "magic 0": legacy_message(0),
        "magic 1": legacy_message(1),
        "magic 3": batch(magic=3),
        "unknown codec": batch(attributes=5),
        "base offset 5": batch(base_offset=5),
        "no records": batch(body=b"", count=0, last_offset_delta=-1),
        "negative count": batch(count=-1),
        "last offset delta too high": batch(last_offset_delta=3),
        "control batch": batch(Record(b"\0\0\0\0\0\0", b"\0\0\0\1"), attributes=CONTROL),
        "negative sequence": batch(producer_id=1 << 40, producer_epoch=0, base_sequence=-1),
    }
    for name, records in malformed.items():
        s.check(name, **produce(topic, records))
    s.check("log end", "ListOffsets", **list_offsets(topic, LATEST))


@case("Produce", once=True)
def malformed_records(s: Session) -> None:
    one, second = Record().encode(), Record().encode(1)
    bodies = {
        "fewer records than the count": (one, 2),
        "more records than the count": (one + second, 1),
        "trailing byte": (one + b"\0", 1),
        "truncated record": (one[:-2], 1),
        "negative record length": (varint(-5) + one[1:], 1),
        "record longer than its fields": (varint(len(one)) + one[1:] + b"\0", 1),
        "null header key": (Record(headers=[(None, b"v")]).encode(), 1),
        "negative header count": (one[:-1] + varint(-1), 1),
        "offset gap": (one + Record().encode(2), 2),
        "repeated offset": (one + one, 2),
    }
    for name, codec in (("plain", NONE), ("gzip", GZIP)):
        for fault, (body, count) in bodies.items():
            topic = s.topic(f"{name}-{fault.replace(' ', '-')}")
            records = batch(codec=codec, body=compress(codec, body), count=count, last_offset_delta=count - 1)
            s.check(f"{name}, {fault}", **produce(topic, records))
    for name, codec in CODECS.items():
        if codec != NONE:
            topic = s.topic(name)
            s.check(f"body is not {name}", **produce(topic, batch(codec=codec, body=b"not compressed at all")))
            s.check(f"truncated {name}", **produce(topic, batch(codec=codec, body=compress(codec, one)[:-9])))


@case("Produce", once=True)
def unusual_batches(s: Session) -> None:
    unusual = {
        "trailing bytes": batch() + b"\0\0\0",
        "trailing part of a batch": batch() + batch()[:-1],
        "leader epoch": batch(partition_leader_epoch=7),
        "unused attribute": batch(attributes=1 << 9),
        "delete horizon": batch(attributes=DELETE_HORIZON),
        "log append time flag": batch(attributes=LOG_APPEND_TIME),
        "record attributes": batch(Record(attributes=1)),
        "header key is not UTF-8": batch(Record(headers=[(b"\xff", b"v")])),
        "no timestamp": batch(Record(timestamp=-1)),
        "negative timestamp": batch(Record(timestamp=-5)),
        "sequence without a producer": batch(base_sequence=3),
    }
    for index, (name, records) in enumerate(unusual.items()):
        topic = s.topic(str(index))
        s.check(name, **produce(topic, records))
        check_log(s, topic, f"{name}, log")


@case("Produce", once=True)
def wrong_max_timestamp(s: Session) -> None:
    records = Record(timestamp=T0), Record(timestamp=T0 + 9), Record(timestamp=T0 + 1)
    for name, codec in (("plain", NONE), ("gzip", GZIP)):
        for claim, timestamp in (("low", T0 + 1), ("high", T0 + 50), ("none", -1), ("future", T0 + 9 * HOUR)):
            topic, step = s.topic(name + claim), f"{name}, {claim}"
            s.check(step, **produce(topic, batch(*records, codec=codec, max_timestamp=timestamp)))
            check_log(s, topic, f"{step}, log")
            s.check(f"{step}, lookup", "ListOffsets", **list_offsets(topic, T0 + 5))
            s.check(f"{step}, maximum", "ListOffsets", **list_offsets(topic, MAX_TIMESTAMP))


@case("Produce")
def timestamps(s: Session) -> None:
    bounded = s.topic("bounded", configs={"message.timestamp.before.max.ms": str(HOUR)})
    stamped = s.topic("stamped", configs={"message.timestamp.type": "LogAppendTime"})
    old, future = Record(timestamp=T0 - 2 * HOUR), Record(timestamp=T0 + 2 * HOUR)
    for name, codec in (("plain", NONE), ("gzip", GZIP)):
        s.check(f"{name}, too old", **produce(bounded, batch(Record(), old, codec=codec)))
        s.check(f"{name}, too new", **produce(bounded, batch(future, Record(), future, codec=codec)))
        s.check(f"{name}, no timestamp", **produce(bounded, batch(Record(timestamp=-1), codec=codec)))
        s.check(f"{name}, log append time", **produce(stamped, batch(old, future, codec=codec)))
    check_log(s, stamped)


@case("Produce")
def compacted_topic(s: Session) -> None:
    topic = s.topic(configs={"cleanup.policy": "compact"})
    keyless = Record(key=None)
    for name, codec in (("plain", NONE), ("gzip", GZIP)):
        s.check(f"{name}, one keyless", **produce(topic, batch(Record(), keyless, Record(), codec=codec)))
        s.check(f"{name}, two keyless", **produce(topic, batch(keyless, Record(), keyless, codec=codec)))
        s.check(f"{name}, two faults", **produce(topic, batch(keyless, Record(timestamp=T0 + 2 * HOUR), codec=codec)))
        s.check(f"{name}, tombstone", **produce(topic, batch(Record(None, b""), codec=codec)))


@case("Produce")
def limits(s: Session) -> None:
    fits = batch(Record(b"x" * 100))
    topic = s.topic(configs={"max.message.bytes": str(len(fits)), "compression.type": "uncompressed"})
    s.check("at the limit", **produce(topic, fits))
    s.check("one byte over", **produce(topic, batch(Record(b"x" * 101))))
    s.check("over after recompression", **produce(topic, batch(Record(b"x" * 1000), codec=GZIP)))
    replicated = s.topic("replicated", configs={"min.insync.replicas": "2"})
    for acks in (1, -1):
        s.check(f"min.insync.replicas above the replicas, acks {acks}", **produce(replicated, batch(), acks=acks))


@case("Produce", once=True)
def larger_than_a_segment(s: Session) -> None:
    topic = s.topic(configs={"max.message.bytes": "2000000", "segment.bytes": str(1 << 20)})
    s.check("produce", **produce(topic, batch(Record(b"x" * (1 << 20)))))


@case("Produce", profile=TUNED, once=True)
def broker_limits(s: Session) -> None:
    topic = s.topic()
    s.check("message.max.bytes", **produce(topic, batch(Record(b"x" * 2000))))
    s.check("socket.request.max.bytes", **produce(topic, batch(Record(b"x" * 100_000))))


@case("Produce")
def idempotence(s: Session) -> None:
    topic, ids = s.topic(), producer(s)

    def send(step: str, sequence: int, epoch: int = 0, records: int = 1) -> None:
        header = {**ids, "producer_epoch": epoch, "base_sequence": sequence}
        s.check(step, **produce(topic, batch(*[Record()] * records, **header)))

    send("first", 0, records=2)
    send("duplicate", 0, records=2)
    send("overlap", 1)
    send("gap", 5)
    for sequence in range(2, 7):
        send(f"sequence {sequence}", sequence)
    send("duplicate of the fifth last", 2)
    send("duplicate of the sixth last", 0, records=2)
    send("new epoch, sequence 7", 7, epoch=1)
    send("new epoch, sequence 0", 0, epoch=1)
    send("old epoch", 7)
    send("negative epoch", 0, epoch=-1)
    check_log(s, topic)


@case("Produce", once=True)
def duplicate_with_log_append_time(s: Session) -> None:
    topic = s.topic(configs={"message.timestamp.type": "LogAppendTime"})
    request = produce(topic, batch(**producer(s), base_sequence=0))
    first, second = (s.check(step, **request)["responses"][0]["partition_responses"] for step in ("first", "retry"))
    s.record("times", {"equal": first[0]["log_append_time_ms"] == second[0]["log_append_time_ms"]})


@case("Produce", once=True)
def record_size_limit(s: Session) -> None:
    topic, limit = s.topic(), {"name": "max.decompressed.message.bytes", "value": "200"}
    resource = {"resource_type": TOPIC, "resource_name": topic.name, "configs": [limit]}
    s.check("set the limit", "IncrementalAlterConfigs", resources=[resource])
    for name, codec in (("plain", NONE), ("gzip", GZIP)):
        for size in (190, 191, 200):
            s.check(f"{name}, {size} bytes", **produce(topic, batch(Record(), Record(b"x" * size), codec=codec)))


@case("Produce", once=True)
def unknown_producer(s: Session) -> None:
    empty, used = s.topic("empty"), s.topic("used")
    s.check("sequence 5 in an empty log", **produce(empty, batch(**producer(s), base_sequence=5)))
    fill(s, used, [0])
    s.check("sequence 5", **produce(used, batch(**producer(s), base_sequence=5)))
    ids = producer(s)
    s.check("last sequence", **produce(used, batch(Record(), Record(), **ids, base_sequence=2**31 - 1)))
    s.check("after the wrap", **produce(used, batch(**ids, base_sequence=1)))
    s.require("DeleteRecords", **delete_records(used, -1))
    s.check("gap after DeleteRecords", **produce(used, batch(**ids, base_sequence=9)))


@case("Produce")
def transactional(s: Session) -> None:
    topic, ids = s.topic(), producer(s)
    s.check("no transactional id", **produce(topic, batch(**ids, base_sequence=0, attributes=TRANSACTIONAL)))
    s.check("no transactional batch", **produce(topic, batch(), transactional_id="id"))


@case("InitProducerId")
def idempotent(s: Session) -> None:
    first = s.check("first", transactional_id=None)
    s.check("second", transactional_id=None, transaction_timeout_ms=-1)
    s.check("empty transactional id", transactional_id="", transaction_timeout_ms=1000)
    s.check("current id", transactional_id=None, producer_id=first["producer_id"], producer_epoch=0)
    s.check("id without an epoch", transactional_id=None, producer_id=first["producer_id"])
    s.check("epoch without an id", transactional_id=None, producer_epoch=3)
    s.check("transactional id", transactional_id=s.name("id"), transaction_timeout_ms=1000)


@case("DescribeProducers")
def producers(s: Session) -> None:
    topic = s.topic(partitions=2)
    for epoch in (0, 4):
        header = {**producer(s), "producer_epoch": epoch, "base_sequence": 0}
        s.require("Produce", **produce(topic, batch(Record(timestamp=T0 + 3), Record(), **header)))
    s.check("no topics")
    s.check("no partitions", topics=[{"name": topic.name}])
    s.check("partitions", topics=[{"name": topic.name, "partition_indexes": [0, 1, 2, -1]}])
    s.check("repeated partition", topics=[{"name": topic.name, "partition_indexes": [1, 1]}])
    s.check("repeated topic", topics=[{"name": topic.name, "partition_indexes": [index]} for index in (0, 1)])
    for name in ("missing", "a b", ""):
        s.check(f"topic {name!r}", topics=[{"name": name, "partition_indexes": [0]}])
    s.require("DeleteRecords", **delete_records(topic, -1))
    s.check("after DeleteRecords", topics=[{"name": topic.name, "partition_indexes": [0]}])
