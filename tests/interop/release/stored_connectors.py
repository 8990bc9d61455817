"""Connectors with their owner, target states, offsets, encrypted passwords and S3 manifests.

Their configs name files by relative paths, and ports through a config provider.
"""

import json

from checks import expect, expect_true
from confluent_kafka import Message
from database import JDBC_SOURCE, SERVER, Database
from fixture import ADMIN, DATA, FACTS, PASSWORD, SECRET_KEY, await_values, ottla
from pyarrow import fs
from storage import Directory
from support import wait_for
from topics import create_topic, payload, produce, read, read_until
from workers import (
    FILE_SINK,
    FILE_SOURCE,
    JSON_CONVERTER,
    STRING_CONVERTER,
    Config,
    Worker,
    group_settings,
)

FILES = DATA / "files"
STRINGS = {"value.converter": STRING_CONVERTER}
PORT_REFERENCE = "${env:OTTLA_TEST_POSTGRES_PORT}"
# Beyond the WAL of a new server of any PostgreSQL version.
FIRST_LSN = 0x5000000
SETTINGS = {
    "ottla.connect.secret.key": SECRET_KEY,
    "ottla.connect.allowed.directories": str(FILES),
    "config.providers": "env",
    "config.providers.env.class": "org.apache.kafka.common.config.provider.EnvVarConfigProvider",
    "config.providers.env.param.allowlist.pattern": "OTTLA_TEST_.*",
}


class FixtureWorker(Worker):
    """Runs in the directory of the files, and with the real clock, which S3's signatures need."""

    def __init__(self, group: str = "workers", user: str = "operator") -> None:
        topics = {f"{store}.storage.topic": f"{group}-{store}" for store in ("config", "offset", "status")}
        super().__init__(group_settings(ADMIN | SETTINGS | topics | {"group.id": group}), (user, PASSWORD))

    def command(self) -> list[str]:
        port = f"OTTLA_TEST_POSTGRES_PORT={SERVER['port']}"
        return ["env", "-C", str(FILES), "-u", "LD_PRELOAD", port, *super().command()]


def create_database() -> Database:
    database = Database(name="shop")
    database.sql(f"CREATE ROLE connector SUPERUSER LOGIN PASSWORD '{PASSWORD}'")
    database.sql("CREATE TABLE items (id int PRIMARY KEY, changed timestamp NOT NULL DEFAULT '2020-01-01')")
    database.sql("CREATE PUBLICATION dbz_publication FOR ALL TABLES; INSERT INTO items VALUES (1)")
    return database


def advance_wal(database: Database, position: int) -> None:
    while database.wal_position() <= position:
        database.sql("SELECT pg_create_restore_point('filler'), pg_switch_wal()")


def await_rows(last: int) -> None:
    """Waits for the row `last` from both PostgreSQL sources, and requires each row exactly once."""
    for topic in ("shop.public.items", "polled-items"):
        found = item_ids(read_until(topic, lambda records: last in item_ids(records)))
        expect(found, list(range(1, last + 1)), f"the rows in {topic}")


def item_ids(records: list[Message]) -> list[int]:
    return [value.get("after", value)["id"] for value in map(payload, records)]


def await_lines(lines: list[str]) -> None:
    await_values("lines", lines)
    wait_for("the sink's file", lambda: expect((FILES / "out").read_text().split(), lines, "the lines") or True)


def await_generated(count: int) -> None:
    found = [payload(record)["n"] for record in read("generated", count)]
    expect(found, list(range(count)), "the generated numbers")


def archive(directory: Directory, numbers: range) -> None:
    """Writes records for the S3 sink, and waits until its objects have all records so far once."""
    produce("archived", [json.dumps({"n": number}).encode() for number in numbers])
    wanted = [{"n": number} for number in range(numbers.stop)]
    wait_for("the S3 objects", lambda: expect(directory.rows(), wanted, "the rows") or True)


