"""An Iceberg mirror, whose table has position deletes and the sink's offsets."""

import json

from checks import expect
from confluent_kafka import Producer
from fixture import ottla
from stored_connectors import FixtureWorker
from stored_iceberg import CONFIG as SINK_CONFIG
from stored_iceberg import table_rows
from support import wait_for
from topics import CLIENT, create_topic

CONFIG = SINK_CONFIG | {
    "topics": "stock",
    "key.converter": SINK_CONFIG["value.converter"],
    "key.converter.schemas.enable": "false",
    "iceberg.tables": "shop.stock",
    "iceberg.table.shop.stock.ottla.topic": "stock",
    "ottla.mirror.enabled": "true",
}


def change(worker: FixtureWorker, counts: dict[int, int | None], end_offset: int, wanted: dict[int, int]) -> None:
    """Writes a row or a tombstone for each key, and requires the table to have one row for each of `wanted`."""
    producer = Producer(CLIENT)
    for key, count in counts.items():
        producer.produce("stock", count and json.dumps({"id": key, "count": count}), json.dumps({"id": key}))
    expect(producer.flush(60), 0, "the unsent records")
    wait_for("the commit", lambda: [one["offset"] for one in worker.offsets("mirror")] == [{"kafka_offset": end_offset}])
    expect(sorted((row["id"], row["count"]) for row in table_rows("stock")), sorted(wanted.items()), "the table's rows")


def write() -> None:
    create_topic("stock")
    # With few deleted rows, upkeep does not rewrite the first data file.
    rows = dict.fromkeys(range(50), 1)
    with FixtureWorker("mirror-workers", "admin") as worker:
        worker.create("mirror", CONFIG)
        change(worker, dict(rows), 50, rows)
        change(worker, {0: None, 1: 2}, 52, dict.fromkeys(range(1, 50), 1) | {1: 2})
        expect(worker.stop(), 0, "the worker's exit status")
    # Only the ledger then has the sink's position.
    ottla("group reset-offsets connect-mirror --topic stock --to-offset 0 --execute")


def mirror_resumes() -> None:
    """an Iceberg mirror keeps the release's deletes, and replaces and deletes the release's rows"""
    with FixtureWorker("mirror-workers", "admin") as worker:
        change(worker, {1: 3, 2: None, 3: 2, 50: 1}, 56, dict.fromkeys(range(3, 51), 1) | {1: 3, 3: 2})
        expect(worker.await_state("mirror")["tasks"][0].get("trace"), None, "the task's problems")


CHECKS = [mirror_resumes]
