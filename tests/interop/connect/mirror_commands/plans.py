"""Checks of what `ottla connect mirror` plans, rejects and creates."""

import json
import os
import threading
from datetime import UTC, datetime
from decimal import Decimal
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pyarrow
import pyarrow.parquet
from checks import expect, expect_true, unique
from database import SERVER, Database
from lakes import CATALOG, CREDENTIAL, STORE, Lake, ordered, plain, read_duckdb
from mirror_commands.commands import (
    QUICK,
    WORKER,
    await_ids,
    connectors,
    database_on,
    differences,
    directory,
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
from support import WORK, wait_for
from topics import create_topic
from workers import FILES


def a_mirror_is_planned_created_and_extended():
    """`mirror` plans, copies, repeats without a change and adds a table, and `compare` finds what PyIceberg changed"""
    database, lake = Database(), Lake("rest")
    database.sql(
        """CREATE TABLE orders (id int PRIMARY KEY, price numeric(12, 2), note text);
           INSERT INTO orders SELECT n, n / 4.0, 'n' || n FROM generate_series(1, 3000) n;
           CREATE TABLE "Orders" (id int PRIMARY KEY);
           CREATE TABLE "a,b (c)" (id uuid PRIMARY KEY, at timestamptz, local timestamp, clock time, free numeric,
                                   span interval, doc jsonb, tags text[], data bytea);
           INSERT INTO "a,b (c)" VALUES (gen_random_uuid(), '2024-01-02 03:04:05.678901+01', now(), now(),
                                         1.000000000000000000001, '1 month', '{"a": 1}', '{a,NULL}',
                                         convert_to(repeat('x', 2000000), 'UTF8'));
           INSERT INTO "a,b (c)" VALUES (gen_random_uuid(), 'infinity', '-infinity');
           CREATE TABLE parts (id int, day date, PRIMARY KEY (day, id)) PARTITION BY RANGE (day);
           CREATE TABLE parts_all PARTITION OF parts DEFAULT;
           INSERT INTO parts VALUES (1, '2024-02-29'), (2, '2024-03-01');
           CREATE TABLE unused (id int PRIMARY KEY)"""
    )
    name, where = (database.name, ["--catalog", CATALOG, "--namespace", lake.namespace, "--commit-interval", "200ms"])
    keys = {"credential": CREDENTIAL} | STORE
    where += [f"--sink-set=iceberg.catalog.{key}={value}" for key, value in keys.items()]
    arguments = ["--table", "orders", "--table", "a,b (c)=typed", "--table", "unused", *where]

    text, _ = mirror(database, *arguments, "--dry-run", call=run)
    line = ["public.orders", "id", f"{name}.public.orders", lake.name("orders"), "add"]
    expect_true(line in map(str.split, text.splitlines()), text)
    expect_true(CREDENTIAL not in json.dumps(mirror(database, *arguments, "--dry-run")), "the plan has a secret")
    expect((connectors(name), database.sql("SELECT FROM pg_publication")), ([], []), "after a dry run")

    created = mirror(database, *arguments)
    expect((created["result"], created["status"]["is_snapshot_complete"]), ("created", True), "the result")
    rows = [{"id": n, "price": Decimal(n * 25).scaleb(-2), "note": f"n{n}"} for n in range(1, 3001)]
    expect(ordered(read_duckdb(lake.table("orders"), None)), ordered(plain(rows)), "the rows when the command exits")
    types = {field.name: str(field.field_type) for field in lake.table("typed").schema().fields}
    expect([types[it] for it in ("at", "local", "clock")], ["timestamptz", "timestamp", "long"], "types")
    found = lake.table("typed").scan("span = 'P0Y1M0DT0H0M0S'", ("free", "at")).to_arrow().to_pylist()
    expect(found, [{"free": "1.000000000000000000001", "at": datetime(2024, 1, 2, 2, 4, 5, 678901, UTC)}], "values")
    wanted = {"orders": "equal", "typed": "equal", "unused": "empty"}
    expect(verdicts(result("connect", "compare", name)), wanted, "verdicts")

    expect(mirror(database, "--table", "orders")["result"], "unchanged", "a repetition")
    text, errors = mirror(database, call=run, variables={})
    expect_true(f"unused has had no rows, so {lake.name('unused')} does not exist yet" in errors, errors)
    expect_true("unchanged" in text and "Snapshot:   complete" in text, text)
    expect(mirror(database, "--table", "parts", variables={})["result"], "updated", "adding a table")
    expect(len(read_duckdb(lake.table("parts"), None)), 2, "rows of the added table")
    database.sql("TRUNCATE parts; INSERT INTO parts VALUES (3, '2025-01-01'); DELETE FROM orders WHERE id > 2000")
    expect(verdicts(settled(name)), wanted | {"parts": "equal"}, "verdicts after changes")

    WORKER.ok("PUT", f"/connectors/{name}-iceberg/pause")
    WORKER.await_state(f"{name}-iceberg", "PAUSED")
    table = lake.table("orders")
    table.delete("id = 5 or id = 6")
    forged = [rows[5] | {"note": "forged"}, rows[6], rows[2999]]
    table.append(pyarrow.Table.from_pylist(forged, table.schema().as_arrow()))
    database.sql("UPDATE orders SET note = 'in flight' WHERE id = 8")
    report = result("connect", "compare", name, "--table", "public.orders", status=1)
    found = [("missing", "id=5", []), ("extra", "id=7", []), ("extra", "id=3000", []), ("different", "id=6", ["note"])]
    expect((differences(report), report["tables"][0]["in_flight"]), (found, 1), "differences")
    text, _ = run("connect", "compare", name, "--max-keys", "1", status=1)
    expect_true("id=5" in text and "id=6" not in text, text)
    run("connect", "compare", name, "--table", "absent", status=1)
    slots = database.sql("SELECT slot_name FROM pg_replication_slots WHERE database = current_database()")
    expect(slots, [(f"ottla_{name}",)], "slots")
    remove(name)


def mistakes_change_nothing():
    """`mirror` names each table that it cannot mirror, and a wrong password or catalog, and creates nothing"""
    database = Database()
    database.sql(
        """CREATE TABLE good (id int PRIMARY KEY); INSERT INTO good VALUES (1);
           CREATE TABLE keyless (id int); CREATE TABLE nullable (id int UNIQUE);
           CREATE TABLE anonymous (id int UNIQUE NOT NULL); CREATE UNLOGGED TABLE unlogged (id int PRIMARY KEY);
           CREATE SCHEMA other; CREATE TABLE other.good (id int PRIMARY KEY); CREATE TABLE taken (id int PRIMARY KEY);
           CREATE TABLE parent (id int PRIMARY KEY); CREATE TABLE child (PRIMARY KEY (id)) INHERITS (parent);
           CREATE TABLE coded (id int PRIMARY KEY, code int NOT NULL UNIQUE);
           ALTER TABLE coded REPLICA IDENTITY USING INDEX coded_code_key;
           CREATE TABLE cased (id int PRIMARY KEY, a int, "A" int);
           CREATE TABLE "x ä" (id int PRIMARY KEY); CREATE TABLE "x ö" (id int PRIMARY KEY)"""
    )
    name = database.name
    create_topic(database.topic("taken"))
    causes = {
        "keyless": "keyless has no key",
        "nullable": "nullable has no key",
        "anonymous": "anonymous has no replica identity",
        "unlogged": "unlogged is unlogged",
        "parent": "parent has the inheritance child public.child",
        "coded": "coded has a replica identity without its primary key",
        "absent": "absent is not a table",
        "other.good": f"would share the Iceberg table {name}.good",
        "taken": "taken already exists",
        "cased": "differ only in case",
        "x ä=first": "would share the topic",
        "x ö=second": "would share the topic",
    }
    _, errors = mirror(database, *(f"--table={table}" for table in ["good", *causes]), *QUICK, call=run, status=1)
    expect([cause for cause in causes.values() if cause not in errors], [], errors)
    (WORK / name).write_text("wrong\n")
    for arguments, status, cause in [
        (["--password-file", str(WORK / name)], 1, "password"),
        (["--catalog", CATALOG], 1, "iceberg.catalog.uri"),
        (["--name", "No"], 2, "--name"),
        (["--capture-set=unavailable.value.placeholder=", *QUICK], 1, "would overwrite unchanged values"),
    ]:
        _, errors = mirror(database, "--table", "good", *arguments, call=run, status=status)
        expect_true(cause in errors, errors)
    expect((connectors(name), database.sql("SELECT FROM pg_publication")), ([], []), "after the failures")

    mirror(database, "--table", "good", *QUICK, call=run)
    _, errors = mirror(database, "--table=good", "--name", f"{name}-2", "--namespace", name, *QUICK, call=run, status=1)
    expect_true("already has rows" in errors, errors)
    _, errors = mirror(database, "--warehouse", str(FILES / "other"), call=run, status=2)
    expect_true("another iceberg.catalog.warehouse" in errors, errors)
    _, errors = mirror(database, "--sink-set=iceberg.catalog.type=glue", call=run, status=2)
    expect_true("another iceberg.catalog.type" in errors, errors)
    both = ["--capture-set=unavailable.value.placeholder=x", "--sink-set=ottla.unavailable.value.placeholder=x"]
    _, errors = mirror(database, *both, call=run, status=2)
    expect_true("another ottla.unavailable.value.placeholder" in errors, errors)
    command = ["topic", "to-iceberg", database.topic("taken"), "--mirror", "--value-format=json", *QUICK]
    for arguments, cause in [
        (["--key-format=string"], "--id-columns"),
        (["--key-format=json", "--partition-by=day(_timestamp)"], "adds no column _timestamp"),
    ]:
        _, errors = run(*command, *arguments, status=2)
        expect_true(cause in errors, errors)

    # The deleted capture leaves its offsets and its slot, with which a new one would take no snapshot.
    remove(name)
    group = f"connect-{name}-iceberg"
    wait_for("the group is deleted", lambda: run("group", "delete", group))
    run("topic", "delete", database.topic("good"))
    mirror(database, "--table", "good=again", *QUICK)
    expect(read_duckdb(directory(name).table("again"), None), [{"id": 1}], "rows of the second mirror")
    remove(name)


def types_change_and_losses_show():
    """a mirror follows changes of type, keeps a column hidden, and stops at a value that it cannot store"""
    database = Database()
    database.sql(
        """CREATE TABLE t (id int PRIMARY KEY, price numeric(6, 2), code int, wide numeric(50, 5), day date,
                           free numeric, note text, card text, grid int[]);
           INSERT INTO t VALUES (1, 1.25, 7, 1e44, 'infinity', 1, 'a', 'secret')"""
    )
    name, hide = database.name, "--capture-set=column.exclude.list="
    for typo in (f"{hide}{name}.t.card", "--capture-set=column.exclude.lst=public.t.card"):
        _, errors = mirror(database, "--table", "t", *QUICK, typo, call=run, status=1)
        expect_true("could be published" in errors or "hides no column" in errors, errors)
    _, errors = mirror(database, "--table", "t", "--capture-set=unavailable.value.placeholder=x", call=run, status=1)
    expect_true("would overwrite unchanged values" in errors, errors)
    _, errors = mirror(database, "--table=t", "--dry-run", "--capture-set=skipped.operations=d", *QUICK, call=run)
    expect_true("lack the skipped changes" in errors, errors)
    mirror(database, "--table", "t", *QUICK, f"{hide}public.t.card")
    for value in ("public.t.note", ""):
        _, errors = mirror(database, f"{hide}{value}", call=run, status=2)
        expect_true("would remove 'public.t.card'" in errors, errors)
    database.sql("ALTER TABLE t ALTER price TYPE numeric(10, 4), ALTER code TYPE text")
    database.sql("INSERT INTO t (id, price, code) VALUES (2, 1.2345, 'abc')")

    def has_new_types():
        rows = directory(name).table("t").scan(selected_fields=("id", "price", "code")).to_arrow().to_pylist()
        wanted = [(1, Decimal("1.25"), "7"), (2, Decimal("1.2345"), "abc")]
        return sorted((it["id"], it["price"], it["code"]) for it in rows) == wanted

    wait_for("the rows with their new types", has_new_types)
    expect(verdicts(settled(name)), {"t": "equal"}, "the verdict")
    database.sql("INSERT INTO t (id, free, note) VALUES (3, 'NaN', NULL), (4, 1, NULL)")
    database.sql("UPDATE t SET note = '__debezium_unavailable_value' WHERE id = 4")
    expect(verdicts(settled(name)), {"t": "equal"}, "the verdict with NaN")
    expect(result("connect", "problems", f"{name}-iceberg"), [], "the sink's problems")
    database.sql("UPDATE t SET grid = '{{1},{2}}' WHERE id = 3")
    trace = WORKER.await_state(f"{name}-iceberg", "FAILED")["tasks"][0]["trace"]
    expect_true("'grid'" in trace and "replace_with_null" in trace, trace)
    keys = {"ottla.column.headers": "_headers", "ottla.lossy.modes": "replace_with_null"}
    WORKER.create(f"{name}-iceberg", WORKER.ok("GET", f"/connectors/{name}-iceberg/config") | keys)

    def keeps_values():
        (row,) = directory(name).table("t").scan("id = 3").to_arrow().to_pylist()
        header = {"key": "__ottla.exact.grid", "value": b"text={{1},{2}}"}
        return row["free"] == "NaN" and header in (row.get("_headers") or [])

    wait_for("the kept values", keeps_values)
    WORKER.ok("PUT", f"/connectors/{name}-capture/stop")
    WORKER.await_state(f"{name}-capture", "STOPPED")
    _, errors = mirror(database, call=run)
    expect_true("the capture is not running" in errors, errors)
    WORKER.ok("DELETE", f"/connectors/{name}-capture")
    for _, errors in [
        mirror(database, call=run, status=1),
        mirror(database, "--table", "t", *QUICK, call=run, status=1),
        run("connect", "compare", name, status=1),
    ]:
        expect_true("but no capture" in errors, errors)
    remove(name)
    _, errors = run("connect", "compare", name, status=1)
    expect_true(f"there is no mirror {name}" in errors, errors)


def references_to_objects_get_a_warning():
    """the plan names the published columns whose text changes when another object is renamed"""
    database = Database()
    database.sql(
        """CREATE DOMAIN owners AS regrole[]; CREATE TYPE region AS (id oid, target regtype);
           CREATE TYPE regular AS ENUM ('a'); CREATE TABLE plain (id int PRIMARY KEY, n oid, kind regular);
           CREATE TABLE t (id int PRIMARY KEY, a regclass, b owners, c region, d aclitem[], hidden regproc)"""
    )
    hide = "--capture-set=column.exclude.list=public.t.hidden"
    _, errors = mirror(database, "--table=t", "--table=plain", "--dry-run", hide, *QUICK, call=run)
    expect_true("public.t has columns that refer to database objects" in errors, errors)
    expect_true("does: a, b, c, d. " in errors and "public.plain" not in errors, errors)


def a_further_sink_recognizes_the_placeholder():
    """a sink with default settings keeps the unchanged values of a mirror's topic"""
    database, sink = Database(), unique("sink")
    database.sql("""CREATE TABLE t (id int PRIMARY KEY, n int, large text, bytes bytea);
                    INSERT INTO t SELECT 1, 1, string_agg(md5(n::text), ''), string_agg(sha256(n::text::bytea), '')
                    FROM generate_series(1, 1000) n""")
    name = database.name
    mirror(database, "--table", "t", *QUICK)
    database.sql("UPDATE t SET n = 2")
    options = ["--table", f"{name}.second", "--name", sink, "--registry", os.environ["REGISTRY_URLS"], *QUICK]
    run("topic", "to-iceberg", f"{name}.public.t", "--mirror", *options)
    expect(verdicts(settled(name)), {"t": "equal"}, "the mirror")
    expect(verdicts(settled(sink, "--source", f"{name}-capture")), {"second": "equal"}, "the further sink")
    remove(sink)
    remove(name)


class RejectingWorker(BaseHTTPRequestHandler):
    """Forwards requests to the worker, but responds to the creation of a capture with `status`."""

    status = 0

    def respond(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", "0")))
        status, content = (self.status, {"error_code": self.status, "message": "no capture today"})
        if self.command != "POST" or not json.loads(body)["name"].endswith("-capture"):
            response = WORKER.call(self.command, self.path, body or None)
            status, content = response.status, response.body
        data = b"" if content is None else json.dumps(content).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(data)))
        self.end_headers()
        self.wfile.write(data)

    do_GET = do_PUT = do_POST = do_DELETE = respond

    def log_message(self, *_):
        pass


