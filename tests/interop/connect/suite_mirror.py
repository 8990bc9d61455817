"""Iceberg tables that mirror a database or a topic, as PyIceberg, DuckDB, ClickHouse and Spark return them.

    SEEDS=0-5    the generated cases to run, as a range or a list. With KEEP=1, their statements are in case-SEED.sql.
"""

import itertools
import json
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from random import Random

from checks import expect, expect_true, unique
from confluent_kafka import Producer
from confluent_kafka.admin import NewPartitions
from generated.mirror import MirrorSuite
from lakes import Lake, ordered, spark
from mirrors import audit, maintain, mirror_config, read_everywhere, try_in_spark
from nodes import Nodes
from pyiceberg.table.snapshots import Summary
from support import Json, expect_same, run_suite, wait_for
from topics import CLIENT, create_topic, end_offsets, produce, shared_admin
from workers import JSON_CONVERTER, Config, Worker, group_settings

WORKER = Worker(group_settings({"consumer.metadata.max.age.ms": "1000"}))
KEYS = 2000


class Rows:
    """A topic of plain rows with the key `id`, and the rows that its mirror must have."""

    def __init__(self, properties: Config | None = None, partitions: int = 1) -> None:
        self.lake, self.topic = Lake("rest"), create_topic(unique("rows"), partitions)
        self.config = mirror_config(self.lake, {"t": self.topic}, properties or {})
        for part in ("key", "value"):
            self.config |= {f"{part}.converter": JSON_CONVERTER, f"{part}.converter.schemas.enable": "false"}
        self.producer = Producer(CLIENT | {"enable.idempotence": True})
        self.rows: dict[int, Json] = {}
        self.revisions, self.random = itertools.count(), Random(0)
        self.audited: set[int] = set()

    def put(self, key: int, partition: int = -1) -> None:
        self.rows[key] = {"id": key, "revision": next(self.revisions), "shard": self.random.randrange(2)}
        self.producer.produce(self.topic, json.dumps(self.rows[key]), json.dumps({"id": key}), partition)

    def delete(self, key: int) -> None:
        self.rows.pop(key, None)
        self.producer.produce(self.topic, None, json.dumps({"id": key}))

    @contextmanager
    def changing(self) -> Iterator[None]:
        """Updates and deletes random keys below KEYS for the length of the block, more often than the sink commits."""
        stopping = threading.Event()

        def change() -> None:
            while not stopping.wait(0.01):
                for key in self.random.sample(range(KEYS), 2):
                    (self.delete if self.random.random() < 0.1 else self.put)(key)

        with ThreadPoolExecutor(1) as pool:
            running = pool.submit(change)
            try:
                yield
            finally:
                stopping.set()
        running.result()

    def await_committed(self, name: str) -> None:
        expect(self.producer.flush(60), 0, "unsent records")
        total = sum(end_offsets([self.topic]).values())

        def is_committed() -> bool:
            return sum(it["offset"]["kafka_offset"] for it in WORKER.offsets(name)) == total

        wait_for("the commit", lambda: is_committed() or "'FAILED'" in str(WORKER.status(name)), 240)
        expect_true(is_committed(), "the task has failed")

    def expect_mirrored(self) -> None:
        for reader, rows in read_everywhere(self.lake).items():
            expect_same(ordered(rows), ordered(self.rows.values()), f"the rows in {reader}")
        audit(self.lake.table(), ["id"], self.audited)


def traces(name: str) -> str:
    return " ".join(task.get("trace") or "" for task in WORKER.status(name)["tasks"])


