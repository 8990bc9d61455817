"""Upgrades a tiered cluster that the last release bootstrapped, with its workers and SQL servers, under load.

Connectors read numbers from a file and from MySQL, and copy a topic to an Iceberg table. A SQL query counts
the file's numbers. The checks examine the outcome.
"""

import json
import os
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import load
from checks import BOOTSTRAP, expect, expect_true
from confluent_kafka import Consumer, TopicPartition
from lakes import Lake, read_pyiceberg
from load import PARTITIONS, Client
from mysql_database import FLAVORS, MySqlDatabase
from nodes import Nodes
from server import Server, service_settings
from support import WORK, Json, expect_same, run_suite, wait_for
from topics import CLIENT, create_topic, end_offsets, parse, payload, read, read_until
from workers import FILE_SOURCE, FILES, STRING_CONVERTER, Worker, group_settings

OLD_NODE, NEW_NODE = os.environ["OTTLA_RELEASED_BIN"], os.environ["OTTLA_BIN"]
OLD_WORKER, NEW_WORKER = str(Path(OLD_NODE).with_name("ottla-connect")), os.environ["OTTLA_CONNECT_BIN"]
OLD_SERVER, NEW_SERVER = str(Path(OLD_NODE).with_name("ottla-sql")), os.environ["OTTLA_SQL_BIN"]
PROTOCOLS = ["classic", "consumer"]
# A segment that is still being written is not evicted.
TIERED = "remote.storage.enable=true local.retention.ms=1 segment.ms=2000"
STATEMENTS = f"""
CREATE STREAM lines (n INT) WITH (KAFKA_TOPIC='lines', VALUE_FORMAT='JSON');
CREATE TABLE totals AS SELECT n % {PARTITIONS} AS k, COUNT(*) AS seen, LATEST_BY_OFFSET(n) AS n
  FROM lines GROUP BY n % {PARTITIONS};
"""


def output(*command: str) -> str:
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    expect(done.returncode, 0, f"the exit status of {command} ({done.stdout[-500:]} {done.stderr})")
    return done.stdout


def ottla(command: str) -> str:
    return output(NEW_NODE, *command.split(), "-b", BOOTSTRAP)


def metadata_feature() -> Json:
    return next(row for row in json.loads(ottla("feature list -o json")) if row["feature"] == "ottla.metadata.version")


def await_eviction() -> None:
    """Waits until the tiered topic's present records are only in the object store."""
    ends = wait_for("the end offsets", lambda: end_offsets(["tiered"]))

    def probe() -> bool:
        [topic] = json.loads(ottla("topic describe tiered -o json"))
        remote = {one["partition"]: one.get("remote") or {} for one in topic["partitions"]}
        starts = {partition: state.get("local_start_offset") or 0 for partition, state in remote.items()}
        is_evicted = all(starts[partition] >= end for (_, partition), end in ends.items())
        expect_true(is_evicted, f"the local logs start at {starts}, and ended at {ends}")
        return True

    wait_for("uploads and eviction", probe, 240)


