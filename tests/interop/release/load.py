"""Clients that run throughout a rolling upgrade. Each is a generator that yields after a unit of work."""

import itertools
import json
import threading
from collections.abc import Iterator
from pathlib import Path

from checks import expect, expect_true
from confluent_kafka import (
    Consumer,
    KafkaError,
    KafkaException,
    Producer,
    TopicPartition,
)
from mysql_database import MySqlDatabase
from topics import CLIENT, parse

PARTITIONS = 3


class Client(threading.Thread):
    """Runs a generator until `finish`, and collects the numbers that it yields."""

    def __init__(self, steps: Iterator[list[int]]) -> None:
        super().__init__(daemon=True)
        self.steps = steps
        self.numbers: list[int] = []
        self.error: Exception | None = None
        self.stopping = threading.Event()
        self.start()

    def run(self) -> None:
        try:
            while not self.stopping.wait(0.02):
                self.numbers += next(self.steps)
        except Exception as error:  # noqa: BLE001 - `count` raises it in the main thread
            self.error = error

    def count(self) -> int:
        if self.error:
            raise RuntimeError(f"a client failed: {self.error}") from self.error
        return len(self.numbers)

    def finish(self) -> list[int]:
        self.stopping.set()
        self.join()
        return self.numbers[: self.count()]


def write_batch(producer: Producer, topic: str, batch: int) -> list[int]:
    """Writes the next numbers to every partition, and returns them once all are acknowledged."""
    size, errors = 2 * PARTITIONS, []
    numbers = list(range(batch * size, (batch + 1) * size))
    for number in numbers:
        value = json.dumps({"n": number})
        producer.produce(topic, value, partition=number % PARTITIONS, on_delivery=lambda error, _: errors.append(error))
    producer.flush()
    expect(errors, [None] * size, f"writing to {topic}")
    return numbers


def idempotent_writer(topic: str) -> Iterator[list[int]]:
    producer = Producer(CLIENT | {"enable.idempotence": True})
    for batch in itertools.count():
        yield write_batch(producer, topic, batch)


def transactional_writer(topic: str) -> Iterator[list[int]]:
    """Aborts every third transaction, and yields the numbers of the others."""
    producer = Producer(CLIENT | {"transactional.id": topic, "transaction.timeout.ms": 300_000})
    producer.init_transactions()
    for batch in itertools.count():
        producer.begin_transaction()
        numbers = write_batch(producer, topic, batch)
        if batch % 3 == 0:
            producer.abort_transaction()
        else:
            producer.commit_transaction()
            yield numbers


def group_reader(topic: str, protocol: str) -> Iterator[list[int]]:
    """Reads as the only member of the group `protocol`, which commits automatically.

    A commit can fail during a rebalance, and the member then repeats records. Those are yielded once.
    """
    committed = dict.fromkeys(range(PARTITIONS), 0)
    read, read_before_rebalance, acknowledged = dict(committed), dict(committed), dict(committed)

    def on_commit(error: KafkaError | None, offsets: list[TopicPartition]) -> None:
        if not error:
            committed.update({one.partition: one.offset for one in offsets if not one.error and one.offset >= 0})

    def is_new(partition: int, offset: int) -> bool:
        if offset >= read[partition]:
            read[partition] = offset + 1
            return True
        place = f"{protocol} repeats offset {offset} of partition {partition}"
        expect_true(offset < read_before_rebalance[partition], f"{place} without a rebalance")
        expect_true(offset >= acknowledged[partition], f"{place} although it had committed {acknowledged[partition]}")
        print(f"{place}, which was not committed before a rebalance", flush=True)
        return False

    def on_assign(*_: object) -> None:
        read_before_rebalance.update(read)
        acknowledged.update(committed)

    settings = {"group.id": protocol, "group.protocol": protocol, "auto.offset.reset": "earliest"}
    consumer = Consumer(CLIENT | settings | {"auto.commit.interval.ms": 200, "on_commit": on_commit})
    consumer.subscribe([topic], on_assign=on_assign)
    while True:
        records = consumer.consume(1000, 0.1)
        for error in (record.error() for record in records):
            if error and error.fatal():
                raise KafkaException(error)
        new = [record for record in records if not record.error() and is_new(record.partition(), record.offset())]
        yield [parse(record.value())["n"] for record in new]


def table_writer(database: MySqlDatabase) -> Iterator[list[int]]:
    """Inserts rows into the table `numbers`, two in each transaction."""
    with database.connect() as connection:
        for number in itertools.count(step=2):
            connection.cursor().execute(f"INSERT INTO numbers VALUES ({number}), ({number + 1})")
            yield [number, number + 1]


def file_writer(path: Path) -> Iterator[list[int]]:
    with path.open("a") as file:
        for number in itertools.count():
            print(json.dumps({"n": number}), file=file, flush=True)
            yield [number]
