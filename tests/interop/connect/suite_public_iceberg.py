"""Existing users of the Java Iceberg sinks: public configs, the takeover from Tabular's sink, and Glue."""

import functools
import json
import os
import re
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import pyarrow
import tabular
from checks import Failed, expect, expect_true, unique
from confluent_kafka import Producer
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from glue import Glue
from lakes import CATALOG, CREDENTIAL, STORE, Lake, read_duckdb, read_pyiceberg
from pyiceberg.exceptions import CommitFailedException
from support import Json, free_port, run_suite, wait_for
from topics import CLIENT, create_topic, produce, read
from workers import FILES, STRING_CONVERTER, Config, Worker, group_settings

WORKER = Worker(group_settings())
GLUE = Glue()
PLACES = {
    "rest": CATALOG,
    "credential": CREDENTIAL,
    "realm": "test",
    "s3": STORE["s3.endpoint"],
    "key": STORE["s3.access-key-id"],
    "secret": STORE["s3.secret-access-key"],
    "token": "",
    "region": STORE["client.region"],
    "bucket": "test",
    "directory": str(FILES),
    "registry": os.environ["REGISTRY_URLS"],
    "unused": f"127.0.0.1:{free_port()}",
}
# The operation, the key and the name.
CHANGES = [("r", "1", "a"), ("c", "2", "b"), ("c", "3", "c"), ("u", "2", "d"), ("c", "1", "e"), ("d", "3", "c")]


class Example:
    """A config, with a new topic for it."""

    def __init__(self, block: str) -> None:
        self.origin, _, body = block.partition("\n")
        pairs = dict(word.split("=", 1) for word in body.split())
        self.config = {
            key: re.sub(r"\{(\w+)\}", lambda it: PLACES.get(it[1], it[0]), value)
            for key, value in pairs.items()
            if key[0] != "@"
        }
        self.error, self.key = pairs.get("@error"), pairs.get("@key", "id")
        self.dead_letter_error = pairs.get("@dead")
        self.topic = pairs.get("@topic") or pairs.get("topics", "")
        self.namespace, _, self.table = (pairs.get("@table") or pairs.get("iceberg.tables", "")).rpartition(".")
        self.fields = json.loads(pairs.get("@fields", "{}"))
        self.reads_events = "DebeziumTransform" in body
        self.upserts = pairs.get("iceberg.tables.upsert-mode-enabled") == "true"
        self.kind = "glue" if "GlueCatalog" in body else pairs.get("iceberg.catalog.type")
        if self.kind == "glue":
            # These configs have the default addresses, which are those of AWS.
            addresses = {"glue.endpoint": GLUE.url, "s3.endpoint": PLACES["s3"], "s3.path-style-access": "true"}
            self.config |= {f"iceberg.catalog.{key}": value for key, value in addresses.items()}
        elif self.kind == "rest":
            self.config["iceberg.catalog.credential"] = CREDENTIAL

    def run(self) -> str | None:
        """Returns what went wrong."""
        try:
            (self.expect_error if self.error else self.expect_rows)()
        except Failed as error:
            return f"{self.origin}: {str(error)[:1500]}"
        return None

    def expect_error(self) -> None:
        response = WORKER.call("PUT", f"/connectors/{unique('public')}/config", self.config)
        expect_true(response.status == 400 and re.search(self.error, str(response.body)), str(response.body))

    def expect_rows(self) -> None:
        is_glue = self.kind == "glue"
        lake = GLUE.lake("", self.config["iceberg.catalog.client.region"]) if is_glue else Lake(self.kind)
        lake.namespace = self.namespace
        if "iceberg.tables.auto-create-enabled" not in self.config:
            lake.catalog.create_namespace_if_not_exists(self.namespace)
            lake.catalog.create_table(lake.name(self.table), pyarrow.schema({self.key: "string", "name": "string"}))
        # The default replication factor exceeds the number of nodes.
        if dead_letters := self.config.get("errors.deadletterqueue.topic.name"):
            create_topic(dead_letters)
        changes = CHANGES if self.reads_events else CHANGES[:-1]
        self.produce(changes)
        wanted = [(key, name) for _, key, name in changes]
        if self.upserts:
            deleted = {key for op, key, _ in changes if op == "d"}
            wanted = [row for row in dict(wanted).items() if row[0] not in deleted]

        def has_rows() -> bool:
            return has_exactly(lake, self.table, [self.key, "name"], wanted)

        with WORKER.connector("public", self.config) as name:
            if self.dead_letter_error:
                for letter in read(dead_letters, len(changes)):
                    expect_true(re.search(self.dead_letter_error, str(letter.headers())), str(letter.headers()))
                return
            # A task commits when it stops, which is sooner than after these configs' intervals.
            wait_for("the records are consumed", lambda: consumed(name, len(changes)))
            stop(name)
            wait_for("the table has its rows", has_rows)

    def produce(self, changes: list[tuple[str, str, str]]) -> None:
        producer = Producer(CLIENT)
        create_topic(self.topic)
        for op, identity, name in changes:
            key, value = self.encode("key", {self.key: identity}), {self.key: identity, "name": name} | self.fields
            if self.reads_events:
                schema, table = self.topic.split(".")[1:]
                images = {"before": value, "after": None} if op == "d" else {"before": None, "after": value}
                value = images | {"source": {"db": "db", "schema": schema, "table": table}, "op": op, "ts_ms": 1}
            producer.produce(self.topic, self.encode("value", value), key)
            if op == "d":
                producer.produce(self.topic, None, key)
        expect(producer.flush(60), 0, "unsent records")

    def encode(self, part: str, value: Json) -> bytes:
        """As the config's converter reads it. The worker's default is JSON with schemas."""
        converter = self.config.get(f"{part}.converter", "")
        if converter == STRING_CONVERTER:
            return value[self.key].encode()
        if converter.endswith("AvroConverter"):
            schema = {"type": "record", "name": "Row", "fields": [{"name": it, "type": "string"} for it in value]}
            serializer = AvroSerializer(SchemaRegistryClient({"url": PLACES["registry"]}), json.dumps(schema))
            return serializer(value, SerializationContext(self.topic, MessageField.VALUE))
        if self.config.get(f"{part}.converter.schemas.enable") != "false":
            value = {"schema": schema_of(value), "payload": value}
        return json.dumps(value).encode()


