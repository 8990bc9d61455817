"""Checks of gaps in a mirror, of their repair, and of `ottla connect resync`."""

import json

from checks import expect, expect_true, unique
from confluent_kafka import Producer, TopicPartition
from database import Database
from lakes import Lake
from mirror_commands.commands import (
    QUICK,
    WORKER,
    await_ids,
    connectors,
    database_on,
    ids,
    mirror,
    on,
    remove,
    result,
    run,
    settled,
    states,
    verdicts,
)
from support import wait_for
from topics import CLIENT, create_topic, shared_admin


def changes_deleted_before_the_first_read_are_reported():
    """a new mirror reports the records that its topic has already lost"""
    topic, sink, lake = (create_topic(unique("short"), 1), unique("sink"), Lake("directory"))
    producer = Producer(CLIENT)
    for key in range(3):
        producer.produce(topic, json.dumps({"id": key}), json.dumps({"id": key}))
    expect(producer.flush(60), 0, "unsent records")
    for deleted in shared_admin().delete_records([TopicPartition(topic, 0, 2)]).values():
        deleted.result(60)
    formats = ["--value-format", "json", "--key-format", "json"]
    run("topic", "to-iceberg", topic, "--mirror", "--table", lake.name(), "--name", sink, *formats, *QUICK)
    wait_for("the problem", lambda: "the sink skipped offsets" in str(WORKER.status(sink)))
    remove(sink)


def a_masked_or_changed_key_is_rejected(flavor):
    """an existing table's key gets no mask, and other columns only with a resync"""
    database = database_on(flavor)
    database.sql("CREATE TABLE plain (k VARCHAR(30) KEY, n INT) SELECT 'a' k, 1 n")
    name = database.name
    mirror(database, "--table=plain", *QUICK)
    for mask in ("with.3.chars", "hash.SHA-256.with.salt.t"):
        _, errors = mirror(database, f"--capture-set=column.mask.{mask}={name}.plain.k", call=run, status=1)
        expect_true("the record key would have its values" in errors, errors)
    _, errors = mirror(database, f"--capture-set=message.key.columns={name}.plain:n", call=run, status=1)
    expect_true("another key" in errors and f"--resync {name}.plain" in errors, errors)
    mirror(database, f"--capture-set=message.key.columns={name}.plain:n", "--resync=plain", "--yes")
    database.sql("UPDATE plain SET k = 'b'")
    expect(verdicts(settled(name)), {"plain": "equal"}, "the verdict with the new key")
    remove(name)


def a_resync_removes_the_rows_that_a_reset_misses(flavor):
    """after a reset of the capture's offsets, a resync removes the deleted rows, and a new mirror has no problem"""
    database = database_on(flavor)
    database.sql("CREATE TABLE t (id int PRIMARY KEY);\nINSERT INTO t VALUES (1), (2)")
    name, capture = database.name, f"{database.name}-capture"
    (table,) = mirror(database, "--table=t", *QUICK)["tables"]
    run("connect", "stop", capture)
    WORKER.await_state(capture, "STOPPED")
    # The reset waits for the task to end, which could otherwise still read the delete.
    run("connect", "offsets", "reset", capture, "--execute")
    database.sql("DELETE FROM t WHERE id = 2")
    drop_slot(database)
    run("connect", "resume", capture)
    wait_for("the snapshot", lambda: mirror(database, "--status", status=None)["status"]["is_snapshot_complete"])
    expect(ids(name, "t"), [1, 2], "the rows before the resync")
    mirror(database, "--resync=t", "--yes")
    expect(ids(name, "t"), [1], "the rows when the command exits")
    wait_for("the end of the reset's problem", lambda: not result("connect", "problems", capture))

    run("connect", "stop", capture)
    WORKER.await_state(capture, "STOPPED")
    run("connect", "offsets", "reset", capture, "--execute")
    remove(name)
    drop_slot(database)
    run("topic", "delete", table["topic"])
    mirror(database, "--table=t=again", *QUICK)
    expect(result("connect", "problems", capture), [], "the problems of a new mirror")
    remove(name)


