"""Configures the Iceberg sink, and reads tables with PyIceberg, DuckDB, Iceberg's Java reader, Spark and ClickHouse."""

import functools
import http.client
import itertools
import json
import os
import pickle
import struct
import subprocess
import threading
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from importlib import resources
from pathlib import Path
from uuid import UUID

import duckdb
import pyarrow
from checks import BOOTSTRAP, Failed, unique
from pyiceberg.catalog.rest import RestCatalog
from pyiceberg.exceptions import NoSuchTableError
from pyiceberg.table import StaticTable, Table
from support import WORK, Json, Skipped, expect_same, wait_for
from workers import FILES, JSON_CONVERTER, Config, JvmWorker

SINK = "org.apache.iceberg.connect.IcebergSinkConnector"
CATALOG = os.environ.get("OTTLA_TEST_ICEBERG", "")
CREDENTIAL = os.environ.get("OTTLA_TEST_ICEBERG_CREDENTIAL", "")
STORE = {
    "s3.endpoint": os.environ.get("OTTLA_TEST_S3", ""),
    "s3.access-key-id": os.environ.get("OTTLA_TEST_S3_KEY", ""),
    "s3.secret-access-key": os.environ.get("OTTLA_TEST_S3_SECRET", ""),
    "s3.path-style-access": "true",
    "client.region": "us-east-1",
}
EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
MICROSECOND = timedelta(microseconds=1)


class Lake:
    """A new namespace, in the REST catalog or in a directory."""

    def __init__(self, kind: str) -> None:
        self.namespace = unique("lake").replace("-", "_")
        self.catalog = None
        self.properties = {"type": "hadoop", "warehouse": str(FILES)}
        if kind == "rest":
            if not CATALOG:
                raise Skipped("needs Java and SeaweedFS for the REST catalog")
            self.properties = {"type": "rest", "uri": CATALOG, "credential": CREDENTIAL} | STORE
            self.catalog = RestCatalog("test", **self.properties)
            self.catalog.create_namespace(self.namespace)

    def name(self, table: str = "t") -> str:
        return f"{self.namespace}.{table}"

    def sink_config(self, topic: str) -> Config:
        """Returns a sink of JSON without schemas to the table `t`. The Java sink accepts it too."""
        return {f"iceberg.catalog.{key}": value for key, value in self.properties.items()} | {
            "connector.class": SINK,
            "topics": topic,
            "key.converter": "org.apache.kafka.connect.storage.StringConverter",
            "value.converter": JSON_CONVERTER,
            "value.converter.schemas.enable": "false",
            "iceberg.tables": self.name(),
            "iceberg.tables.auto-create-enabled": "true",
            "iceberg.tables.evolve-schema-enabled": "true",
            "iceberg.control.commit.interval-ms": "200",
        }

    def table(self, table: str = "t") -> Table:
        try:
            if self.catalog:
                return self.catalog.load_table(self.name(table))
            return StaticTable.from_metadata(str(FILES / self.namespace / table))
        except (NoSuchTableError, FileNotFoundError) as error:
            raise Failed(f"there is no table {self.name(table)}") from error

    def count(self, table: str = "t") -> int:
        snapshot = self.table(table).current_snapshot()
        return int(snapshot.summary["total-records"]) if snapshot else 0

    def await_rows(self, count: int, table: str = "t") -> int:
        """Waits until a table has at least this many rows, and returns its snapshot."""
        wait_for(f"{count} rows in {self.name(table)}", lambda: self.count(table) >= count, 240)
        return self.table(table).current_snapshot().snapshot_id

    def expect_rows(self, wanted: list[dict], table: str = "t", snapshot: int | None = None) -> None:
        """Compares what each reader returns with `wanted`, in which an absent column is null."""
        if snapshot is None:
            self.await_rows(len(wanted), table)
        loaded = self.table(table)
        for read in [read_pyiceberg, read_duckdb] + [read_java] * ("ICEBERG_CLASSPATH" in os.environ):
            expect_same(ordered(read(loaded, snapshot)), ordered(plain(wanted)), f"{table} in {read.__name__}")