def upkeep_bounds_a_busy_table() -> None:
    """while every commit updates the table, its files and deletes stay bounded, and only dead delete files are swept"""
    window, windows = 30, 4
    rows = Rows({"ottla.history.max-snapshots": "20", "ottla.upkeep.grace-ms": "2000"})
    summaries: dict[int, Summary] = {}
    for key in range(KEYS):
        rows.put(key)
    with WORKER.connector("busy", rows.config | {"iceberg.control.commit.interval-ms": "50"}) as name:
        rows.await_committed(name)
        rows.put(0)
        rows.await_committed(name)
        table = rows.lake.table()
        (first,) = {file.file_path for task in table.scan().plan_files() for file in task.delete_files}

        def has_passed(count: int) -> bool:
            time.sleep(0.3)
            summaries.update({it.sequence_number: it.summary for it in table.refresh().snapshots()})
            return max(summaries) > count

        with rows.changing():
            for count in range(window, window * (windows + 1), window):
                wait_for(f"{count} commits", lambda count=count: has_passed(count), 240)
        rows.await_committed(name)
        wait_for("the sweep of the first delete file", lambda: not table.io.new_input(first).exists(), 240)
        expect(traces(name).strip(), "", "problems")
    rows.expect_mirrored()
    # Upkeep runs beside the commits, so a bound holds after each of its rounds, and not in every snapshot.
    for start in range(window, window * windows, window):
        seen = [summary for number, summary in summaries.items() if start < number <= start + window]
        files = min(int(it["total-data-files"]) for it in seen)
        deleted = min(int(it["total-position-deletes"]) / int(it["total-records"]) for it in seen)
        expect_true(files <= 20 and deleted < 0.35, f"after commit {start}: {files} files, {deleted:.0%} deleted")
        expect([it for it in seen if int(it["total-delete-files"]) > int(it["total-data-files"])], [], "summaries")
    manifests = table.refresh().current_snapshot().manifests(table.io)
    expect_true(len(manifests) <= 20, f"the table has {len(manifests)} manifests")


def spark_changes_a_busy_table(mode: str) -> None:
    # With this granularity, one of Spark's delete files covers several data files.
    properties = {"write.delete.mode": mode, "write.delete.granularity": "partition"}
    rows = Rows(properties | {"ottla.upkeep.grace-ms": "2000"}, partitions=2)
    config = rows.config | {"tasks.max": "2", "iceberg.tables.default-partition-by": "shard"}
    # Only Spark changes the keys from KEYS on, which share their files with the others.
    for key in rows.random.sample(range(KEYS + 100), KEYS + 100):
        rows.put(key)

    def call(procedure: str) -> bool:
        table = rows.lake.table()
        audit(table, ["id"], rows.audited)
        return maintain(rows.lake, table, procedure, rows.audited)

    def delete(remainder: int) -> bool:
        statement = f"DELETE FROM {rows.lake.name()} WHERE id >= {KEYS} AND id % 4 = {remainder}"
        if is_done := try_in_spark(rows.lake, statement) is not None:
            for key in range(KEYS + remainder, KEYS + 100, 4):
                rows.rows.pop(key, None)
        return is_done

    def await_commits(count: int) -> None:
        number = rows.lake.table().metadata.last_sequence_number + count
        wait_for("further commits", lambda: rows.lake.table().metadata.last_sequence_number >= number, 240)

    steps = [lambda: delete(0), lambda: call("rewrite_data_files"), lambda: delete(1), lambda: call("expire_snapshots")]
    steps += [lambda: call("rewrite_position_delete_files")] * (mode == "merge-on-read")
    with WORKER.connector("shared", config | {"iceberg.control.commit.interval-ms": "1000"}) as name:
        rows.await_committed(name)
        for number, step in enumerate(steps):
            with rows.changing():
                await_commits(2)
                is_done = step()
            # Spark often loses against a busy sink, and then tries again while the last changes are committed.
            if not is_done:
                wait_for(f"Spark's step {number}", step, 240)
        with rows.changing():
            await_commits(2)
        rows.await_committed(name)
    rows.expect_mirrored()


def spark_shares_a_merge_on_read_table() -> None:
    """two tasks update a table with position deletes, while Spark deletes, compacts and expires"""
    spark_changes_a_busy_table("merge-on-read")


def spark_shares_a_copy_on_write_table() -> None:
    """two tasks update a table with copy-on-write, while Spark deletes, compacts and expires"""
    spark_changes_a_busy_table("copy-on-write")


def gained_partitions_are_reported() -> None:
    """a topic that gains partitions is a lasting problem, whether or not the connector runs at the time"""
    for is_running in (True, False):
        rows = Rows()
        with WORKER.connector("growing", rows.config) as name:
            rows.put(1)
            rows.await_committed(name)
            expect(traces(name).strip(), "", "problems before the topic grows")
            if not is_running:
                WORKER.ok("PUT", f"/connectors/{name}/stop")
                WORKER.await_state(name, "STOPPED")
            shared_admin().create_partitions([NewPartitions(rows.topic, 2)])[rows.topic].result(60)
            rows.producer = Producer(CLIENT)
            wait_for("the new partition", lambda rows=rows: len(end_offsets([rows.topic])) == 2)
            rows.put(1, partition=1)
            WORKER.ok("PUT", f"/connectors/{name}/resume")
            rows.await_committed(name)
            for _ in range(2):
                wait_for("the problem", lambda name=name, rows=rows: rows.topic in traces(name))
                expect_true("Problem: " in traces(name) and "partitions" in traces(name), traces(name))
                WORKER.ok("PUT", f"/connectors/{name}/stop")
                WORKER.await_state(name, "STOPPED")
                WORKER.ok("PUT", f"/connectors/{name}/resume")
        rows.expect_mirrored()


