"""The Sakila sample database on MySQL and on PostgreSQL, and what each server's catalog reports about it.

Sakila is by Mike Hillyer, copyright 2006 MySQL AB, under the three-clause BSD licence at the top of its files.
`need_sakila` puts them into the directory SAKILA.
"""

import functools
import os
import re
from abc import ABC, abstractmethod
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import date
from itertools import pairwise
from pathlib import Path
from typing import Any

import psycopg
import pymysql
from checks import Failed
from database import SERVER, Database
from mysql_database import FLAVORS, MySqlDatabase
from psycopg.types.string import TextLoader
from workers import Config

# A column that the suite adds to each table. The workload never changes a row that has a value in it.
WITNESS = "witness"
PARTITIONED = "payment"
# The first month of each partition, and the end of the last.
MONTHS = [date(2005, month, 1) for month in (5, 6, 7, 8)] + [date(2006, 2, 1), date(2006, 3, 1)]

Row = dict[str, Any]


class Rejected(Failed):
    """A statement violates a constraint, or has a value that its column cannot hold."""


class Interrupted(Failed):
    """A statement has lost against a concurrent one, and can be repeated."""


@dataclass
class Column:
    name: str
    type: str
    # In MySQL, the type with its length and its sign.
    declaration: str
    is_nullable: bool
    length: int | None
    precision: int | None
    scale: int | None
    character_set: str | None
    # The kinds of constraint that it is part of.
    constraints: set[str] = field(default_factory=set)


@dataclass
class Table:
    name: str
    columns: list[Column] = field(default_factory=list)
    key: list[str] = field(default_factory=list)

    def column(self, name: str) -> Column:
        return next(column for column in self.columns if column.name == name)


class Session(ABC):
    """One connection to a database, which commits each statement outside BEGIN."""

    # The schema with the tables. In MySQL, that is the database.
    schema: str
    # The expressions for a column's `type` and `declaration`.
    type_expressions: str

    @abstractmethod
    def run(self, sql: str | bytes, parameters: Sequence[Any] | None = None) -> list[Row]: ...

    def value(self, sql: str) -> Any:
        return next(iter(self.run(sql)[0].values()))

    def tables(self) -> dict[str, Table]:
        """Returns the tables without their partitions, ordered by name."""
        tables: dict[str, Table] = {}
        columns = f"""SELECT table_name, column_name, {self.type_expressions}, is_nullable = 'YES' AS is_nullable,
                             character_maximum_length, numeric_precision, numeric_scale, character_set_name
                      FROM information_schema.columns WHERE table_schema = %s ORDER BY ordinal_position"""
        for table, *column in map(dict.values, self.run(columns, [self.schema])):
            if not table.startswith(f"{PARTITIONED}_p"):
                tables.setdefault(table, Table(table)).columns.append(Column(*column))
        constraints = """SELECT table_name, column_name, constraint_type FROM information_schema.key_column_usage
                         JOIN information_schema.table_constraints USING (table_schema, table_name, constraint_name)
                         WHERE table_schema = %s ORDER BY ordinal_position"""
        for table, column, kind in map(dict.values, self.run(constraints, [self.schema])):
            if table in tables:
                tables[table].column(column).constraints.add(kind)
                tables[table].key += [column] * (kind == "PRIMARY KEY")
        return dict(sorted(tables.items()))


class PostgresSession(Session):
    schema, type_expressions = "public", "coalesce(domain_name, data_type), udt_name"

    def __init__(self, database: Database) -> None:
        self.connection = database.connect()
        for name in ("json", "jsonb"):
            self.connection.adapters.register_loader(name, TextLoader)

    def run(self, sql: str | bytes, parameters: Sequence[Any] | None = None) -> list[Row]:
        try:
            cursor = self.connection.cursor(row_factory=psycopg.rows.dict_row).execute(sql, parameters, prepare=False)
            return cursor.fetchall() if cursor.description else []
        except (psycopg.IntegrityError, psycopg.DataError) as error:
            raise Rejected(f"{sql[:200]}: {error}") from error
        except psycopg.errors.DeadlockDetected as error:
            raise Interrupted(f"{sql[:200]}: {error}") from error
        except psycopg.Error as error:
            raise Failed(f"{sql[:200]}: {error}") from error