class CatalogProxy(BaseHTTPRequestHandler):
    """Forwards requests to the catalog. A subclass decides what happens to commits."""

    @classmethod
    @contextmanager
    def serve(cls) -> Iterator[Config]:
        """Yields the key that makes a sink use the proxy."""
        with ThreadingHTTPServer(("127.0.0.1", 0), cls) as server:
            threading.Thread(target=server.serve_forever, daemon=True).start()
            try:
                yield {"iceberg.catalog.uri": f"http://127.0.0.1:{server.server_port}"}
            finally:
                server.shutdown()

    def forward(self, body: bytes) -> tuple[int, bytes]:
        connection = http.client.HTTPConnection(CATALOG.partition("//")[2], timeout=120)
        connection.request(self.command, self.path, body, dict(self.headers))
        response = connection.getresponse()
        result = response.status, response.read()
        connection.close()
        return result

    def commit(self, body: bytes) -> tuple[int, bytes] | None:
        """Returns the status and the body of the response, if there is one."""
        raise NotImplementedError

    def respond(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", "0")))
        # The worker or the catalog may have been killed.
        with suppress(ConnectionError, http.client.IncompleteRead):
            if response := (self.commit if b"add-snapshot" in body else self.forward)(body):
                self.send_response(response[0])
                self.send_header("Content-Length", str(len(response[1])))
                self.end_headers()
                self.wfile.write(response[1])

    do_GET = do_HEAD = do_POST = respond

    def log_message(self, *_: object) -> None:
        pass


class LossyCatalog(CatalogProxy):
    """Every fourth successful commit gets no response, or status 504."""

    commits = itertools.count(1)
    lost = 0
    # Set when a commit reaches the proxy.
    arrival = threading.Event()

    def commit(self, body: bytes) -> tuple[int, bytes] | None:
        self.arrival.set()
        response = self.forward(body)
        if response[0] != 200 or next(self.commits) % 4:
            return response
        LossyCatalog.lost += 1
        return None if LossyCatalog.lost % 2 else (504, b"")


def ottla(*arguments: str) -> Json:
    command = [os.environ["OTTLA_BIN"], "--bootstrap-server", BOOTSTRAP, "--output", "json", *arguments]
    return json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout)


def plain(value: Json) -> Json:
    """Returns a value as JSON that keeps its type apart. A map is a list of pairs."""
    match value:
        case dict():
            return {name: plain(field) for name, field in value.items()}
        case list() | tuple():
            return [plain(item) for item in value]
        case float():
            return f"bits {struct.unpack('q', struct.pack('d', value))[0]}"
        case Decimal():
            return f"{value:f}"
        case bytes():
            return value.hex()
        case datetime():
            since = value.replace(tzinfo=value.tzinfo or UTC) - EPOCH
            return f"{'instant' if value.tzinfo else 'local'} {since // MICROSECOND}"
        case date():
            return f"day {(value - EPOCH.date()).days}"
        case time():
            return f"time {(datetime.combine(EPOCH, value, UTC) - EPOCH) // MICROSECOND}"
    return str(value) if isinstance(value, UUID) else value


def ordered(rows: Iterable[Json]) -> list[str]:
    def without_nulls(value: Json) -> Json:
        if isinstance(value, dict):
            return {name: without_nulls(field) for name, field in value.items() if field is not None}
        return [without_nulls(item) for item in value] if isinstance(value, list) else value

    return sorted(json.dumps(without_nulls(row), sort_keys=True) for row in rows)


def read_pyiceberg(table: Table, snapshot: int | None) -> list[Json]:
    return plain(table.scan(snapshot_id=snapshot).to_arrow().to_pylist())


def duckdb_session() -> duckdb.DuckDBPyConnection:
    """Returns a session with the extensions from their packages. It downloads none."""
    session = duckdb.connect(config={"autoinstall_known_extensions": False, "threads": 2})
    for name in ("httpfs", "avro", "iceberg"):
        directory = resources.files(f"duckdb_extension_{name}") / "extensions" / f"v{duckdb.__version__}"
        session.execute(f"LOAD '{directory}/{name}.duckdb_extension'")
    if CATALOG:
        session.execute(
            "CREATE SECRET (TYPE s3, KEY_ID ?, SECRET ?, ENDPOINT ?, URL_STYLE 'path', USE_SSL false)",
            [STORE["s3.access-key-id"], STORE["s3.secret-access-key"], STORE["s3.endpoint"].partition("//")[2]],
        )
    return session


