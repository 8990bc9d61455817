"""Tiered storage: Kafka with its LocalTieredStorage plug-in, and Ottla with a directory store."""

import itertools
import os
import time
from pathlib import Path

from batches import T0, Record, batch
from brokers import Profile
from builders import (
    BROKER,
    EARLIEST,
    LATEST,
    TOPIC,
    delete_records,
    fetched,
    fill,
    list_offsets,
    produce,
)
from cases.configs import DELETE, check_values, resource
from cases.transactional_records import COMMITTED, end, writing
from cases.transactions import init
from codec import Message
from session import TIMEOUT_MS, Session, Topic, case, error_codes
from waiting import wait_until

ALTER = "IncrementalAlterConfigs"
EARLIEST_LOCAL, LATEST_TIERED, EARLIEST_PENDING = -4, -5, -6
ENABLE, DELETES, NO_COPY = "remote.storage.enable", "remote.log.delete.on.disable", "remote.log.copy.disable"
ON = {ENABLE: "true"}
# Both brokers roll, upload and evict a segment whose records are older than the local retention.
EVICTING = ON | {"retention.ms": "-1", "local.retention.ms": "1"}
SEGMENT_BYTES = 1 << 20
# How long a case waits for an upload or an eviction that must not happen: ten rounds of both.
QUIET_S = 1


def write_files(directory: Path) -> None:
    (directory / "bucket").mkdir()
    (directory / "plugin.jar").symlink_to(os.environ["KAFKA_TIERED_JAR"])


TIERED = Profile(
    "tiered",
    {"remote.log.manager.task.interval.ms": "100", "log.retention.check.interval.ms": "100"},
    kafka_only={
        "log.initial.task.delay.ms": "100",
        "remote.log.storage.system.enable": "true",
        "remote.log.storage.manager.class.name": "org.apache.kafka.server.log.remote.storage.LocalTieredStorage",
        "remote.log.storage.manager.class.path": "{files}/plugin.jar",
        "rsm.config.dir": "{dir}/remote",
        "remote.log.metadata.manager.listener.name": "PLAINTEXT",
        "rlmm.config.remote.log.metadata.topic.num.partitions": "1",
        "rlmm.config.remote.log.metadata.topic.replication.factor": "1",
        "rlmm.config.remote.log.metadata.topic.min.isr": "1",
    },
    ottla_only={
        "ottla.remote.url": "file://{files}/bucket",
        "ottla.remote.encryption.key": "a-key-that-protects-nothing-outside-this-test",
        "ottla.remote.upload.interval.ms": "100",
    },
    write_files=write_files,
)


def changing(topic: Topic, configs: dict[str, str]) -> Message:
    return {"resources": [resource(TOPIC, topic.name, *configs.items())]}


def offset(s: Session, topic: Topic, timestamp: int) -> int:
    response = s.call("ListOffsets", version=s.versions["ListOffsets"][-1], **list_offsets(topic, timestamp))
    return response["topics"][0]["partitions"][0]["offset"]


def await_offset(s: Session, topic: Topic, timestamp: int, expected: int) -> None:
    wait_until(f"offset {timestamp} of {topic.name} is {expected}", lambda: offset(s, topic, timestamp) == expected)


def evict(s: Session, topic: Topic, *batches: list[int]) -> None:
    """Appends each batch, and waits until it is only in the store."""
    for timestamps in batches:
        fill(s, topic, timestamps)
        await_offset(s, topic, EARLIEST_LOCAL, offset(s, topic, LATEST))


def with_local_tail(s: Session) -> Topic:
    """A topic with offsets 0 to 4 in the store, and 5 and 6 on the disk."""
    topic = s.topic(configs=EVICTING)
    evict(s, topic, [10, 30, 20], [50, 40])
    s.require(ALTER, **changing(topic, {"local.retention.ms": "-2", NO_COPY: "true"}))
    fill(s, topic, [15, 45])
    return topic


def check_fetch(s: Session, step: str, topic: Topic, start: int, **fields: int) -> None:
    """Compares the first batch. A broker may respond without records while it reads the store."""

    def is_final(response: Message) -> bool:
        return any(error_codes(response)) or bool(response["responses"][0]["partitions"][0]["records"])

    request = {"topics": [fetched(topic, start, partition_max_bytes=1)], "max_wait_ms": 500, "min_bytes": 1, **fields}
    s.record(step, s.until("Fetch", is_final, **request), "Fetch")


def check_positions(s: Session, state: str, topic: Topic) -> None:
    for timestamp in (LATEST, EARLIEST, EARLIEST_LOCAL, LATEST_TIERED, EARLIEST_PENDING):
        s.check(f"{state}, {timestamp}", "ListOffsets", **list_offsets(topic, timestamp))