class Deployment:
    """Three nodes, two workers and two SQL servers, which start on the release, and their clients."""

    def __init__(self, stack: ExitStack) -> None:
        self.nodes = stack.enter_context(Nodes())
        for topic in ("idempotent", "transactional", "lines", "tiered"):
            create_topic(topic, PARTITIONS)
        ottla("config set --brokers ottla.remote.upload.interval.ms=1000")
        wait_for("tiered storage", lambda: ottla(f"config set --topic tiered {TIERED}") or True)
        group, service = group_settings(), service_settings()
        self.workers = [Worker(group) for _ in range(2)]
        self.servers = [Server(service) for _ in range(2)]
        for worker, server in zip(self.workers, self.servers, strict=True):
            worker.binary, server.binary = OLD_WORKER, OLD_SERVER
            stack.enter_context(worker)
            stack.enter_context(server)
        source = {"connector.class": FILE_SOURCE, "file": str(FILES / "lines"), "topic": "lines"}
        self.workers[0].create("lines", source | {"value.converter": STRING_CONVERTER})
        self.database, self.lake = MySqlDatabase(FLAVORS[0]), Lake("directory")
        self.database.sql("CREATE TABLE numbers (n int PRIMARY KEY)")
        self.workers[0].create("mysql", self.database.cdc_config())
        # With a task on each worker, both releases commit to one ledger.
        sink = {"tasks.max": "2", "iceberg.control.commit.interval-ms": "1000"}
        self.workers[0].create("iceberg", self.lake.sink_config("idempotent") | sink)
        self.servers[0].execute(STATEMENTS, {"cache.max.bytes.buffering": "0"})
        self.writers = {
            "idempotent": Client(load.idempotent_writer("idempotent")),
            "transactional": Client(load.transactional_writer("transactional")),
            "lines": Client(load.file_writer(FILES / "lines")),
            "tiered": Client(load.idempotent_writer("tiered")),
            "rows": Client(load.table_writer(self.database)),
        }
        self.readers = {protocol: Client(load.group_reader("idempotent", protocol)) for protocol in PROTOCOLS}
        self.await_progress()

    def await_progress(self) -> None:
        """Waits until the clients, the connectors, the query and tiered storage have handled new records."""
        clients = self.writers | self.readers
        targets = {name: client.count() + 30 for name, client in clients.items()}
        for name in clients:
            wait_for(f"progress of {name}", lambda n=name: clients[n].count() >= targets[n], 240)
        read_until("TOTALS", lambda records: len(records) >= targets["lines"], 240)
        read_until(self.database.topic("numbers"), lambda records: len(records) >= targets["rows"], 240)
        self.lake.await_rows(targets["idempotent"])
        await_eviction()
        # Each leader thereby reads what both releases have uploaded.
        numbers = sorted(parse(record.value())["n"] for record in read("tiered", targets["tiered"]))
        expect_same(numbers[: targets["tiered"]], range(targets["tiered"]), "the tiered records")

    def replace_node(self, index: int, binary: str, crash: bool = False) -> None:
        self.nodes.await_healthy()
        (self.nodes.kill if crash else self.nodes.stop)(index)
        # The node then has records to fetch from the others.
        self.await_progress()
        self.nodes.commands[index][0] = binary
        self.nodes.restart(index)
        # A restarted node leads no partition until an election.
        wait_for("preferred leaders", lambda: ottla("topic elect-leaders --all"))
        self.await_progress()

    def replace_services(self, index: int) -> None:
        worker, server = self.workers[index], self.servers[index]
        expect(worker.stop(), 0, "the worker's exit status")
        server.stop()
        worker.binary, server.binary = NEW_WORKER, NEW_SERVER
        worker.start()
        server.start()
        self.await_progress()

    def expect_running(self, node: str, worker: str, server: str) -> None:
        processes = self.nodes.processes + [one.process for one in (*self.workers, *self.servers)]
        running = [Path(f"/proc/{process.pid}/cmdline").read_text().split("\0")[0] for process in processes]
        expect(running, [node] * 3 + [worker] * 2 + [server] * 2, "the running binaries")

    def upgrade(self) -> None:
        self.expect_running(OLD_NODE, OLD_WORKER, OLD_SERVER)
        released_level = wait_for("the metadata level", metadata_feature)["level"]
        self.replace_node(0, NEW_NODE)
        self.replace_services(0)
        self.replace_node(1, NEW_NODE, crash=True)
        # The release must also replay the journal of the current build.
        self.replace_node(0, OLD_NODE, crash=True)
        self.replace_node(2, NEW_NODE)
        self.replace_node(0, NEW_NODE)
        self.replace_services(1)
        feature = wait_for("the metadata level", metadata_feature)
        expect(feature["level"], released_level, "the level, which must still allow a rollback")
        wait_for("the finalized upgrade", lambda: ottla("feature upgrade"))
        wait_for("the highest level", lambda: metadata_feature()["level"] == feature["max_supported"])
        self.await_progress()
        self.expect_running(NEW_NODE, NEW_WORKER, NEW_SERVER)


