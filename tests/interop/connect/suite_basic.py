"""ottla-connect end to end: each connector, the registry's converters, errors and secrets."""

import base64
import json
import os
import select
import socket
import sys
from datetime import UTC, date, datetime
from decimal import Decimal

from checks import expect, expect_true, unique
from confluent_kafka import Producer
from confluent_kafka.schema_registry import Schema, SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer
from confluent_kafka.serialization import MessageField, SerializationContext
from database import JDBC_SOURCE, SERVER, Database
from framing import HEADER, Orders
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
from lakes import duckdb_session, ottla
from pyiceberg.table import StaticTable
from storage import ENDPOINT, FORMATS, Directory
from support import WORK, Json, expect_same, run_suite, wait_for
from topics import CLIENT, create_topic, payload, produce, read, read_until
from workers import (
    FILE_SINK,
    FILE_SOURCE,
    FILES,
    STRING_CONVERTER,
    Config,
    Worker,
    group_settings,
    task_owner,
)

REGISTRY = os.environ["REGISTRY_URLS"]
SECRETS = WORK / "secrets"
ALLOWED_HOSTS = [f"{SERVER['host']}:{SERVER['port']}", *(url.partition("//")[2] for url in (REGISTRY, ENDPOINT) if url)]
WORKER = Worker(
    group_settings(
        {
            "ottla.connect.allowed.hosts": ",".join(ALLOWED_HOSTS),
            "config.providers": "file",
            "config.providers.file.class": "org.apache.kafka.common.config.provider.FileConfigProvider",
            "config.providers.file.param.allowed.paths": str(SECRETS),
        }
    )
)


def replication_survives_a_killed_worker() -> None:
    """PostgreSQL is replicated through a topic, once, although the source's worker is killed"""
    source, replica, settings = Database("source"), Database("replica"), group_settings()
    source.sql("""CREATE TABLE orders (id int PRIMARY KEY, item text NOT NULL, price numeric(8, 2), day date);
                  INSERT INTO orders SELECT n, 'item ' || n, n / 4.0, '2024-02-29' FROM generate_series(1, 500) n""")
    insert = "INSERT INTO orders SELECT n, 'streamed' FROM generate_series(%s::int, %s::int) n"
    with Worker(settings) as first, Worker(settings) as second:
        first.create("source", source.cdc_config())
        second.create("sink", replica.replica_config(source, ["orders"]))
        source.await_streaming()
        source.sql(insert, 501, 600)
        read(source.topic("orders"), 600)
        owner = task_owner([first, second], "source")
        source.sql(insert, 601, 2000)
        owner.kill()
        source.sql(
            "UPDATE orders SET item = 'it''s \"new\"' WHERE id <= 10; DELETE FROM orders WHERE id BETWEEN 11 AND 15"
        )
        source.sql(
            "ALTER TABLE orders ADD note text; INSERT INTO orders (id, item, note) VALUES (2001, 'last', 'added')"
        )
        source.await_copy(replica, "orders", "id, item, price, day, note")
        events = [event for event in map(payload, read(source.topic("orders"), 2021)) if event]
        found = [(event["op"], (event["after"] or event["before"])["id"]) for event in events]
        ranges = [("r", 1, 500), ("c", 501, 2000), ("u", 1, 10), ("d", 11, 15), ("c", 2001, 2001)]
        expect_same(found, [(op, n) for op, low, high in ranges for n in range(low, high + 1)], "events")
        expect((second if owner is first else first).stop(), 0, "the exit status after SIGTERM")


def polled_table() -> tuple[Database, Config]:
    """Returns a table of 100 rows, and a JDBC source that writes it to the topic `<database>-people`."""
    database = Database()
    database.sql("""CREATE TABLE people (
                      id int PRIMARY KEY, name text, active boolean NOT NULL, price numeric(8, 2), born date,
                      seen timestamp(3));
                    INSERT INTO people SELECT n, nullif('Grüße ' || n, 'Grüße 2'), n < 50, n / 4.0, '2024-02-29',
                      '2024-02-29 13:14:15.123' FROM generate_series(1, 100) n""")
    settings = {"mode": "incrementing", "incrementing.column.name": "id", "table.whitelist": "people"}
    return database, database.jdbc_config(JDBC_SOURCE, settings | {"topic.prefix": f"{database.name}-"})


def s3_objects_are_readable() -> None:
    """pyarrow and fastavro read the S3 sink's Parquet, JSON Lines and Avro objects"""
    directories = [Directory(extension) for extension in FORMATS]
    database, config = polled_table()
    topic = create_topic(f"{database.name}-people")
    for directory in directories:
        WORKER.create(directory.name, directory.sink_config(topic, 25))
    with WORKER.connector("people", config):
        for directory in directories:
            wait_for(f"four {directory.extension} objects", lambda d=directory: len(d.paths()) == 4)
            stem = f"test/{directory.name}/{topic}/partition=0/{topic}+0"
            suffix = directory.extension.replace("parquet", "snappy.parquet")
            wanted = [f"{stem}+{first.offset():010}.{suffix}" for first in read(topic, 100)[::25]]
            expect(directory.paths(), wanted, "object names")
            rows = directory.rows()
            found = [(row["id"], row["name"], row["active"]) for row in rows]
            expect_same(found, database.sql("SELECT id, name, active FROM people ORDER BY 1"), directory.extension)
            if directory.extension != "json":
                typed = (Decimal("0.25"), date(2024, 2, 29), datetime(2024, 2, 29, 13, 14, 15, 123000, UTC))
                expect((rows[0]["price"], rows[0]["born"], rows[0]["seen"]), typed, "logical types")
            WORKER.ok("DELETE", f"/connectors/{directory.name}")


