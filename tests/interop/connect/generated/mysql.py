"""Generates MySQL tables and statements, and makes their values comparable with those of any copy."""

import base64
import json
import struct
from collections.abc import Callable
from dataclasses import dataclass, replace
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from random import Random
from typing import Any

from generated.schema import KEY_RANGE, Alteration, Column, Schema, Table
from generated.types import TEXTS, Type

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


# Each of these takes a value as a database's driver returns it, or as a document has it.
def number(value: Any) -> Decimal:
    return Decimal(int(value) if isinstance(value, bool) else str(value))


def single(value: Any) -> bytes:
    return struct.pack("f", float(value))


def binary(value: Any) -> bytes:
    return base64.b64decode(value) if isinstance(value, str) else bytes(value)


def bits(value: Any) -> int:
    if isinstance(value, str):
        # PostgreSQL's bit string, or Debezium's bytes, which are little-endian.
        return int.from_bytes(binary(value), "little") if value.strip("01") else int(value, 2)
    return int.from_bytes(value, "big") if isinstance(value, bytes) else int(value)


def document(value: Any) -> Any:
    return json.loads(value, parse_float=Decimal)


def clock(unit: str) -> Callable[[Any], Any]:
    """Converts to the time since 1970 or since midnight. `unit` is that of a plain number."""

    def convert(value: Any) -> Any:
        if isinstance(value, int):
            return timedelta(**{unit: value})
        if isinstance(value, time):
            value = datetime.combine(EPOCH, value)
        if isinstance(value, date | str) and "-00" not in str(value)[:10]:
            instant = datetime.fromisoformat(str(value))
            return instant.replace(tzinfo=instant.tzinfo or UTC) - EPOCH
        return value

    return convert


@dataclass(frozen=True)
class MySqlType(Type):
    """`values` are SQL literals."""

    canonical: Callable[[Any], Any] = number

    def literal(self, random: Random, rare: bool = False) -> str:
        return random.choice(self.values + self.rare * rare)


def quoted(*texts: str) -> tuple[str, ...]:
    return tuple("'" + text.replace("\\", "\\\\").replace("'", "''") + "'" for text in texts)


def integers(name: str, width: int, wider: str = "") -> list[MySqlType]:
    half = 1 << width - 1
    return [
        MySqlType(name, ("0", "-1", str(-half), str(half - 1)), wider=wider),
        MySqlType(f"{name} unsigned", ("0", str(half), str(2 * half - 1))),
    ]