def creation_error(s: Session, configs: dict[str, str]) -> str:
    settings = [{"name": name, "value": value} for name, value in configs.items()]
    new = {"name": s.name("new"), "num_partitions": 1, "replication_factor": 1, "configs": settings}
    response = s.call("CreateTopics", topics=[new], timeout_ms=TIMEOUT_MS, validate_only=True)
    return next(error_codes(response), "NONE")


@case(ALTER, profile=TIERED, once=True)
def tiered_limits(s: Session) -> None:
    """Each combination of the total retention, the local one and the copy lag, in a change and in a new topic."""
    topic = s.topic()
    modes = {"off": {}, "on": ON, "no copy": ON | {NO_COPY: "true"}}
    for unit, (mode, base) in itertools.product(("ms", "bytes"), modes.items()):
        keys = (f"retention.{unit}", f"local.retention.{unit}", f"remote.copy.lag.{unit}")
        values = itertools.product((-2, -1, 0, 5), (-3, -2, -1, 0, 4, 5, 6), (-2, -1, 0, 4, 5, 6))
        combinations = [base | dict(zip(keys, map(str, one), strict=True)) for one in values]
        changed, created = {}, {}
        for configs in combinations:
            response = s.call(ALTER, **changing(topic, configs), validate_only=True)
            changed[",".join(configs[key] for key in keys)] = next(error_codes(response), "NONE")
        for configs in combinations:
            created[",".join(configs[key] for key in keys)] = creation_error(s, configs)
        s.record(f"{unit}, {mode}", {"change": changed, "creation": created})


@case(ALTER, profile=TIERED, once=True)
def tiered_policies(s: Session) -> None:
    tiered = s.topic(configs=ON)
    for policy in ("delete", "", "compact", "compact,delete"):
        configs = {"cleanup.policy": policy}
        s.record(f"create with {policy!r}", {"error": creation_error(s, ON | configs)})
        s.check(f"change to {policy!r}", **changing(tiered, configs), validate_only=True)
        s.check(f"enable with {policy!r}", **changing(s.topic(f"p{len(policy)}", configs=configs), ON))
    off = {ENABLE: "false", DELETES: "true", "cleanup.policy": "compact"}
    s.check("disable and compact", **changing(tiered, off), validate_only=True)
    s.check("default policy", resources=[resource(BROKER, "", ("log.cleanup.policy", "compact"))], validate_only=True)
    for name in ("__consumer_offsets", "__transaction_state"):
        s.check(name, resources=[resource(TOPIC, name, (ENABLE, "true"))], validate_only=True)


def tiered_switches(s: Session) -> None:
    topic = s.topic(configs=ON)
    changes = {
        "off": {ENABLE: "false"},
        "off without a copy": {ENABLE: "false", NO_COPY: "true"},
        "off and keep": {ENABLE: "false", DELETES: "false"},
        "only another key": {"retention.ms": "5000000"},
        "stop copying": ON | {NO_COPY: "true"},
        "resume copying": ON | {NO_COPY: "false"},
        "off and delete": {ENABLE: "false", DELETES: "true"},
        "off again": {ENABLE: "false", DELETES: "false"},
        "on in capitals": {ENABLE: "TRUE"},
        "off after capitals": {ENABLE: "false"},
        "on again": ON,
    }
    for step, configs in changes.items():
        s.check(step, **changing(topic, configs))
        check_values(s, f"{step}, values", TOPIC, topic.name, ENABLE, DELETES, NO_COPY)
    if s.api == ALTER:
        s.check("remove", resources=[resource(TOPIC, topic.name, (ENABLE, None, DELETE))])
        s.check("allow deletion", **changing(topic, {DELETES: "true"}))
        s.check("remove both", resources=[resource(TOPIC, topic.name, (ENABLE, None, DELETE), (DELETES, None, DELETE))])
        s.check("remove and delete", resources=[resource(TOPIC, topic.name, (ENABLE, None, DELETE))])


case(ALTER, profile=TIERED, once=True)(tiered_switches)
case("AlterConfigs", profile=TIERED, once=True)(tiered_switches)


