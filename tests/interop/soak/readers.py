"""Consumer groups that read a stream of records for the whole run, while members join and leave."""

import threading
import time

from checks import REPLICAS, expect, expect_true
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import NewTopic
from topics import CLIENT, shared_admin

TOPIC = "stream"
PARTITIONS = range(3)
PROTOCOLS = ["classic", "consumer"]
# Below the session timeout of 45 s, so that a stall counts even if a member's expiry ends it.
STALL_SECONDS = 40
# A second member joins, or leaves again, this often. A rebalance must not hide a stall.
REBALANCE_SECONDS = 60


def prepare() -> None:
    topic = NewTopic(TOPIC, len(PARTITIONS), REPLICAS, config={"retention.ms": "120000"})
    shared_admin().create_topics([topic])[TOPIC].result(60)


def write(stop: threading.Event) -> None:
    """Writes a record to each partition every second."""
    producer = Producer(CLIENT | {"enable.idempotence": True})
    while not stop.wait(1):
        for partition in PARTITIONS:
            producer.produce(TOPIC, bytes(100), partition=partition)
        expect(producer.flush(STALL_SECONDS / 2), 0, f"unsent records of {TOPIC}")


class Group:
    """What the members of one group have received."""

    def __init__(self, protocol: str) -> None:
        self.protocol = protocol
        self.ends = dict.fromkeys(PARTITIONS, 0)
        self.advanced_at = dict.fromkeys(PARTITIONS, time.monotonic())
        self.assignments = 0
        self.longest_pause = 0.0
        self.faults: list[str] = []

    def receive(self, partition: int, offset: int, expected: int | None) -> None:
        """`expected` is None for the first record after an assignment, which may be a repeat."""
        if offset > self.ends[partition] or expected not in (None, offset):
            wanted = self.ends[partition] if expected is None else expected
            self.faults.append(f"{time.strftime('%T')}: partition {partition} returned offset {offset}, not {wanted}")
        if offset >= self.ends[partition]:
            self.ends[partition], self.advanced_at[partition] = offset + 1, time.monotonic()

    def read(self, stop: threading.Event) -> None:
        members, changed_at = [Member(self)], time.monotonic()
        while not stop.wait(0.2):
            for member in members:
                member.poll()
            self.longest_pause = max(self.longest_pause, time.monotonic() - min(self.advanced_at.values()))
            if time.monotonic() > changed_at + REBALANCE_SECONDS:
                if len(members) == 1:
                    members.append(Member(self))
                else:
                    members.pop().consumer.close()
                changed_at = time.monotonic()
        for member in members:
            member.consumer.close()

    def check_progress(self) -> None:
        """no group consumer stalls"""
        summary = f"{sum(self.ends.values())} records, {self.assignments} assignments"
        print(f"     {self.protocol} protocol: {summary}, longest pause {self.longest_pause:.1f} s")
        expect_true(all(self.ends.values()), "a partition returned no record")
        expect_true(self.longest_pause < STALL_SECONDS, f"a partition returned nothing for {STALL_SECONDS} s")

    def check_order(self) -> None:
        """no group consumer skips records, or repeats them outside a rebalance"""
        expect(self.faults[:10], [], f"faults with the {self.protocol} protocol")


class Member:
    def __init__(self, group: Group) -> None:
        self.group = group
        self.next_offsets: dict[int, int] = {}
        settings = {"group.id": f"{TOPIC}-{group.protocol}", "group.protocol": group.protocol}
        self.consumer = Consumer(CLIENT | settings | {"auto.offset.reset": "earliest"})
        self.consumer.subscribe([TOPIC], on_assign=self.assigned)

    def assigned(self, _: Consumer, partitions: list[TopicPartition]) -> None:
        self.group.assignments += 1
        for added in partitions:
            self.next_offsets.pop(added.partition, None)

    def poll(self) -> None:
        while (message := self.consumer.poll(0)) is not None:
            partition, offset = message.partition(), message.offset()
            if message.error() or partition is None or offset is None:
                print(f"     {self.group.protocol} protocol: {message.error()}", flush=True)
                continue
            self.group.receive(partition, offset, self.next_offsets.get(partition))
            self.next_offsets[partition] = offset + 1
