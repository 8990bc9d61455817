"""An Iceberg table in a directory, whose ledger has the sink's offsets."""

import json
import subprocess
import sys

from checks import expect
from fixture import ottla
from stored_connectors import FILES, FixtureWorker
from support import Json, wait_for
from topics import create_topic, produce
from workers import JSON_CONVERTER

# A table's metadata has absolute paths. This one leads to the directory in which the worker runs.
WAREHOUSE = "/proc/self/cwd/warehouse"
CONFIG = {
    "connector.class": "org.apache.iceberg.connect.IcebergSinkConnector",
    "topics": "lake",
    "value.converter": JSON_CONVERTER,
    "value.converter.schemas.enable": "false",
    "iceberg.catalog.type": "hadoop",
    "iceberg.catalog.warehouse": WAREHOUSE,
    "iceberg.tables": "shop.numbers",
    "iceberg.tables.auto-create-enabled": "true",
    "iceberg.control.commit.interval-ms": "200",
}
READER = f"""
import json, sys
from pyiceberg.table import StaticTable
print(json.dumps(StaticTable.from_metadata("{WAREHOUSE}/shop/" + sys.argv[1]).scan().to_arrow().to_pylist()))
"""


def table_rows(name: str) -> list[Json]:
    done = subprocess.run([sys.executable, "-c", READER, name], cwd=FILES, stdout=subprocess.PIPE, check=True)
    return json.loads(done.stdout)


def append(worker: FixtureWorker, numbers: range) -> None:
    """Writes records, and requires the table to have all records so far once."""
    produce("lake", [json.dumps({"n": number}).encode() for number in numbers])
    # The sink commits its group's offset after the table.
    wanted = [{"kafka_offset": numbers.stop}]
    wait_for("the commit", lambda: [entry["offset"] for entry in worker.offsets("iceberg")] == wanted)
    expect(sorted(row["n"] for row in table_rows("numbers")), list(range(numbers.stop)), "the table's rows")


def write() -> None:
    create_topic("lake")
    with FixtureWorker("iceberg-workers", "admin") as worker:
        worker.create("iceberg", CONFIG)
        append(worker, range(2))
        append(worker, range(2, 4))
        expect(worker.stop(), 0, "the worker's exit status")
    # Only the ledger then has the sink's position.
    ottla("group reset-offsets connect-iceberg --topic lake --to-offset 0 --execute")


def iceberg_sink_resumes() -> None:
    """an Iceberg sink continues from its table's ledger, and stores no row twice"""
    with FixtureWorker("iceberg-workers", "admin") as worker:
        append(worker, range(4, 6))


CHECKS = [iceberg_sink_resumes]