def read_duckdb(table: Table, snapshot: int | None, condition: str = "true") -> list[Json]:
    travel = "" if snapshot is None else f", snapshot_from_id = {snapshot}"
    with duckdb_session() as session:
        result = session.execute(f"FROM iceberg_scan('{table.metadata_location}'{travel}) WHERE {condition}")
        return plain(result.to_arrow_table().to_pylist())


JAVA_LOCK = threading.Lock()


@functools.cache
def java_reader() -> subprocess.Popen[bytes]:
    """One JVM serves the whole suite, and exits when its input closes."""
    source = Path(__file__).parent / "java" / "IcebergReader.java"
    command = ["java", *JvmWorker.options, "-cp", os.environ["ICEBERG_CLASSPATH"], str(source)]
    with (WORK / "java-reader.log").open("ab") as log:
        arguments = [f"{key}={value}" for key, value in STORE.items()]
        return subprocess.Popen(command + arguments, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log)


def read_java(table: Table, snapshot: int | None) -> list[Json]:
    with JAVA_LOCK:
        reader = java_reader()
        reader.stdin.write(json.dumps({"metadata": table.metadata_location, "snapshot": snapshot}).encode() + b"\n")
        reader.stdin.flush()
        if line := reader.stdout.readline():
            return json.loads(line)
        java_reader.cache_clear()
    raise Failed(f"the Java reader failed: {(WORK / 'java-reader.log').read_text()[-3000:]}")


class Engine:
    """A query engine in a Python environment of its own. One process serves the whole suite, and exits with it."""

    def __init__(self, name: str, variables: Config) -> None:
        self.name, self.variables, self.lock = name, variables, threading.Lock()
        self.log = WORK / f"{name}.log"
        self.process: subprocess.Popen[bytes] | None = None

    def call(self, function: str, *arguments: Json) -> Json:
        """Runs a function of NAME_reader.py."""
        with self.lock:
            if not self.process:
                script = Path(__file__).parent / f"{self.name}_reader.py"
                command = [os.environ[f"{self.name.upper()}_PYTHON"], "-B", str(script)]
                pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "cwd": WORK}
                with self.log.open("ab") as log:
                    self.process = subprocess.Popen(command, **pipes, stderr=log, env=os.environ | self.variables)
            try:
                pickle.dump((function, arguments), self.process.stdin)
                self.process.stdin.flush()
                result, error = pickle.load(self.process.stdout)
            except (EOFError, BrokenPipeError):
                self.process, result, error = None, None, f"it exited: {self.log.read_text()[-3000:]}"
        if error:
            raise Failed(f"{self.name} failed on {arguments[-1]:.300}: {error[:3000]}")
        return result


SPARK = Engine("spark", {"SPARK_LOCAL_IP": "127.0.0.1", "TZ": "UTC", "JAVA_HOME": os.getenv("JAVA_21_HOME", "")})
CLICKHOUSE = Engine("clickhouse", {"TZ": "UTC"})


def spark(lake: Lake, text: str, function: str = "query") -> list[Json]:
    """Runs a statement with the lake's catalog as the current one, and returns its rows."""
    properties = lake.properties | ({"io-impl": "org.apache.iceberg.aws.s3.S3FileIO"} if lake.catalog else {})
    return SPARK.call(function, properties, text)


def read_spark(lake: Lake) -> dict[str, list[Json]]:
    """Returns the rows of a batch read, and of a new streaming read."""
    return {"batch": spark(lake, f"SELECT * FROM {lake.name()}"), "stream": spark(lake, lake.name(), "stream")}


def clickhouse(table: Table, columns: str) -> pyarrow.Table:
    """Selects from a table in the store. Text comes back as bytes, because ClickHouse has one type for both."""
    url = table.location().replace("s3:/", STORE["s3.endpoint"])
    metadata = table.metadata_location.removeprefix(f"{table.location()}/")
    arguments = f"'{url}', '{STORE['s3.access-key-id']}', '{STORE['s3.secret-access-key']}'"
    query = f"SELECT {columns} FROM icebergS3({arguments}, SETTINGS iceberg_metadata_file_path = '{metadata}')"
    return pyarrow.ipc.open_file(CLICKHOUSE.call("query", query)).read_all()


class JavaSink(JvmWorker):
    """Kafka Connect with Apache's Iceberg sink."""

    classpath = "ICEBERG_SINK_CLASSPATH"
