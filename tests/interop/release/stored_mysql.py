"""The offset of change data capture from MySQL.

The server's data is not stored. The test applies the same transactions, with the same GTIDs, to a new
server, which is then like a replica that has replaced its primary.
"""

import os
from typing import Any

import pymysql
from checks import expect
from fixture import FACTS
from stored_connectors import FixtureWorker, item_ids
from support import Skipped, wait_for
from topics import read_until

PRIMARY_UUID = "11111111-2222-3333-4444-555555555555"
# The snapshot reads the first row, and the stream has the second.
SNAPSHOT = ["CREATE DATABASE store", "CREATE TABLE store.items (id int PRIMARY KEY)", "INSERT INTO store.items VALUES (1)"]
STREAM = ["INSERT INTO store.items VALUES (2)"]
CONFIG = {
    "connector.class": "io.debezium.connector.mysql.MySqlConnector",
    "database.hostname": "127.0.0.1",
    "database.port": "${env:OTTLA_TEST_MYSQL_PORT}",
    "database.user": "root",
    "database.password": "${env:OTTLA_TEST_MYSQL_PASSWORD}",
    "database.include.list": "store",
    "topic.prefix": "mysql",
    "topic.creation.default.partitions": "1",
    "topic.creation.default.replication.factor": "1",
}


def has_server() -> bool:
    return bool(os.environ.get("OTTLA_TEST_MYSQL"))


def server() -> dict[str, str]:
    if not has_server():
        raise Skipped("needs micromamba to install MySQL")
    return dict(pair.split("=", 1) for pair in os.environ["OTTLA_TEST_MYSQL"].split())


def execute(statements: list[str]) -> None:
    address = server()
    login: dict[str, Any] = {key: address[key] for key in ("host", "user", "password")}
    with pymysql.connect(**login, port=int(address["port"]), ssl_ca=address["ca"], autocommit=True) as connection:
        for statement in statements:
            connection.cursor().execute(statement)


def commit(statements: list[str], first_number: int, primary: str = PRIMARY_UUID) -> None:
    """Runs each statement as the primary's transaction with the next number. Each area has its own primary."""
    for number, statement in enumerate(statements, first_number):
        execute([f"SET gtid_next = '{primary}:{number}'", statement])


def new_worker(group: str = "mysql-workers") -> FixtureWorker:
    worker = FixtureWorker(group, "admin")
    worker.variables = {f"OTTLA_TEST_MYSQL_{key.upper()}": server()[key] for key in ("port", "password")}
    return worker


def await_rows(last: int) -> None:
    """Waits for the row `last`, and requires each row exactly once."""
    found = item_ids(read_until("mysql.store.items", lambda records: last in item_ids(records)))
    expect(found, list(range(1, last + 1)), "the rows from MySQL")


def write() -> None:
    commit(SNAPSHOT, 1)
    with new_worker() as worker:
        worker.create("mysql", CONFIG)
        await_rows(1)
        commit(STREAM, len(SNAPSHOT) + 1)
        await_rows(2)
        worker.ok("PUT", "/connectors/mysql/stop")
        worker.await_state("mysql", "STOPPED")
        FACTS["mysql-offsets"] = wait_for("the offset", lambda: worker.offsets("mysql"))
        expect(worker.stop(), 0, "the worker's exit status")


def prepare() -> None:
    if has_server():
        commit([*SNAPSHOT, *STREAM, "INSERT INTO store.items VALUES (3)"], 1)


def mysql_source_resumes() -> None:
    """a MySQL source continues from its offset without a snapshot, a gap or a duplicate"""
    with new_worker() as worker:
        expect(worker.offsets("mysql"), FACTS["mysql-offsets"], "the offsets")
        worker.ok("PUT", "/connectors/mysql/resume")
        await_rows(3)
        expect(worker.ok("GET", "/connectors/mysql/problems")["problems"], [], "the problems")
        retained = worker.ok("GET", "/connectors/mysql/status")["connector"]["retained_defaults"]
        expect(retained["bigint.unsigned.handling.mode"], "long", "the retained type")
        # A deployment tool submits the same config again.
        worker.create("mysql", CONFIG)
        retained = worker.await_state("mysql")["connector"]["retained_defaults"]
        expect(retained["ottla.lossy.modes"], "drop_cascades", "the retained lossy mode")


CHECKS = [mysql_source_resumes]