class MySqlSession(Session):
    type_expressions = "data_type, column_type"
    # A deadlock, and a table that was rebuilt after the statement started.
    INTERRUPTIONS = (1213, 1412)

    def __init__(self, database: MySqlDatabase) -> None:
        self.schema, self.connection = database.name, database.connect()

    def run(self, sql: str | bytes, parameters: Sequence[Any] | None = None) -> list[Row]:
        try:
            with self.connection.cursor(pymysql.cursors.DictCursor) as cursor:
                cursor.execute(sql, parameters)
                return list(cursor.fetchall())
        except (pymysql.IntegrityError, pymysql.DataError) as error:
            raise Rejected(f"{sql[:200]}: {error}") from error
        except pymysql.Error as error:
            raise (Interrupted if error.args[0] in self.INTERRUPTIONS else Failed)(f"{sql[:200]}: {error}") from error


def partition_name(month: date) -> str:
    return f"{PARTITIONED}_p{month:%Y_%m}"


def load_sakila(session: MySqlSession) -> None:
    """Creates Sakila's tables, the triggers of `film` and the rows."""
    directory = Path(os.environ["SAKILA"])
    schema = (directory / "sakila-schema.sql").read_text()
    # With GTIDs, one transaction cannot change tables of both engines.
    schema = schema.replace("ENGINE=MyISAM", "ENGINE=InnoDB")
    session.run("SET foreign_key_checks = 0")
    for statement in re.findall(r"CREATE TABLE .*?;|CREATE TRIGGER .*?END(?=;;)", schema, re.DOTALL):
        session.run(statement)
    # The file is not text, because it has a picture.
    for line in (directory / "sakila-data.sql").read_bytes().split(b"\n"):
        if line.startswith(b"INSERT INTO "):
            session.run(line)
    session.run("SET foreign_key_checks = 1")


class Source(ABC):
    """A new database with Sakila, and an empty one for its JDBC copy."""

    name: str
    session: Session
    # A schema that no connector captures, in which migrations prepare tables.
    staging: str
    # The tables that triggers write to, and the columns that they read.
    derived_tables: tuple[str, ...] = ()
    trigger_columns: tuple[tuple[str, str], ...] = ()

    @abstractmethod
    def connect_to_copy(self) -> Session: ...

    @abstractmethod
    def mirror_login(self) -> tuple[str, Config]:
        """Returns the URL for `ottla connect mirror`, and the variable with its password."""

    @abstractmethod
    def jdbc_configs(self, prefix: str) -> tuple[Config, Config]:
        """Returns the guides' configs of an exact capture and of its JDBC sink."""

    def add_witnesses(self) -> None:
        for table in self.session.tables().values():
            if table.name not in self.derived_tables:
                self.session.run(f"ALTER TABLE {table.name} ADD {WITNESS} integer")
                self.session.run(f"UPDATE {table.name} SET {WITNESS} = 0 WHERE {table.key[0]} % 4 = 0")


def exact_copy(prefix: str) -> Config:
    return {"topic.prefix": prefix, "exactly.once.support": "required", "ottla.exact.copy": "true"}


def jdbc_sink(prefix: str, schema: str) -> Config:
    return {
        "connector.class": "io.debezium.connector.jdbc.JdbcSinkConnector",
        "ottla.exact.copy": "true",
        "topics.regex": rf"{prefix}\.{schema}\..*",
        "collection.name.format": "${source.table}",
        "insert.mode": "upsert",
        "primary.key.mode": "record_key",
        "delete.enabled": "true",
        "schema.evolution": "basic",
    }


class MySqlSource(Source):
    derived_tables = ("film_text",)
    trigger_columns = (("film", "film_id"), ("film", "title"), ("film", "description"))

    def __init__(self) -> None:
        self.database, self.copy, staging = (MySqlDatabase(FLAVORS[0], it) for it in ("sakila", "copy", "staging"))
        self.name, self.staging, self.session = self.database.name, staging.name, MySqlSession(self.database)
        load_sakila(self.session)
        # A partitioned table can have no foreign key, and its key must include the partitioning column.
        foreign_keys = ", ".join(f"DROP FOREIGN KEY fk_payment_{it}" for it in ("rental", "customer", "staff"))
        self.session.run(f"ALTER TABLE payment {foreign_keys}")
        partitions = ", ".join(
            f"PARTITION {partition_name(start)} VALUES LESS THAN ('{end}')" for start, end in pairwise(MONTHS)
        )
        self.session.run(
            f"""ALTER TABLE payment DROP PRIMARY KEY, ADD PRIMARY KEY (payment_id, payment_date)
                PARTITION BY RANGE COLUMNS (payment_date) ({partitions})"""
        )
        self.add_witnesses()

    def connect_to_copy(self) -> Session:
        return MySqlSession(self.copy)

    def mirror_login(self) -> tuple[str, Config]:
        server = self.database.server
        url = f"{self.database.flavor}://{server['user']}@{server['host']}:{server['port']}/{self.name}"
        return url, {"MYSQL_PWD": server["password"]}

    def jdbc_configs(self, prefix: str) -> tuple[Config, Config]:
        return self.database.cdc_config(exact_copy(prefix)), jdbc_sink(prefix, self.name) | self.copy.jdbc_login()


