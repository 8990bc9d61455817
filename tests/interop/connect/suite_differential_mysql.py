"""ottla-connect beside Debezium on MySQL and MariaDB: equal change events, and a move with the offsets."""

import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from checks import expect
from envelopes import HERE, finish
from known_differences import comparable_mysql_events
from mysql_database import CDC_SOURCES, FLAVORS, MySqlDatabase
from suite_differential import KAFKA, OTTLA, expect_equal, keep, move
from support import Skipped, expect_same, run_suite, wait_for
from topics import payload, read, read_until
from workers import JSON_CONVERTER, Config

# The Rust tests compare the snapshot with the stream for the same samples.
SAMPLES = HERE.parents[2] / "src/connect/cdc/mysql/types/tests/servers"
TABLES = """CREATE TABLE items (id INT PRIMARY KEY, name VARCHAR(20) NOT NULL, note TEXT);
CREATE TABLE pairs (a INT, b VARCHAR(5), n INT, PRIMARY KEY (b, a));
CREATE TABLE no_key (n INT);
CREATE TABLE z_end (id INT PRIMARY KEY);
INSERT INTO items VALUES (1, 'a', NULL), (2, 'b', 'note');
INSERT INTO pairs VALUES (1, 'a', 2);
INSERT INTO no_key VALUES (1);
INSERT INTO z_end VALUES (1)"""
CONVERTERS = "io.debezium.connector.binlog.converters"
COMMON = {
    "include.schema.changes": "false",
    # Debezium's defaults.
    "bigint.unsigned.handling.mode": "long",
    "enable.time.adjuster": "true",
    "skipped.operations": "t",
    "event.converting.failure.handling.mode": "warn",
    "value.converter": JSON_CONVERTER,
    "value.converter.replace.null.with.default": "false",
}
MODES: dict[str, Config] = {
    "default": {"include.schema.changes": "true", "schema.history.internal.store.only.captured.databases.ddl": "true"},
    "connect": {
        "decimal.handling.mode": "string",
        "time.precision.mode": "connect",
        "binary.handling.mode": "hex",
        "bigint.unsigned.handling.mode": "precise",
        "enable.time.adjuster": "false",
        "column.propagate.source.type": ".*",
        "converters": "flags",
        "flags.type": f"{CONVERTERS}.TinyIntOneToBooleanConverter",
        "provide.transaction.metadata": "true",
        "skipped.operations": "none",
        "tombstones.on.delete": "false",
        "include.query": "true",
    },
    "isostring": {
        "decimal.handling.mode": "double",
        "time.precision.mode": "isostring",
        "binary.handling.mode": "base64",
        "datatype.propagate.source.type": r".*\.BIGINT UNSIGNED",
        "column.exclude.list": r".*\.items\.note",
        "converters": "zero,sink",
        "zero.type": f"{CONVERTERS}.ZeroDateFallbackConverter",
        "zero.selector": r".*\.zero_dates\..*",
        "zero.fallback.date": "1999-01-01",
        "sink.type": f"{CONVERTERS}.JdbcSinkDataTypesConverter",
        "sink.selector.boolean": r".*\.integers\.flag",
        "sink.selector.string": r".*\.strings\.v",
    },
}


def new_database(flavor: str) -> MySqlDatabase:
    if flavor not in FLAVORS:
        raise Skipped(f"needs micromamba to install {flavor}")
    return MySqlDatabase(flavor, "envelopes")


def approve_reviews(name: str, end_topic: str) -> None:
    """Approves each change of columns at which ottla-connect stops, until `end_topic` has its second record."""

    def has_ended() -> bool:
        review = OTTLA.ok("GET", f"/connectors/{name}/review")
        if review["tables"]:
            OTTLA.ok("PUT", f"/connectors/{name}/review/{review['digest']}")
        return len(read(end_topic, 1)) > 1

    wait_for("the last change", has_ended)