def schema_of(value: Json) -> Json:
    if not isinstance(value, dict):
        return {"type": "int64" if isinstance(value, int) else "string", "optional": False}
    # One image of an event is null, and has the schema of the other.
    image = value.get("before") or value.get("after")
    fields = [schema_of(image if part is None else part) | {"field": name} for name, part in value.items()]
    return {"type": "struct", "optional": True, "fields": fields}


def has_exactly(lake: Lake, table: str, columns: list[str], wanted: list[tuple[Json, ...]]) -> bool:
    expect_true(lake.table(table).current_snapshot(), "the table has no snapshot")
    for reader in (read_pyiceberg, read_duckdb):
        rows = [tuple(row[name] for name in columns) for row in reader(lake.table(table), None)]
        expect(sorted(rows), sorted(wanted), reader.__name__)
    return True


def stop(name: str) -> None:
    WORKER.ok("PUT", f"/connectors/{name}/stop")
    WORKER.await_state(name, "STOPPED")


def consumed(name: str, count: int) -> bool:
    tasks = WORKER.ok("GET", f"/connectors/{name}/metrics")["tasks"]
    return sum(task["records"] for task in tasks) >= count


def public_configs_run_or_are_rejected_for_a_reason() -> None:
    """each of 15 public configs stores its rows with only addresses and secrets changed, or has its known error"""
    blocks = Path(__file__).with_name("public_iceberg_configs.txt").read_text().split("\n\n")[1:]
    examples = [Example(block) for block in blocks]
    # One at a time, because the topics of one config match the pattern of another.
    failures = [failure for example in reversed(examples) if (failure := example.run())]
    expect_true(not failures, "\n".join(failures))
    running = [it for it in examples if not it.error and not it.dead_letter_error]
    expect((len(examples), len(running)), (15, 8), "configs, and those that run")