def a_failure_half_way_is_undone_or_reported():
    """`mirror` deletes its sink if the capture is rejected, and continues after a failure with an unknown outcome"""
    database = Database()
    database.sql("CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1)")
    name = database.name
    with ThreadingHTTPServer(("127.0.0.1", 0), RejectingWorker) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        url = f"--url=http://127.0.0.1:{server.server_port}"
        for status, remains, left in [(400, "Nothing has changed", []), (500, "may not", [f"{name}-iceberg"])]:
            RejectingWorker.status = status
            _, errors = mirror(database, "--table", "t", *QUICK, url, call=run, status=1)
            expect((remains in errors, connectors(name)), (True, left), errors)
        server.shutdown()
    expect(mirror(database, "--table", "t", *QUICK)["result"], "created", "the repetition")
    expect(read_duckdb(directory(name).table("t"), None), [{"id": 1}], "rows")
    remove(name)
    # As the guide removes them.
    wait_for("the slot is dropped", lambda: database.sql(f"SELECT pg_drop_replication_slot('ottla_{name}')"))
    database.sql(f"DROP PUBLICATION ottla_{name}, ottla_{name}_ottla_inserts")


def tables_are_taken_out(flavor):
    """a table that is taken out keeps its copy and can return, and a renamed one is named and replaced"""
    database = database_on(flavor)
    for table in ("kept", "gone", "old"):
        database.sql(f"CREATE TABLE {table} (id int PRIMARY KEY);\nINSERT INTO {table} VALUES (1)")
    name, lake = database.name, directory(database.name)
    created = mirror(database, "--table=kept", "--table=gone", "--table=old", *QUICK)
    (topic,) = [table["topic"] for table in created["tables"] if table["table"].endswith(".gone")]
    for tables, cause in [(["absent"], "is not in the mirror"), (["kept", "gone", "old"], "no table would remain")]:
        _, errors = mirror(database, *(f"--remove-table={table}" for table in tables), call=run, status=1)
        expect_true(cause in errors, errors)
    text, _ = mirror(database, "--remove-table=gone", "--dry-run", call=run)
    expect_true([f"{name}.gone", "remove"] in [line.split()[-2:] for line in text.splitlines()], text)
    expect(mirror(database, "--remove-table=gone")["result"], "updated", "the removal")
    wait_for("the capture follows", lambda: mirror(database, "--no-wait")["status"]["is_snapshot_complete"])
    database.sql("INSERT INTO gone VALUES (2);\nINSERT INTO kept VALUES (2)")
    expect(verdicts(settled(name)), {"kept": "equal", "old": "equal"}, "verdicts")
    expect(read_duckdb(lake.table("gone"), None), [{"id": 1}], "the rows that remain")
    statuses = [WORKER.status(connector) for connector in connectors(name)]
    expect_true("Problem" not in str(statuses), str(statuses))

    database.sql("ALTER TABLE old RENAME TO renamed")
    _, errors = mirror(database, call=run)
    expect_true(f".old, so {name}.old gets no changes" in errors, errors)
    text, _ = run("connect", "compare", name, status=3)
    expect_true("renamed or dropped" in text, text)
    run("topic", "delete", topic)
    mirror(database, "--remove-table=old", "--table=renamed", "--table=gone=back")
    expect(verdicts(settled(name)), {"kept": "equal", "renamed": "equal", "back": "equal"}, "verdicts in the end")
    remove(name)


