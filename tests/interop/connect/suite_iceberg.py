"""The Iceberg sink's tables, as PyIceberg, DuckDB, Iceberg's Java reader and Spark return them."""

import base64
import json
import math
import os
import subprocess
import sys
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from typing import ClassVar
from uuid import UUID

import pyarrow
from checks import expect, expect_true, unique
from confluent_kafka import Producer
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import (
    descriptor_pb2,
    descriptor_pool,
    message_factory,
    struct_pb2,
    text_format,
    timestamp_pb2,
)
from lakes import (
    EPOCH,
    CatalogProxy,
    JavaSink,
    Lake,
    ordered,
    ottla,
    plain,
    read_duckdb,
    read_spark,
)
from pyiceberg import transforms, types
from pyiceberg.partitioning import PartitionField, PartitionSpec
from pyiceberg.schema import Schema
from pyiceberg.table.update import AddSnapshotUpdate
from restored import (
    a_restore_of_the_groups_offsets_is_reported,
    sinks_continue_after_a_restore,
)
from support import Json, Skipped, expect_same, run_suite, wait_for
from topics import CLIENT, create_topic, produce, read
from workers import Config, Worker, group_settings

REGISTRY_URL = os.environ["REGISTRY_URLS"]
REGISTRY = SchemaRegistryClient({"url": REGISTRY_URL})
WORKER = Worker(group_settings())
MOMENT = datetime(2024, 2, 29, 13, 14, 15, 123456, UTC)
ID = UUID("f79c3e09-677c-4bbd-a479-3f349cb785e7")


def converter(name: str) -> Config:
    return {
        "value.converter": f"io.confluent.connect.{name}Converter",
        "value.converter.schema.registry.url": REGISTRY_URL,
    }


def produce_with(serializer: Json, topic: str, rows: list[Json]) -> None:
    produce(topic, [serializer(row, SerializationContext(topic, MessageField.VALUE)) for row in rows])


def produce_json(topic: str, rows: list[Json], partition: int = 0) -> None:
    produce(topic, [json.dumps(row).encode() for row in rows], partition)


def avro_record(name: str, fields: dict[str, Json]) -> Json:
    return {"type": "record", "name": name, "fields": [{"name": key, "type": kind} for key, kind in fields.items()]}


def logical(kind: str, name: str, **more: int) -> Json:
    return {"type": kind, "logicalType": name} | more


# Each field's type and two values.
AVRO = {
    "flag": ("boolean", True, False),
    "small": ("int", -(2**31), 2**31 - 1),
    "large": ("long", -(2**63), 2**63 - 1),
    "single": ("float", -0.0, 1.5),
    "double": ("double", math.nan, -math.inf),
    "text": ("string", "", "Grüße 😀" * 20),
    "binary": ("bytes", b"", b"\xff" * 80),
    "fixed": ({"type": "fixed", "name": "Three", "size": 3}, b"abc", b"\0\0\0"),
    "color": ({"type": "enum", "name": "Color", "symbols": ["RED", "BLUE"]}, "RED", "BLUE"),
    "amount": (logical("bytes", "decimal", precision=38, scale=2), Decimal("-0.01"), Decimal("9" * 25 + ".99")),
    "day": (logical("int", "date"), date(1969, 12, 31), date(9999, 12, 31)),
    "millis": (logical("int", "time-millis"), time(0), time(23, 59, 59, 999000)),
    "micros": (logical("long", "time-micros"), time(0), time(23, 59, 59, 999999)),
    "coarse": (logical("long", "timestamp-millis"), EPOCH - timedelta(milliseconds=1), MOMENT.replace(microsecond=0)),
    "instant": (logical("long", "timestamp-micros"), EPOCH - timedelta(microseconds=1), MOMENT),
    "local": (logical("long", "local-timestamp-micros"), EPOCH.replace(tzinfo=None), MOMENT.replace(tzinfo=None)),
    "reference": (logical("string", "uuid"), ID, UUID(int=1)),
    "note": (["null", "string"], None, "note"),
    "matrix": ({"type": "array", "items": {"type": "array", "items": ["null", "int"]}}, [], [[1, None], []]),
    "labels": ({"type": "map", "values": ["null", "long"]}, {}, {"a": 1, "b": None}),
    "inner": (["null", avro_record("Inner", {"x": "int"})], None, {"x": 1}),
}


