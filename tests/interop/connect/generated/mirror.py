"""Generated PostgreSQL and MySQL databases, mirrored into Iceberg tables that Spark maintains at the same time."""

import itertools
import logging
import re
import time
from abc import abstractmethod
from collections import Counter
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import replace
from random import Random
from typing import Any

from checks import Failed, expect, expect_true
from database import Database
from generated import mysql, types
from generated.case import EQUAL, SILENT, Case, Rows, Suite
from generated.mysql import MySqlSchema, binary, clock, document, number
from generated.schema import Alteration, Schema, Table
from generated.sources import (
    STEADY,
    MySqlSourceCase,
    PostgresSourceCase,
    Template,
    canonical,
    mysql_rows,
    postgres_rows,
)
from lakes import Lake, LossyCatalog
from mirrors import PROCEDURES, audit, maintain, mirror_config, read_everywhere
from mysql_database import FLAVORS, MySqlDatabase
from nodes import Nodes
from pyiceberg.exceptions import CommitFailedException
from pyiceberg.table import Table as IcebergTable
from pyiceberg.transforms import TruncateTransform
from requests import RequestException
from servers import Server
from support import wait_for
from topics import scan
from workers import Config, Worker

# After a commit, PyIceberg warns that it cannot delete the old metadata files, which the catalog has deleted.
logging.getLogger("pyiceberg.catalog").setLevel(logging.ERROR)

Convert = Callable[[Any], Any]
MAINTENANCE = ["rewrite_data_files", "expire_snapshots", *PROCEDURES]
PLACEHOLDER = b"__debezium_unavailable_value"
# Each takes a value as psycopg or a reader of the table returns it.
POSTGRES_VALUES: dict[str, Convert] = {
    **dict.fromkeys(["boolean", "smallint", "integer", "bigint", "numeric(8,1)", "numeric(10,2)"], number),
    **dict.fromkeys(["text", "varchar(30)", "mood", "uuid"], str),
    "double precision": lambda value: repr(float(value)),
    "bytea": binary,
    "jsonb": document,
    "date": clock("days"),
    "timestamp": clock("microseconds"),
    "timestamptz": clock("microseconds"),
    # ClickHouse has no null array, and reads it as an empty one.
    **dict.fromkeys(["text[]", "integer[]"], lambda value: tuple(value) or None),
}
# ClickHouse has only the years 1900 to 2299.
STAMPS = ("2024-02-29 13:14:15.123456", "1969-12-31 23:59:59.5")


def fit(kind: Any, stamps: tuple[str, ...]) -> Any:
    """Returns a type without the values that a reader lacks. Iceberg cannot change the scale of a decimal."""
    if kind.sql.startswith(("date", "timestamp")) and kind.sql != "timestamp(6)":
        days = tuple(re.sub(" [0-9:.]+", "", it) for it in stamps)
        return replace(kind, values=days if kind.sql == "date" else stamps)
    return replace(kind, wider="") if kind.sql.startswith("numeric") else kind


POSTGRES_TYPES = {kind.sql: fit(kind, STAMPS) for kind in types.TYPES if kind.sql in POSTGRES_VALUES}
# A decimal column has at most 38 digits, Spark has no type for a time, and `bits` needs Debezium's JSON.
UNFIT = ("numeric(65,30)", "time", "time(6)", "bit(10)")
MYSQL_TYPES = [fit(kind, mysql.quoted(*STAMPS)) for kind in mysql.TYPES if kind.sql not in UNFIT]


class PostgresSchema(Schema):
    def __init__(self, random: Random) -> None:
        super().__init__(random, list(POSTGRES_TYPES.values()))

    def alteration(self) -> Alteration:
        """A column with a volatile default gets the values that every reader has."""
        alteration = super().alteration()
        for column in (column for table in self.tables for column in table.columns if column.type.sql != "mood"):
            column.type = POSTGRES_TYPES[column.type.sql]
        return alteration