LARGE = "repeat(md5('{}'), 300)"
BYTES = ("X''", "X'00ff10'", "X'5c27'")
STAMPS = quoted("2024-02-29 13:14:15.123456", "1969-12-31 23:59:59.5", "1000-01-01", "9999-12-31 23:59:59")
ZERO = quoted("0000-00-00")
TYPES = [
    *integers("tinyint", 8),
    *integers("smallint", 16, "integer"),
    *integers("mediumint", 24),
    *integers("integer", 32, "bigint"),
    *integers("bigint", 64),
    MySqlType("boolean", ("0", "1")),
    MySqlType("year", ("1901", "2155")),
    MySqlType("float", ("0", "1.5", "-2.25e30", "0.1", "16777215"), canonical=single),
    MySqlType("double", ("0", "-1e-300", "0.30000000000000004e0", "1.7976931348623157e308"), canonical=float),
    MySqlType("numeric(10,2)", ("0", "-1234.56", "99999999.99"), wider="numeric(14,4)"),
    MySqlType("numeric(14,4)", ("1.2345", "-9999999999")),
    MySqlType("numeric(65,30)", ("0", f"-{'9' * 35}.{'1' * 30}", f"0.{'0' * 29}1")),
    MySqlType("char(5)", quoted("", "ab", "äbcde"), canonical=str.rstrip),
    MySqlType("varchar(30)", quoted(*TEXTS), wider="varchar(300)", canonical=str),
    MySqlType("varchar(300)", quoted(*TEXTS, "x" * 300), canonical=str),
    MySqlType("varchar(20) character set latin1", quoted("", "Grüße €"), canonical=str),
    MySqlType("varchar(20) character set utf16", quoted("", "Grüße 😀"), canonical=str),
    MySqlType("varchar(20) character set sjis", quoted("a", "日本語"), canonical=str),
    MySqlType("text", quoted(*TEXTS), large=LARGE, canonical=str),
    MySqlType("longtext", quoted(*TEXTS), large=LARGE, canonical=str),
    MySqlType("binary(4)", BYTES, canonical=binary),
    MySqlType("varbinary(10)", BYTES, canonical=binary),
    MySqlType("blob", BYTES, large=LARGE, canonical=binary),
    MySqlType("bit(1)", ("b'0'", "b'1'"), canonical=bits),
    MySqlType("bit(10)", ("b'0'", "b'10000011'", "b'1111111111'"), canonical=bits),
    MySqlType("enum('sad','ok','it''s')", quoted("sad", "ok", "it's"), canonical=str),
    MySqlType("set('a','b','c')", quoted("", "b", "a,c"), canonical=str),
    MySqlType(
        "json",
        quoted("{}", "null", '{"b": 1.5, "a": [true, null, "ü\\n"]}', '"text"', "18446744073709551615"),
        large=f"json_array({LARGE})",
        canonical=document,
    ),
    MySqlType("date", quoted("2024-02-29", "1000-01-01", "9999-12-31"), rare=ZERO, canonical=clock("days")),
    MySqlType("datetime", STAMPS, rare=ZERO, canonical=clock("milliseconds")),
    MySqlType("datetime(3)", STAMPS, canonical=clock("milliseconds")),
    MySqlType("datetime(6)", STAMPS, canonical=clock("microseconds")),
    MySqlType("timestamp(6)", (STAMPS[0], *quoted("1970-01-01 00:00:01", "2038-01-19")), canonical=clock("")),
    MySqlType("time", quoted("00:00:00", "23:59:59"), rare=quoted("-838:59:59"), canonical=clock("microseconds")),
    MySqlType("time(6)", quoted("00:00:00.000001", "13:14:15.123456"), canonical=clock("microseconds")),
]
BY_NAME = {kind.sql: kind for kind in TYPES}
INTEGER = BY_NAME["integer"]
KEYS = {
    "integer": "{}",
    "bigint unsigned": "18446744073709000000 + {}",
    "varchar(30)": "concat('k', {})",
    "binary(4)": "unhex(left(md5({}), 8))",
    "numeric(10,2)": "{} + 0.5",
    "datetime(3)": "'2024-01-01 00:00:00.5' + INTERVAL {} DAY",
}


@dataclass
class MySqlAlteration(Alteration):
    """`sql` is for the source. The other fields are what an operator does to the copies."""

    mysql: str = ""
    postgres: str = ""
    # The table whose index the operator deletes, because a document sink cannot truncate.
    emptied: str = ""