def a_pattern_adds_later_tables(flavor):
    """a pattern mirrors the tables that match now and later, until it is removed"""
    database = database_on(flavor)
    for table in ("t_1", "other"):
        database.sql(f"CREATE TABLE {table} (id int PRIMARY KEY);\nINSERT INTO {table} VALUES (1)")
    name = database.name
    schema = "public" if flavor == "postgres" else name
    create_topic(f"{name}.{schema}.old")
    for option, status, cause in [
        ("--table-pattern=*.t_1", 2, "is no pattern"),
        ("--schema=absent", 1, "no table would be mirrored"),
        (f"--schema={schema}", 1, "no mirrored table has it"),
    ]:
        _, errors = mirror(database, option, *QUICK, call=run, status=status)
        expect_true(cause in errors, errors)
    created = mirror(database, "--table-pattern=t_*", *QUICK)
    expect((created["patterns"], ids(name, "t_1")), ([f"{schema}.t_*"], [1]), "the first tables")
    expect(mirror(database, "--table-pattern=t_*")["result"], "unchanged", "a repetition")

    database.sql("CREATE TABLE t_2 (id int PRIMARY KEY);\nINSERT INTO t_2 VALUES (2)")
    await_ids(name, "t_2", [2])
    expect(states(database), {"t_1": "streaming", "t_2": "streaming"}, "the states")
    _, errors = mirror(database, "--table=t_2=second", call=run, status=1)
    expect_true("already mirrored" in errors, errors)
    mirror(database, "--remove-pattern=t_*")
    database.sql("CREATE TABLE t_3 (id int PRIMARY KEY);\nINSERT INTO t_2 VALUES (3)")
    expect(verdicts(settled(name)), {"t_1": "equal", "t_2": "equal"}, "the verdicts")
    remove(name)


