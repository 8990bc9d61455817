"""A classic and a KIP-848 group. Each has two static members, which have one partition each."""

from checks import expect
from confluent_kafka import Consumer, TopicPartition
from fixture import FACTS
from support import wait_for
from topics import CLIENT, create_topic, produce

TOPIC = "grouped"
COMMITTED = 2


def join(protocol: str, instance: str) -> Consumer:
    settings = {
        "group.id": protocol,
        "group.protocol": protocol,
        "group.instance.id": instance,
        "enable.auto.commit": False,
        "auto.offset.reset": "earliest",
    }
    if protocol == "classic":
        settings |= {"session.timeout.ms": 1_800_000, "max.poll.interval.ms": 1_800_000}
    consumer = Consumer(CLIENT | settings)
    # A KIP-848 coordinator also stores the topics that match a pattern.
    consumer.subscribe([f"^{TOPIC}.*" if protocol == "consumer" else TOPIC])
    return consumer


def partitions(consumer: Consumer) -> list[int]:
    return [assigned.partition for assigned in consumer.assignment()]


def write_group(protocol: str) -> None:
    with join(protocol, "first") as first, join(protocol, "second") as second:

        def is_balanced() -> bool:
            first.poll(0.1)
            second.poll(0.1)
            return sorted([partitions(first), partitions(second)]) == [[0], [1]]

        wait_for("one partition for each member", is_balanced)
        FACTS[f"group-{protocol}"] = partition = partitions(second)[0]
        second.commit(offsets=[TopicPartition(TOPIC, partition, COMMITTED, "note")], asynchronous=False)


def write() -> None:
    create_topic(TOPIC, 2)
    for partition in range(2):
        produce(TOPIC, [b"record"] * 4, partition)
    write_group("classic")
    write_group("consumer")


def expect_resumed(protocol: str) -> None:
    partition = FACTS[f"group-{protocol}"]
    with join(protocol, "second") as consumer:
        record = wait_for("a record", lambda: consumer.poll(1))
        # A coordinator that had lost the other member would assign both partitions.
        expect(partitions(consumer), [partition], "the assignment")
        expect((record.error(), record.offset()), (None, COMMITTED), "the first record")
        expect(consumer.committed(consumer.assignment(), 90)[0].metadata, "note", "the offset's metadata")
        consumer.commit(record, asynchronous=False)
        expect(consumer.committed(consumer.assignment(), 90)[0].offset, COMMITTED + 1, "the new offset")


def classic_group_resumes() -> None:
    """a member of a classic group gets its assignment back and continues from its offset"""
    expect_resumed("classic")


def consumer_group_resumes() -> None:
    """a member of a KIP-848 group gets its assignment back and continues from its offset"""
    expect_resumed("consumer")


CHECKS = [classic_group_resumes, consumer_group_resumes]