def avro_types_survive_schema_changes() -> None:
    """every Avro type is read back, before and after added, widened and removed fields"""
    lake, topic = Lake("rest"), create_topic(unique("avro"))
    REGISTRY.set_compatibility(f"{topic}-value", "NONE")
    fields = {name: kind for name, (kind, *_) in AVRO.items()}
    first = [{name: values[index] for name, values in AVRO.items()} for index in (1, 2)]
    changes = {"small": "long", "single": "double", "added": "string"}
    changes["inner"] = ["null", avro_record("Inner", {"x": "long", "y": "string"})]
    changed = {name: kind for name, kind in (fields | changes).items() if name != "flag"}
    second = first[1] | {"small": 2**40, "single": 0.1, "added": "new", "inner": {"x": 2**40, "y": "y"}, "flag": None}
    wanted = [row | {"labels": list(row["labels"].items())} for row in [*first, second]]
    config = lake.sink_config(topic) | converter("avro.Avro")
    with WORKER.connector("avro", config | {"iceberg.tables.default-partition-by": "day(instant), bucket(small, 4)"}):
        produce_with(AvroSerializer(REGISTRY, json.dumps(avro_record("Row", fields))), topic, first)
        lake.expect_rows(wanted[:2])
        before, ids = lake.await_rows(2), {field.name: field.field_id for field in lake.table().schema().fields}
        produce_with(AvroSerializer(REGISTRY, json.dumps(avro_record("Row", changed))), topic, [second])
        lake.expect_rows(wanted)
    lake.expect_rows(wanted[:2], snapshot=before)
    expect({name: lake.table().schema().find_field(name).field_id for name in ids}, ids, "field IDs")


PROTOBUF = """name: "event.proto" syntax: "proto3" package: "lake" dependency: "google/protobuf/timestamp.proto"
    dependency: "google/protobuf/struct.proto"
    message_type { name: "Event"
      field { name: "id" number: 1 type: TYPE_UINT64 label: LABEL_OPTIONAL }
      field { name: "at" number: 2 type_name: ".google.protobuf.Timestamp" type: TYPE_MESSAGE label: LABEL_OPTIONAL }
      field { name: "tags" number: 3 type: TYPE_STRING label: LABEL_REPEATED }
      field { name: "extra" number: 6 type_name: ".google.protobuf.Struct" type: TYPE_MESSAGE label: LABEL_OPTIONAL }
      field { name: "count" number: 4 type: TYPE_SINT32 label: LABEL_OPTIONAL oneof_index: 0 }
      field { name: "raw" number: 5 type: TYPE_BYTES label: LABEL_OPTIONAL oneof_index: 0 }
      oneof_decl { name: "body" } }"""


def protobuf_keeps_microseconds_and_unsigned_numbers() -> None:
    """Protobuf keeps microseconds, nanoseconds need a lossy mode, uint64 stays positive, and Struct is JSON"""
    pool = descriptor_pool.DescriptorPool()
    pool.AddSerializedFile(timestamp_pb2.DESCRIPTOR.serialized_pb)
    pool.AddSerializedFile(struct_pb2.DESCRIPTOR.serialized_pb)
    pool.Add(text_format.Parse(PROTOBUF, descriptor_pb2.FileDescriptorProto()))
    event = message_factory.GetMessageClass(pool.FindMessageTypeByName("lake.Event"))
    at = {"seconds": int(MOMENT.timestamp()), "nanos": 123456000}
    events = [event(id=2**64 - 1, at=at, tags=["a", "b"], count=-1), event(at=at | {"nanos": 123456789}, raw=b"\1")]
    events[0].extra.update({"a": [1, None]})
    lake, topic = Lake("directory"), create_topic(unique("protobuf"))
    produce_with(ProtobufSerializer(event, REGISTRY), topic, events)
    config = lake.sink_config(topic) | converter("protobuf.Protobuf")
    with WORKER.connector("protobuf", config) as name:
        accept_loss(name, config, "truncate_times")
        first = {"id": Decimal(2**64 - 1), "at": MOMENT, "tags": ["a", "b"], "body_0": {"count": -1}}
        first["extra"] = '{"a":[1,null]}'
        lake.expect_rows([first, {"id": Decimal(0), "at": MOMENT, "tags": [], "body_0": {"raw": b"\1"}}])