def changes_that_tabulars_sink_gets_wrong_are_applied() -> None:
    """a config for Tabular's first releases leaves neither duplicates nor stale rows, with and without schemas"""
    columns, source = ["id", "region", "note"], {"db": "shop", "table": "t"}
    fields = [{"field": name, "type": "string", "optional": True} for name in columns]
    fields[2]["default"] = "default"
    images = [{"field": name, "type": "struct", "optional": True, "fields": fields} for name in ("before", "after")]
    schema = schema_of({"source": source, "op": "c", "ts_ms": 1})
    schema["fields"] += images
    # Each step has its events, and the rows after them.
    first = [("1", "eu", "long"), ("2", "eu", None), ("3", "us", "c")]
    changes = [("r", ("2", "eu", None)), ("u", ("1", "us", "__debezium_unavailable_value")), ("d", ("3", None, None))]
    steps = [
        ([("c", row) for row in first], first),
        (changes, [("1", "us", "long"), ("2", "eu", None)]),
        ([("t", None), ("c", ("4", "eu", "d"))], [("4", "eu", "d")]),
    ]

    def encode(op: str, values: tuple[Json, ...] | None, has_schema: bool) -> bytes:
        event = {"before": None, "after": None, "source": source, "op": op, "ts_ms": 1}
        event["before" if op == "d" else "after"] = values and dict(zip(columns, values, strict=True))
        return json.dumps({"schema": schema, "payload": event} if has_schema else event).encode()

    for has_schema in (True, False):
        lake, topic = Lake("rest"), create_topic(unique("changes"))
        config = lake.sink_config(topic) | {
            "connector.class": tabular.SINK,
            "value.converter.schemas.enable": str(has_schema),
            "value.converter.replace.null.with.default": "false",
            "transforms": "cdc",
            "transforms.cdc.type": "io.tabular.iceberg.connect.transforms.DebeziumTransform",
            "transforms.cdc.cdc.target.pattern": lake.name("{table}"),
            "iceberg.tables": "",
            "iceberg.tables.dynamic.enabled": "true",
            "iceberg.tables.routeField": "_cdc.target",
            "iceberg.tables.cdcField": "_cdc.op",
            "iceberg.tables.default-partition-by": "region",
            f"iceberg.table.{lake.name()}.idColumns": "id",
        }
        with WORKER.connector("changes", config):
            for events, wanted in steps:
                produce(topic, [encode(op, values, has_schema) for op, values in events])
                wait_for(f"the rows {wanted}", functools.partial(has_exactly, lake, "t", columns, wanted))


def rows_of(numbers: range) -> list[Json]:
    return [{"n": n} for n in numbers]


def produce_rows(topic: str, numbers: range, partition: int = 0) -> None:
    produce(topic, [json.dumps(row).encode() for row in rows_of(numbers)], partition)


def stopped_tabular(name: str, group: str, is_former: bool, deletes: bool = False) -> tuple[Lake, Config]:
    """Of 30 records, the sink has committed 10, and announced 10 more without copying their offset."""
    lake, topic, control = Lake("rest"), create_topic(unique("tabular")), create_topic(unique("control"))
    produce_rows(topic, range(30))
    table = lake.catalog.create_table(lake.name(), pyarrow.schema({"n": "int64"}))
    events = tabular.Events(group, is_former)
    committed, pending, foreign = (tabular.write_file(table, rows_of(range(n, n + 10))) for n in (0, 10, 90))
    table.add_files([committed["path"]], {f"kafka.connect.offsets.{control}.{group}": '{"0":1}'})
    announced = [
        events.data_written(table, [committed], []),
        events.commit_complete(),
        tabular.Events("another", not is_former).data_written(table, [foreign], []),
        events.data_written(table, [pending], [foreign] * deletes),
    ]
    produce(control, announced)
    tabular.commit_offset(f"{group}-coord", control, 1)
    tabular.commit_offset(group, topic, 20)
    tabular.commit_offset(f"connect-{name}", topic, 10)
    return lake, lake.sink_config(topic) | {"connector.class": tabular.SINK, "iceberg.control.topic": control}


