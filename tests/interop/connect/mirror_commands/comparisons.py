"""Checks of `ottla connect compare`, and of a mirror's status."""

import os
import threading

from checks import expect, expect_true, unique
from database import Database
from lakes import Lake
from mirror_commands.commands import (
    QUICK,
    WORKER,
    database_on,
    differences,
    mirror,
    on,
    remove,
    result,
    run,
    settled,
    states,
    verdicts,
)
from mysql_database import MySqlDatabase
from support import wait_for
from workers import JSON_CONVERTER


def a_lacking_column_or_sink_is_named():
    """`compare` names the columns that an Iceberg table lacks, and both commands a deleted sink"""
    database = Database()
    database.sql("CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1)")
    name = database.name
    mirror(database, "--table", "t", *QUICK, "--capture-set=ottla.exact.copy=false")
    database.sql("ALTER TABLE t ADD plain int")
    (table,) = result("connect", "compare", name)["tables"]
    expect_true("lacks these columns of the source: plain." in str(table["notes"]), str(table))
    database.sql("ALTER TABLE t ADD filled int DEFAULT 1")
    report = settled(name)
    expect(differences(report), [("different", "id=1", [])], "differences")
    expect_true("it lacks the column 'filled'" in str(report) and "evolve" not in str(report), str(report))
    WORKER.ok("DELETE", f"/connectors/{name}-iceberg")
    for _, errors in [mirror(database, *QUICK, call=run, status=1), run("connect", "compare", name, status=1)]:
        expect_true("but no sink" in errors, errors)
    remove(name)


def a_large_table_takes_a_second_pass():
    """`compare` counts exactly in a table whose keys exceed its memory"""
    database, count = Database(), 40_000
    database.sql("CREATE TABLE t (id text PRIMARY KEY, n int)")
    database.sql(f"INSERT INTO t SELECT lpad(n::text, 900), n FROM generate_series(1, {count}) n")
    name = database.name
    mirror(database, "--table", "t", *QUICK, "--capture-set=skipped.operations=u")
    database.sql("UPDATE t SET n = 0 WHERE n <= 300")
    table = result("connect", "compare", name, status=1)["tables"][0]
    expect((table["compared"], table["different"], len(table["keys"])), (count, 300, 20), "counts")
    remove(name)


def a_busy_source_gets_a_verdict():
    """under writes that repeat earlier values, `compare` reports changes in flight, and no difference"""
    database, is_done = Database(), threading.Event()
    database.sql("CREATE TABLE t (id int PRIMARY KEY, flag bool); INSERT INTO t SELECT generate_series(1, 500), true")
    name = database.name
    mirror(database, "--table", "t", *QUICK)

    def write():
        with database.connect() as connection:
            connection.execute("SET synchronous_commit = off")
            while not is_done.wait(0.01):
                connection.execute("UPDATE t SET flag = NOT flag WHERE id <= 20")
                connection.execute("DELETE FROM t WHERE id = 501")
                connection.execute("INSERT INTO t VALUES (501, true)")

    writer = threading.Thread(target=write)
    writer.start()
    try:
        reports = [result("connect", "compare", name)["tables"][0] for _ in range(8)]
    finally:
        is_done.set()
        writer.join()
    expect_true(any(table["result"] == "consistent" for table in reports), f"nothing was in flight: {reports}")
    expect_true(all(table["compared"] >= 480 for table in reports), f"rows were left out: {reports}")
    expect(verdicts(settled(name)), {"t": "equal"}, "the verdict at rest")

    WORKER.ok("PUT", f"/connectors/{name}-iceberg/pause")
    WORKER.await_state(f"{name}-iceberg", "PAUSED")
    for statement in ("UPDATE t SET flag = NULL WHERE id = 1", "UPDATE t SET flag = NULL", "TRUNCATE t"):
        database.sql(statement)
        expect(verdicts(result("connect", "compare", name, status=3)), {"t": "undecided"}, statement)
    remove(name)