def accept_loss(name: str, config: dict[str, str], mode: str) -> None:
    """Expects the task to fail for want of a lossy mode, and adds that mode."""
    trace = WORKER.await_state(name, "FAILED")["tasks"][0]["trace"]
    expect_true(f"add {mode} to ottla.lossy.modes" in trace, trace)
    WORKER.create(name, config | {"ottla.lossy.modes": mode})


def json_schema_records_become_rows() -> None:
    """a JSON Schema gives the columns, and a property that it lacks needs a lossy mode"""
    properties = {"id": {"type": "integer"}, "price": {"type": "number"}, "paid": {"type": "boolean"}}
    properties["items"] = {"type": "array", "items": {"type": "object", "properties": {"sku": {"type": "string"}}}}
    schema = {"title": "Order", "type": "object", "properties": properties, "required": ["id"]}
    # PyIceberg 0.12.0 would read a null list of structs as an empty one.
    rows = [{"id": 1, "price": 0.1, "paid": True, "items": [{"sku": "a"}, {}]}, {"id": 2, "items": []}]
    lake, topic = Lake("directory"), create_topic(unique("json-schema"))
    produce_with(JSONSerializer(json.dumps(schema), REGISTRY), topic, [rows[0], rows[1] | {"undeclared": 1}])
    config = lake.sink_config(topic) | converter("json.JsonSchema")
    with WORKER.connector("json", config) as name:
        accept_loss(name, config, "drop_fields")
        lake.expect_rows(rows)
    expect([field.name for field in lake.table().schema().fields if field.required], ["id"], "required columns")


def as_json(value: Json) -> Json:
    return base64.b64encode(value).decode() if isinstance(value, bytes) else str(value)


def existing_tables_keep_their_types_and_partitions() -> None:
    """JSON fills another writer's table, with PyIceberg's partition values and with bounds that prune correctly"""
    earlier = EPOCH - timedelta(microseconds=1)
    columns = {
        "id": (types.IntegerType(), transforms.TruncateTransform(10), -1, 25),
        "single": (types.FloatType(), None, -1.5, 0.25),
        "d9": (types.DecimalType(9, 2), transforms.TruncateTransform(50), Decimal("-10.65"), Decimal("10.65")),
        "d18": (types.DecimalType(18, 0), transforms.BucketTransform(7), Decimal(-(10**17)), Decimal(128)),
        "d20": (types.DecimalType(20, 5), None, Decimal("-0.00001"), Decimal("123456789012345.00000")),
        "day": (types.DateType(), transforms.YearTransform(), earlier.date(), MOMENT.date()),
        "clock": (types.TimeType(), transforms.BucketTransform(5), time(0), MOMENT.time()),
        "local": (
            types.TimestampType(),
            transforms.MonthTransform(),
            *(it.replace(tzinfo=None) for it in (earlier, MOMENT)),
        ),
        "instant": (types.TimestamptzType(), transforms.HourTransform(), earlier, MOMENT),
        "unpartitioned": (types.TimestamptzType(), None, earlier, MOMENT),
        "text": (types.StringType(), transforms.IdentityTransform(), "a/b=c d", "é" * 40),
        "reference": (types.UUIDType(), transforms.BucketTransform(9), UUID(int=1), ID),
        "unbucketed": (types.UUIDType(), None, UUID(int=1), ID),
        "fixed": (types.FixedType(2), None, b"\0\1", b"\xff\xff"),
    }
    numbered = list(enumerate(columns.items(), 1))
    schema = Schema(*(types.NestedField(n, name, it[0]) for n, (name, it) in numbered))
    spec = PartitionSpec(*(PartitionField(n, 999 + n, it[1], f"{name}_part") for n, (name, it) in numbered if it[1]))
    rows = [{name: it[index] for name, it in columns.items()} for index in (2, 3)] + [{}]
    lake, topic = Lake("rest"), create_topic(unique("existing"))
    lake.catalog.create_table(lake.name(), schema, partition_spec=spec)
    produce(topic, [json.dumps(row, default=as_json).encode() for row in rows])
    with WORKER.connector("existing", lake.sink_config(topic) | {"iceberg.tables.evolve-schema-enabled": "false"}):
        lake.expect_rows(rows)
    table = lake.table()
    for row in rows[:2]:
        for name in (name for name in columns if name != "fixed"):
            value = row[name].isoformat() if isinstance(row[name], date | time) else row[name]
            condition = f"{name} = {value}" if name in ("id", "single") else f"{name} = '{value}'"
            expect(len(list(table.scan(condition).plan_files())), 1, f"PyIceberg's files for {condition}")
            # DuckDB 1.5.5 gets these partitions wrong, also in a table that PyIceberg has written.
            if name != "reference" and (row is rows[1] or name not in ("d9", "local")):
                expect(ordered(read_duckdb(table, None, condition)), ordered(plain([row])), f"DuckDB's {condition}")