def by_partition(numbers: list[int]) -> list[int]:
    """Sorts numbers by their partition, and keeps the order within each."""
    return sorted(numbers, key=lambda number: number % PARTITIONS)


def stored(topic: str) -> list[int]:
    return [parse(record.value())["n"] for record in read(topic, len(written[topic]))]


def idempotent_writes() -> None:
    """every idempotent write is stored once, in order"""
    expect_same(by_partition(stored("idempotent")), by_partition(written["idempotent"]), "the records")


def transactions() -> None:
    """every committed transaction is visible once, and no aborted one"""
    expect_same(by_partition(stored("transactional")), by_partition(written["transactional"]), "the records")


def groups() -> None:
    """a classic and a KIP-848 group read every record, commit their offsets and repeat no committed one"""
    total = len(written["idempotent"])
    partitions = [TopicPartition("idempotent", partition) for partition in range(PARTITIONS)]
    for protocol, reader in deployment.readers.items():
        with Consumer(CLIENT | {"group.id": protocol}) as observer:
            wait_for("the last commit", lambda: sum(one.offset for one in observer.committed(partitions, 60)) == total)
        expect_same(by_partition(reader.finish()), by_partition(written["idempotent"]), protocol)


def tiered_records() -> None:
    """every tiered record is evicted, and read from the object store once, in order"""
    await_eviction()
    expect_same(by_partition(stored("tiered")), by_partition(written["tiered"]), "the records")


def file_source() -> None:
    """the file source writes every line once"""
    expect_same(sorted(stored("lines")), written["lines"], "the lines")


def mysql_source() -> None:
    """the MySQL source writes every row once, in order"""
    records = read(deployment.database.topic("numbers"), len(written["rows"]))
    expect_same([payload(record)["after"]["n"] for record in records], written["rows"], "the rows")


def iceberg_sink() -> None:
    """the Iceberg table has every record once"""
    snapshot = deployment.lake.await_rows(len(written["idempotent"]))
    rows = read_pyiceberg(deployment.lake.table(), snapshot)
    expect_same(sorted(row["n"] for row in rows), written["idempotent"], "the rows")


def query() -> None:
    """the SQL query counts every line once"""
    rows = [parse(record.value()) for record in read("TOTALS", len(written["lines"]))]
    expect_same(sorted(row["N"] for row in rows), written["lines"], "the counted lines")
    for key in range(PARTITIONS):
        counts = [row["SEEN"] for row in rows if row["N"] % PARTITIONS == key]
        expect_same(counts, range(1, len(counts) + 1), f"the counts of key {key}")


def replicas() -> None:
    """the replicas of every partition are equal"""
    for service in (*deployment.workers, *deployment.servers):
        service.stop()
    for index in range(3):
        deployment.nodes.stop(index)
    output(NEW_NODE, "log", "verify", "--cluster", *(f"--dir={WORK}/ottla/node-{node}" for node in (1, 2, 3)))


CHECKS = [idempotent_writes, transactions, groups, tiered_records, file_source, mysql_source, iceberg_sink, query, replicas]

if __name__ == "__main__":
    for old, new in [(OLD_NODE, NEW_NODE), (OLD_WORKER, NEW_WORKER), (OLD_SERVER, NEW_SERVER)]:
        version = output(old, "--version")
        expect_true(version != output(new, "--version"), f"{old} and {new} are both {version}")
    CLIENT["reconnect.backoff.max.ms"] = 500
    with ExitStack() as running:
        deployment = Deployment(running)
        deployment.upgrade()
        written = {topic: writer.finish() for topic, writer in deployment.writers.items()}
        sys.exit(run_suite(CHECKS, label="upgrade"))
