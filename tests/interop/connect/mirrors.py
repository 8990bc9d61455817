"""Configures a sink that mirrors topics, and checks its tables in PyIceberg, DuckDB, ClickHouse and Spark."""

import re

import pyarrow
from checks import Failed, expect
from lakes import Lake, clickhouse, duckdb_session, spark
from pyiceberg.table import Table
from support import Json
from workers import Config

# The arguments of Spark's procedures, with which they also rewrite the smallest table.
PROCEDURES = {
    "rewrite_data_files": ", options => map('rewrite-all', 'true')",
    "rewrite_position_delete_files": ", options => map('rewrite-all', 'true')",
    "rewrite_manifests": "",
}
# How a statement of Spark fails if it loses against a commit of the sink, or if the catalog is down.
SPARK_LOSSES = "ValidationException|CommitFailedException|CommitStateUnknownException|RESTException"


def mirror_config(lake: Lake, topics: dict[str, str], properties: Config) -> Config:
    """Returns a sink that mirrors a topic into each table, and creates the tables with these properties."""
    config = {key: value for key, value in lake.sink_config("").items() if ".converter" not in key}
    config |= {"topics": ",".join(topics.values()), "iceberg.tables": ",".join(map(lake.name, topics))}
    config |= {f"iceberg.table.{lake.name(table)}.ottla.topic": topic for table, topic in topics.items()}
    config |= {f"iceberg.tables.auto-create-props.{key}": value for key, value in properties.items()}
    return config | {"ottla.mirror.enabled": "true"}


def read_everywhere(lake: Lake, name: str = "t") -> dict[str, list[Json]]:
    """Returns the rows in each reader. Its count(*), which it may take from the metadata alone, must match them."""
    table = lake.table(name)
    scan = f"FROM iceberg_scan('{table.metadata_location}')"
    with duckdb_session() as session:
        in_duckdb = session.execute(scan).to_arrow_table().to_pylist()
        duckdb_count = session.execute(f"SELECT count(*) {scan}").fetchall()[0][0]
    in_clickhouse = clickhouse(table, "*")
    types = pyarrow.schema(field.with_nullable(True) for field in table.schema().as_arrow())
    found = {
        "PyIceberg": (table.scan().to_arrow().to_pylist(), table.scan().count()),
        "DuckDB": (in_duckdb, duckdb_count),
        "ClickHouse": (in_clickhouse.cast(types).to_pylist(), clickhouse(table, "count(*)")[0][0].as_py()),
        "Spark": (
            spark(lake, f"SELECT * FROM {lake.name(name)}"),
            spark(lake, f"SELECT count(*) AS total FROM {lake.name(name)}")[0]["total"],
        ),
    }
    for reader, (rows, count) in found.items():
        expect(count, len(rows), f"{reader}'s count(*) of {name}, after {table.current_snapshot().summary.model_dump()}")
    return {reader: rows for reader, (rows, _) in found.items()}


def audit(table: Table, key: list[str], audited: set[int]) -> None:
    """Requires at most one row per key in each snapshot that is not in `audited` yet, and adds it there."""
    with duckdb_session() as session:
        for snapshot in (it for it in table.snapshots() if it.snapshot_id not in audited):
            scan = f"iceberg_scan('{table.metadata_location}', snapshot_from_id = {snapshot.snapshot_id})"
            query = f"SELECT {', '.join(key)} FROM {scan} GROUP BY ALL HAVING count(*) > 1 LIMIT 3"
            what = f"snapshot {snapshot.sequence_number} of {table.name()[-1]}, with {snapshot.summary.model_dump()}"
            expect(session.execute(query).to_arrow_table().to_pylist(), [], f"duplicate keys in {what}")
            expect(snapshot.summary["total-equality-deletes"] or "0", "0", f"equality deletes in {what}")
            audited.add(snapshot.snapshot_id)


def try_in_spark(lake: Lake, statement: str) -> list[Json] | None:
    """Returns the result of a statement, unless it has lost against the sink."""
    try:
        return spark(lake, statement)
    except Failed as error:
        if not re.search(SPARK_LOSSES, str(error)):
            raise
        return None


def maintain(lake: Lake, table: Table, procedure: str, audited: set[int]) -> bool:
    """Calls a procedure of Spark, and returns whether it has changed the table. Only audited snapshots expire."""
    call = f"CALL system.{procedure}(table => '{'.'.join(table.name())}'"
    if procedure in PROCEDURES:
        result = try_in_spark(lake, f"{call}{PROCEDURES[procedure]})")
        return bool(result) and any(result[0].values())
    old = audited & {it.snapshot_id for it in table.snapshots()} - {table.metadata.current_snapshot_id}
    ids = ", ".join(f"{it}L" for it in old)
    try:
        return bool(old) and try_in_spark(lake, f"{call}, snapshot_ids => array({ids}))") is not None
    except Failed as error:
        # After its commit, Spark reads the expired snapshots to find their files. The tests give the sink a grace
        # period of only seconds, so it may have deleted them first.
        if not re.search("NoSuchKeyException|NotFoundException", str(error)):
            raise
        return True