def record_columns_and_dead_letters() -> None:
    """the key, headers and position become columns, and a misfit fails the task or goes to the dead-letter topic"""
    lake, topic, dead = Lake("directory"), create_topic(unique("columns")), unique("dead")
    producer, headers = Producer(CLIENT), [("text", b"007"), ("raw", b"\xff"), ("text", None)]
    # Retention would delete older records.
    timestamp_ms = int(datetime.now(UTC).timestamp()) * 1000 + 500
    for value in (b'{"n": 1}', b'{"n": 1.5}', None, b'{"n": 3}'):
        producer.produce(topic, value, "key", headers=headers, timestamp=timestamp_ms)
    expect(producer.flush(60), 0, "unsent records")
    common = {"_key": "key", "_topic": topic, "_partition": 0}
    common["_timestamp"] = EPOCH + timedelta(milliseconds=timestamp_ms)
    common["_headers"] = [{"key": key, "value": value} for key, value in headers]
    config = lake.sink_config(topic) | {f"ottla.column.{name[1:]}": name for name in [*common, "_offset"]}
    with WORKER.connector("columns", config) as name:
        trace = WORKER.await_state(name, "FAILED")["tasks"][0]["trace"]
        expect_true(f"offset 1 of {topic}" in trace and "the column 'n'" in trace, trace)
        lake.expect_rows([common | {"n": 1, "_offset": 0}])
        WORKER.create(name, config | {"errors.tolerance": "all", "errors.deadletterqueue.topic.name": dead})
        lake.expect_rows([common | {"n": 1, "_offset": 0}, common | {"n": 3, "_offset": 3}])
    expect([record.value() for record in read(dead, 1)], [b'{"n": 1.5}'], "dead letters")