def a_resync_needs_a_plan_and_keeps_the_config():
    """both commands reject a wrong table or connector, change nothing unconfirmed, and change only their own key"""
    database = Database()
    database.sql("""CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1), (2); ANALYZE t;
                    CREATE TABLE host_tokens (id int PRIMARY KEY)""")
    name, capture = database.name, f"{database.name}-capture"
    _, errors = mirror(database, "--table=t", "--resync=t", "--yes", *QUICK, call=run, status=2)
    expect_true("omit --resync" in errors, errors)
    mirror(database, "--table=t", "--table=host_tokens", *QUICK)
    before = result("connect", "config", capture)
    for arguments, status, cause in [
        ([capture, "t"], 2, "confirm with --yes"),
        ([capture, "t", "absent", "--yes"], 1, "absent is not among its tables"),
        ([f"{name}-iceberg", "t", "--yes"], 1, "captures no PostgreSQL or MySQL tables"),
    ]:
        _, errors = run("connect", "resync", *arguments, status=status)
        expect_true(cause in errors, errors)
    for arguments, status, cause in [
        (["--resync=t"], 2, "confirm with --yes"),
        (["--resync=absent", "--yes"], 1, "cannot be resynced"),
        (["--resync=t", "--yes", "--capture-set=ottla.exact.copy=false"], 1, "not an exact capture"),
    ]:
        _, errors = mirror(database, *arguments, call=run, status=status)
        expect_true(cause in errors, errors)
    planned = {"table": "public.t", "estimated_rows": 2, "topic": database.topic("t"), "sinks": [f"{name}-iceberg"]}
    expect(result("connect", "resync", capture, "t", "--dry-run")["tables"], [planned], "the plan")
    text, _ = mirror(database, "--resync=t", "--dry-run", call=run)
    expect_true("public.t about 2 at most 2" in " ".join(text.split()), text)
    expect(result("connect", "config", capture), before, "the config without a confirmation")

    # The second name has words by which the worker recognizes secrets and their destinations.
    for table in ("t", "host_tokens"):
        run("connect", "resync", capture, table, "--yes")
        after, key = (result("connect", "config", capture), f"ottla.resync.public.{table}")
        expect(after, before | {key: str(int(after[key]))}, "the config")
        mirror(database, "--retention=1d", variables={})
        before = result("connect", "config", capture)
        expect(before[key], after[key], "the key after another change")
    remove(name)


def a_table_that_needs_an_operator_is_resynced(flavor):
    """a re-created table is held and a renamed key pauses its topic, each until its resync"""
    database = database_on(flavor)
    for table in ("lost", "rekeyed", "other"):
        database.sql(f"CREATE TABLE {table} (id int PRIMARY KEY);\nINSERT INTO {table} VALUES (1), (2)")
    name = database.name
    mirror(database, "--table=lost", "--table=rekeyed", "--table=other", *QUICK)
    database.sql("DROP TABLE lost;\nCREATE TABLE lost (id int PRIMARY KEY);\nINSERT INTO lost VALUES (3)")
    database.sql("ALTER TABLE rekeyed RENAME COLUMN id TO code;\nINSERT INTO rekeyed VALUES (3)")
    wait_for("the held table", lambda: states(database)["lost"] == "held")
    database.sql("INSERT INTO other VALUES (3)")
    await_ids(name, "other", [1, 2, 3])
    _, errors = mirror(database, "--status", call=run, status=1)
    expect_true(".lost (held)" in errors and f"ottla connect resync {name}-capture" in errors, errors)
    expect(ids(name, "lost"), [1, 2], "the rows of the held table")

    run("connect", "resync", f"{name}-capture", "lost", "--yes")
    await_ids(name, "lost", [3])
    mirror(database, "--resync=rekeyed", "--yes")
    expect(set(states(database).values()), {"streaming"}, "the states")
    expect(set(verdicts(settled(name)).values()), {"equal"}, "the verdicts")

    mirror(database, "--remove-table=other")
    wait_for("the capture follows", lambda: mirror(database, "--status")["status"]["is_snapshot_complete"])
    database.sql("DELETE FROM other WHERE id = 1")
    _, errors = mirror(database, "--table=other", call=run, status=1)
    expect_true("add --resync" in errors, errors)
    mirror(database, "--table=other", "--resync=other", "--yes")
    expect(ids(name, "other"), [2, 3], "the rows of the table that has returned")

    database.sql("DROP TABLE lost;\nCREATE TABLE lost (id int PRIMARY KEY);\nINSERT INTO lost VALUES (4)")
    wait_for("the held table", lambda: states(database)["lost"] == "held")
    # The table is still held when the command ends, which is no failure.
    mirror(database, "--resync=lost", "--yes", "--no-wait")
    await_ids(name, "lost", [4])
    remove(name)


