"""The offsets of captures that hide a column, which record the columns of their tables.

The column is renamed before the test resumes them. No log has that statement, so only the offset reveals it.
"""

from checks import expect, expect_true
from database import Database
from fixture import FACTS, PASSWORD
from stored_connectors import PORT_REFERENCE, FixtureWorker, advance_wal
from stored_mysql import CONFIG as MYSQL_CONFIG
from stored_mysql import commit, execute, has_server, new_worker
from support import wait_for
from topics import payload, read

PRIMARY_UUID = "22222222-2222-3333-4444-555555555555"
TABLE = "CREATE TABLE vault.users (id int PRIMARY KEY, card varchar(20))"
SNAPSHOT = ["CREATE DATABASE vault", TABLE, "INSERT INTO vault.users VALUES (1, 'secret')"]
STREAM = "INSERT INTO vault.users VALUES (2, 'secret')"
RENAME = "ALTER TABLE vault.users RENAME COLUMN card TO card_no"
AFTER_RENAME = "INSERT INTO vault.users VALUES (3, 'secret')"
# By connector: the key that hides the column, and the column's value in a record.
HIDING = {"hidden-mysql": ("column.mask.with.3.chars", ["***"]), "hidden-postgres": ("column.exclude.list", [])}


def create_database() -> Database:
    database = Database(name="vault")
    database.sql(f"CREATE ROLE vault SUPERUSER LOGIN PASSWORD '{PASSWORD}'")
    database.sql(f"CREATE SCHEMA vault; {TABLE}; CREATE PUBLICATION dbz_publication FOR ALL TABLES; {SNAPSHOT[-1]}")
    return database


def await_rows(name: str, count: int) -> None:
    rows = [list(payload(record)["after"].values()) for record in read(f"{name}.vault.users", count)]
    expect(rows, [[key, *HIDING[name][1]] for key in range(1, count + 1)], f"the rows of {name}")


def write() -> None:
    commit(SNAPSHOT, 1, PRIMARY_UUID)
    database = create_database()
    login = {"database.port": PORT_REFERENCE, "database.user": "vault", "database.password": PASSWORD}
    configs = {
        "hidden-mysql": MYSQL_CONFIG | {"database.include.list": "vault"},
        "hidden-postgres": database.cdc_config(login),
    }
    with new_worker("hidden-workers") as worker:
        for name, config in configs.items():
            worker.create(name, config | {"topic.prefix": name, HIDING[name][0]: "vault.users.card"})
            await_rows(name, 1)
        database.await_streaming()
        commit([STREAM], len(SNAPSHOT) + 1, PRIMARY_UUID)
        database.sql(STREAM)
        for name in configs:
            await_rows(name, 2)
            worker.ok("PUT", f"/connectors/{name}/stop")
            worker.await_state(name, "STOPPED")
            expect_true("ottla_columns" in str(worker.offsets(name)), f"the offset of {name} has no columns")
        expect(worker.stop(), 0, "the worker's exit status")
    FACTS["hidden-lsn"] = database.wal_position()


def prepare() -> None:
    global database
    database = create_database()
    database.sql("SELECT pg_create_logical_replication_slot('vault', 'pgoutput')")
    database.sql(STREAM)
    if has_server():
        commit([*SNAPSHOT, STREAM], 1, PRIMARY_UUID)


def expect_stop_until_hidden(worker: FixtureWorker, name: str) -> None:
    worker.ok("PUT", f"/connectors/{name}/resume")
    trace = worker.await_state(name, "FAILED")["tasks"][0]["trace"]
    expect_true("vault.users has the column card_no" in trace, f"the error does not name the column: {trace}")
    await_rows(name, 2)
    worker.ok("PATCH", f"/connectors/{name}/config", {HIDING[name][0]: "vault.users.(card|card_no)"})

    def hiding_review() -> str | None:
        review = worker.ok("GET", f"/connectors/{name}/review")
        columns = [column for table in review["tables"] for column in table["proposed"]["columns"]]
        return review["digest"] if any(column["visible_chars"] == 0 for column in columns) else None

    worker.ok("PUT", f"/connectors/{name}/review/{wait_for('a review with the hidden column', hiding_review)}")
    await_rows(name, 3)
    worker.ok("PUT", f"/connectors/{name}/stop")
    worker.await_state(name, "STOPPED")
    worker.stop()


def postgres_source_detects_a_rename() -> None:
    """a PostgreSQL source stops at an excluded column's new name, and continues once that is excluded and approved"""
    advance_wal(database, FACTS["hidden-lsn"])
    database.sql(f"{RENAME}; {AFTER_RENAME}")
    with FixtureWorker("hidden-workers", "admin") as worker:
        expect_stop_until_hidden(worker, "hidden-postgres")


def mysql_source_detects_a_rename() -> None:
    """a MySQL source stops at a masked column's new name, and continues once that is masked and approved"""
    execute(["SET sql_log_bin = 0", RENAME])
    commit([AFTER_RENAME], len(SNAPSHOT) + 2, PRIMARY_UUID)
    with new_worker("hidden-workers") as worker:
        expect_stop_until_hidden(worker, "hidden-mysql")


CHECKS = [postgres_source_detects_a_rename, mysql_source_detects_a_rename]
