"""Measures the commits of a mirrored table under random updates, and a full scan, for scripts/compare-connect."""

import json
import os
import statistics
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from benchmark import cpu_seconds, memory_mib
from checks import Failed, expect, unique
from confluent_kafka import Producer
from lakes import Lake, duckdb_session
from mirrors import mirror_config
from pyiceberg.table import Table
from support import wait_for
from topics import CLIENT, create_topic
from workers import Worker, group_settings

COMMITS = int(os.environ.get("COMMITS", "60"))
UPDATES = int(os.environ.get("UPDATES", "300000"))
SCANS = int(os.environ.get("SCANS", "3"))
# Long enough for a task to read a round's updates. A longer interval would only add idle time.
INTERVAL_MS = int(os.environ.get("INTERVAL_MS", "3000"))
FILE_ROWS = 2_500_000
# About the 32 MiB before encoding that the sink's row groups have.
GROUP_ROWS = 500_000
POLL_SECONDS = 0.05
# Each column's Connect type, and its value in the row with an ID and a revision.
COLUMNS = {
    "id": ("int64", "id"),
    "revision": ("int64", "revision::BIGINT"),
    "customer": ("int64", "id % 10000"),
    "total": ("double", "(id % 100000 + revision) / 100"),
    "paid": ("boolean", "(id + revision) % 2 = 0"),
    "status": ("string", "if(revision = 0, 'new', 'shipped')"),
    "reference": ("string", "hex(hash(id, revision))"),
}
ROW = ", ".join(f"{value} AS {name}" for name, (_, value) in COLUMNS.items())
# It decodes every column, and does little else.
SCAN = """SELECT count(*), sum(id), sum(revision), sum(customer), max(total), count_if(paid), sum(strlen(status)),
    sum(strlen(reference))"""
DUCKDB = duckdb_session()


def write_table(lake: Lake, name: str, rows: int) -> Table:
    """Writes each row with its latest revision, in the order of the keys."""
    schema = DUCKDB.execute(f"SELECT {ROW} FROM latest LIMIT 0").to_arrow_table().schema
    table = lake.catalog.create_table(lake.name(name), schema)
    ids = {field.name: field.field_id for field in table.schema().fields}
    options = f"FORMAT parquet, COMPRESSION zstd, COMPRESSION_LEVEL 1, ROW_GROUP_SIZE {GROUP_ROWS}, FIELD_IDS {ids}"
    paths = {first: f"{table.location()}/data/{first}.parquet" for first in range(0, rows, FILE_ROWS)}
    is_updated = DUCKDB.execute("FROM updates LIMIT 1").fetchall()
    for first, path in paths.items():
        keys = f"range({first}, {min(first + FILE_ROWS, rows)}) keys(id)"
        joined = f"SELECT id, coalesce(revision, 0) AS revision FROM {keys} LEFT JOIN latest USING (id) ORDER BY id"
        source = joined if is_updated else f"SELECT id, 0 AS revision FROM {keys}"
        DUCKDB.execute(f"COPY (SELECT {ROW} FROM ({source})) TO '{path}' ({options})")
    table.add_files(list(paths.values()), check_duplicate_files=False)
    return table


def produce_round(producer: Producer, topic: str, rows: int, revision: int) -> None:
    """Writes updates of distinct random keys in a transaction, which hides them from the sink until it commits."""
    keys = f"SELECT DISTINCT (hash(range, {revision}) % {rows})::BIGINT AS id FROM range({2 * UPDATES}) LIMIT {UPDATES}"
    DUCKDB.execute(f"INSERT INTO updates SELECT id, {revision} FROM ({keys})")
    query = f"SELECT to_json(row)::VARCHAR FROM (SELECT {ROW} FROM updates WHERE revision = {revision}) row"
    values = DUCKDB.execute(query).fetchall()
    expect(len(values), UPDATES, "distinct keys; the table needs at least twice as many rows")
    producer.begin_transaction()
    for (value,) in values:
        producer.produce(topic, value, None, 0)
    expect(producer.flush(300), 0, "unsent records")


def follow_round(worker: Worker, name: str, total: int) -> list[float]:
    """Polls the task until it has committed `total` rows, and returns how long each of its commits took.

    A task receives no rows while it commits. A commit therefore starts with the last row before it, or, once the task
    has the whole round, at the end of the interval.
    """
    durations, previous, started = [], None, time.monotonic()
    while not previous or previous["rows"] < total:
        task, now = worker.ok("GET", f"/connectors/{name}/metrics")["tasks"][0], time.monotonic()
        commits = task["commits"]
        received = commits["rows"] + commits["pending_rows"]
        if previous and commits["count"] > previous["count"]:
            durations.append(max(now - started, 0))
            started = now
        if previous and received > previous["rows"] + previous["pending_rows"]:
            started = now
        if received == total and commits["pending_rows"]:
            started = max(started, now + (INTERVAL_MS - commits["lag_ms"]) / 1000)
        if now > started + 600 or (now > started + 5 and worker.status(name)["tasks"][0].get("trace")):
            raise Failed(f"the task is at {commits}, with the status {worker.status(name)}")
        previous = commits
        time.sleep(POLL_SECONDS)
    return durations