def routed_tables_follow_altered_offsets() -> None:
    """records reach the tables that they name, and again after their offsets are altered"""
    lake, topic = Lake("rest"), create_topic(unique("routed"), 2)
    rows = [{"to": lake.name("ab"[n % 2]), "n": n} for n in range(8)]
    # The catalog rejects this name, which must count as the fault of its record.
    produce_json(topic, [{"to": lake.name("x%2f+#?")}, *rows[:4]], 0)
    produce_json(topic, rows[4:], 1)
    config = lake.sink_config(topic) | {"iceberg.tables.dynamic-enabled": "true", "iceberg.tables.route-field": "to"}
    del config["iceberg.tables"]
    with WORKER.connector("routed", config | {"tasks.max": "2", "errors.tolerance": "all"}) as name:
        lake.expect_rows(rows[::2], "a")
        lake.expect_rows(rows[1::2], "b")
        WORKER.ok("PUT", f"/connectors/{name}/stop")
        WORKER.await_state(name, "STOPPED")
        change = {"partition": {"kafka_topic": topic, "kafka_partition": 1}, "offset": {"kafka_offset": 2}}
        wait_for("altered offsets", lambda: WORKER.ok("PATCH", f"/connectors/{name}/offsets", {"offsets": [change]}))
        WORKER.ok("PUT", f"/connectors/{name}/resume")
        lake.expect_rows([*rows[::2], rows[6]], "a")
        lake.expect_rows([*rows[1::2], rows[7]], "b")


def succeeds(*arguments: str) -> bool:
    try:
        ottla(*arguments)
    except subprocess.CalledProcessError:
        return False
    return True


def the_command_starts_over_only_from_the_start() -> None:
    """`topic to-iceberg` rejects a deleted connector's offsets, and creates columns that every reader accepts"""
    lake, topic = Lake("directory"), create_topic(unique("again"))
    produce_json(topic, [{"s": {"a": 1}}, {"s": {"A": 2}}])
    command = ["topic", "to-iceberg", topic, "--url", f"http://{WORKER.id}", "--value-format", "json"]
    command += ["--warehouse", lake.properties["warehouse"], "--commit-interval", "1ms"]
    command += ["--set", "ottla.column.timestamp=", "--table"]
    rows = [{"s": {"a": n + 1}, "_headers": [], "_kafka_partition": 0, "_offset": n} for n in range(2)]
    for table in "ab":
        expect(ottla(*command, lake.name(table))["warnings"], [], "warnings")
        lake.expect_rows(rows, table)
        wait_for("the group's offsets", lambda: WORKER.ok("GET", f"/connectors/iceberg-{topic}/offsets")["offsets"])
        WORKER.ok("DELETE", f"/connectors/iceberg-{topic}")
        expect(succeeds(*command, lake.name("c")), False, "success with the old offsets")
        wait_for("the group's deletion", lambda: succeeds("group", "delete", f"connect-iceberg-{topic}"))


def the_command_keeps_nulls() -> None:
    """`topic to-iceberg` keeps the null of a field that has a default, and creates only optional columns"""
    lake, topic = Lake("rest"), create_topic(unique("nulls"))
    state = {"field": "state", "type": "string", "optional": True, "default": "new"}
    fields = [{"field": "id", "type": "int32"}, state]
    produce_json(topic, [{"schema": {"type": "struct", "fields": fields}, "payload": {"id": 1, "state": None}}])
    command = ["topic", "to-iceberg", topic, "--url", f"http://{WORKER.id}", "--value-format", "json"]
    command += ["--commit-interval", "1ms", "--set", "value.converter.schemas.enable=true"]
    command += [f"--set=iceberg.catalog.{key}={value}" for key, value in lake.properties.items()]
    command += ["--catalog", lake.properties["uri"], "--table"]
    expect(succeeds(*command, f"{lake.namespace}_mistyped.t"), False, "success without the namespace")
    ottla(*command, lake.name())
    lake.await_rows(1)
    WORKER.ok("DELETE", f"/connectors/iceberg-{topic}")
    expect(lake.table().scan().to_arrow()["state"].to_pylist(), [None], "the states")
    headers = lake.table().schema().find_type("_headers").element_type
    expect([field.name for field in headers.fields if field.required], [], "the required fields of a header")


