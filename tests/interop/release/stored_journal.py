"""Acknowledged records of which, after a power failure, only the journal has a copy."""

import os
from pathlib import Path

from checks import REPLICAS, expect
from confluent_kafka import Producer
from fixture import DATA, await_values, files_with, ottla, send
from topics import CLIENT, create_topic, produce

TOPICS = ["journaled", "recreated"]
SYNCED_SIZES: dict[Path, int] = {}


def unsynced_values(topic: str) -> list[str]:
    return [f"unsynced-{topic}-{number}" for number in range(5)]


def write() -> None:
    for topic in TOPICS:
        create_topic(topic)


def write_before_crash() -> None:
    # The journal keeps these entries, and replay must not apply them to the new topic.
    for _ in range(3):
        produce("recreated", [b"deleted" * 100])
    ottla("topic delete recreated")
    create_topic("recreated")
    producer = Producer(CLIENT | {"enable.idempotence": True})
    for topic in TOPICS:
        # The first append to a log syncs its own files.
        send(producer, topic, "synced")
        SYNCED_SIZES.update({path: path.stat().st_size for path in DATA.glob(f"node-*/*/{topic}-0/*.log")})
        for value in unsynced_values(topic):
            send(producer, topic, value)


def drop_unsynced_bytes() -> None:
    """Has the effect of a power failure on the segments. A killed process keeps its page cache."""
    for path, size in SYNCED_SIZES.items():
        os.truncate(path, size)
    expect_no_other_copy()


def expect_no_other_copy() -> None:
    for topic in TOPICS:
        found = [path.stem for path in files_with(f"unsynced-{topic}")]
        expect(found, ["ottla-journal"] * REPLICAS, f"the files with the unsynced records of {topic}")


def journal_is_replayed() -> None:
    """records that only the journal had are restored, and their logs continue"""
    for topic in TOPICS:
        produce(topic, [b"new"])
        await_values(topic, ["synced", *unsynced_values(topic), "new"])


CHECKS = [journal_is_replayed]
