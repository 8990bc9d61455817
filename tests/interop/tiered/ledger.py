"""A tiered topic, and the records that the cluster has acknowledged for it."""

import random
from collections.abc import Iterable
from typing import NamedTuple, Self

from checks import BOOTSTRAP, expect, expect_true
from confluent_kafka import (
    OFFSET_END,
    Consumer,
    KafkaError,
    Message,
    Producer,
    ShareConsumer,
    TopicPartition,
)
from deployment import local_start, ottla, state
from support import expect_same, wait_for
from topics import CLIENT, end_offsets, scan

EVICT_ALL = "local.retention.ms=1"


class Record(NamedTuple):
    partition: int
    offset: int
    timestamp: int
    key: bytes
    value: bytes

    def __repr__(self) -> str:
        return f"{self.key.decode()} at {self.partition}/{self.offset} ({self.timestamp} ms, {self.value[:4].hex()}…)"


def record_of(message: Message) -> Record:
    return Record(message.partition(), message.offset(), message.timestamp()[1], message.key(), message.value())


def expect_records(found: Iterable[Record], wanted: Iterable[Record], what: str) -> None:
    """Fails unless each partition has the wanted records, in the order of their offsets."""
    expect_same(sorted(found, key=lambda record: record.partition), sorted(wanted), what)


class Ledger:
    def __init__(self, topic: str, partitions: int = 1, configs: str = EVICT_ALL, replicas: int = 3) -> None:
        self.topic, self.partitions, self.sent = topic, range(partitions), 0
        self.records: list[Record] = []
        self.aborted: set[Record] = set()
        options = " ".join(f"-c {config}" for config in ["remote.storage.enable=true", *configs.split()])
        ottla(f"topic create {topic} -p {partitions} -r {replicas} {options}")
        wait_for(f"the leaders of {topic}", lambda: len(end_offsets([topic])) == partitions)

    def send(self, producer: Producer, count: int, size: int = 1000) -> list[Record]:
        """Writes records to all partitions, and waits for their acknowledgements."""
        written, errors = [], []

        def delivered(error: KafkaError | None, message: Message) -> None:
            if error:
                errors.append(error)
            else:
                written.append(record_of(message))

        for number in range(self.sent, self.sent + count):
            partition = number % len(self.partitions)
            producer.produce(self.topic, random.randbytes(size), f"key-{number}", partition, on_delivery=delivered)
        expect((producer.flush(90), errors), (0, []), f"writing to {self.topic}")
        self.sent += count
        self.records += written
        return written

    def write(self, count: int, size: int = 1000) -> list[Record]:
        return self.send(Producer(CLIENT | {"enable.idempotence": True, "batch.size": 100_000}), count, size)

    def transactional_producer(self, name: str) -> Producer:
        producer = Producer(CLIENT | {"transactional.id": f"{self.topic}-{name}", "compression.type": "lz4"})
        # librdkafka otherwise looks for a new topic and for the coordinator only once a second.
        producer.list_topics(self.topic, timeout=60)
        producer.init_transactions(90)
        return producer

    def write_transactions(self, rounds: int) -> None:
        """Commits transactions inside one that spans several objects. Every other outer one is aborted."""
        outer, inner = self.transactional_producer("outer"), self.transactional_producer("inner")
        for number in range(rounds):
            outer.begin_transaction()
            spanning = self.send(outer, 30)
            inner.begin_transaction()
            self.send(inner, 600 * len(self.partitions))
            inner.commit_transaction(90)
            spanning += self.send(outer, 30)
            if number % 2:
                outer.commit_transaction(90)
            else:
                outer.abort_transaction(90)
                self.aborted.update(spanning)

    def committed(self) -> list[Record]:
        return sorted(record for record in self.records if record not in self.aborted)

    def await_eviction(self) -> None:
        """Waits until no replica has a record on its disk."""
        for partition in self.partitions:
            last = max(record.offset for record in self.records if record.partition == partition)
            for node in wait_for("the replicas", lambda p=partition: state(self.topic, p).replicas):
                what = f"the eviction of {self.topic}-{partition} on node {node}"
                wait_for(what, lambda n=node, p=partition, last=last: local_start(n, self.topic, p) > last)

    def verify(self) -> None:
        """Reads the whole topic under both isolation levels."""
        for isolation, wanted in [("read_committed", self.committed()), ("read_uncommitted", self.records)]:
            expect_records(map(record_of, scan(self.topic, isolation)), wanted, f"{self.topic} with {isolation}")

    def verify_times(self) -> None:
        """Looks up the times of some records of partition 0, and a time after all of them."""
        records = sorted(record for record in self.records if record.partition == 0)
        with Reader() as reader:

            def offset_at(time_ms: int) -> int:
                (found,) = reader.consumer.offsets_for_times([TopicPartition(self.topic, 0, time_ms)], 90)
                expect(found.error, None, f"the error for the time {time_ms}")
                return found.offset

            for time_ms in (record.timestamp for record in records[:: len(records) // 7]):
                first = next(index for index, record in enumerate(records) if record.timestamp >= time_ms)
                # A transaction's marker just before that record can have the same timestamp.
                wanted = range(records[first - 1].offset + 1 if first else 0, records[first].offset + 1)
                found = offset_at(time_ms)
                expect_true(found in wanted, f"the time {time_ms} is at {found}, not in {wanted}")
            expect(offset_at(records[-1].timestamp + 86_400_000), OFFSET_END, "the offset of a future time")


class Reader:
    """A `read_committed` consumer that fails instead of resetting its position."""

    def __init__(self, settings: dict[str, str] | None = None) -> None:
        strict = {"group.id": "reader", "enable.auto.commit": False, "auto.offset.reset": "error"}
        self.consumer = Consumer(CLIENT | strict | {"fetch.wait.max.ms": 50} | (settings or {}))
        self.records: list[Record] = []

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.consumer.close()

    def seek(self, topic: str, offset: int) -> Self:
        self.consumer.assign([TopicPartition(topic, 0, offset)])
        return self

    def poll(self, limit: int = 10_000) -> None:
        for message in self.consumer.consume(limit, 0.02):
            if error := message.error():
                # Not `Failed`, which `wait_for` would retry.
                raise AssertionError(f"the consumer received {error}")
            self.records.append(record_of(message))

    def read(self, count: int) -> list[Record]:
        """Polls until it has `count` records, and returns them."""
        wait_for(f"{count} records", lambda: self.poll(count - len(self.records)) or len(self.records) == count)
        return self.records


class ShareReader:
    """A member of a share group that accepts every committed record."""

    def __init__(self, group: str, topic: str) -> None:
        self.consumer = ShareConsumer({"bootstrap.servers": BOOTSTRAP, "group.id": group, "log_level": 0})
        self.consumer.subscribe([topic])
        self.records: list[Record] = []

    @staticmethod
    def configure(group: str) -> None:
        ottla(f"config set --group {group} share.auto.offset.reset=earliest share.isolation.level=read_committed")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.consumer.commit_sync()
        self.consumer.close()

    def poll(self) -> None:
        while messages := self.consumer.poll(0.1):
            self.records += [record_of(message) for message in messages if not message.error()]

    def read(self, count: int) -> list[Record]:
        wait_for(f"{count} shared records", lambda: self.poll() or len(self.records) >= count)
        return sorted(self.records)