def another_writers_table_keeps_its_history() -> None:
    """snapshots, tags and branches expire only once the table's own properties request it"""
    lake, topic = Lake("rest"), create_topic(unique("history"))
    table = lake.catalog.create_table(lake.name(), Schema(types.NestedField(1, "n", types.LongType())))
    month_ago_ms = int((datetime.now(UTC) - timedelta(days=30)).timestamp() * 1000)
    # Snapshots 1 to 4 are a month old, and share the files of one append.
    table.append(pyarrow.table({"n": [0]}))
    first, number = table.current_snapshot(), table.metadata.last_sequence_number
    for n in range(1, 5):
        changes = {"snapshot_id": n, "sequence_number": number + n, "parent_snapshot_id": n - 1 or None}
        snapshot = first.model_copy(update=changes | {"timestamp_ms": month_ago_ms + n})
        lake.catalog.commit_table(table, (), (AddSnapshotUpdate(snapshot=snapshot),))
    table.refresh().manage_snapshots().set_current_snapshot(4).commit()
    table.manage_snapshots().create_tag(1, "short", max_ref_age_ms=1).create_branch(2, "audit").commit()
    with WORKER.connector("history", lake.sink_config(topic)):
        # The first merge shows that upkeep has run.
        for n in range(1, 11):
            produce_json(topic, [{"n": n}])
            lake.await_rows(n + 1)
        wait_for("merged files", lambda: len(list(lake.table().scan().plan_files())) < 11)
        expect([n for n in range(1, 5) if lake.table().snapshot_by_id(n)], [1, 2, 3, 4], "the old snapshots")
        expect(sorted(lake.table().refs()), ["audit", "main", "short"], "the tags and branches")
        lake.table().transaction().set_properties({"history.expire.min-snapshots-to-keep": "1"}).commit_transaction()
        produce_json(topic, [{"n": 11}])
        wait_for("the expiry", lambda: [n for n in range(1, 5) if lake.table().snapshot_by_id(n)] == [2])
        expect(sorted(lake.table().refs()), ["audit", "main"], "the tags and branches after the expiry")


def spark_reads_the_whole_history() -> None:
    """Spark reads both kinds of catalog, and a new stream gets every row of a new table with 130 commits"""
    if "SPARK_PYTHON" not in os.environ:
        raise Skipped("needs PySpark from PyPI, and Iceberg's runtime for it from Maven Central")
    for kind, commits in [("directory", 130), ("rest", 3)]:
        lake, topic = Lake(kind), create_topic(unique("spark"))
        rows = [{"n": n, "inner": {"list": [n], "text": str(n)}} for n in range(commits)]
        producer = Producer(CLIENT)
        with WORKER.connector("spark", lake.sink_config(topic) | {"iceberg.control.commit.interval-ms": "0"}):
            for count, row in enumerate(rows, 1):
                producer.produce(topic, json.dumps(row))
                expect(producer.flush(60), 0, "unsent records")
                lake.await_rows(count)
        for how, found in read_spark(lake).items():
            expect_same(ordered(found), ordered(rows), f"Spark's {how} read of the {kind} table")


def upkeep_keeps_rows_and_history() -> None:
    """after files are merged and snapshots expire, the current and the oldest snapshot have the right rows"""
    lake, topic = Lake("rest"), create_topic(unique("upkeep"))
    properties = {"ottla.history.max-snapshots": "8", "ottla.upkeep.grace-ms": "20000"}
    config = {f"iceberg.tables.auto-create-props.{key}": value for key, value in properties.items()}
    rows = [{"n": n, "odd": n % 2 == 1, f"added{n // 24}": [n]} for n in range(48)]
    with WORKER.connector("upkeep", lake.sink_config(topic) | config | {"iceberg.tables.default-partition-by": "odd"}):
        for count in range(2, len(rows) + 1, 2):
            produce_json(topic, rows[count - 2 : count])
            lake.await_rows(count)
        wait_for("merged files", lambda: len(list(lake.table().scan().plan_files())) < 24)
        wait_for("expired snapshots", lambda: len(lake.table().snapshots()) < 20)
    lake.expect_rows(rows)
    oldest = min(lake.table().snapshots(), key=lambda it: it.sequence_number)
    lake.expect_rows(rows[: int(oldest.summary["total-records"])], snapshot=oldest.snapshot_id)