def a_deleted_topic_needs_no_operator(flavor):
    """a deleted topic and a truncate in several partitions are repaired, and leave no problem"""
    database = database_on(flavor)
    for table in ("t", "other"):
        database.sql(f"CREATE TABLE {table} (id int PRIMARY KEY);\nINSERT INTO {table} VALUES (1), (2)")
    name, partitions = (database.name, "--capture-set=topic.creation.default.partitions=3")
    tables = mirror(database, "--table-pattern=*", partitions, *QUICK)["tables"]
    run("topic", "delete", next(table["topic"] for table in tables if table["topic"].endswith(".t")))
    database.sql("DELETE FROM t WHERE id = 1")
    await_ids(name, "t", [2])
    database.sql("TRUNCATE other;\nINSERT INTO other VALUES (3)")
    await_ids(name, "other", [3])
    wait_for("the end of the problems", lambda: "trace" not in str([*map(WORKER.status, connectors(name))]))
    expect(set(verdicts(settled(name)).values()), {"equal"}, "the verdicts")
    remove(name)


def a_reset_keeps_a_held_table():
    """the offsets of a capture that holds a table cannot be reset, except by a new mirror"""
    database = Database()
    database.sql("CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1)")
    name, capture = database.name, f"{database.name}-capture"
    (table,) = mirror(database, "--table=t", *QUICK)["tables"]
    database.sql("DROP TABLE t; CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (2)")
    wait_for("the held table", lambda: states(database)["t"] == "held")
    run("connect", "stop", capture)
    WORKER.await_state(capture, "STOPPED")
    _, errors = run("connect", "offsets", "reset", capture, "--execute", status=1)
    expect_true(f"ottla connect resync {capture} public.t" in errors, errors)

    remove(name)
    drop_slot(database)
    run("topic", "delete", table["topic"])
    mirror(database, "--table=t=again", *QUICK)
    expect((ids(name, "t"), ids(name, "again")), ([1], [2]), "the rows")
    remove(name)


def drop_slot(database):
    if isinstance(database, Database):
        slots = "FROM pg_replication_slots WHERE database = current_database()"
        wait_for("an idle slot", lambda: not database.sql(f"SELECT 1 {slots} AND active"))
        database.sql(f"SELECT pg_drop_replication_slot(slot_name) {slots}")


CHECKS = [
    changes_deleted_before_the_first_read_are_reported,
    on("mysql", a_masked_or_changed_key_is_rejected),
    on("postgres", a_resync_removes_the_rows_that_a_reset_misses),
    on("mysql", a_resync_removes_the_rows_that_a_reset_misses),
    a_resync_needs_a_plan_and_keeps_the_config,
    on("postgres", a_table_that_needs_an_operator_is_resynced),
    on("mysql", a_table_that_needs_an_operator_is_resynced),
    on("postgres", a_deleted_topic_needs_no_operator),
    on("mysql", a_deleted_topic_needs_no_operator),
    a_reset_keeps_a_held_table,
]