class Mirror(Case):
    """A source, the two connectors, and a table in Iceberg for each of its tables.

    Six consecutive seeds have both databases, both ways to delete, and topics with one and with three partitions.
    """

    pause = 0.1
    attended_share = 1
    source: Any

    def __init__(self, seed: int, worker: Worker, proxy: Config) -> None:
        super().__init__(seed, worker, ["sink"])
        self.mode = "copy-on-write" if seed % 3 == 2 else "merge-on-read"
        self.partitions = 3 if seed % 6 in (1, 2, 4) else 1
        self.layout = f"{type(self).__name__}, {self.mode}, {self.partitions} partitions"
        self.lake, self.proxy, self.rounds = Lake("rest"), proxy, 0
        self.audited: set[int] = set()
        # What has happened in this case, for the proof that the workload covers it.
        self.events: Counter[str] = Counter()
        self.fault = ""

    def fill(self, definition: str) -> None:
        # The sink rejects a truncate in a topic with several partitions.
        self.schema.has_truncates, self.schema.has_rare_values = self.partitions == 1, False
        self.log(f"-- {self.layout}\n{definition}")
        self.source.sql(definition)
        self.execute([self.schema.insert(table) for table in self.schema.tables for _ in range(15)])

    @abstractmethod
    def source_config(self) -> Config:
        """Returns the keys that only this kind of source has."""

    @abstractmethod
    def columns(self, table: Table) -> dict[str, Convert]:
        """Returns what makes the values of each column comparable."""

    @abstractmethod
    def source_rows(self, table: Table) -> list[dict[str, Any]]: ...

    @abstractmethod
    def truncate(self) -> None: ...

    def configs(self) -> list[Config]:
        random, tables = self.random, self.schema.tables
        topics = {table.name: self.source.topic(table.name) for table in tables}
        self.topics = list(topics.values())
        source = self.source_config() | {
            "exactly.once.support": "required",
            "skipped.operations": "none",
            "ottla.exact.copy": "true",
            "topic.creation.default.partitions": str(self.partitions),
        }
        sink = {"tasks.max": str(max(self.partitions, 2)), "iceberg.control.commit.interval-ms": "700"}
        for table in tables:
            prefix = f"iceberg.table.{self.lake.name(table.name)}"
            # Most changes give `n` a new value, so their rows move between these partitions.
            sink[f"{prefix}.partition-by"] = random.choice(["", "bucket(n, 2)", "bucket(n, 2)", "bucket(id, 2)"])
            if random.random() < 0.5:
                sink[f"{prefix}.id-columns"] = ",".join(table.key)
        converters = self.converters()
        self.log(f"-- {source | sink | converters}")
        # The short grace period lets the sink delete its files soon after Spark has expired their snapshots.
        properties = {"write.delete.mode": self.mode, "ottla.upkeep.grace-ms": "3000"}
        sink |= mirror_config(self.lake, topics, properties) | self.proxy
        return [self.source.cdc_config(source) | converters, sink | converters]

    def run_round(self) -> None:
        self.rounds += 1
        table = self.random.choice(self.schema.tables)
        procedure = MAINTENANCE[(self.seed + self.rounds) % len(MAINTENANCE)]
        with ThreadPoolExecutor(1) as pool:
            # Before the second round, the tables may not exist.
            maintenance = pool.submit(self.maintain, table, procedure) if self.rounds > 1 else None
            if self.rounds == 3 and not self.stopped:
                for one in self.schema.tables:
                    self.change_table(one.name, change_partitioning)
                if self.schema.has_truncates:
                    self.truncate()
            super().run_round()
        if maintenance and (error := maintenance.exception()):
            self.fault = self.fault or f"{procedure} on {table.name}: {error}"

    def maintain(self, table: Table, procedure: str) -> None:
        if not self.stopped:
            with STEADY:
                loaded = self.lake.table(table.name)
            audit(loaded, table.key, self.audited)
            self.events[f"Spark's {procedure}"] += maintain(self.lake, loaded, procedure, self.audited)

    def change_table(self, name: str, change: Callable[[IcebergTable], object]) -> None:
        def attempt() -> bool:
            try:
                with STEADY:
                    change(self.lake.table(name))
            except CommitFailedException:
                return False
            return True

        wait_for(f"a change of {name}", attempt)

    def backlog(self, position: Any) -> str:
        """While the catalog restarts, the backlog has a new description each time, so that it is no stall."""
        if not STEADY.acquire(blocking=False):
            return f"the catalog may be down at {time.monotonic()}"
        STEADY.release()
        return super().backlog(position)

    def attend(self, alteration: Alteration) -> None:
        """To the sink, a renamed column is a new one. It follows the other changes."""
        if names := re.match(r"ALTER TABLE (\w+) RENAME (?:COLUMN )?(\w+) TO (\w+)", alteration.sql):
            self.log("-- the column is renamed in Iceberg too")
            self.change_table(names[1], lambda table: table.update_schema().rename_column(names[2], names[3]).commit())

    def contents(self, table: Table) -> tuple[Rows, dict[str, Rows]]:
        columns = self.columns(table)

        def by_key(rows: Iterable[dict[str, Any]], reader: str) -> Rows:
            plain = [{name: canonical(convert, row.get(name)) for name, convert in columns.items()} for row in rows]
            keyed = {tuple(row[name] for name in table.key): row for row in plain}
            expect(len(keyed), len(plain), f"distinct keys of {table.name} in {reader}")
            return keyed

        copies = {reader: by_key(rows, reader) for reader, rows in read_everywhere(self.lake, table.name).items()}
        return by_key(self.source_rows(table), "the source"), copies

    def differences(self) -> list[tuple[str, str, str]]:
        """No difference is acceptable, whatever the status reports."""
        for table in self.schema.tables:
            loaded = self.lake.table(table.name)
            audit(loaded, table.key, self.audited)
            has_deletes = any(int(it.summary["total-delete-files"] or 0) for it in loaded.snapshots())
            expect_true(self.mode == "merge-on-read" or not has_deletes, f"{table.name} has delete files")
            self.events["tables with delete files"] += has_deletes
            for record in scan(self.source.topic(table.name)):
                self.events["deleted keys"] += record.value() is None
                self.events["unchanged TOAST values"] += PLACEHOLDER in (record.value() or b"")
        script = self.script.read_text()
        self.events += {"snapshots": len(self.audited), "truncates": script.count("TRUNCATE")}
        self.events += {"new columns": script.count(" ADD col"), "key changes": script.count("SET id =")}
        expect(super().differences(), [], f"differences, with the status {self.traces()!r}")
        return []

    def judge(self) -> None:
        try:
            super().judge()
            expect_true(not self.fault, f"{self.fault}; the tables in the end: {self.detail or self.verdict}")
        except Exception as error:  # noqa: BLE001 - a reader's failure must not hide the other verdicts
            self.verdict, self.detail = SILENT, f"{type(error).__name__}: {error}"