def tiered_records_are_backfilled() -> None:
    """a new connector reads the records that only the object store still has"""
    lake, topic = Lake("directory"), unique("tiered")
    settings = ["remote.storage.enable=true", "local.retention.ms=1", "segment.bytes=1MiB"]
    ottla("topic", "create", topic, *(f"--config={setting}" for setting in settings))
    rows = [{"n": n, "padding": f"{n:x}" * 4000} for n in range(300)]
    produce_json(topic, rows)

    def is_evicted() -> bool:
        return (
            '"local_start_offset": 0' not in (text := json.dumps(ottla("topic", "describe", topic)))
            and "local_start" in text
        )

    wait_for("evicted records", is_evicted, 400)
    with WORKER.connector("tiered", lake.sink_config(topic)):
        lake.expect_rows(rows)


def mistakes_are_reported_and_change_nothing() -> None:
    """validation reports a wrong credential, a missing namespace and an incompatible table"""
    lake = Lake("rest")
    schema = Schema(types.NestedField(1, "flag", types.BooleanType()))
    tables = [
        lake.catalog.create_table(lake.name(f"v{n}"), schema, properties={"format-version": str(n)}) for n in (1, 2)
    ]
    absent = {"iceberg.tables": f"{lake.namespace}_absent.t"}
    for changes, wanted in [
        ({"iceberg.catalog.credential": "ottla:wrong-secret"}, "credential"),
        (absent | {"ottla.namespaces.auto-create-enabled": "false"}, f"'{lake.namespace}_absent' does not exist"),
        ({"iceberg.catalog.client.assume-role.arn": "role"}, "not supported"),
        ({"iceberg.tables": lake.name("v1")}, "format"),
        ({"iceberg.tables": lake.name("v2"), "ottla.column.offset": "flag"}, "has the type boolean"),
        ({"ottla.mirror.enabled": "true", "iceberg.tables.auto-create-props.format-version": "3"}, "format version 2"),
    ]:
        found = WORKER.validate(lake.sink_config("unused") | changes)
        errors = " ".join(error for key in found["configs"] for error in key["value"]["errors"])
        expect_true(wanted in errors and "wrong-secret" not in errors, f"{changes} gave {errors!r}")
    expect(lake.catalog.namespace_exists(f"{lake.namespace}_absent"), False, "the namespace exists")
    expect(len(lake.catalog.list_tables(lake.namespace)), 2, "tables")
    expect([lake.table(f"v{n}").metadata_location for n in (1, 2)], [it.metadata_location for it in tables], "metadata")


def a_config_of_apaches_sink_runs() -> None:
    """a missing namespace is created with its table, and an unknown key of the catalog is only a warning"""
    lake, topic = Lake("rest"), create_topic(unique("public"))
    lake.namespace += "_new"
    produce_json(topic, [{"n": 1}])
    with WORKER.connector("public", lake.sink_config(topic) | {"iceberg.catalog.s3.ssl-enabled": "false"}):
        lake.expect_rows([{"n": 1}])


def java_sink_hands_over() -> None:
    """a connector that moves over from Apache's Java sink continues its table, and finishes its last commit"""
    if "ICEBERG_SINK_CLASSPATH" not in os.environ:
        raise Skipped("needs Kafka Connect and Apache's sink from Maven Central")
    lake, topic, name = Lake("rest"), create_topic(unique("handover"), 2), unique("handover")
    config = lake.sink_config(topic) | {"iceberg.control.topic": create_topic(unique("control"))}
    config |= {"iceberg.control.commit.interval-ms": "2000", "iceberg.tables.default-partition-by": "bucket(n, 3)"}
    rows = [{"n": n, "nested": {"list": [n / 2], "text": str(n)}} for n in range(40)]
    produce_json(topic, rows[:10], 0)
    with JavaSink(group_settings()) as java:
        java.create(name, config)
        finished = lake.await_rows(10)
        produce_json(topic, rows[10:20], 1)
        lake.await_rows(20)
        expect(java.stop(), 143, "Kafka Connect's exit status")
    # Without its later snapshots, it is as if the sink had stopped after committing the group's offsets.
    lake.table().manage_snapshots().rollback_to_snapshot(finished).commit()
    kept = lake.table().snapshot_by_id(finished).sequence_number
    later = [it.snapshot_id for it in lake.table().snapshots() if it.sequence_number > kept]
    lake.table().maintenance.expire_snapshots().by_ids(later).commit()
    expect(lake.count(), 10, "committed rows")
    produce_json(topic, rows[20:30], 0)
    produce_json(topic, rows[30:], 1)
    WORKER.create(name, config)
    lake.expect_rows(rows)
    expect(len(lake.table().schemas()), 1, "schemas")
    WORKER.ok("DELETE", f"/connectors/{name}")