def s3_headers_keep_their_text() -> None:
    """with the default converter, the S3 sink stores each header's exact text, and a binary one only if allowed"""
    directory, topic = Directory("avro"), create_topic(unique("headers"))
    texts = ["1.50", "007", "+5", "1e3", " 1", "null", "[1, 2.0]", '{"a": 1}', "", None]
    producer = Producer(CLIENT)
    producer.produce(topic, b"text", partition=0, headers=[("h", text) for text in texts])
    producer.produce(topic, b"binary", partition=0, headers=[("h", b"\xff")])
    expect(producer.flush(60), 0, "unsent records")
    config = {"format.class": FORMATS["json"], "value.converter": STRING_CONVERTER, "store.kafka.headers": "true"}
    config = directory.sink_config(topic, 2) | config
    with WORKER.connector("headers", config) as name:
        trace = WORKER.await_state(name, "FAILED")["tasks"][0]["trace"]
        expect_true("offset 1" in trace and "replace_text" in trace, trace)
    directory = Directory("avro")
    config |= directory.sink_config(topic, 2) | {"format.class": FORMATS["json"], "ottla.lossy.modes": "replace_text"}
    with WORKER.connector("headers", config):
        wait_for("the object of headers", directory.paths)
        expect([[header["value"] for header in row] for row in directory.rows()], [texts, ["/w=="]], "the headers")


def protobuf_reader(registry: SchemaRegistryClient, subject: str) -> ProtobufDeserializer:
    """Builds the message class from the registered schema, as generated code would be."""
    serialized = registry.get_latest_version(subject, fmt="serialized").schema.schema_str
    file = descriptor_pb2.FileDescriptorProto.FromString(base64.b64decode(serialized))
    file.name = f"{subject}.proto"
    # confluent-kafka has added confluent/meta.proto to the default pool.
    pool = descriptor_pool.Default()
    pool.Add(file)
    message = pool.FindFileByName(file.name).message_types_by_name[file.message_type[0].name]
    return ProtobufDeserializer(message_factory.GetMessageClass(message), {"use.deprecated.format": False})


def registry_converters_are_readable() -> None:
    """confluent-kafka's deserializers and a sink read what the Avro, JSON Schema and Protobuf converters write"""
    database, config = polled_table()
    database.sql("ALTER TABLE people DROP price, DROP born, DROP seen; DELETE FROM people WHERE id = 2")
    rows = database.sql("SELECT * FROM people ORDER BY 1")
    registry = SchemaRegistryClient({"url": REGISTRY})
    for kind, converter in [
        ("avro", "AvroConverter"),
        ("json", "JsonSchemaConverter"),
        ("protobuf", "ProtobufConverter"),
    ]:
        prefix = unique(kind)
        topic, output = create_topic(f"{prefix}people"), FILES / prefix
        values = {
            "value.converter": f"io.confluent.connect.{kind}.{converter}",
            "value.converter.schema.registry.url": REGISTRY,
        }
        sink = {"connector.class": FILE_SINK, "topics": topic, "file": str(output)}
        with WORKER.connector(kind, config | values | {"topic.prefix": prefix}), WORKER.connector(kind, sink | values):
            records = read(topic, len(rows))
            context = SerializationContext(topic, MessageField.VALUE)
            if kind == "protobuf":
                reader = protobuf_reader(registry, f"{topic}-value")
                found = [(one.id, one.name, one.active) for one in (reader(r.value(), context) for r in records)]
            else:
                reader = AvroDeserializer(registry) if kind == "avro" else JSONDeserializer(None, None, registry)
                found = [
                    (one["id"], one["name"], one["active"]) for one in (reader(r.value(), context) for r in records)
                ]
            expect_same(found, rows, kind)
            wait_for(f"the sink reads {kind}", lambda o=output: o.exists() and "name=Grüße 100" in o.read_text())


AVRO = {
    "value.converter": "io.confluent.connect.avro.AvroConverter",
    "value.converter.schema.registry.url": REGISTRY,
}
# No Avro default can stand for this column's, so the new schema is not backward compatible.
INCOMPATIBLE_MIGRATION = "ALTER TABLE t ADD n numeric NOT NULL DEFAULT 1; INSERT INTO t VALUES (3, 2.5)"