def a_truncate_without_an_order_fails() -> None:
    """a truncate in a topic with two partitions fails the task, and deletes nothing"""
    rows = Rows(partitions=2)
    with WORKER.connector("truncate", rows.config) as name:
        source = {"connector": "postgresql", "db": "shop", "schema": "public", "table": "t"}
        event = {"before": None, "after": None, "source": source, "ts_ms": 1}
        rows.rows[1] = {"id": 1}
        rows.producer.produce(rows.topic, json.dumps(event | {"op": "c", "after": rows.rows[1]}), '{"id": 1}', 1)
        rows.await_committed(name)
        produce(rows.topic, [json.dumps(event | {"op": "t"}).encode()])
        trace = WORKER.await_state(name, "FAILED")["tasks"][0]["trace"]
        expect_true("truncate" in trace and "partition" in trace, trace)
    rows.expect_mirrored()


def version_3_rows_keep_their_ids() -> None:
    """rows that are appended to a table of format version 3 get distinct IDs in Spark, and keep them in a merge"""
    lake, topic, numbers = Lake("rest"), create_topic(unique("lineage")), itertools.count(1)
    properties = "'format-version' = '3', 'ottla.upkeep.enabled' = 'false'"
    spark(lake, f"CREATE TABLE {lake.name()} (n bigint) USING iceberg TBLPROPERTIES ({properties})")
    spark(lake, f"INSERT INTO {lake.name()} VALUES (0)")

    def append() -> None:
        batch = [next(numbers) for _ in range(3)]
        produce(topic, [json.dumps({"n": n}).encode() for n in batch])
        wait_for("the commit", lambda: lake.table().scan(f"n = {batch[-1]}").count(), 240)

    def lineage() -> dict[int, tuple[int, int]]:
        found = spark(lake, f"SELECT n, _row_id AS id, _last_updated_sequence_number AS commit FROM {lake.name()}")
        expect(len({row["id"] for row in found} - {None}), len(found), f"distinct IDs in {found}")
        expect_true(all(row["commit"] for row in found), f"a row lacks its sequence number: {found}")
        expect_true(max(row["id"] for row in found) < lake.table().metadata.next_row_id, f"IDs to be reused: {found}")
        return {row["n"]: (row["id"], row["commit"]) for row in found}

    with WORKER.connector("lineage", lake.sink_config(topic)):
        append()
        first = lineage()
        # These commits merge the manifests.
        for _ in range(9):
            append()
        before = lineage()
        spark(lake, f"ALTER TABLE {lake.name()} SET TBLPROPERTIES ('ottla.upkeep.enabled' = 'true')")
        append()
        wait_for("merged files", lambda: len(list(lake.table().scan().plan_files())) < 8, 240)
        spark(lake, f"INSERT INTO {lake.name()} VALUES (-1)")
        append()
    after = lineage()
    for earlier in (first, before):
        expect({n: after.get(n) for n in earlier}, earlier, "the IDs and sequence numbers of earlier rows")
    wanted = ordered({"n": n} for n in range(-1, next(numbers)))
    for reader, found in read_everywhere(lake).items():
        expect_same(ordered(found), wanted, f"the rows in {reader}")


CHECKS = [
    upkeep_bounds_a_busy_table,
    spark_shares_a_merge_on_read_table,
    spark_shares_a_copy_on_write_table,
    gained_partitions_are_reported,
    a_truncate_without_an_order_fails,
    version_3_rows_keep_their_ids,
]

if __name__ == "__main__":
    with ExitStack() as stack:
        suite = MirrorSuite(stack, stack.enter_context(Nodes()))
        stack.enter_context(WORKER)
        sys.exit(run_suite([*CHECKS, suite.generated_databases_are_mirrored]))