def a_schema_leaves_out_what_it_cannot_mirror():
    """a schema omits a removed and a keyless table, and holds a later one until it has a key"""
    database = Database()
    database.sql("""CREATE TABLE t (id int PRIMARY KEY); CREATE TABLE private (id int PRIMARY KEY);
                    CREATE TABLE keyless (id int); INSERT INTO keyless VALUES (1); INSERT INTO private VALUES (1)""")
    name, arguments = (database.name, ["--schema=public", "--remove-table=private", *QUICK])
    text, _ = mirror(database, *arguments, call=run)
    expect_true("public.keyless has no key" in text and "public.private is excluded" in text, text)
    expect(mirror(database, *arguments)["result"], "unchanged", "a repetition")
    expect(result("connect", "topics", f"{name}-capture"), [], "the topics")

    database.sql("CREATE TABLE later (id int); INSERT INTO later VALUES (1)")
    wait_for("the problem", lambda: "public.later" in str(WORKER.status(f"{name}-capture")))
    expect_true("public.later has no key" in mirror(database, "--status", call=run)[1], "the status omits the table")
    database.sql("ALTER TABLE later ADD PRIMARY KEY (id); ALTER TABLE keyless ADD PRIMARY KEY (id)")
    await_ids(name, "later", [1])
    mirror(database, "--table=keyless")
    expect(verdicts(settled(name)), {"t": "empty", "later": "equal", "keyless": "equal"}, "the verdicts")
    remove(name)