def two_tables() -> Database:
    database = Database()
    database.sql("""CREATE TABLE t (id int PRIMARY KEY); CREATE TABLE u (id int PRIMARY KEY);
                    INSERT INTO t VALUES (1), (2); INSERT INTO u VALUES (1)""")
    return database


def await_rejection(worker: Worker, name: str) -> str:
    """Waits until the running task shows that the registry has rejected a schema, and returns its trace."""

    def probe() -> str:
        trace = worker.await_state(name)["tasks"][0].get("trace") or ""
        return trace if "error 409" in trace else ""

    return wait_for("the rejected schema", probe)


def a_rejected_schema_stops_only_its_table() -> None:
    """an exact capture stops only the table whose schema the registry rejects, also after a kill, and repairs it"""
    for mode in ("enabled", "disabled"):
        source, replica = two_tables(), Database("replica")
        with Worker(group_settings({"exactly.once.source.support": mode})) as worker:
            worker.create("capture", source.cdc_config(AVRO | {"ottla.exact.copy": "true"}))
            worker.create("copy", replica.replica_config(source, ["t", "u"]) | AVRO)
            source.await_copy(replica, "t", "id")
            source.sql(f"{INCOMPATIBLE_MIGRATION}; DELETE FROM t WHERE id = 1; INSERT INTO u VALUES (2)")
            source.await_copy(replica, "u", "id")
            trace = await_rejection(worker, "capture")
            for part in ("copies of public.t", "subject's compatibility", "ottla connect restart capture"):
                expect_true(part in trace, trace)

            worker.kill()
            source.sql("DELETE FROM t WHERE id = 2; INSERT INTO u VALUES (3)")
            worker.start()
            source.await_copy(replica, "u", "id")
            await_rejection(worker, "capture")
            expect(replica.sql("SELECT * FROM t ORDER BY 1"), [(1,), (2,)], "the copy of the stopped table")

            SchemaRegistryClient({"url": REGISTRY}).set_compatibility(f"{source.topic('t')}-value", "NONE")
            ottla("connect", "restart", "capture", "--url", f"http://{worker.id}")
            source.await_copy(replica, "t", "id, n")
            source.sql("INSERT INTO t VALUES (4)")
            source.await_copy(replica, "t", "id, n")
            wait_for("no problem", lambda w=worker: not w.await_state("capture")["tasks"][0].get("trace"))


def a_first_snapshot_continues_without_a_rejected_table() -> None:
    """an exact capture's first snapshot passes a table whose subject rejects its schema, and a retry repairs it"""
    source, replica, registry = two_tables(), Database("replica"), SchemaRegistryClient({"url": REGISTRY})
    subject = f"{source.topic('t')}-value"
    registry.register_schema(subject, Schema('"int"', "AVRO"))
    with (
        WORKER.connector("capture", source.cdc_config(AVRO | {"ottla.exact.copy": "true"})) as name,
        WORKER.connector("copy", replica.replica_config(source, ["t", "u"]) | AVRO),
    ):
        source.await_copy(replica, "u", "id")
        await_rejection(WORKER, name)
        registry.set_compatibility(subject, "NONE")
        source.await_copy(replica, "t", "id")


def losses(name: str) -> list[str]:
    return [it["message"] for it in WORKER.ok("GET", f"/connectors/{name}/problems")["problems"]]


def dismiss_all(name: str) -> None:
    ottla("connect", "problems", name, "--dismiss", "all", "--url", f"http://{WORKER.id}")


def discard_repair(name: str) -> None:
    """Dismisses the problem of a stalled repair, and waits for the one that replaces it."""
    dismiss_all(name)
    wait_for("the problem of the discarded repair", lambda: any("may be wrong" in it for it in losses(name)))


def an_abandoned_repair_leaves_only_problems_that_can_be_dismissed() -> None:
    """a table is dropped or renamed after its repair has failed at its first row or a later one"""
    source, replica = Database(), Database("replica")
    source.sql("""CREATE TABLE t (id int PRIMARY KEY); CREATE TABLE u (id int PRIMARY KEY, v text);
                  INSERT INTO t VALUES (1), (2); INSERT INTO u VALUES (1, 'old')""")
    limited = {"ottla.exact.copy": "true", "producer.override.max.request.size": "100000"}
    limited["table.exclude.list"] = "public.w"
    staging = "SELECT count(*) FROM pg_tables WHERE tablename LIKE 'ottla_sink_progress_%'"

    def trace(name: str) -> str:
        return WORKER.await_state(name)["tasks"][0].get("trace") or ""

    def attempts(name: str, table: str) -> int:
        offsets = [it["offset"] for it in WORKER.ok("GET", f"/connectors/{name}/offsets")["offsets"]]
        groups = [group for offset in offsets for group in json.loads(offset.get("ottla_repairs", "[]"))]
        return sum(entry["attempts"] for entry, tables in groups if table in tables)

    with (
        WORKER.connector("capture", source.cdc_config(AVRO | limited)) as capture,
        WORKER.connector("copy", replica.replica_config(source, ["t", "u"]) | AVRO) as copy,
    ):
        source.await_copy(replica, "t", "id")
        source.await_copy(replica, "u", "id")
        source.sql(INCOMPATIBLE_MIGRATION)
        source.sql("INSERT INTO u VALUES (2, repeat('x', 200000))")
        wait_for("the staged row of u", lambda: replica.sql(staging) == [(1,)])
        wait_for("a second attempt to repair t", lambda: attempts(capture, "public.t") > 1)
        source.sql("DROP TABLE t; ALTER TABLE u RENAME TO w")

        wait_for("the capture's losses", lambda: len(losses(capture)) == 2)
        for table, loss in zip(("t", "u"), sorted(losses(capture)), strict=True):
            expect_true(f"copies of public.{table} may lack its changes since" in loss, loss)
        [stalled] = wait_for("the sink's problem", lambda: losses(copy))
        expect_true("the copy of public.u" in stalled and "public.t" not in trace(copy), trace(copy))
        discard_repair(copy)
        for name in (capture, copy):
            dismiss_all(name)
            wait_for(f"no problem of {name}", lambda n=name: not trace(n))
        expect(replica.sql(staging), [(0,)], "the staging tables")
        expect(replica.sql("SELECT * FROM u"), [(1, "old")], "the copy of u")
        expect(replica.sql("SELECT * FROM t ORDER BY 1"), [(1,), (2,)], "the copy of t")