def await_idle(worker: Worker) -> None:
    """Waits for the upkeep, which would have had most of a minute after each commit."""
    while True:
        cpu = cpu_seconds(worker)
        time.sleep(2)
        if cpu_seconds(worker) - cpu < 0.1:
            return


def describe(table: Table) -> str:
    totals = table.refresh().current_snapshot().summary
    deleted = int(totals["total-position-deletes"]) / int(totals["total-records"])
    files = f"{totals['total-data-files']} data files, {totals['total-delete-files']} delete files"
    return f"{files}, {int(totals['total-files-size']) / 2**20:,.0f} MiB, {deleted:.0%} deleted"


def measure_commits(lake: Lake, table: Table, rows: int) -> None:
    topic = create_topic(unique("updates"))
    fields = [{"field": name, "type": kind} for name, (kind, _) in COLUMNS.items()]
    config = mirror_config(lake, {"t": topic}, {}) | {
        "value.converter.schema.content": json.dumps({"type": "struct", "fields": fields}),
        "value.converter": "org.apache.kafka.connect.json.JsonConverter",
        "iceberg.tables.default-id-columns": "id",
        "iceberg.control.commit.interval-ms": str(INTERVAL_MS),
    }
    settings = {"transactional.id": unique("updates"), "transaction.timeout.ms": 900_000, "linger.ms": 50}
    producer = Producer(CLIENT | settings | {"queue.buffering.max.messages": 0, "compression.type": "lz4"})
    producer.init_transactions()
    times = []
    with Worker(group_settings()) as worker, worker.connector("mirror", config) as name, ThreadPoolExecutor(1) as pool:
        wait_for("the task", lambda: "commits" in str(worker.ok("GET", f"/connectors/{name}/metrics")["tasks"]))
        producing = pool.submit(produce_round, producer, topic, rows, 1)
        for revision in range(1, COMMITS + 1):
            producing.result()
            producer.commit_transaction()
            started, cpu = time.monotonic(), cpu_seconds(worker)
            if revision < COMMITS:
                producing = pool.submit(produce_round, producer, topic, rows, revision + 1)
            durations = follow_round(worker, name, revision * UPDATES)
            times.append(sum(durations))
            commits = f"{times[-1]:.2f} s in {len(durations)} commits, {time.monotonic() - started:.1f} s in all"
            usage = f"{cpu_seconds(worker) - cpu:.1f} s of CPU, peak {memory_mib(worker, 'VmHWM'):.0f} MiB"
            print(f"Round {revision}: {commits}, {usage}; {describe(table)}", flush=True)
        if SCANS:
            await_idle(worker)
        print(f"Commit of {UPDATES:,} updates: median {statistics.median(times):.2f} s, longest {max(times):.2f} s")
        print(f"Peak RSS of the worker: {memory_mib(worker, 'VmHWM'):.0f} MiB", flush=True)


def scan(table: Table, query: str) -> tuple[float, list[tuple]]:
    """Returns the time and the result of a query in a new session, which has cached nothing."""
    with duckdb_session() as session:
        started = time.monotonic()
        result = session.execute(f"{query} FROM iceberg_scan('{table.metadata_location}')").fetchall()
        return time.monotonic() - started, result


def main(rows: int) -> None:
    lake, started = Lake("rest"), time.monotonic()
    DUCKDB.execute("CREATE TABLE updates (id BIGINT, revision INTEGER)")
    DUCKDB.execute("CREATE TABLE latest AS FROM updates")
    table = write_table(lake, "t", rows)
    print(f"{rows:,} rows written in {time.monotonic() - started:.0f} s; {describe(table)}", flush=True)
    measure_commits(lake, table, rows)
    DUCKDB.execute("INSERT INTO latest SELECT id, max(revision) FROM updates GROUP BY id")
    wanted = DUCKDB.execute(f"SELECT {rows}, sum(revision) FROM latest").fetchall()
    expect(scan(table.refresh(), "SELECT count(*), sum(revision)")[1], wanted, "the rows and their revisions")
    if SCANS:
        fresh = write_table(lake, "fresh", rows)
        mirrored, written = map(min, zip(*[(scan(table, SCAN), scan(fresh, SCAN)) for _ in range(SCANS)], strict=True))
        expect(mirrored[1], written[1], "the scan's result")
        print(f"Full scan of the mirror: {mirrored[0]:.2f} s; {describe(table)}")
        print(f"Full scan of a fresh table: {written[0]:.2f} s; {describe(fresh)}")
        print(f"Ratio: {mirrored[0] / written[0]:.2f}")


if __name__ == "__main__":
    main(int(sys.argv[1]))