class PostgresSource(Source):
    staging = "staging"

    def __init__(self) -> None:
        self.database, self.copy = Database("sakila", template=postgres_template()), Database("copy")
        self.name, self.session = self.database.name, PostgresSession(self.database)
        self.add_witnesses()

    def connect_to_copy(self) -> Session:
        return PostgresSession(self.copy)

    def mirror_login(self) -> tuple[str, Config]:
        url = f"postgres://{SERVER['user']}@{SERVER['host']}:{SERVER['port']}/{self.name}"
        return url, {"PGPASSWORD": SERVER["password"]}

    def jdbc_configs(self, prefix: str) -> tuple[Config, Config]:
        capture = {
            "table.include.list": r"public\..*",
            "publication.autocreate.mode": "filtered",
            "publish.via.partition.root": "true",
        }
        login = {key: to for key, to in self.copy.replica_config(self.database, []).items() if "connection." in key}
        return self.database.cdc_config(exact_copy(prefix) | capture), jdbc_sink(prefix, "public") | login


POSTGRES_TYPES = {
    "tinyint": "smallint",
    "smallint": "integer",
    "mediumint": "integer",
    "datetime": "timestamp",
    "timestamp": "timestamptz",
    "blob": "bytea",
    "enum": "mpaa_rating",
    "set": "text[]",
}
POSTGRES_SETUP = """
    CREATE SCHEMA staging;
    CREATE TYPE mpaa_rating AS ENUM ('G', 'PG', 'PG-13', 'R', 'NC-17');
    CREATE DOMAIN year AS integer CHECK (VALUE BETWEEN 1901 AND 2155)"""
POSTGRES_EXTRAS = """
    ALTER TABLE film ALTER rating SET DEFAULT 'G', ALTER rental_rate SET DEFAULT 4.99, ADD fulltext tsvector;
    UPDATE film SET fulltext = to_tsvector('english', title || ' ' || description);
    ALTER TABLE customer ALTER active SET DEFAULT true, ALTER last_update SET DEFAULT now()"""


@functools.cache
def postgres_template() -> str:
    """Ports Sakila from MySQL, with an enum, a domain, an array, a tsvector and a partitioned table."""
    origin, template = MySqlSession(MySqlDatabase(FLAVORS[0], "origin")), Database("template")
    load_sakila(origin)

    def definition(column: Column) -> str:
        kind = "boolean" if column.declaration == "tinyint(1)" else POSTGRES_TYPES.get(column.type)
        kind = kind or (column.type if column.type in ("int", "year") else column.declaration)
        return f"{column.name} {kind}{'' if column.is_nullable else ' NOT NULL'}"

    def ported(column: Column, value: Any) -> Any:
        return value.split(",") if value and column.type == "set" else value

    with template.connect() as connection:
        connection.execute(POSTGRES_SETUP)
        for table in origin.tables().values():
            if table.name in MySqlSource.derived_tables:
                continue
            create = f"CREATE TABLE {table.name} ({', '.join(map(definition, table.columns))}, PRIMARY KEY"
            if table.name == PARTITIONED:
                connection.execute(f"{create} (payment_id, payment_date)) PARTITION BY RANGE (payment_date)")
                for start, end in pairwise(MONTHS):
                    bounds = f"FOR VALUES FROM ('{start}') TO ('{end}')"
                    connection.execute(f"CREATE TABLE {partition_name(start)} PARTITION OF payment {bounds}")
            else:
                connection.execute(f"{create} ({', '.join(table.key)}))")
            with connection.cursor().copy(f"COPY {table.name} FROM STDIN") as copy:
                for row in origin.run(f"SELECT * FROM {table.name}"):
                    copy.write_row([ported(column, row[column.name]) for column in table.columns])
        references = """SELECT table_name, column_name, referenced_table_name FROM information_schema.key_column_usage
                        WHERE table_schema = database() AND referenced_table_name IS NOT NULL"""
        for child, column, parent in map(dict.values, origin.run(references)):
            connection.execute(f"ALTER TABLE {child} ADD FOREIGN KEY ({column}) REFERENCES {parent}")
        connection.execute(POSTGRES_EXTRAS)
    return template.name