def a_new_capture_recovers_from_an_abandoned_repair() -> None:
    """a sink reports a deleted capture's repair while the next capture writes, and a resync ends the problems"""
    source, replica = Database(), Database("replica")
    source.sql("CREATE TABLE t (id int PRIMARY KEY, v text); INSERT INTO t VALUES (1, 'old')")
    source.sql("CREATE TABLE u (id int PRIMARY KEY, v text); INSERT INTO u VALUES (1, 'old')")
    exact = AVRO | {"ottla.exact.copy": "true"}
    staging = "SELECT count(*) FROM pg_tables WHERE tablename LIKE 'ottla_sink_progress_%'"

    def write_until_stalled() -> bool:
        source.sql("UPDATE t SET v = now() WHERE id = 1; UPDATE u SET v = now() WHERE id = 1")
        return len(losses(copy)) == 2

    def resync(table: str) -> None:
        ottla("connect", "resync", capture, f"public.{table}", "--yes", "--url", f"http://{WORKER.id}")
        source.await_copy(replica, table, "id, v")

    with WORKER.connector("copy", replica.replica_config(source, ["t", "u"]) | AVRO) as copy:
        with WORKER.connector("first", source.cdc_config(exact | {"producer.override.max.request.size": "100000"})):
            for table in ("t", "u"):
                source.await_copy(replica, table, "id")
                source.sql(f"INSERT INTO {table} VALUES (2, repeat('x', 200000))")
            wait_for("the staged rows", lambda: replica.sql(staging) == [(2,)])
        with WORKER.connector("second", source.cdc_config(exact | {"slot.name": f"{source.name}_2"})) as capture:
            wait_for("the sink's problems", write_until_stalled, period_s=1)
            resync("t")
            wait_for("only the problem of u", lambda: ["public.u" in it for it in losses(copy)] == [True])
            discard_repair(copy)
            resync("u")
            wait_for("no problem", lambda: not WORKER.await_state(copy)["tasks"][0].get("trace"))
            expect(replica.sql(staging), [(0,)], "the staging tables")


def a_rejection_without_a_repair_fails_the_task() -> None:
    """a capture fails at a rejected schema if no repair can replace the table, and at a registry's wrong URL"""
    exact = AVRO | {"ottla.exact.copy": "true"}
    for config in (AVRO, exact | {"topic.creation.default.cleanup.policy": "compact"}):
        database = two_tables()
        with WORKER.connector("rejected", database.cdc_config(config)) as name:
            read(database.topic("t"), 2)
            database.sql(INCOMPATIBLE_MIGRATION)
            trace = WORKER.await_state(name, "FAILED")["tasks"][0]["trace"]
            expect_true("error 409" in trace and "restart the task" in trace, trace)
    wrong_url = {"value.converter.schema.registry.url": f"{REGISTRY}/wrong"}
    with WORKER.connector("rejected", two_tables().cdc_config(exact | wrong_url)) as name:
        trace = WORKER.await_state(name, "FAILED")["tasks"][0]["trace"]
        expect_true("VALUE_CONVERTER" in trace and "404" in trace, trace)