def change_partitioning(table: IcebergTable) -> None:
    with table.update_spec() as update:
        for field in table.spec().fields:
            update.remove_field(field.name)
        update.add_field("n", TruncateTransform(100), "n_hundreds")


class PostgresMirror(Mirror, PostgresSourceCase):
    def __init__(self, seed: int, worker: Worker, proxy: Config, template: Template) -> None:
        super().__init__(seed, worker, proxy)
        self.source = Database(f"case{seed}", template=template.name)
        self.session, self.schema = self.source.connect(), PostgresSchema(self.random)
        self.fill(self.schema.definition)

    def source_config(self) -> Config:
        return {
            "table.include.list": ",".join(f"public.{table.name}" for table in self.schema.tables),
            "publish.via.partition.root": "true",
            "status.update.interval.ms": "1000",
        }

    def columns(self, table: Table) -> dict[str, Convert]:
        """Before PostgreSQL 18, changes lack generated columns."""
        kinds = dict.fromkeys([*table.key, "n", *table.references], "integer") | {"id": table.key_type.split()[0]}
        kinds |= {"ref": table.parent.key_type.split()[0]} if table.parent else {}
        kinds |= {column.name: column.type.sql for column in table.columns}
        return {name: POSTGRES_VALUES[kind] for name, kind in kinds.items()}

    def source_rows(self, table: Table) -> list[dict[str, Any]]:
        return postgres_rows(self.source, table.name)

    def truncate(self) -> None:
        self.execute([f"TRUNCATE {self.schema.tables[-1].name} CASCADE"])


