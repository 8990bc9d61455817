"""Copies generated databases through topics while the worker is killed.

Each case ends with equal tables, or with a status or a validation error that names the reason. The checks
of `generated.cascades` need equal tables, and have their statements in cascades-SEED.sql.

    SEEDS=0-39    the cases to run, as a range or a list. A seed determines the schema, the configs and the
                  statements, which are in case-SEED.sql with KEEP=1. The timing of the kills varies.
"""

import re
import sys

from checks import expect
from database import Database
from generated.cascades import (
    a_migration_under_writes_keeps_copies_equal,
    actions_keep_generated_copies_equal,
    actions_keep_the_rows_that_the_source_keeps,
    actions_of_bulk_statements_keep_copies_equal,
)
from generated.case import Rows, Suite
from generated.schema import GENERATED, Alteration, Schema, Table
from generated.sources import PostgresSourceCase, Template
from generated.types import TYPES, VECTORS
from workers import Config, Worker


class PostgresCase(PostgresSourceCase):
    """A source database, its copy, and the two connectors between them."""

    def __init__(self, seed: int, worker: Worker, template: Template) -> None:
        super().__init__(seed, worker, ["sink"])
        random = self.random
        self.source, self.copy = (Database(f"{kind}{seed}", template=template.name) for kind in ("case", "copy"))
        self.session = self.source.connect()
        self.schema = Schema(random, TYPES + (VECTORS * 3 if template.has_vectors else []))
        # mirror: the source's definitions, and one topic. replica: the same without triggers and foreign
        # keys, and a topic for each table. created: the sink creates the tables.
        self.layout = random.choice(["mirror", "mirror", "replica", "created"])
        # The tables and columns that the copy must still learn to compute.
        self.generated: list[tuple[str, str]] = []

        self.log(f"-- layout: {self.layout}\n{template.setup}{self.schema.definition}")
        self.source.sql(self.schema.definition)
        if self.layout != "created":
            self.copy.sql(self.schema.definition)
        if self.layout == "replica":
            self.copy.sql(f"ALTER DATABASE {self.copy.name} SET session_replication_role = replica")
        self.execute([self.schema.insert(table) for table in self.schema.tables for _ in range(10)])

    def configs(self) -> list[Config]:
        random, prefix = self.random, self.source.name
        converters = self.converters()
        # Some users choose settings that the manual describes as lossy for a copy.
        is_careless = random.random() < 0.1
        time_modes = ["adaptive", "adaptive_time_microseconds", "microseconds"]
        source = {
            "exactly.once.support": "required",
            # Parents come before their children in the snapshot.
            "table.include.list": ",".join(f"public.{table.name}" for table in self.schema.tables),
            "publication.autocreate.mode": random.choice(["filtered", "all_tables"]),
            "publish.via.partition.root": "true",
            "ottla.exact.copy": "false" if is_careless else "true",
            "status.update.interval.ms": "2000",
            "max.batch.size": random.choice(["7", "2048"]),
            "decimal.handling.mode": random.choice(["precise", "precise", "string"]),
            "time.precision.mode": "isostring" if is_careless else random.choice(time_modes),
            "hstore.handling.mode": random.choice(["json", "map"]),
            "topic.creation.default.partitions": "3" if is_careless and self.layout == "created" else "1",
        }
        topics = [self.source.topic(table.name) for table in self.schema.tables]
        if self.layout == "mirror":
            topics = [f"{prefix}.all"]
            source |= {
                "transaction.boundary": "connector",
                "transforms": "route",
                "transforms.route.type": "org.apache.kafka.connect.transforms.RegexRouter",
                "transforms.route.regex": r".*\.public\..*",
                "transforms.route.replacement": topics[0],
            }
        self.topics = topics
        sink = {
            "topics": ",".join(topics),
            "truncate.enabled": "true",
            "tasks.max": "1" if self.layout == "mirror" else random.choice(["1", "2"]),
            "batch.size": random.choice(["5", "500", "500"]),
            "consumer.override.max.poll.records": random.choice(["3", "500", "500"]),
        }
        configs = [self.source.cdc_config(source), self.copy.replica_config(self.source, []) | sink]
        self.log(f"-- {source | sink | converters}")
        configs = [config | converters for config in configs]
        self.omit_generated_columns(configs[0])
        return configs

    def omit_generated_columns(self, source: Config) -> None:
        """Leaves the columns that are not streamed to the copy. An exact copy omits them without a list or a warning."""
        warnings = str(self.worker.validate(source | {"ottla.exact.copy": "false"}).get("warnings"))
        if advice := re.search(r"generated columns (.*?) with changes", warnings):
            columns = re.findall(r"public\.(\w+)\.(\w+)", advice[1])
            self.generated = columns if self.layout == "created" else []
            if source["ottla.exact.copy"] == "false":
                source["column.exclude.list"] = ",".join(f"public.{table}.{column}" for table, column in columns)
                self.log(f"-- column.exclude.list={source['column.exclude.list']}")

    def attend(self, alteration: Alteration) -> None:
        self.try_in_copy(self.copy.sql, alteration.sql)

    def await_drained(self) -> None:
        super().await_drained()
        self.generate_columns()

    def generate_columns(self) -> None:
        """Lets the tables that the sink has created compute the columns that validation has named."""
        for table, column in list(self.generated):
            if self.copy.value("SELECT to_regclass(%s)", table):
                self.copy.sql(f"ALTER TABLE {table} ADD {column} integer {GENERATED}")
                self.generated.remove((table, column))

    def rows(self, database: Database, table: Table) -> Rows:
        """Returns a table's rows by key. A missing column counts as null, and a missing table as empty."""
        query = "SELECT attname FROM pg_attribute WHERE attrelid = to_regclass(%s)"
        present = {name for (name,) in database.sql(query, table.name)}
        columns = table.comparable()
        expressions = ", ".join(sql if name in present else "NULL" for name, sql in columns.items())
        rows = database.sql(f"SELECT {expressions} FROM {table.name}") if present else []
        by_key = {row[: len(table.key)]: dict(zip(columns, row, strict=True)) for row in rows}
        expect(len(by_key), len(rows), f"distinct keys in {table.name}")
        return by_key

    def contents(self, table: Table) -> tuple[Rows, dict[str, Rows]]:
        return self.rows(self.source, table), {"copy": self.rows(self.copy, table)}


if __name__ == "__main__":
    template = Template()
    suite = Suite(lambda seed, worker: PostgresCase(seed, worker, template), seeds="0-39", wave=20, rounds=3)
    actions = [
        actions_keep_generated_copies_equal,
        actions_keep_the_rows_that_the_source_keeps,
        actions_of_bulk_statements_keep_copies_equal,
    ]
    sys.exit(suite.run(*actions, a_migration_under_writes_keeps_copies_equal))