def bad_records_fail_or_go_to_dead_letters() -> None:
    """a record that does not convert fails the task, and with errors.tolerance=all goes to the dead-letter topic"""
    topic, dead_letters, output = create_topic(unique("input")), unique("dead"), FILES / unique("output")
    produce(topic, [b'"one"', b"{not JSON", b'"three"'])
    config = {
        "connector.class": FILE_SINK,
        "topics": topic,
        "file": str(output),
        "value.converter.schemas.enable": "false",
    }
    config["value.converter"] = "org.apache.kafka.connect.json.JsonConverter"
    with WORKER.connector("strict", config) as name:
        trace = WORKER.await_state(name, "FAILED")["tasks"][0]["trace"]
        expect_true(topic in trace and "offset 1" in trace, f"the trace does not name the record: {trace}")
        expect(
            [one for one in WORKER.offsets(name) if one["offset"]["kafka_offset"] > 1], [], "offsets past the record"
        )
        tolerant = {
            "errors.tolerance": "all",
            "errors.deadletterqueue.topic.name": dead_letters,
            "errors.deadletterqueue.topic.replication.factor": "1",
            "errors.deadletterqueue.context.headers.enable": "true",
        }
        WORKER.create(name, config | tolerant)
        (letter,) = read(dead_letters, 1)
        headers = dict(letter.headers())
        found = [letter.value(), *(headers[f"__connect.errors.{key}"].decode() for key in ("topic", "offset", "stage"))]
        expect(found, [b"{not JSON", topic, "1", "VALUE_CONVERTER"], "the dead letter")
        wait_for("the other records", lambda: set(output.read_text().split()) == {"one", "three"})
        wait_for("the metric", lambda: f'dead_letter_records_total{{connector="{name}",task="0"}} 1' in metrics())


def a_loss_needs_its_mode() -> None:
    """a record that a converter or a transform would alter fails the task, until ottla.lossy.modes names the loss"""
    topic, output = create_topic(unique("lossy")), FILES / unique("output")
    produce(topic, [b'{"a": 0.1234567890123456789, "b": 2}'])
    config = {
        "connector.class": FILE_SINK,
        "topics": topic,
        "file": str(output),
        "value.converter": "JsonConverter",
        "value.converter.schemas.enable": "false",
        "transforms": "rename",
        "transforms.rename.type": "ReplaceField$Value",
        "transforms.rename.renames": "a:b",
    }
    failures = [("", "VALUE_CONVERTER", "round_numbers"), ("round_numbers", "TRANSFORMATION", "drop_fields")]
    for modes, stage, missing in failures:
        with WORKER.connector("exact", config | {"ottla.lossy.modes": modes}) as name:
            trace = WORKER.await_state(name, "FAILED")["tasks"][0]["trace"]
            expect_true(stage in trace and f"add {missing} to" in trace, trace)
    with WORKER.connector("lossy", config | {"ottla.lossy.modes": "round_numbers,drop_fields"}):
        wait_for("the record", lambda: output.exists() and output.read_text() == "{b=0.12345678901234568}\n")


def metrics() -> str:
    return WORKER.call("GET", "/metrics").body


def errors_of(config: Config) -> dict[str, str]:
    values = [entry["value"] for entry in WORKER.validate(config)["configs"]]
    return {value["name"]: " ".join(value["errors"]) for value in values if value and value["errors"]}


def expect_rejected(config: Config, text: str) -> None:
    """Checks that a validation error contains the text, and that the connector cannot be created."""
    errors = errors_of(config)
    expect_true(text in json.dumps(errors), f"expected an error with {text!r}, found {errors}")
    name = unique("invalid")
    expect(
        WORKER.call("POST", "/connectors", {"name": name, "config": config}).status, 400, f"creating it with {errors}"
    )
    expect(WORKER.call("GET", f"/connectors/{name}").status, 404, "the rejected connector")


def validation_reports_mistakes() -> None:
    """validation rejects a wrong password, a missing table and an unsupported key, and warns of an unknown key"""
    database, polling = polled_table()
    expect(errors_of(database.cdc_config()) | errors_of(polling), {}, "errors of valid configs")
    expect_rejected(database.cdc_config({"database.password": "wrong"}), "password authentication failed")
    expect_rejected(polling | {"connection.password": "wrong"}, "password authentication failed")
    expect_rejected(database.cdc_config({"table.include.list": "public.missing"}), "matches no table")
    expect_rejected(polling | {"table.whitelist": "missing"}, "missing")
    expect_rejected(database.cdc_config({"converters": "custom"}), "converters")
    keeps_nulls = {"value.converter": "JsonConverter", "value.converter.replace.null.with.default": "false"}
    result = WORKER.validate(database.cdc_config(keeps_nulls | {"databse.port": "1"}))
    warned = {warning["name"] for warning in result["warnings"]}
    expect((result["error_count"], warned), (0, {"databse.port"}), "errors and warnings")


def a_paused_connector_keeps_its_slot() -> None:
    """a second connector cannot use the slot of a paused one, which then gets its changes"""
    database, _ = polled_table()
    with WORKER.connector("first", database.cdc_config()) as name:
        database.await_streaming()
        WORKER.ok("PUT", f"/connectors/{name}/pause")
        WORKER.await_state(name, "PAUSED")
        expect_rejected(database.cdc_config({"topic.prefix": "second"}), f"the connector '{name}' uses")
        expect(errors_of(database.cdc_config({"slot.name": f"{database.name}_2"})), {}, "errors with another slot")
        database.sql("UPDATE people SET id = id WHERE id = 1")
        with Worker(group_settings()) as other:
            other.create(name, database.cdc_config())
            trace = other.await_state(name, "FAILED")["tasks"][0]["trace"]
            expect_true(f"belongs to the connector '{name}'" in trace, f"in another cluster: {trace}")
        WORKER.ok("PATCH", f"/connectors/{name}/config", {"max.batch.size": "100"})
        WORKER.ok("PUT", f"/connectors/{name}/resume")
        expect(payload(read(database.topic("people"), 101)[-1])["op"], "u", "the change during the pause")
    expect(errors_of(database.cdc_config()), {}, "errors after the first connector was deleted")