@case(ALTER, profile=TIERED, once=True)
def tiered_broker_configs(s: Session) -> None:
    rates = [f"remote.log.manager.{kind}.max.bytes.per.second" for kind in ("copy", "fetch")]
    limits = [f"log.{kind}.{unit}" for kind in ("local.retention", "remote.copy.lag") for unit in ("ms", "bytes")]
    for key, broker in itertools.product([*rates, *limits, "remote.fetch.max.wait.ms"], ("", "1")):
        for value in ("-3", "-2", "-1", "0", "1", "604800001"):
            s.check(f"{key}={value} on {broker!r}", resources=[resource(BROKER, broker, (key, value))], validate_only=True)
    for key in rates:
        s.check(f"set {key}", resources=[resource(BROKER, "1", (key, "1000000"))])
        check_values(s, f"{key} is set", BROKER, "1", key)
        s.check(f"delete {key}", resources=[resource(BROKER, "1", (key, None, DELETE))])

    topic = s.topic(configs=ON)
    s.check("set a default", resources=[resource(BROKER, "", ("log.local.retention.ms", "7000000"))])
    check_values(s, "inherited", TOPIC, topic.name, "local.retention.ms", "remote.copy.lag.ms", "remote.copy.lag.bytes")
    s.check("total below the default", **changing(topic, {"retention.ms": "6000000"}), validate_only=True)
    s.check("lag above the default", **changing(topic, {"remote.copy.lag.ms": "8000000"}), validate_only=True)
    s.check("delete the default", resources=[resource(BROKER, "", ("log.local.retention.ms", None, DELETE))])


@case("ListOffsets", profile=TIERED)
def tiered_lookups(s: Session) -> None:
    def look_up(state: str, topic: Topic) -> None:
        for timestamp in range(-7, 1):
            s.check(f"{state}, {timestamp}", **list_offsets(topic, timestamp))
        for delta in (10, 11, 31, 45, 51):
            s.check(f"{state}, T0+{delta}", **list_offsets(topic, T0 + delta))

    topic = s.topic("local", configs=ON | {NO_COPY: "true"})
    look_up("empty", topic)
    fill(s, topic, [10, 30])
    # For a short time after the creation of a tiered topic, Kafka fails its lookups by time.
    await_offset(s, topic, T0, 0)
    look_up("not uploaded", topic)
    topic = s.topic("evicted", configs=EVICTING)
    evict(s, topic, [10, 30, 20])
    look_up("all evicted", topic)
    look_up("local tail", with_local_tail(s))


@case("ListOffsets", profile=TIERED, once=True)
def tiered_epochs(s: Session) -> None:
    topic = with_local_tail(s)
    for timestamp, epoch in itertools.product((EARLIEST_LOCAL, LATEST_TIERED, EARLIEST_PENDING, T0), (-2, 0, 1)):
        name = "by time" if timestamp == T0 else timestamp
        s.check(f"{name}, leader epoch {epoch}", **list_offsets(topic, timestamp, current_leader_epoch=epoch))
    partitions = [{"partition": 0, "leader_epoch": 0}]
    s.check("end of the epoch", "OffsetForLeaderEpoch", topics=[{"topic": topic.name, "partitions": partitions}])


@case("Fetch", profile=TIERED)
def tiered_reads(s: Session) -> None:
    topic = with_local_tail(s)
    for start in (-1, 0, 2, 3, 5, 8):
        check_fetch(s, f"offset {start}", topic, start)


@case("Fetch", profile=TIERED, once=True)
def tiered_transactions(s: Session) -> None:
    topic, producer = s.topic(configs=EVICTING), init(s)
    s.require("Produce", **writing(producer, topic))
    for timestamp in (EARLIEST_LOCAL, LATEST_TIERED, EARLIEST_PENDING):
        s.check(f"open, {timestamp}", "ListOffsets", **list_offsets(topic, timestamp), **COMMITTED)
    end(s, producer, False)
    await_offset(s, topic, EARLIEST_LOCAL, 2)
    evict(s, topic, [5])
    for start in (0, 2):
        check_fetch(s, f"offset {start}", topic, start, **COMMITTED)


@case("Fetch", profile=TIERED, once=True)
def tiered_rate_limits(s: Session) -> None:
    def limit(kind: str, value: str | None) -> None:
        key = f"remote.log.manager.{kind}.max.bytes.per.second"
        s.require(ALTER, resources=[resource(BROKER, "1", (key, value) if value else (key, None, DELETE))])

    topic = with_local_tail(s)
    limit("fetch", "1")
    for step, start in ((None, 0), ("throttled", 3)):
        s.begin(step, topics=[fetched(topic, start, partition_max_bytes=1)], max_wait_ms=500, min_bytes=1)()
    check_fetch(s, "local records", topic, 5)
    s.check("lookup", "ListOffsets", **list_offsets(topic, T0 + 11))
    limit("fetch", None)
    check_fetch(s, "unlimited", topic, 3)

    def is_held_back() -> bool:
        fill(s, slow, [0])
        time.sleep(QUIET_S)
        return offset(s, slow, EARLIEST_PENDING) >= 0

    slow = s.topic("slow", configs=EVICTING)
    limit("copy", "1")
    wait_until("an upload is throttled", is_held_back)
    s.record("eviction", {"waits": offset(s, slow, EARLIEST_LOCAL) < offset(s, slow, LATEST)})
    limit("copy", None)
    await_offset(s, slow, EARLIEST_LOCAL, offset(s, slow, LATEST))