def envelope_check(flavor: str, mode: str) -> Callable[[], None]:
    def check() -> None:
        database, rows = new_database(flavor), (SAMPLES / "rows.sql").read_text()
        database.sql((SAMPLES / "tables.sql").read_text() + rows + TABLES)
        names = {f"{worker.kind}_{database.name}": worker for worker in (KAFKA, OTTLA)}
        for name, worker in names.items():
            worker.create(name, database.cdc_config(COMMON | MODES[mode] | {"topic.prefix": name}))
            worker.await_state(name)
            read(f"{name}.{database.name}.z_end", 1)
        database.sql(rows)
        for line in (HERE / "mysql_changes.sql").read_text().splitlines()[1:]:
            if line.startswith("ALTER"):
                # ottla-connect reads defaults from the catalog, so it must see the earlier changes first.
                read(f"ottla_{database.name}.{database.name}.pairs", 3)
            database.sql(
                "/*M! DO 0 */ /*!80000 SET binlog_rows_query_log_events = ON */;\n" + line.replace("; ", ";\n")
            )
        if "column.exclude.list" in MODES[mode]:
            approve_reviews(f"ottla_{database.name}", f"ottla_{database.name}.{database.name}.z_end")
        events = []
        for name, worker in names.items():
            read(f"{name}.{database.name}.z_end", 2)
            events.append(finish(worker, name)[0])
        keep(f"envelopes-{flavor}-{mode}", events)
        expect_equal(*comparable_mysql_events(*events))

    check.__name__ = f"envelopes_are_equal_{flavor}_{mode}"
    check.__doc__ = f"change events from {flavor} equal Debezium's with the settings '{mode}'"
    return check


@contextmanager
def inserting(database: MySqlDatabase) -> Iterator[None]:
    """Inserts consecutive IDs, in transactions of two statements with three rows each."""
    done = threading.Event()

    def insert() -> None:
        with database.connect() as connection, connection.cursor() as cursor:
            while not done.wait(0.005):
                connection.begin()
                for _ in range(2):
                    cursor.execute("INSERT INTO numbers VALUES (), (), ()")
                connection.commit()

    with ThreadPoolExecutor() as pool:
        writer = pool.submit(insert)
        try:
            yield
        finally:
            done.set()
        writer.result()


def move_check(flavor: str) -> Callable[[], None]:
    def check() -> None:
        database = new_database(flavor)
        database.sql("CREATE TABLE numbers (id INT AUTO_INCREMENT PRIMARY KEY);\nINSERT INTO numbers VALUES ()")
        name, topic = f"moved_{flavor}", database.topic("numbers")
        # With small batches, the last offset is usually inside a transaction.
        config = database.cdc_config({"max.batch.size": "4", "poll.interval.ms": "10"})
        KAFKA.create(name, config)
        read(topic, 1)
        with inserting(database):
            read(topic, 100)
            wait_for("an offset in the binlog", lambda: [it for it in KAFKA.offsets(name) if it["offset"].get("row")])
            move(name, config)
            read(topic, len(read(topic, 1)) + 100)
        ids = [row[0] for row in database.sql("SELECT id FROM numbers ORDER BY id")]
        events = list(map(payload, read_until(topic, lambda found: payload(found[-1])["after"]["id"] == ids[-1])))
        expect_same([event["after"]["id"] for event in events], ids, "the IDs")
        expect(sum(event["op"] == "r" for event in events), 1, "snapshot events")
        for worker in (KAFKA, OTTLA):
            worker.ok("DELETE", f"/connectors/{name}")

    check.__name__ = f"connector_moves_with_its_offsets_{flavor}"
    check.__doc__ = f"a connector of {flavor} moves from Debezium under load, without a lost or repeated change"
    return check


if __name__ == "__main__":
    checks = [envelope_check(flavor, mode) for flavor in CDC_SOURCES for mode in MODES]
    with KAFKA, OTTLA:
        sys.exit(run_suite([*checks, *map(move_check, CDC_SOURCES)]))