class MySqlMirror(Mirror, MySqlSourceCase):
    def __init__(self, seed: int, worker: Worker, proxy: Config) -> None:
        super().__init__(seed, worker, proxy)
        self.source, self.schema = MySqlDatabase(FLAVORS[0], f"case{seed}"), MySqlSchema(self.random, MYSQL_TYPES)
        # It has no foreign keys, because the binlog lacks the rows of their cascades.
        self.fill(f"{self.schema.definition}\nCREATE TABLE marker (id serial PRIMARY KEY)")

    def source_config(self) -> Config:
        tables = [table.name for table in self.schema.tables] + ["marker"]
        return {
            "table.include.list": ",".join(f"{self.source.name}.{table}" for table in tables),
            "bigint.unsigned.handling.mode": "precise",
        }

    def columns(self, table: Table) -> dict[str, Convert]:
        return {name: kind.canonical for name, kind in self.schema.types_of(table).items()}

    def source_rows(self, table: Table) -> list[dict[str, Any]]:
        return mysql_rows(self.source, table.name)

    def truncate(self) -> None:
        self.execute([f"TRUNCATE {self.schema.tables[-1].name}"])


class MirrorSuite(Suite):
    """Each round kills the worker, a node or the catalog, and every fourth commit loses its response."""

    def __init__(self, stack: ExitStack, nodes: Nodes) -> None:
        proxy, template = stack.enter_context(LossyCatalog.serve()), Template()

        def new_case(seed: int, worker: Worker) -> Case:
            return MySqlMirror(seed, worker, proxy) if seed % 2 else PostgresMirror(seed, worker, proxy, template)

        super().__init__(new_case, seeds="0-5", wave=6, rounds=6)
        self.nodes, self.victims = nodes, itertools.cycle(range(3))
        self.catalog, self.probe = stack.enter_context(Server("ICEBERG")), Lake("rest")
        self.faults = itertools.cycle([self.kill_node, self.kill_catalog, super().inject_faults])

    def inject_faults(self, worker: Worker) -> None:
        # A kill should meet a commit. None arrives if the tasks have failed, which the verdicts report.
        LossyCatalog.arrival.clear()
        LossyCatalog.arrival.wait(10)
        next(self.faults)(worker)

    def kill_node(self, _: Worker) -> None:
        self.nodes.kill(victim := next(self.victims))
        self.nodes.restart(victim)

    def kill_catalog(self, _: Worker) -> None:
        def is_ready() -> bool:
            try:
                return self.probe.catalog.namespace_exists(self.probe.namespace)
            except RequestException as error:
                raise Failed(str(error)) from error

        with STEADY:
            self.catalog.kill()
            self.catalog.restart(is_ready)

    def generated_databases_are_mirrored(self) -> None:
        """every generated table equals its source in four readers, and no snapshot has a key twice"""
        self.no_case_differs_silently()
        expect([case.seed for case in self.cases if case.verdict != EQUAL], [], "seeds to replay with SEEDS")
        events = sum((case.events for case in self.cases), Counter({"lost responses": LossyCatalog.lost}))
        print(f"     {dict(events)}", flush=True)
        wanted = ["lost responses", "tables with delete files", "deleted keys", "unchanged TOAST values", "truncates"]
        wanted += ["new columns", "key changes", "Spark's rewrite_data_files", "Spark's expire_snapshots"]
        # A replay of a few seeds or rounds need not have everything.
        if len(self.seeds) >= self.wave and self.rounds >= len(MAINTENANCE):
            expect([name for name in wanted if not events[name]], [], "what the workload lacks")