@case("DeleteRecords", profile=TIERED, once=True)
def tiered_deletions(s: Session) -> None:
    topic = with_local_tail(s)
    s.check("beyond the end", **delete_records(topic, 8))
    for before in (1, 3, 5, 6):
        s.check(f"before {before}", **delete_records(topic, before))
        time.sleep(QUIET_S)
        check_positions(s, f"before {before}", topic)
        s.check(f"before {before}, by time", "ListOffsets", **list_offsets(topic, T0))
        check_fetch(s, f"before {before}, deleted", topic, before - 1)
        check_fetch(s, f"before {before}, kept", topic, before)


@case("DescribeLogDirs", profile=TIERED, once=True)
def tiered_sizes(s: Session) -> None:
    topic = with_local_tail(s)
    s.check("local tail", topics=[{"topic": topic.name, "partitions": [0]}])


@case("ListOffsets", profile=TIERED, once=True)
def tiered_off_and_on(s: Session) -> None:
    topic = with_local_tail(s)
    s.require(ALTER, **changing(topic, {ENABLE: "false", DELETES: "true"}))
    await_offset(s, topic, EARLIEST, 5)
    check_positions(s, "off", topic)
    check_fetch(s, "off, deleted", topic, 0)
    s.require(ALTER, **changing(topic, ON))
    check_positions(s, "on", topic)
    s.require(ALTER, **changing(topic, EVICTING | {NO_COPY: "false"}))
    await_offset(s, topic, EARLIEST_LOCAL, 7)
    check_positions(s, "evicted again", topic)
    for start in (4, 5):
        check_fetch(s, f"evicted again, offset {start}", topic, start)


@case("ListOffsets", profile=TIERED, once=True)
def tiered_retention(s: Session) -> None:
    topic = s.topic(configs=EVICTING)
    evict(s, topic, [10, 20])
    s.require(ALTER, **changing(topic, {"retention.ms": "1000", "local.retention.ms": "-2"}))
    await_offset(s, topic, EARLIEST, 2)
    time.sleep(QUIET_S)
    check_positions(s, "expired", topic)

    topic = s.topic("no-policy", configs=ON | {"cleanup.policy": "", "retention.ms": "1000"})
    fill(s, topic, [10, 20])
    # Only Kafka also deletes them from the store.
    await_offset(s, topic, EARLIEST if s.broker.name == "Kafka" else EARLIEST_LOCAL, 2)
    await_offset(s, topic, EARLIEST_LOCAL, 2)
    s.check("no cleanup policy", **list_offsets(topic, EARLIEST))


@case("ListOffsets", profile=TIERED, once=True)
def tiered_copy_lag(s: Session) -> None:
    """Each topic has three closed segments of one record, and an active one. Its records are ten minutes old."""
    hour, size = 3_600_000, SEGMENT_BYTES * 6 // 10
    # Counted from now, because T0 is from the start of the suite, which can take longer than that.
    future_ms = time.time_ns() // 1_000_000 + hour // 2 - T0
    # The two lags, the records' time after T0, and the last offset that is uploaded.
    rules = {
        "young": (hour, -1, 0, -1),
        "old enough": (1_000, -1, 0, 2),
        "no time lag": (0, 100 * size, 0, 2),
        "no size lag": (hour, 0, 0, 2),
        "by size": (hour, 2 * size, 0, 1),
        "only by size": (-1, 3 * size, 0, 0),
        "unlimited": (-1, -1, 0, -1),
        "future": (hour, -1, future_ms, 2),
    }
    topics = {}
    for number, (step, (lag_ms, lag_bytes, ahead_ms, _)) in enumerate(rules.items()):
        configs = ON | {"retention.ms": "-1", "segment.bytes": str(SEGMENT_BYTES)}
        lags = {"remote.copy.lag.ms": str(lag_ms), "remote.copy.lag.bytes": str(lag_bytes)}
        topics[step] = s.topic(f"t{number}", configs=configs | lags)
        for _ in range(4):
            s.require("Produce", **produce(topics[step], batch(Record(bytes(size), timestamp=T0 + ahead_ms))))
    for step, (*_, last) in rules.items():
        wait_until(f"{step!r} is uploaded", lambda topic=topics[step], last=last: offset(s, topic, LATEST_TIERED) >= last)
    time.sleep(QUIET_S)
    for step, topic in topics.items():
        s.check(step, **list_offsets(topic, LATEST_TIERED))