def masks_cover_exact_values_and_nulls_stay() -> None:
    """a masked column has no header with its exact value, and a null does not become its default"""
    database = Database("masked")
    database.sql("""CREATE TABLE t (id int PRIMARY KEY, secret interval, open interval, n int DEFAULT 5);
                    INSERT INTO t VALUES (1, '1 month', '2 months', NULL), (2, NULL, NULL, 1)""")
    config = {
        "ottla.exact.copy": "true",
        "interval.handling.mode": "numeric",
        "transforms": "unwrap,mask",
        "transforms.unwrap.type": "io.debezium.transforms.ExtractNewRecordState",
        "transforms.mask.type": "org.apache.kafka.connect.transforms.MaskField$Value",
        "transforms.mask.fields": "secret",
    }
    with WORKER.connector("masked", database.cdc_config(config)):
        record = read(database.topic("t"), 2)[0]
        exact = [key for key in dict(record.headers() or []) if key.startswith("__ottla.exact.")]
        expect((exact, payload(record)["secret"]), (["__ottla.exact.open"], 0), "the headers and the masked field")
        expect(payload(record)["n"], None, "the null of a column with a default")


def sandbox_limits_files_and_hosts() -> None:
    """connectors cannot use a file outside the allowed directories or a port outside the allowed hosts"""
    outside, link = WORK / "outside", FILES / "link"
    outside.write_text("private\n")
    link.symlink_to(outside)
    for path in (outside, FILES / ".." / "outside", link):
        expect_rejected({"connector.class": FILE_SOURCE, "topic": "t", "file": str(path)}, "allowed.directories")
        expect_rejected({"connector.class": FILE_SINK, "topics": "t", "file": str(path)}, "allowed.directories")
    expect(outside.read_text(), "private\n", "the file")
    database, polling = polled_table()
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
        avro = {"value.converter": "io.confluent.connect.avro.AvroConverter"}
        for config in (
            database.cdc_config({"database.port": str(port)}),
            polling | {"connection.url": f"jdbc:postgresql://127.0.0.1:{port}/db"},
            polling | avro | {"value.converter.schema.registry.url": f"http://127.0.0.1:{port}"},
            {"connector.class": "HttpSinkConnector", "topics": "t", "http.api.url": f"http://127.0.0.1:{port}/"},
        ):
            expect_rejected(config, "allowed.hosts")
        expect(select.select([listener], [], [], 0)[0], [], "connections to the port")


def a_secret_needs_the_workers_key() -> None:
    """a worker without a secret key rejects a config with a password, and stores nothing"""
    database, _ = polled_table()
    settings = group_settings()
    del settings["ottla.connect.secret.key"]
    with Worker(settings) as worker:
        response = worker.call("PUT", "/connectors/keyless/config", database.cdc_config())
        expect(response.status, 400, "the status")
        expect_true("ottla.connect.secret.key" in response.body["message"], str(response.body))
        expect(worker.ok("GET", "/connectors"), [], "the connectors")


def secrets_are_never_returned() -> None:
    """a password, given directly or by a config provider, appears in no response, metric or log"""
    database, polling = polled_table()
    SECRETS.mkdir()
    (SECRETS / "db").write_text(f"password={SERVER['password']}\n")
    (WORK / "db").write_text(f"password={SERVER['password']}\n")
    expect_rejected(polling | {"connection.password": f"${{file:{WORK}/db:password}}"}, "allowed.paths")
    provided = polling | {"connection.password": f"${{file:{SECRETS}/db:password}}"}
    with WORKER.connector("direct", database.cdc_config()) as direct, WORKER.connector("provided", provided) as other:
        read(database.topic("people"), 100)
        read(f"{database.name}-people", 100)
        responses: list[Json] = [WORKER.validate(config) for config in (database.cdc_config(), provided)]
        responses += [WORKER.ok("GET", "/connectors?expand=info&expand=status"), metrics()]
        for name in (direct, other):
            path = f"/connectors/{name}"
            responses += [
                WORKER.ok("GET", path + suffix) for suffix in ("", "/config", "/tasks", "/status", "/offsets")
            ]
            responses.append(WORKER.ok("PATCH", f"{path}/config", {"errors.log.enable": "true"}))
        # Editors send back the config that they have read, with the mask in place of the password.
        responses.append(
            WORKER.ok("PUT", f"/connectors/{direct}/config", WORKER.ok("GET", f"/connectors/{direct}/config"))
        )
        database.sql("INSERT INTO people (id, active) VALUES (101, true)")
        read_until(database.topic("people"), lambda records: payload(records[-1])["after"]["id"] == 101)
    leaks = [response for response in [*responses, WORKER.log.read_text()] if SERVER["password"] in str(response)]
    expect([str(leak)[:300] for leak in leaks], [], "texts with the password")


