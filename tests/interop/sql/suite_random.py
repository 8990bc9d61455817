"""Random ad-hoc queries over messy JSON, compared with DuckDB. RANDOM_SEEDS is a range, such as 3-9."""

import json
import math
import os
import re
import sys
from collections import Counter
from decimal import Decimal
from random import Random
from typing import Any

import duckdb
import messy
from checks import Failed, expect, expect_true, unique
from random_sql import Queries, Query
from server import Server, service_settings
from support import WORK, run_suite
from topics import create_topic, produce

# The errors that the data justifies. Any other error fails the check.
CAUSES = re.compile("does not fit|overflow|too large to store", re.IGNORECASE)


def load(random: Random, server: Server, duck: duckdb.DuckDBPyConnection, partitions: int) -> tuple[str, messy.Type]:
    """Writes the same records to a topic and to a table of DuckDB, and returns their name and columns."""
    name = create_topic(unique("messy").replace("-", "_"), partitions)
    written = messy.records(random, partitions)
    for partition, values in enumerate(written):
        produce(name, [messy.text(value, random.choice(["", " "])).encode() for value in values], partition)
    values = [value for partition in written for value in partition]
    objects = [value if isinstance(value, dict) else {} for value in values if value is not messy.NOT_JSON]
    columns = messy.type_of(objects)
    path = WORK / f"{name}.json"
    path.write_text("".join(json.dumps(messy.converted(value, columns)) + "\n" for value in objects))
    types = {column: messy.duckdb_type(kind) for column, kind in columns.items()}
    duck.execute(f"CREATE TABLE {name} AS FROM read_json('{path}', format = 'newline_delimited', columns = {types})")

    response = server.post("/query-stream", f"SELECT * FROM {name};")
    header, *rows = parsed(response.text)
    found = dict(zip(header["columnNames"], header["columnTypes"], strict=True))
    has_strays = any(isinstance(value, list | str | messy.Number) for value in values)
    expect(found.keys() - columns.keys(), {"ROWVAL"} if has_strays else set(), "the additional columns")
    for column, kind in columns.items():
        if not isinstance(kind, dict | list):
            expect(found.get(column), types[column], f"the type of {column}")
    places = [header["columnNames"].index(column) for column in columns]
    wanted = duck.execute(f"FROM {name}").fetchall()
    expect(difference([[row[at] for at in places] for row in rows], wanted, False), None, "the difference in SELECT *")
    skipped = re.search(r"skipped (\d+)", response.headers.get("warning", ""))
    expect(int(skipped[1]) if skipped else 0, len(values) - len(objects), "the skipped records")
    return name, columns


def parsed(body: str) -> list[Any]:
    return [json.loads(line, parse_float=Decimal) for line in body.split("\n") if line]


def is_same(ours: Any, theirs: Any) -> bool:
    if isinstance(theirs, float) and ours is not None:
        return math.isclose(float(ours), theirs, rel_tol=1e-9, abs_tol=1e-9) or str(float(ours)) == str(theirs)
    if isinstance(theirs, dict) and isinstance(ours, dict):
        return ours.keys() == theirs.keys() and all(is_same(ours[name], theirs[name]) for name in ours)
    if isinstance(theirs, list | tuple) and isinstance(ours, list):
        return len(ours) == len(theirs) and all(map(is_same, ours, theirs))
    return bool(ours == theirs) and isinstance(ours, bool) == isinstance(theirs, bool)


def difference(ours: list[Any], theirs: list[Any], is_ordered: bool) -> str | None:
    """Every query has its keys before its inexact columns, so sorting pairs up the rows."""
    floats = {at for row in theirs for at, value in enumerate(row) if isinstance(value, float)}

    def order(value: Any, is_float: bool = False) -> tuple[int, Any]:
        if value is None or isinstance(value, dict | list):
            return (0 if value is None else 1, 0)
        if is_float:
            return (2, 0) if math.isnan(float(value)) else (3, float(value))
        return (4, value) if isinstance(value, str) else (3, value)

    def key(row: Any) -> list[tuple[int, Any]]:
        return [order(value, at in floats) for at, value in enumerate(row)]

    if not is_ordered:
        ours, theirs = sorted(ours, key=key), sorted(theirs, key=key)
    pairs = ((one, other) for one, other in zip(ours, theirs, strict=False) if not is_same(one, other))
    if (pair := next(pairs, None)) or len(ours) != len(theirs):
        return f"{len(ours)} rows and DuckDB's {len(theirs)}, which first differ in {pair}"
    return None


def outcome(server: Server, duck: duckdb.DuckDBPyConnection, query: Query) -> str:
    """Raises Failed for a wrong result, and for an error without a cause in the data."""
    *_, last = lines = parsed(server.post("/query-stream", f"{query.ours()};").text)
    if isinstance(last, dict) and "error_code" in last:
        expect_true(CAUSES.search(last["message"]), last["message"][:600])
        return "failed"
    try:
        wanted = duck.execute(query.theirs()).fetchall()
    except duckdb.DataError:
        return "too large for DuckDB"
    if found := difference(lines[1:], wanted, query.is_ordered):
        raise Failed(found)
    return "equal" if wanted else "empty"


def compare(server: Server, seeds: range, queries: int) -> None:
    outcomes: Counter[str] = Counter()
    for seed in seeds:
        random, duck = Random(seed), duckdb.connect()
        duck.execute("SET default_null_order = 'nulls_last_on_asc_first_on_desc'; SET threads = 1")
        generator = Queries(random, dict(load(random, server, duck, partitions) for partitions in (1, 2)))
        for _ in range(queries):
            query = generator.next()
            try:
                outcomes[outcome(server, duck, query)] += 1
            except (Failed, duckdb.Error) as error:
                outcomes["wrong"] += 1
                print(f"seed {seed}: {query.ours()}\n  {error}", flush=True)
    print(f"random queries: {dict(outcomes)}", flush=True)
    expect(outcomes["wrong"], 0, "the number of wrong results")
    compared = outcomes["equal"] + outcomes["empty"]
    expect_true(compared >= 0.9 * outcomes.total(), "more than one query in ten has failed")
    expect_true(outcomes["equal"] > 2 * outcomes["empty"], "too many results are empty")


def random_queries() -> None:
    """random ad-hoc queries over messy JSON equal DuckDB's answers"""
    first, last = map(int, os.environ.get("RANDOM_SEEDS", "1-20").split("-"))
    with Server(service_settings()) as server:
        compare(server, range(first, last + 1), 60)
        server.stop()


if __name__ == "__main__":
    sys.exit(run_suite([random_queries], label="sql"))
