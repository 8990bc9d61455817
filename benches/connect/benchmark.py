"""Measures Debezium and ottla-connect on the same tables, or a sink. scripts/compare-connect runs it."""

import json
import os
import sys
import time
from collections.abc import Callable
from pathlib import Path

from checks import Failed, expect, expect_true, unique
from confluent_kafka import Consumer, TopicPartition
from database import Database
from lakes import JavaSink, Lake
from mysql_database import MySqlDatabase
from support import wait_for
from topics import CLIENT, create_topic, end_offsets, produce
from workers import JSON_CONVERTER, Config, JvmWorker, Worker, group_settings

import search

TRANSACTION_ROWS = 100
TABLE = """CREATE TABLE {} (id bigint PRIMARY KEY, customer integer NOT NULL, status text NOT NULL,
    total numeric(12, 2), created timestamptz, paid boolean, reference uuid, note text)"""
INSERT = """INSERT INTO {} SELECT n, n % 10000, 'shipped', n / 100.0, now(), n % 2 = 0, md5(n::text)::uuid,
    repeat(md5(n::text), 3) FROM generate_series({}, {}) n"""
MYSQL_TABLE = """CREATE TABLE {} (id bigint PRIMARY KEY, customer int NOT NULL, status varchar(20) NOT NULL,
    total decimal(12, 2), created timestamp(6) NULL, paid boolean, reference char(32), note text)"""
MYSQL_INSERT = """INSERT INTO {} WITH RECURSIVE numbers (n) AS (SELECT {} UNION ALL SELECT n + 1 FROM numbers
    WHERE n < {}) SELECT n, n % 10000, 'shipped', n / 100, now(6), n % 2 = 0, md5(n), repeat(md5(n), 3) FROM numbers"""
SCHEMAS = os.environ.get("SCHEMAS", "false")
# Both connectors get these, in place of their different defaults.
TUNING = {
    "key.converter": JSON_CONVERTER,
    "key.converter.schemas.enable": SCHEMAS,
    "value.converter": JSON_CONVERTER,
    "value.converter.schemas.enable": SCHEMAS,
    "exactly.once.support": "required",
    "max.batch.size": "2048",
    "max.queue.size": "8192",
    "poll.interval.ms": "10",
    "producer.override.batch.size": "262144",
    "producer.override.linger.ms": "5",
}