def tabulars_sink_hands_over() -> None:
    """the sink continues from Tabular's control group, adds its announced files, and then follows altered offsets"""
    for group_key in (None, "iceberg.control.group-id", "iceberg.control.group.id"):
        name = unique("tabular")
        group = unique("control") if group_key else f"cg-control-{name}"
        lake, config = stopped_tabular(name, group, is_former=bool(group_key))
        WORKER.create(name, config | ({group_key: group} if group_key else {}))
        wanted = rows_of(range(30))
        lake.expect_rows(wanted)
        # This offset is below that of the control group.
        partition = {"kafka_topic": config["topics"], "kafka_partition": 0}
        change = {"offsets": [{"partition": partition, "offset": {"kafka_offset": 15}}]}
        stop(name)
        wait_for("altered offsets", functools.partial(WORKER.ok, "PATCH", f"/connectors/{name}/offsets", change))
        WORKER.ok("PUT", f"/connectors/{name}/resume")
        lake.expect_rows(wanted + rows_of(range(15, 30)))
        WORKER.ok("DELETE", f"/connectors/{name}")


def a_reset_also_removes_tabulars_offsets() -> None:
    """after a reset of its offsets, the sink does not continue from Tabular's control group"""
    name = unique("tabular")
    lake, config = stopped_tabular(name, f"cg-control-{name}", is_former=False)
    WORKER.create(name, config)
    lake.await_rows(30)
    stop(name)
    wait_for("the reset", lambda: WORKER.ok("DELETE", f"/connectors/{name}/offsets"))
    WORKER.ok("PUT", f"/connectors/{name}/resume")
    expect_failure(name, "has no offsets")
    expect(lake.count(), 30, "rows")


def expect_failure(name: str, reason: str) -> None:
    trace = WORKER.await_state(name, "FAILED")["tasks"][0]["trace"]
    expect_true(reason in trace, trace)
    WORKER.ok("DELETE", f"/connectors/{name}")


def tabulars_pending_deletes_stop_the_handover() -> None:
    """a task fails and changes nothing if Tabular's sink has announced delete files"""
    for is_former in (False, True):
        name = unique("tabular")
        lake, config = stopped_tabular(name, f"cg-control-{name}", is_former, deletes=True)
        WORKER.create(name, config)
        expect_failure(name, "it has delete files")
        expect(len(lake.table().snapshots()), 1, "snapshots")


def glue_keeps_each_row_once() -> None:
    """two tasks and PyIceberg write to a table in Glue, while every fourth commit loses its response"""
    lake, topic = GLUE.lake("lossy"), create_topic(unique("glue"), 2)
    config = lake.sink_config(topic) | {"tasks.max": "2", "iceberg.control.commit.interval-ms": "0"}

    def append(number: int) -> bool:
        with suppress(CommitFailedException):
            lake.table().append(pyarrow.Table.from_pylist([{"n": number}]))
            return True
        return False

    with WORKER.connector("glue", config), ThreadPoolExecutor() as pool:
        produce_rows(topic, range(1))
        lake.await_rows(1)
        for first in range(1, 31, 3):
            writes = [pool.submit(produce_rows, topic, range(first + it, first + it + 1), it) for it in (0, 1)]
            wait_for("PyIceberg's commit", functools.partial(append, first + 2))
            for write in writes:
                write.result()
        produce(topic, [b'{"n": 31, "added": {"list": [1.5]}}'])
        lake.expect_rows([*rows_of(range(31)), {"n": 31, "added": {"list": [1.5]}}])
    expect_true(GLUE.counts["lost"], f"no response was lost: {GLUE.counts}")
    entry = lake.catalog.glue.get_table(DatabaseName="lossy", Name="t")["Table"]
    columns = {it["Name"]: it["Type"] for it in entry["StorageDescriptor"]["Columns"]}
    expect(columns, {"n": "bigint", "added": "struct<list:array<double>>"}, "Glue's columns")


CHECKS = [
    public_configs_run_or_are_rejected_for_a_reason,
    changes_that_tabulars_sink_gets_wrong_are_applied,
    tabulars_sink_hands_over,
    a_reset_also_removes_tabulars_offsets,
    tabulars_pending_deletes_stop_the_handover,
    glue_keeps_each_row_once,
]

if __name__ == "__main__":
    with WORKER:
        sys.exit(run_suite(CHECKS, concurrency=2))
