"""Copies generated MySQL and MariaDB databases to one of the two, to PostgreSQL and to OpenSearch.

In each round, the worker, a node and one of the four servers are killed. Each case ends with equal copies, or with
a status or a validation error that names the reason.

    SEEDS=0-19    the cases to run, as a range or a list. With KEEP=1, their statements are in case-SEED.sql.
"""

import itertools
import sys
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from typing import Any

from checks import expect
from database import Database
from generated.case import Rows, Suite
from generated.mysql import MySqlSchema
from generated.schema import Table
from generated.sources import (
    STEADY,
    MySqlSourceCase,
    canonical,
    mysql_rows,
    postgres_rows,
)
from mysql_database import FLAVORS, MySqlDatabase
from nodes import Nodes
from servers import Postgres, Server
from workers import Config, Worker

import search


class MySqlCase(MySqlSourceCase):
    """A source database, its three copies, and the four connectors between them."""

    def __init__(self, seed: int, worker: Worker) -> None:
        super().__init__(seed, worker, ["mysql", "postgres", "search"])
        self.source = MySqlDatabase(FLAVORS[seed % len(FLAVORS)], f"case{seed}")
        self.mysql = MySqlDatabase(self.random.choice(FLAVORS), f"copy{seed}")
        self.postgres = Database(f"copy{seed}")
        self.schema = MySqlSchema(self.random)
        # mirror: the MySQL copy has the source's definitions. The other copies are always created.
        self.layout = self.random.choice(["mirror", "created"])
        definition = ";\n".join([self.schema.definition[:-1], *self.schema.foreign_keys])
        self.log(f"-- {self.source.flavor} to {self.mysql.flavor}, layout: {self.layout}\n{definition}")
        self.source.sql(f"{definition};\nCREATE TABLE marker (id serial PRIMARY KEY)")
        if self.layout == "mirror":
            self.mysql.sql(self.schema.definition)
        self.execute([self.schema.insert(table) for table in self.schema.tables for _ in range(8)])

    def configs(self) -> list[Config]:
        random, tables = self.random, [table.name for table in self.schema.tables]
        converters, decimals = (self.converters(), random.choice(["precise", "precise", "string"]))
        self.topics = [self.source.topic(table) for table in tables]
        source = {
            "exactly.once.support": "required",
            "table.include.list": ",".join(f"{self.source.name}.{table}" for table in [*tables, "marker"]),
            "ottla.exact.copy": "false" if random.random() < 0.1 else "true",
            "max.batch.size": random.choice(["7", "2048"]),
            "decimal.handling.mode": decimals,
        }
        common = {
            "tasks.max": random.choice(["1", "1", "2"]),
            "batch.size": random.choice(["5", "500", "500"]),
            "consumer.override.max.poll.records": random.choice(["3", "500", "500"]),
        }
        # The server rounds the decimals of an upsert.
        method = {"write.method": "upsert" if decimals == "string" else "insert"}
        self.log(f"-- {source | common | method | converters}")
        postgres = self.postgres.replica_config(self.source, tables) | common | {"truncate.enabled": "true"}
        configs = [self.source.cdc_config(source), postgres | self.mysql.jdbc_login(), postgres]
        # A truncate has no row, so the index's sink must skip it.
        index = search.replica_config(self.topics) | common | method | {"errors.tolerance": "all"}
        return [config | converters for config in [*configs, index]]

    def attend(self, alteration: Any) -> None:
        with STEADY:
            for database, sql in [(self.mysql, alteration.mysql), (self.postgres, alteration.postgres)]:
                if sql:
                    self.try_in_copy(database.sql, sql)
            if alteration.emptied:
                search.remove_documents(self.source.topic(alteration.emptied))

    def contents(self, table: Table) -> tuple[Rows, dict[str, Rows]]:
        types = self.schema.types_of(table)

        def by_key(rows: Iterable[dict[str, Any]]) -> Rows:
            # A missing column counts as null.
            plain = [{name: canonical(kind.canonical, row.get(name)) for name, kind in types.items()} for row in rows]
            keyed = {tuple(row[name] for name in table.key): row for row in plain}
            expect(len(keyed), len(plain), f"distinct keys in {table.name}")
            return keyed

        copies = {
            "MySQL copy": by_key(mysql_rows(self.mysql, table.name)),
            "PostgreSQL copy": by_key(postgres_rows(self.postgres, table.name)),
            "index": by_key(search.documents(self.source.topic(table.name)).values()),
        }
        return by_key(mysql_rows(self.source, table.name)), copies


class MySqlSuite(Suite):
    def __init__(self, stack: ExitStack) -> None:
        super().__init__(MySqlCase, seeds="0-19", wave=10, rounds=4)
        self.nodes, self.victims = (stack.enter_context(Nodes()), itertools.cycle(range(3)))
        databases = [(Server(f"OTTLA_TEST_{flavor.upper()}"), MySqlDatabase(flavor)) for flavor in FLAVORS]
        probes: list[tuple[Server, Callable[[], object]]] = [
            (stack.enter_context(server), lambda database=database: database.value("SELECT true"))
            for server, database in [*databases, (Postgres(), Database())]
        ]
        probes.append((stack.enter_context(Server("OPENSEARCH")), search.is_ready))
        self.servers = itertools.cycle(probes)

    def inject_faults(self, worker: Worker) -> None:
        (server, is_ready), node = next(self.servers), next(self.victims)
        with STEADY:
            server.kill()
            self.nodes.kill(node)
            server.restart(is_ready)
        # The workload continues, and the worker dies while its tasks recover.
        self.nodes.restart(node)
        with STEADY:
            super().inject_faults(worker)


if __name__ == "__main__":
    with ExitStack() as resources:
        sys.exit(MySqlSuite(resources).run())