class MySqlSchema(Schema):
    """Each table also has the counter `rev`, because MySQL does not log an update that changes nothing."""

    def __init__(self, random: Random, types: list[MySqlType] = TYPES) -> None:
        # They belong only in the source, because each table has a topic of its own.
        self.foreign_keys: list[str] = []
        # MySQL logs no row for a cascade.
        self.has_cascades = random.random() < 0.03
        super().__init__(random, list(types))

    def types_of(self, table: Table) -> dict[str, Any]:
        """Returns the type of each column, starting with the key."""
        plain = dict.fromkeys([*table.key, "n", "rev", *table.references, *table.computed], INTEGER)
        keys = {"id": BY_NAME[table.key_type]} | ({"ref": BY_NAME[table.parent.key_type]} if table.parent else {})
        return plain | keys | {column.name: column.type for column in table.columns}

    def column_definition(self, column: Column, has_default: bool = False) -> str:
        default = f" DEFAULT {column.type.literal(self.random)}" if has_default and not column.type.large else ""
        return f"{column.name} {column.type.sql} {'NOT NULL' if column.is_required else 'NULL'}{default}"

    def new_table(self) -> str:
        random = self.random
        table = Table(f"tab{len(self.tables)}", random.choice(list(KEYS)), self.chance(0.2))
        parents = [other for other in self.tables if other.is_referable]
        self.tables.append(table)
        # A partitioned table has neither foreign keys nor another unique key.
        table.is_referable = not self.chance(0.2)
        parts = [f"id {table.key_type}", *["id2 smallint"] * table.has_second_key, "n integer"]
        parts += ["rev integer NOT NULL DEFAULT 0", f"PRIMARY KEY ({', '.join(table.key)})"]
        if table.is_referable and parents and self.chance(0.6):
            table.parent = parent = random.choice(parents)
            parts += [f"ref {parent.key_type}", *["ref2 smallint"] * parent.has_second_key]
            self.foreign_keys.append(
                f"ALTER TABLE {table.name} ADD FOREIGN KEY ({', '.join(table.references)}) REFERENCES {parent.name} "
                f"({', '.join(parent.key)}){' ON DELETE CASCADE' * self.has_cascades}"
            )
        if table.is_referable and self.chance(0.5):
            parts.append("UNIQUE (n)")
        if self.chance(0.2):
            table.computed.append(self.new_name())
            parts.append(f"{table.computed[0]} integer AS (2 * n) {random.choice(['STORED', 'VIRTUAL'])}")
        for kind in random.sample(self.types, random.randint(3, 7)):
            table.columns.append(column := Column(self.new_name(), kind, self.chance(0.2)))
            parts.append(self.column_definition(column, self.chance(0.2)))
        partitions = "" if table.is_referable else " PARTITION BY KEY (id) PARTITIONS 2"
        return f"CREATE TABLE {table.name} ({', '.join(parts)}){partitions};"

    def key(self, table: Table, number: int | None = None) -> str:
        return KEYS[table.key_type].format(self.random.randrange(KEY_RANGE) if number is None else number)

    def where(self, table: Table) -> str:
        order = f"md5(concat(hex(id), {self.random.randrange(999)})), {', '.join(table.key)}"
        return f"ORDER BY {order} LIMIT {self.random.choice([1, 1, 1, 3])}"

    def parent_key(self, table: Table) -> dict[str, str]:
        """Returns a subquery for each column that refers to one row of the parent."""
        if not table.parent:
            return {}
        rest = f"FROM {table.parent.name} {self.where(table.parent).rpartition(' ')[0]} 1"
        return {own: f"(SELECT {other} {rest})" for own, other in zip(table.references, table.parent.key, strict=True)}

    def insert(self, table: Table, number: int | None = None) -> str:
        values = self.row(table, number) | (self.parent_key(table) if self.chance(0.7) else {})
        return f"INSERT INTO {table.name} ({', '.join(values)}) VALUES ({', '.join(values.values())})"

    def statement(self) -> str:
        random = self.random
        table = random.choice(self.tables)
        update, where, column = (f"UPDATE {table.name} SET", self.where(table), random.choice(table.columns))
        kinds = {"insert": 70, "upsert": 15, "replace": 15, "value": 40, "n": 30, "key": 15, "all": 5, "delete": 25}
        match random.choices(list(kinds), list(kinds.values()))[0]:
            case "upsert":
                return f"{self.insert(table)} ON DUPLICATE KEY UPDATE rev = rev + 1"
            case "replace":
                return self.insert(table).replace("INSERT", "REPLACE", 1)
            case "value":
                return f"{update} {column.name} = {self.value(column)} {where}"
            case "n":
                return f"{update} n = {random.randrange(200)} {where}"
            case "key":
                return f"{update} id = {self.key(table)} {where}"
            case "all":
                # Each row takes a unique value that another has just released.
                return f"{update} n = n + 1 ORDER BY n DESC"
            case "delete":
                return f"DELETE FROM {table.name} {where}"
        return self.insert(table)

    def transaction(self) -> str:
        statements = [self.statement() for _ in range(self.random.choice([1, 1, 1, 2, 4]))]
        if self.chance(0.1):
            statements += ["SAVEPOINT one", self.statement(), "ROLLBACK TO one"]
        return ";\n".join(["BEGIN", *statements, "ROLLBACK" if self.chance(0.05) else "COMMIT"])

    def alteration(self) -> MySqlAlteration:
        random = self.random
        table = random.choice(self.tables)
        alter, column = f"ALTER TABLE {table.name}", random.choice(table.columns)
        backfill = f";\nUPDATE {table.name} SET rev = rev + 1"
        kind = random.choice(["add", "default", "drop", "rename", "widen", "move", "label", "swap", "truncate"])
        has_children = any(other.parent is table for other in self.tables)
        if kind == "drop" and len(table.columns) > 1:
            table.columns.remove(column)
            sql = f"{alter} DROP {column.name}"
            return MySqlAlteration(sql, mysql=sql, postgres=sql)
        if kind == "rename":
            old, column.name = column.name, self.new_name()
            sql = f"{alter} RENAME COLUMN {old} TO {column.name}"
            # A document has the old name until its row is sent again.
            return MySqlAlteration(sql + backfill, mysql=sql, postgres=sql)
        if kind == "widen" and (narrow := [column for column in table.columns if column.type.wider]):
            column = random.choice(narrow)
            column.type = BY_NAME[column.type.wider]
            sql = f"{alter} MODIFY {self.column_definition(column)}"
            return MySqlAlteration(sql, mysql=sql, postgres=f"{alter} ALTER {column.name} TYPE {column.type.sql}")
        if kind == "move":
            return MySqlAlteration(f"{alter} MODIFY {self.column_definition(column)} FIRST", is_additive=True)
        if kind == "label" and (enums := [column for column in table.columns if column.type.sql.startswith("enum")]):
            column, label = enums[0], f"'{self.new_name()}'"
            labels = column.type.sql.replace("(", f"({label},")
            column.type = replace(column.type, sql=labels, values=(*column.type.values, label))
            sql = f"{alter} MODIFY {self.column_definition(column)}"
            return MySqlAlteration(sql, changes_columns=False, mysql=sql)
        if kind == "swap" and not has_children and not table.parent:
            return MySqlAlteration(self.swap(table), is_additive=True)
        if kind == "truncate" and self.has_truncates and not has_children:
            return MySqlAlteration(f"TRUNCATE {table.name}", emptied=table.name)
        added = Column(self.new_name(), random.choice(self.types))
        added.is_required = kind == "default" and not added.type.large and self.chance(0.5)
        table.columns.append(added)
        place = random.choice(["", " FIRST", " AFTER n"])
        sql = f"{alter} ADD {self.column_definition(added, kind == 'default')}{place}"
        return MySqlAlteration(sql + backfill * (kind == "default" and self.chance(0.5)), is_additive=True)

    def swap(self, table: Table) -> str:
        """Adds a column as tools for online schema changes do: in a filled copy that then replaces the table."""
        name, columns = (table.name, ", ".join(name for name in self.types_of(table) if name not in table.computed))
        table.columns.append(added := Column(self.new_name(), self.random.choice(self.types)))
        return f"""CREATE TABLE _{name}_new LIKE {name};
            ALTER TABLE _{name}_new ADD {self.column_definition(added)};
            INSERT INTO _{name}_new ({columns}) SELECT {columns} FROM {name};
            RENAME TABLE {name} TO _{name}_old, _{name}_new TO {name};
            DROP TABLE _{name}_old"""