def unlogged_changes_are_found(flavor):
    """`compare` finds changes that the binlog lacks, and shows no hidden value"""
    database = MySqlDatabase(flavor)
    database.sql(
        """CREATE TABLE t (id BIGINT UNSIGNED, code VARCHAR(9), at DATETIME(6), secret TEXT, PRIMARY KEY (id, code));
           INSERT INTO t VALUES (1, 'a', '0050-01-02 03:04:05.678901', 's'), (2, 'b', NULL, 's'),
                                (18446744073709551615, 'c', NOW(), 's');
           CREATE TABLE people (email VARCHAR(50) PRIMARY KEY, age INT);
           INSERT INTO people VALUES ('ada@example.com', 36);
           CREATE TABLE stamps (id INT PRIMARY KEY, at TIMESTAMP NULL);
           CREATE TABLE keyless (id INT)"""
    )
    name = database.name
    _, errors = mirror(database, "--table", "keyless", *QUICK, call=run, status=1)
    expect_true("keyless has no key" in errors, errors)
    for mask in ("mask.with.3.chars", "truncate.to.8.chars", "mask.hash.SHA-256.with.salt.s"):
        _, errors = mirror(database, "--table=t", f"--capture-set=column.{mask}={name}.t.code", call=run, status=1)
        expect_true("message.key.columns" in errors, errors)
    truncate = "--capture-set=column.truncate.to"
    stamps = f"--capture-set=column.mask.with.3.chars={name}.stamps.at"
    _, errors = mirror(database, "--table=stamps", stamps, call=run, status=1)
    expect_true("no valid times" in errors, errors)
    _, errors = mirror(database, "--table=t", f"{truncate}.1.chars={name}.t.id", call=run, status=1)
    expect_true("neither text nor binary" in errors, errors)
    mirror(database, "--table=t", "--table=people", *QUICK, f"--capture-set=column.exclude.list={name}.t.secret")
    expect(verdicts(settled(name)), {"t": "equal", "people": "equal"}, "verdicts")
    database.sql(
        """UPDATE t SET at = NOW() WHERE id = 1;
           SET sql_log_bin = 0;
           UPDATE t SET secret = 'other';
           UPDATE t SET at = NOW() WHERE id = 2;
           DELETE FROM t WHERE code = 'c';
           INSERT INTO t VALUES (4, 'd', NULL, NULL);
           INSERT INTO people VALUES ('bob@example.com', 1)"""
    )
    found = [
        ("missing", 'id=4, code="d"', []),
        ("extra", 'id=18446744073709551615, code="c"', []),
        ("different", 'id=2, code="b"', ["at"]),
        ("missing", 'email="bob@example.com"', []),
    ]
    expect(sorted(differences(settled(name))), sorted(found), "differences")
    remove(name)


def the_status_shows_what_waits(flavor):
    """the status has the capture's lag, no commit lag of a failed sink, and a deleted topic"""
    database = database_on(flavor)
    database.sql("CREATE TABLE t (id int PRIMARY KEY, note text);\nINSERT INTO t VALUES (1, 'a')")
    name, size = database.name, 50_000
    created = mirror(database, "--table", "t", *QUICK)
    expect_true(created["status"]["commit_lag_ms"] is not None, str(created))
    WORKER.ok("PUT", f"/connectors/{name}-capture/stop")
    WORKER.await_state(f"{name}-capture", "STOPPED")

    # The task may still read for a moment after the connector has stopped.
    def falls_behind():
        before = mirror(database)["status"]["unread_bytes"]
        database.sql(f"INSERT INTO t SELECT max(id) + 1, '{os.urandom(size // 2).hex()}' FROM t")
        return mirror(database)["status"]["unread_bytes"] - before >= size

    wait_for("unread bytes", falls_behind)
    run("topic", "delete", created["tables"][0]["topic"])
    wait_for("the warning", lambda: "If it was deleted" in mirror(database, call=run)[1])
    mirror(database, "--sink-set=value.converter=org.apache.kafka.connect.storage.StringConverter")
    WORKER.ok("PUT", f"/connectors/{name}-capture/resume")
    # The capture repairs the table, and the sink cannot convert those records.
    WORKER.await_state(f"{name}-iceberg", "FAILED")
    text, _ = mirror(database, call=run, status=1)
    expect_true("Commit lag: unknown" in text, text)
    expect_true("commit lag" not in run("connect", "describe", f"{name}-iceberg")[0], "a failed task has a commit lag")
    remove(name)