class RejectingCatalog(CatalogProxy):
    """Rejects every commit."""

    tables: ClassVar[set[str]] = set()

    def commit(self, _: bytes) -> tuple[int, bytes]:
        self.tables.add(self.path.rpartition("/")[2])
        return 403, b'{"error": {"message": "rejected", "type": "ForbiddenException", "code": 403}}'


def java_sink_hands_over_before_its_first_commit() -> None:
    """rows that Apache's sink has consumed but never committed reach a listed table, and an idle routed one"""
    if "ICEBERG_SINK_CLASSPATH" not in os.environ:
        raise Skipped("needs Kafka Connect and Apache's sink from Maven Central")
    lake, topic = Lake("rest"), create_topic(unique("first"), 2)
    listed = lake.sink_config(topic) | {"iceberg.control.topic": create_topic(unique("control"), 2)}
    listed["iceberg.control.commit.interval-ms"] = "2000"
    routed = listed | {"iceberg.tables.dynamic-enabled": "true", "iceberg.tables.route-field": "to"}
    del routed["iceberg.tables"]
    configs = {unique("listed"): listed, unique("routed"): routed}
    rows = [{"n": n, "to": lake.name("ab"[n // 10])} for n in range(20)]
    produce_json(topic, rows[:10], 0)
    with RejectingCatalog.serve() as proxy, JavaSink(group_settings()) as java:
        for name, config in configs.items():
            java.create(name, config | proxy)
        wait_for("rejected commits", lambda: RejectingCatalog.tables == {"t", "a"}, 240)
        expect(java.stop(), 143, "Kafka Connect's exit status")
    expect([lake.count("t"), lake.count("a")], [0, 0], "committed rows")
    for name, config in configs.items():
        WORKER.create(name, config | {"tasks.max": "2"})
    lake.expect_rows(rows[:10])
    # The group has no offset for this partition, whose task now opens a table with the Java sink's rows.
    for name in configs:
        WORKER.await_state(name)
        WORKER.ok("POST", f"/connectors/{name}/restart?includeTasks=true")
    produce_json(topic, rows[10:], 1)
    for table, wanted in [("t", rows), ("a", rows[:10]), ("b", rows[10:])]:
        lake.expect_rows(wanted, table)
    for name in configs:
        WORKER.ok("DELETE", f"/connectors/{name}")


CHECKS = [
    avro_types_survive_schema_changes,
    protobuf_keeps_microseconds_and_unsigned_numbers,
    json_schema_records_become_rows,
    existing_tables_keep_their_types_and_partitions,
    record_columns_and_dead_letters,
    routed_tables_follow_altered_offsets,
    the_command_starts_over_only_from_the_start,
    the_command_keeps_nulls,
    another_writers_table_keeps_its_history,
    spark_reads_the_whole_history,
    upkeep_keeps_rows_and_history,
    sinks_continue_after_a_restore,
    a_restore_of_the_groups_offsets_is_reported,
    tiered_records_are_backfilled,
    mistakes_are_reported_and_change_nothing,
    a_config_of_apaches_sink_runs,
    java_sink_hands_over,
    java_sink_hands_over_before_its_first_commit,
]

if __name__ == "__main__":
    with WORKER:
        sys.exit(run_suite(CHECKS, concurrency=2))