def files_and_generated_data_flow() -> None:
    """a file reaches another file through a topic, and the generator writes its records"""
    topic, source, sink = unique("lines"), FILES / unique("in"), FILES / unique("out")
    text = {"value.converter": STRING_CONVERTER}
    source.write_text("one\ntwo\n")
    with (
        WORKER.connector("in", text | {"connector.class": FILE_SOURCE, "file": str(source), "topic": topic}) as name,
        WORKER.connector("out", text | {"connector.class": FILE_SINK, "file": str(sink), "topics": topic}),
    ):
        wait_for("the first lines", lambda: sink.exists() and sink.read_text() == "one\ntwo\n")
        WORKER.ok("POST", f"/connectors/{name}/tasks/0/restart")
        with source.open("a") as file:
            file.write("three\n")
        wait_for("the appended line", lambda: sink.read_text() == "one\ntwo\nthree\n")
    topic = unique("users")
    generator = {"kafka.topic": topic, "quickstart": "users", "iterations": "20", "max.interval": "1"}
    with WORKER.connector("users", generator | {"connector.class": "DatagenConnector"}):
        expect_true(all("userid" in payload(record) for record in read(topic, 20)), "a record has no user ID")


def losses_are_reported() -> None:
    """a file that is replaced during a pause is read whole, and the status and the metrics report the gap"""
    topic, file = create_topic(unique("lines")), FILES / unique("log")
    file.write_bytes(b"\xef\xbb\xbfone\r\ncaf\xe9\r\n")
    config = {"connector.class": FILE_SOURCE, "file": str(file), "topic": topic, "value.converter": STRING_CONVERTER}
    with WORKER.connector("rotated", config | {"ottla.lossy.modes": "replace_text"}) as name:
        read(topic, 2)
        WORKER.ok("PUT", f"/connectors/{name}/pause")
        WORKER.await_state(name, "PAUSED")
        file.unlink()
        file.write_text("first\nsecond\nthird\n")
        WORKER.ok("PUT", f"/connectors/{name}/resume")
        records = read_until(topic, lambda found: found[-1].value() == b"third")
        lines = [(record.value() or b"").decode() for record in records]
        expect(lines, ["one", "caf\ufffd", "first", "second", "third"], "lines")
        wait_for("the problem", lambda: WORKER.await_state(name)["tasks"][0].get("trace", "").startswith("Problem: "))
        task = WORKER.ok("GET", f"/connectors/{name}/metrics")["tasks"][0]
        expect(task["problems"], 1, "the task's problems")
        labels, scraped = f'connector="{name}",task="0"', WORKER.ok("GET", "/metrics").splitlines()
        expect_true(f"ottla_connect_task_problems{{{labels}}} 1" in scraped, "the gauge of problems is not 1")

        path = f"/connectors/{name}/problems"
        gauge = f"ottla_connect_task_problems{{{labels}}}"
        WORKER.ok("PUT", f"/connectors/{name}/stop")
        status = f"/connectors/{name}/status"
        wait_for("the connector's problem", lambda: "Problem: " in WORKER.ok("GET", status)["connector"].get("trace", ""))
        # This waits until the task has exited.
        WORKER.ok("PATCH", f"/connectors/{name}/offsets", WORKER.ok("GET", f"/connectors/{name}/offsets"))
        wait_for("its count", lambda: f"{gauge} 1" in WORKER.ok("GET", "/metrics").splitlines())
        WORKER.ok("PUT", f"/connectors/{name}/resume")
        [problem] = WORKER.ok("GET", path)["problems"]
        advice = f"ottla connect problems {name} --dismiss {problem['id']}"
        wait_for("the problem again", lambda: advice in WORKER.await_state(name)["tasks"][0].get("trace", ""))
        statuses = [WORKER.call("DELETE", f"{path}/{problem['id']}").status for _ in range(2)]
        expect(statuses, [204, 404], "dismissing twice")
        wait_for("a clean status", lambda: "trace" not in WORKER.await_state(name)["tasks"][0])
        wait_for("no count", lambda: f"{gauge} 0" in WORKER.ok("GET", "/metrics").splitlines())


def unknown_classes_point_to_kafka_connect() -> None:
    """the error for a Java connector names the page on running Kafka Connect"""
    config = {"connector.class": "io.debezium.connector.oracle.OracleConnector"}
    response = WORKER.call("PUT", "/connectors/oracle/config", config)
    expect((response.status, "docs/connect/kafka-connect.md" in response.body["message"]), (400, True), "the response")