def a_paused_topic_is_undecided():
    """a table whose topic the sink has paused is not consistent"""
    database = Database()
    database.sql("CREATE TABLE t (id int PRIMARY KEY, n numeric(10, 2)); INSERT INTO t VALUES (1, 1), (2, 2)")
    database.sql("CREATE TABLE other (id int PRIMARY KEY); INSERT INTO other VALUES (1)")
    mirror(database, "--table=t", "--table=other", *QUICK)
    database.sql("UPDATE t SET n = 'NaN' WHERE id = 1")
    wait_for("the pause", lambda: states(database)["t"] == "paused")
    report = result("connect", "compare", database.name, status=3)
    expect(verdicts(report), {"t": "undecided", "other": "equal"}, "the verdicts")
    remove(database.name)


def a_pair_by_hand_is_compared():
    """`to-iceberg --mirror` follows a capture with transforms, and `compare` serves that pair"""
    database, lake = Database(), Lake("directory")
    database.sql(
        """CREATE TABLE t (id int PRIMARY KEY, note text, old int); CREATE TABLE other (id int PRIMARY KEY);
           INSERT INTO t VALUES (1, 'a', 1), (2, 'b', 2); INSERT INTO other VALUES (1)"""
    )
    topic, sink = unique("routed"), unique("sink")
    transforms = {
        "transforms": "route,flat",
        "transforms.route.type": "org.apache.kafka.connect.transforms.RegexRouter",
        "transforms.route.regex": r".*\.t",
        "transforms.route.replacement": topic,
        "transforms.flat.type": "io.debezium.transforms.ExtractNewRecordState",
        "transforms.flat.add.fields": "lsn",
        "transforms.flat.delete.tombstone.handling.mode": "tombstone",
        "value.converter": JSON_CONVERTER,
        "value.converter.replace.null.with.default": "false",
    }
    with WORKER.connector("capture", database.cdc_config(transforms)) as capture:
        database.await_streaming()
        options = ["--table", lake.name(), "--name", sink, "--registry", os.environ["REGISTRY_URLS"], *QUICK]
        run("topic", "to-iceberg", topic, "--mirror", *options)
        database.sql("ALTER TABLE t DROP old; UPDATE t SET note = 'c' WHERE id = 1; DELETE FROM t WHERE id = 2")
        database.sql("INSERT INTO t VALUES (3, NULL)")
        report = settled(sink, "--source", capture)
        expect(differences(report), [("different", f"id={key}", ["__lsn"]) for key in (1, 3)], "differences")
        tables = result("connect", "compare", sink, "--ignore-column", "__lsn")["tables"]
        expect([table["result"] for table in tables], ["equal", "skipped"], str(tables))
        expect_true("old, __lsn" in tables[0]["notes"][0], f"the notes omit a column: {tables}")
        _, errors = run("connect", "compare", capture, status=1)
        expect_true("is not an Iceberg sink" in errors, errors)
        remove(sink)


CHECKS = [
    a_lacking_column_or_sink_is_named,
    a_large_table_takes_a_second_pass,
    a_busy_source_gets_a_verdict,
    on("mysql", unlogged_changes_are_found),
    on("mariadb", unlogged_changes_are_found),
    on("postgres", the_status_shows_what_waits),
    on("mysql", the_status_shows_what_waits),
    a_paused_topic_is_undecided,
    a_pair_by_hand_is_compared,
]