class Debezium(JvmWorker):
    """Kafka Connect with the JVM options of connect-distributed.sh."""

    options = ("-Xms256M", "-Xmx2G", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20", "-XX:InitiatingHeapOccupancyPercent=35")


def memory_mib(worker: Worker, field: str) -> float:
    lines = Path(f"/proc/{worker.process.pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith(field)) / 1024


def cpu_seconds(worker: Worker) -> float:
    fields = Path(f"/proc/{worker.process.pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def measure(worker: Worker, topic: str, rows: int) -> tuple[float, float, float]:
    """Follows a topic until the last row is committed. Returns rows/s, CPU µs per row and peak RSS.

    The rates cover the rows after the first tenth, so that they exclude the connector's start.
    """
    Path(f"/proc/{worker.process.pid}/clear_refs").write_text("5")  # resets VmHWM
    consumer = Consumer(CLIENT | {"group.id": unique("benchmark"), "fetch.wait.max.ms": 10})
    partition, deadline = TopicPartition(topic, 0), time.monotonic() + 120 + rows / 1000

    def await_offset(offset: int) -> int:
        while (end := consumer.get_watermark_offsets(partition, 30)[1]) < offset:
            if time.monotonic() > deadline:
                raise Failed(f"{topic} has {end} of {rows} records: {worker.ok('GET', '/connectors?expand=status')}")
            time.sleep(0.02)
        return end

    first = await_offset(rows // 10)
    started, cpu = time.monotonic(), cpu_seconds(worker)
    await_offset(rows)
    # Transaction markers also take offsets, so the last rows may still be missing.
    consumer.assign([TopicPartition(topic, 0, max(rows - 10, 0))])
    while not (record := consumer.poll(0.02)) or f'"id":{rows}}}'.encode() not in record.key():
        if time.monotonic() > deadline:
            raise Failed(f"the last row did not reach {topic}")
    elapsed, cpu = time.monotonic() - started, cpu_seconds(worker) - cpu
    consumer.close()
    measured = max(rows - first, 1)
    return measured / elapsed, cpu / measured * 1e6, memory_mib(worker, "VmHWM")


class PostgresSource:
    """The tables `small` and `large`, and the configs that capture them."""

    def __init__(self, rows: int) -> None:
        self.database = Database("benchmark")
        for table, count in [("small", rows // 10), ("large", rows)]:
            self.database.sql(f"{TABLE.format(table)}; {INSERT.format(table, 1, count)}")
        self.database.sql("CREATE PUBLICATION everything FOR ALL TABLES")
        self.database.sql("VACUUM ANALYZE")
        self.schema = "public"

    def config(self, name: str) -> Config:
        return self.database.cdc_config(TUNING | {"slot.name": name, "publication.name": "everything"})

    def start_with_backlog(self, worker: Worker, name: str, config: Config, rows: int) -> None:
        self.database.sql(f"DROP TABLE IF EXISTS backlog; {TABLE.format('backlog')}")
        self.database.sql("SELECT pg_create_logical_replication_slot(%s, 'pgoutput')", name)
        with self.database.connect() as connection:
            for first in range(1, rows + 1, TRANSACTION_ROWS):
                connection.execute(INSERT.format("backlog", first, min(first + TRANSACTION_ROWS - 1, rows)))
        worker.create(name, config)


class MySqlSource:
    """The same for MySQL or MariaDB."""

    def __init__(self, flavor: str, rows: int) -> None:
        self.database = MySqlDatabase(flavor, "benchmark")
        for table, count in [("small", rows // 10), ("large", rows)]:
            self.database.sql(MYSQL_TABLE.format(table))
            self.insert(table, count)
        self.schema = self.database.name

    def insert(self, table: str, rows: int) -> None:
        with self.database.connect() as connection, connection.cursor() as cursor:
            for first in range(1, rows + 1, TRANSACTION_ROWS):
                cursor.execute(MYSQL_INSERT.format(table, first, min(first + TRANSACTION_ROWS - 1, rows)))

    def config(self, _name: str) -> Config:
        return self.database.cdc_config(TUNING | {"include.schema.changes": "false"})

    def start_with_backlog(self, worker: Worker, name: str, config: Config, rows: int) -> None:
        """Only a connector's offset holds a position, so it starts first, and is stopped during the inserts."""
        self.database.sql(f"DROP TABLE IF EXISTS backlog;\n{MYSQL_TABLE.format('backlog')}")
        worker.create(name, config)

        def has_offset() -> bool:
            self.database.sql("INSERT INTO backlog (id, customer, status) SELECT -count(*), 0, '' FROM backlog")
            return any(end_offsets([f"{name}.{self.schema}.backlog"]).values()) and bool(worker.offsets(name))

        wait_for("the connector streams", has_offset)
        worker.ok("PUT", f"/connectors/{name}/stop")
        worker.await_state(name, "STOPPED")
        self.insert("backlog", rows)
        worker.ok("PUT", f"/connectors/{name}/resume")


def run(worker: Worker, source: PostgresSource | MySqlSource, rows: int) -> dict[str, float]:
    results = {}
    # The first start creates the worker's topics.
    worker.start().stop()
    started = time.monotonic()
    with worker:
        results["Start until `/health` succeeds, ms"] = (time.monotonic() - started) * 1000
        time.sleep(3)
        results["Idle RSS, MiB"] = memory_mib(worker, "VmRSS")
        for table, count in [("small", rows // 10), ("large", rows), ("backlog", rows)]:
            name = f"{worker.kind}_{table}"
            topic = create_topic(f"{name}.{source.schema}.{table}")
            config = source.config(name) | {"topic.prefix": name, "table.include.list": f"{source.schema}.{table}"}
            if table == "backlog":
                source.start_with_backlog(worker, name, config | {"snapshot.mode": "no_data"}, rows)
            else:
                worker.create(name, config)
            rate, cpu, memory = measure(worker, topic, count)
            worker.ok("DELETE", f"/connectors/{name}")
            part = "Streaming" if table == "backlog" else "Snapshot"
            if table != "small":
                results |= {f"{part}, rows/s": rate, f"{part}, worker CPU per row, µs": cpu}
            results[f"{part} of {count:,} rows, peak RSS, MiB"] = memory
    return results


def measure_sink(rows: int, is_search: bool) -> None:
    """Prints the rate at which a sink applies a backlog of change events to an index, or to a table with only a key."""
    source, copy = Database("benchmark"), Database("copy")
    source.sql(f"{TABLE.format('orders')}; {INSERT.format('orders', 1, rows)}")
    copy.sql(TABLE.format("orders"))
    topic = create_topic(source.topic("orders"))
    avro = {"converter": "io.confluent.connect.avro.AvroConverter"}
    avro["converter.schema.registry.url"] = os.environ["REGISTRY_URLS"]
    converters = {f"{part}.{key}": value for part in ("key", "value") for key, value in avro.items()}
    with Worker(group_settings()) as worker, copy.connect() as connection:
        with worker.connector("source", source.cdc_config(converters | {"snapshot.mode": "initial_only"})) as name:

            def is_loaded() -> bool:
                is_long = end_offsets([topic])[topic, 0] >= rows
                return is_long and any(it["offset"].get("snapshot_completed", True) for it in worker.offsets(name))

            wait_for("the topic has every row", is_loaded, 120 + rows / 1000)

        def stored() -> int:
            if is_search:
                # A count would need a refresh, which slows the server down.
                indices = search.call("GET", "/_stats/indexing")["indices"].values()
                return sum(index["primaries"]["indexing"]["index_total"] for index in indices)
            # The rows arrive in the order of their keys, and the index has the highest one.
            return int(connection.execute("SELECT coalesce(max(id), 0) FROM orders").fetchall()[0][0])

        def await_row(row: int) -> int:
            deadline = time.monotonic() + 120 + rows / 1000
            while (last := stored()) < row:
                if time.monotonic() > deadline:
                    raise Failed(f"the copy has {last} of {rows} rows")
                time.sleep(0.02)
            return last

        config = search.replica_config([topic]) if is_search else copy.replica_config(source, ["orders"])
        with worker.connector("sink", config | converters):
            first = await_row(rows // 10)
            started, cpu = time.monotonic(), cpu_seconds(worker)
            await_row(rows)
            elapsed, cpu, measured = time.monotonic() - started, cpu_seconds(worker) - cpu, rows - first
            peak = memory_mib(worker, "VmHWM")
    total = search.query(topic, 0)["total"]["value"] if is_search else copy.value("SELECT count(*) FROM orders")
    expect(total, rows, "rows in the copy")
    expect_true(measured, "the first batch had every row; use more rows")
    rates = f"{measured / elapsed:,.0f} rows/s, {cpu / measured * 1e6:,.1f} µs of worker CPU per row"
    print(f"{'Elasticsearch' if is_search else 'JDBC'} sink: {rates}, {cpu / elapsed:.0%} of a core, {peak:.0f} MiB")


class ApacheSink(JavaSink):
    options = Debezium.options


def write_orders(rows: int) -> dict[str, str]:
    """Fills a topic with JSON, and returns the keys with which a sink reads it."""
    topic = create_topic(unique("orders"))

    def order(n: int) -> dict[str, object]:
        texts = {"status": "shipped", "reference": f"{n * 0x9E3779B97F4A7C15 % 2**64:032x}", "note": f"note {n} " * 8}
        return {"id": n, "customer": n % 10000, "total": n / 100, "paid": n % 2 == 0} | texts

    for first in range(0, rows, 50000):
        produce(topic, (json.dumps(order(n)).encode() for n in range(first, min(first + 50000, rows))))
    types = {int: "int64", float: "double", bool: "boolean", str: "string"}
    fields = [{"field": name, "type": types[type(value)]} for name, value in order(0).items()]
    schema = json.dumps({"type": "struct", "fields": fields})
    return {"topics": topic, "value.converter.schemas.enable": "true", "value.converter.schema.content": schema}


def measure_store(worker: Worker, config: dict[str, str], count: Callable[[], int], rows: int) -> str:
    """Returns the table cells for a sink that stores a backlog. `count` returns the rows that it has committed."""
    with worker, worker.connector("sink", config):
        first = wait_for("the first commit", count, 300)
        started, cpu = time.monotonic(), cpu_seconds(worker)
        wait_for("the last commit", lambda: count() >= rows, 300 + rows / 1000)
        elapsed, cpu, measured = time.monotonic() - started, cpu_seconds(worker) - cpu, rows - first
        expect(count(), rows, "stored rows")
        expect_true(measured, "the first commit had every row; use more rows")
        return f"{measured / elapsed:,.0f} | {cpu / measured * 1e6:,.1f} | {memory_mib(worker, 'VmHWM'):,.0f}"


def measure_iceberg(rows: int) -> None:
    orders = write_orders(rows)
    print("| Sink | Rows/s | Worker CPU per row, µs | Peak RSS, MiB |\n|---|---:|---:|---:|")
    for label, kind, partitions in [
        ("Apache's Iceberg sink", ApacheSink, ""),
        ("Iceberg sink", Worker, ""),
        ("Iceberg sink, 1,000 partitions", Worker, "bucket(id, 1000)"),
    ]:
        lake = Lake("rest")
        config = lake.sink_config("") | orders | {"iceberg.tables.default-partition-by": partitions}
        config |= {
            "iceberg.control.commit.interval-ms": "2000",
            "iceberg.control.topic": create_topic(unique("control")),
        }
        print(f"| {label} | {measure_store(kind(group_settings()), config, lake.count, rows)} |", flush=True)


def main(rows: int, systems: list[str]) -> None:
    flavor = os.environ.get("SOURCE", "postgres")
    source = PostgresSource(rows) if flavor == "postgres" else MySqlSource(flavor, rows)
    results = {}
    for system in systems:
        os.sync()  # so that this system does not pay for earlier writes
        results[system] = run({"debezium": Debezium, "ottla": Worker}[system](group_settings()), source, rows)
        print(system, json.dumps(results[system], ensure_ascii=False), file=sys.stderr, flush=True)
    print("\n| Measure | Debezium | ottla-connect | Ratio |\n|---|---:|---:|---:|")
    for name in results[systems[0]]:
        debezium, ottla = (results.get(system, {}).get(name) for system in ("debezium", "ottla"))
        cells = ["-" if value is None else f"{value:,.{int(value < 100)}f}" for value in (debezium, ottla)]
        ratio = f"{ottla / debezium:.2f}" if debezium and ottla else "-"
        print(f"| {name} | {' | '.join(cells)} | {ratio} |")


if __name__ == "__main__":
    if sys.argv[2:] in (["sink"], ["search"]):
        measure_sink(int(sys.argv[1]), sys.argv[2] == "search")
    elif sys.argv[2:] == ["iceberg"]:
        measure_iceberg(int(sys.argv[1]))
    else:
        main(int(sys.argv[1]), sys.argv[2:])