def schema_ids_are_in_headers() -> None:
    """converters read and write schema IDs in headers, and a stale header never follows a value"""
    package, registry = "org.apache.kafka.connect.transforms", {"value.converter.schema.registry.url": REGISTRY}
    drop_with_header = {
        "transforms": "drop",
        "transforms.drop.type": f"{package}.Filter",
        "transforms.drop.predicate": "stale",
        "predicates": "stale",
        "predicates.stale.type": f"{package}.predicates.HasHeaderKey",
        "predicates.stale.name": HEADER,
    }
    add_header = {
        "transforms": "wrap,add",
        "transforms.wrap.type": f"{package}.HoistField$Value",
        "transforms.wrap.field": "note",
        "transforms.add.type": f"{package}.InsertHeader",
        "transforms.add.header": HEADER,
        "transforms.add.value.literal": "stale",
    }
    for name, converter in [("avro", "Avro"), ("protobuf", "Protobuf"), ("json", "JsonSchema")]:
        config = registry | {"value.converter": f"{converter}Converter"}
        orders, file = Orders(create_topic(unique("framed")), name), FILES / unique("framed")
        notes = orders.send_both()
        sink = {"connector.class": FILE_SINK, "file": str(file), "topics": orders.topic}
        with WORKER.connector("out", config | drop_with_header | sink):
            wait_for(f"both notes in {name}", lambda f=file, n=notes: f.exists() and all(it in f.read_text() for it in n))
        file.write_text("a long note\n")
        for place, header_count in [("Header", 1), ("Prefix", 0)]:
            orders = Orders(create_topic(unique("framed")), name)
            serializer = f"io.confluent.kafka.serializers.schema.id.{place}SchemaIdSerializer"
            source = {"connector.class": FILE_SOURCE, "file": str(file), "topic": orders.topic}
            source["value.converter.value.schema.id.serializer"] = serializer
            with WORKER.connector("in", config | add_header | source):
                (record,) = read(orders.topic, 1)
            found = (len(record.headers() or []), orders.deserialize(record))
            expect(found, (header_count, {"note": "a long note"}), f"the record of {serializer} in {name}")


def a_topic_becomes_an_iceberg_table() -> None:
    """`topic to-iceberg` stores a topic in a directory, and the queries that it prints return its records"""
    topic = create_topic(unique("orders"))
    produce(topic, [b'{"id": 1}', b'{"id": 2, "tags": ["new"]}'])
    options = ["--url", f"http://{WORKER.id}", "--registry", REGISTRY, "--warehouse", str(FILES / topic)]
    created = ottla("topic", "to-iceberg", topic, "--commit-interval", "1ms", *options)
    path = f"/connectors/{created['name']}"

    def is_committed() -> bool:
        return [task.get("commits", {}).get("rows") for task in WORKER.ok("GET", f"{path}/metrics")["tasks"]] == [2]

    wait_for("two committed rows", is_committed)
    with duckdb_session() as session:
        tables = [session.execute(created["queries"]["duckdb"]).to_arrow_table()]
    tables.append(eval(created["queries"]["pyiceberg"], {"StaticTable": StaticTable}))
    for table in tables:
        rows = table.select(["id", "tags", "_offset"]).sort_by("id").to_pylist()
        expect(rows, [{"id": 1, "tags": None, "_offset": 0}, {"id": 2, "tags": ["new"], "_offset": 1}], "rows")
    WORKER.ok("DELETE", path)


def a_table_becomes_a_mirror() -> None:
    """`connect mirror` copies a table into Iceberg, and `connect compare` finds it equal"""
    database, worker = Database(), ["--url", f"http://{WORKER.id}"]
    database.sql("CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1), (2)")
    url = "postgres://{user}:{password}@{host}:{port}/".format(**SERVER) + database.name
    ottla("connect", "mirror", url, "--table", "t", "--warehouse", str(FILES), "--commit-interval", "1ms", *worker)
    table = ottla("connect", "compare", database.name, *worker)["tables"][0]
    expect((table["result"], table["compared"]), ("equal", 2), str(table))
    for role in ("capture", "iceberg"):
        WORKER.ok("DELETE", f"/connectors/{database.name}-{role}")


CHECKS = [
    replication_survives_a_killed_worker,
    s3_objects_are_readable,
    s3_headers_keep_their_text,
    a_topic_becomes_an_iceberg_table,
    a_table_becomes_a_mirror,
    registry_converters_are_readable,
    a_rejected_schema_stops_only_its_table,
    a_first_snapshot_continues_without_a_rejected_table,
    an_abandoned_repair_leaves_only_problems_that_can_be_dismissed,
    a_new_capture_recovers_from_an_abandoned_repair,
    a_rejection_without_a_repair_fails_the_task,
    bad_records_fail_or_go_to_dead_letters,
    a_loss_needs_its_mode,
    validation_reports_mistakes,
    a_paused_connector_keeps_its_slot,
    masks_cover_exact_values_and_nulls_stay,
    sandbox_limits_files_and_hosts,
    a_secret_needs_the_workers_key,
    secrets_are_never_returned,
    files_and_generated_data_flow,
    losses_are_reported,
    unknown_classes_point_to_kafka_connect,


    schema_ids_are_in_headers,
]

if __name__ == "__main__":
    with WORKER:
        sys.exit(run_suite(CHECKS, concurrency=4))