def configs(database: Database, directory: Directory) -> dict[str, Config]:
    counter = {"name": "n", "type": {"type": "int", "arg.properties": {"iteration": {"start": 0}}}}
    polling = {
        "connection.url": f"jdbc:postgresql://127.0.0.1:{PORT_REFERENCE}/shop",
        "connection.user": "connector",
        "connection.password": PASSWORD,
        "table.whitelist": "items",
        "mode": "timestamp+incrementing",
        "incrementing.column.name": "id",
        "timestamp.column.name": "changed",
        "topic.prefix": "polled-",
        "poll.interval.ms": "200",
    }
    bucket = {
        "store.url": "${env:OTTLA_TEST_S3}",
        "aws.access.key.id": "${env:OTTLA_TEST_S3_KEY}",
        "aws.secret.access.key": "${env:OTTLA_TEST_S3_SECRET}",
        "value.converter": JSON_CONVERTER,
        "value.converter.schemas.enable": "false",
    }
    return {
        "file-source": {"connector.class": FILE_SOURCE, "file": "in", "topic": "lines"} | STRINGS,
        "file-sink": {"connector.class": FILE_SINK, "file": "out", "topics": "lines"} | STRINGS,
        "generator": {
            "connector.class": "DatagenConnector",
            "kafka.topic": "generated",
            "schema.string": json.dumps({"type": "record", "name": "Row", "fields": [counter]}),
            "iterations": "3",
            "max.interval": "0",
        },
        "cdc": database.cdc_config(
            {"database.port": PORT_REFERENCE, "database.user": "connector", "database.password": PASSWORD}
        ),
        "jdbc": database.jdbc_config(JDBC_SOURCE, polling),
        "s3": directory.sink_config("archived", 2) | bucket,
    }


def write() -> None:
    ottla("user create operator", stdin=PASSWORD)
    ottla("acl add operator --operation all --cluster")
    for prefix in ("lines", "generated", "archived", "polled-", "shop.public.", "workers-", "connect-"):
        ottla(f"acl add operator --operation all --prefixed --topic {prefix} --group {prefix}")
    ottla("acl add operator --operation write --prefixed --transactional-id workers-")
    for topic in ("lines", "generated", "archived", "polled-items"):
        create_topic(topic)
    FILES.mkdir()
    (FILES / "in").write_text("one\ntwo\n")
    (FILES / "out").touch()
    database, directory = create_database(), Directory("json", "archive")
    advance_wal(database, FIRST_LSN)
    with FixtureWorker() as worker:
        worker.create("deleted", {"connector.class": FILE_SOURCE, "file": "absent", "topic": "lines"})
        worker.ok("DELETE", "/connectors/deleted")
        for name, config in configs(database, directory).items():
            worker.create(name, config)
        database.await_streaming()
        database.sql("INSERT INTO items VALUES (2)")
        await_rows(2)
        await_lines(["one", "two"])
        await_generated(3)
        archive(directory, range(4))
        worker.ok("PUT", "/connectors/generator/pause")
        worker.ok("PUT", "/connectors/s3/stop")
        worker.await_state("s3", "STOPPED")
        FACTS["connectors"] = sorted(worker.ok("GET", "/connectors"))
        expect(worker.stop(), 0, "the worker's exit status")
    FACTS["last-lsn"] = database.wal_position()
    # Only the manifest then has the sink's position.
    ottla("group reset-offsets connect-s3 --topic archived --to-offset 0 --execute")
    files = [
        info.path for info in directory.store.get_file_info(fs.FileSelector("test", recursive=True)) if info.is_file
    ]
    FACTS["objects"] = {path: directory.store.open_input_file(path).read().decode() for path in files}


def prepare() -> None:
    global database
    # The new slot has row 2 below the stored offset, like a slot whose last confirmation was lost.
    database = create_database()
    database.sql("SELECT pg_create_logical_replication_slot('shop', 'pgoutput')")
    database.sql("INSERT INTO items VALUES (2)")
    expect_true(database.wal_position() < FIRST_LSN, "the new server's WAL is beyond the stored offset")


def connectors_resume() -> None:
    """file, generator, CDC and JDBC connectors decrypt their passwords and continue without a duplicate"""
    advance_wal(database, FACTS["last-lsn"])
    database.sql("INSERT INTO items VALUES (3)")
    with (FILES / "in").open("a") as file:
        file.write("three\n")
    with FixtureWorker() as worker:
        expect(sorted(worker.ok("GET", "/connectors")), FACTS["connectors"], "the connectors")
        await_lines(["one", "two", "three"])
        await_rows(3)
        worker.await_state("generator", "PAUSED")
        worker.ok("PATCH", "/connectors/generator/config", {"iterations": "5"})
        worker.ok("PUT", "/connectors/generator/resume")
        await_generated(5)
        worker.stop()


def s3_sink_resumes() -> None:
    """a stopped S3 sink continues from its manifest"""
    directory = Directory("json", "archive")
    for path, text in FACTS["objects"].items():
        with directory.store.open_output_stream(path) as stream:
            stream.write(text.encode())
    with FixtureWorker() as worker:
        worker.await_state("s3", "STOPPED")
        worker.ok("PUT", "/connectors/s3/resume")
        archive(directory, range(4, 6))


CHECKS = [connectors_resume, s3_sink_resumes]