def a_read_only_user_mirrors_a_schema():
    """as in the guide, a user who owns nothing mirrors a schema through an administrator's publication"""
    database = Database()
    name = database.name
    database.sql(f"""CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1);
                     CREATE ROLE {name} LOGIN REPLICATION PASSWORD '{SERVER["password"]}';
                     GRANT SELECT ON ALL TABLES IN SCHEMA public TO {name};
                     ALTER DEFAULT PRIVILEGES IN SCHEMA public GRANT SELECT ON TABLES TO {name};
                     CREATE PUBLICATION shop FOR TABLES IN SCHEMA public WITH (publish_via_partition_root)""")
    url = f"postgres://{name}@{SERVER['host']}:{SERVER['port']}/{name}"
    keys = ["--capture-set=publication.name=shop", "--capture-set=publication.autocreate.mode=disabled"]
    run("connect", "mirror", url, "--schema=public", *keys, *QUICK, variables={"PGPASSWORD": SERVER["password"]})
    database.sql("UPDATE t SET id = 2; CREATE TABLE later (id int PRIMARY KEY); INSERT INTO later VALUES (3)")
    await_ids(name, "t", [2])
    await_ids(name, "later", [3])
    remove(name)


def only_confirmed_columns_are_dropped():
    """the plan lists a dropped and an excluded column, and drops them only with the digest of that list"""
    database = Database()
    database.sql("CREATE TABLE t (id int PRIMARY KEY, old int, card text); INSERT INTO t VALUES (1, 1, '4111')")
    name, hide = database.name, "--capture-set=column.exclude.list=public.t.card"
    mirror(database, "--table=t", *QUICK)
    database.sql("ALTER TABLE t DROP old")
    outdated = mirror(database, "--status")["extra_columns"]["digest"]
    text, _ = mirror(database, hide, "--dry-run", call=run)
    expect_true(f"{name}.t card excluded keep" in " ".join(text.split()) and "until its retention" in text, text)
    _, errors = mirror(database, hide, f"--drop-columns={outdated}", "--yes", call=run, status=2)
    expect_true("not those of this digest" in errors, errors)
    digest = mirror(database, hide, "--dry-run")["extra_columns"]["digest"]
    mirror(database, hide, f"--drop-columns={digest}", call=run, status=2)
    expect(directory(name).table("t").schema().column_names, ["id", "old", "card"], "the unconfirmed columns")

    mirror(database, hide, f"--drop-columns={digest}", "--yes")
    table = directory(name).table("t")
    expect(read_duckdb(table, None), [{"id": 1}], "the rows")
    for task in table.scan().plan_files():
        with table.io.new_input(task.file.file_path).open() as file:
            expect(pyarrow.parquet.read_schema(file).names, ["id"], "the columns of a data file")
    expect(mirror(database, "--status")["extra_columns"]["columns"], [], "the extra columns")
    remove(name)


CHECKS = [
    a_mirror_is_planned_created_and_extended,
    mistakes_change_nothing,
    types_change_and_losses_show,
    references_to_objects_get_a_warning,
    a_further_sink_recognizes_the_placeholder,
    a_failure_half_way_is_undone_or_reported,
    on("postgres", tables_are_taken_out),
    on("mysql", tables_are_taken_out),
    on("postgres", a_pattern_adds_later_tables),
    on("mysql", a_pattern_adds_later_tables),
    a_schema_leaves_out_what_it_cannot_mirror,
    a_read_only_user_mirrors_a_schema,
    only_confirmed_columns_are_dropped,
]
