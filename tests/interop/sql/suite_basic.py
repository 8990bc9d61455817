"""One server and one node: ksqlDB's clients, bad input, limits and the tutorial."""

import asyncio
import json
import os
import socket
import subprocess
import sys
import time
from pathlib import Path

import identity
import suite_random
import tutorial
from checks import expect, expect_true
from connectors import create_file_source
from framing import FORMATS, Orders
from ksqldb import KSQLdbClient
from restore import restore_from_object_store
from server import EARLIEST, Server, service_settings
from support import WORK, run_suite, wait_for
from topics import create_topic, parse, produce, read
from workers import FILE_SOURCE, Worker, group_settings

SERVER = Server(service_settings({"ksql.schema.registry.url": os.environ["REGISTRY_URLS"]}))


def shell(server: Server, sql: str) -> subprocess.CompletedProcess[str]:
    command, variables = [os.environ["OTTLA_BIN"], "sql"], os.environ | {"OTTLA_SQL": server.url}
    return subprocess.run(command, input=sql, env=variables, capture_output=True, text=True, check=False)


def npm_client() -> None:
    """the npm package ksqldb-client creates, inserts, lists, pushes and pulls"""
    command = ["node", str(Path(__file__).with_name("client.js")), str(SERVER.port)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=180, check=False)
    expect(done.returncode, 0, f"the exit status ({done.stderr})")


def python_client() -> None:
    """the Python package ksqldb creates, inserts, pushes and pulls"""
    client = KSQLdbClient(SERVER.url)
    expect_true(any(one["name"] == "ksql.service.id" for one in client.get_properties()), "no ksql.service.id")
    client.ksql(
        "CREATE STREAM prices (item STRING KEY, price DECIMAL(6, 2), tags ARRAY<STRING>) "
        "WITH (KAFKA_TOPIC='prices', VALUE_FORMAT='AVRO', PARTITIONS=1);"
        "CREATE TABLE latest AS SELECT item, LATEST_BY_OFFSET(price) AS price FROM prices GROUP BY item;"
    )
    acks = client.inserts_stream("prices", [{"item": "tea", "price": price, "tags": ["hot"]} for price in (1.5, 2.25)])
    expect(acks, [{"status": "ok", "seq": seq} for seq in (0, 1)], "acknowledgements")

    async def push() -> list:
        lines = []
        async for line in client.query_async("SELECT * FROM prices EMIT CHANGES;", EARLIEST, timeout=120):
            lines.append(line)
            if len(lines) == 3:
                expect_true(client.close_query(lines[0]["queryId"]), "the query was not closed")
        return lines

    header, *rows = asyncio.run(push())
    expect(header["columnTypes"], ["STRING", "DECIMAL(6, 2)", "ARRAY<STRING>"], "column types")
    expect(rows, [["tea", 1.5, ["hot"]], ["tea", 2.25, ["hot"]]], "pushed rows")
    pull = "SELECT * FROM latest WHERE item = 'tea';"
    wait_for("the latest price", lambda: client.query_sync(pull, timeout=120)[1:] == [["tea", 2.25]])


def flights() -> None:
    """the tutorial's results over a sample of the flights equal DuckDB's"""
    tutorial.run(SERVER, every=50, seconds=180)


def assertions() -> None:
    """the shell reports an assertion that holds, and fails for one that does not"""
    topic = create_topic("asserted")
    for negation, succeeds, text in [("", True, "The assertion holds."), ("NOT EXISTS", False, "the assertion failed")]:
        done = shell(SERVER, f"ASSERT {negation} TOPIC {topic};")
        expect((done.returncode == 0, text in done.stdout + done.stderr), (succeeds, True), f"the outcome of {done}")


def connectors() -> None:
    """connector statements manage a worker's connectors, and the shell formats their results"""
    topic = create_topic("lines")
    create, describe, drop = create_file_source(topic), "DESCRIBE CONNECTOR `lines`;", "DROP CONNECTOR `lines`;"
    with (
        Worker(group_settings()) as worker,
        Server(service_settings({"ksql.connect.url": f"http://{worker.id}"})) as server,
    ):

        def printed(sql: str) -> str:
            done = shell(server, sql)
            expect((done.returncode, done.stderr), (0, ""), f"the outcome of {sql}")
            return " ".join(done.stdout.split())

        expect(printed(create), "Created connector lines", "the result of CREATE")
        server.execute("CREATE STREAM lines (line STRING) WITH (KAFKA_TOPIC='lines', VALUE_FORMAT='KAFKA');")
        expect(server.rows("SELECT * FROM lines EMIT CHANGES LIMIT 1;"), [["one"]], "the connector's records")
        worker.await_state(topic)
        wait_for("the connector's topic", lambda: server.execute(describe)[0]["topics"] == [topic])

        listed, sinks, described = server.execute("SHOW CONNECTORS; SHOW SINK CONNECTORS;" + describe)
        entry = {"name": topic, "type": "source", "className": FILE_SOURCE, "state": "RUNNING (1/1 tasks RUNNING)"}
        expect((listed["connectors"], sinks["connectors"]), ([entry], []), "the listings")
        fields = {"@type", "statementText", "connectorClass", "status", "sources", "topics", "warnings"}
        expect((set(described), described["@type"]), (fields, "connector_description"), "the description")
        for sql, part in [
            ("SHOW CONNECTORS;", f"NAME TYPE CLASS STATE {' '.join(entry.values())}"),
            ("SHOW CONNECTOR PLUGINS;", f"{FILE_SOURCE} source"),
            (describe, f"Name: lines Class: {FILE_SOURCE} Type: source State: RUNNING Worker: {worker.id}"),
            (describe, f"TASK STATE WORKER ERROR 0 RUNNING {worker.id} NAME TYPE TOPIC LINES STREAM lines"),
            (create.replace("CONNECTOR", "CONNECTOR IF NOT EXISTS"), "Connector lines already exists"),
        ]:
            text = printed(sql)
            expect_true(part in text, f"{sql} printed {text}")
        for sql, cause in [
            (create, "already exists"),
            ("CREATE SINK CONNECTOR bad WITH ('connector.class'='NoSuchConnector');", "NoSuchConnector"),
        ]:
            error = server.error(sql, "/ksql")
            expect((error["error_code"], cause in error["message"]), (40001, True), f"the error {error}")

        expect(printed(drop), "Dropped connector lines", "the result of DROP")
        expect(worker.ok("GET", "/connectors"), [], "the worker's connectors")
        expect_true("does not exist" in server.error(drop, "/ksql")["message"], "a second DROP has another error")
        expect(printed("DROP CONNECTOR IF EXISTS `lines`;"), "Connector lines does not exist", "with IF EXISTS")


def bad_records() -> None:
    """a record that does not decode goes to the processing log, and the query continues"""
    produce(create_topic("mixed"), [b'{"n": 1}', b'{"n": "confidential"}', b"\xff{", b'{"n": 2}'])
    SERVER.execute(
        "CREATE STREAM mixed (n INT) WITH (KAFKA_TOPIC='mixed', VALUE_FORMAT='JSON');"
        "CREATE STREAM doubled AS SELECT n * 2 AS n FROM mixed;"
    )
    expect([parse(record.value()) for record in read("DOUBLED", 2)], [{"N": 2}, {"N": 4}], "results")
    entries = json.dumps(SERVER.rows("SELECT message FROM ksql_processing_log EMIT CHANGES LIMIT 2;"))
    expect_true("mixed" in entries and "confidential" not in entries, f"the log has {entries}")


def skipped_records() -> None:
    """every form of an ad-hoc query's response, and the shell, report the skipped records"""
    produce(create_topic("damaged"), [b"{", b'{"n": 1, "s": ""}', b"{", b'{"n": "x", "s": 0}'])
    SERVER.execute("CREATE STREAM declared (n INT, s STRING) WITH (KAFKA_TOPIC='damaged', VALUE_FORMAT='JSON');")
    causes = "2 like the one at offset 0 of damaged-0 (cannot read the value of a record in damaged as JSON: it is not"
    for source, summary in [("damaged", f"skipped 2 records: {causes}"), ("declared", f"skipped 3 records: {causes}")]:
        sql = f"SELECT COUNT(n) FROM {source};"
        for path in ("/query", "/query-stream"):
            for form in ("application/json", "application/vnd.ksqlapi.delimited.v1", "application/vnd.ksql.v1+json"):
                response = SERVER.http.post(path, json={"sql": sql}, headers={"Accept": form})
                is_final = "finalMessage" in response.text
                report = response.json()[-1]["finalMessage"] if is_final else response.headers.get("warning", "")
                expect_true(summary in report, f"{path} as {form} reports {report!r}")
        done = shell(SERVER, sql)
        expect((done.returncode, done.stderr.count("skipped"), summary in done.stderr), (0, 1, True), f"{done}")

    # The response starts long before this query reaches the damaged records.
    produce(create_topic("late"), [b'{"n": 1}'] * 30_000 + [b"{"] * 3)
    SERVER.execute("CREATE STREAM late (n INT) WITH (KAFKA_TOPIC='late', VALUE_FORMAT='JSON');")
    sql = "SELECT n, REPEAT('x', 600) FROM (SELECT n FROM late);"
    expect(len(SERVER.rows(sql)), 30_000, "the rows of a client that has not requested the error")
    as_error = {"ottla.sql.adhoc.skipped.as.error": "true"}
    _, *rows, error = SERVER.post("/query-stream", sql, as_error).text.splitlines()
    expect((len(rows), "has sent all its rows, but skipped 3 records" in error), (30_000, True), error)
    body = json.dumps({"sql": sql, "properties": as_error})
    head = f"POST /query-stream HTTP/1.1\r\nHost: localhost\r\nTE: trailers\r\nContent-Length: {len(body)}\r\n"
    with socket.create_connection(("127.0.0.1", SERVER.port)) as connection:
        connection.sendall(f"{head}Connection: close\r\n\r\n{body}".encode())
        chunks, _, trailers = connection.makefile("rb").read().rpartition(b"\r\n0\r\n")
    expect_true(b"error_code" not in chunks, "a client that reads trailers got an error")
    expect_true(trailers.startswith(b'warning: 299 - "skipped 3 records'), f"the trailers are {trailers[:200]!r}")


def random_queries() -> None:
    """a few random ad-hoc queries over messy JSON equal DuckDB's answers"""
    suite_random.compare(SERVER, range(1), 20)


def schema_ids_in_headers() -> None:
    """streams, ad-hoc queries and PRINT read schema IDs in headers, and results do not keep them"""
    for name in FORMATS:
        orders = Orders(create_topic(f"framed_{name}"), name)
        expect(orders.produce(*orders.serialize("only a header")), None, "the error")
        column = "other" if name == "protobuf" else "note"
        inferred = SERVER.post("/query-stream", f"SELECT * FROM {orders.topic};").text.splitlines()[0]
        expect_true(column.upper() in json.loads(inferred)["columnNames"], f"the columns are {inferred}")
        printed = SERVER.post("/query-stream", f"PRINT '{orders.topic}' FROM BEGINNING LIMIT 1;").text
        expect_true('"note":"only a header"' in printed, f"PRINT shows {printed}")
        notes = ["only a header", *orders.send_both()]
        SERVER.execute(
            f"CREATE STREAM in_{name} (note STRING) "
            f"WITH (KAFKA_TOPIC='{orders.topic}', VALUE_FORMAT='{name.replace('json', 'json_sr')}');"
            f"CREATE STREAM out_{name} WITH (VALUE_FORMAT='AVRO') AS SELECT note FROM in_{name};"
        )
        results = Orders(f"OUT_{name.upper()}", "avro")
        expect([results.deserialize(record)["NOTE"] for record in read(results.topic, 3)], notes, f"results of {name}")


def identity_queries() -> None:
    """SELECT * keeps values that its columns cannot hold"""
    with Server(service_settings({"ksql.schema.registry.url": os.environ["REGISTRY_URLS"]})) as server:
        identity.run(server)


def bad_statements() -> None:
    """errors have a position, limits hold, and SQL reaches no file"""
    SERVER.execute("CREATE STREAM s (n INT) WITH (KAFKA_TOPIC='numbers', VALUE_FORMAT='JSON', PARTITIONS=1);")
    for sql, position, cause in [
        ("SELECT n\nFROM s WHERE EMIT CHANGES;", (2, 14), "EMIT"),
        ("SELECT\n  UCASE(n) FROM s EMIT CHANGES;", (2, 3), "INTEGER"),
        ("SELECT n FROM s ORDER BY n EMIT CHANGES;", (1, 17), "ORDER BY"),
        ("SELECT m, COUNT(*) FROM s GROUP BY m;", (1, 8), "m"),
    ]:
        error = SERVER.error(sql)
        expect((error["line"], error["column"]), position, f"the position in {error['message']}")
        expect_true(cause.lower() in error["message"].lower(), f"{error['message']} does not name {cause}")
    secret, copy = WORK / "secret.csv", WORK / "copy.csv"
    secret.write_text("a\nconfidential\n")
    for sql in [
        f"SELECT * FROM '{secret}' ORDER BY 1;",
        f"SELECT * FROM read_csv('{secret}');",
        f"CREATE EXTERNAL TABLE e STORED AS CSV LOCATION '{secret}';",
        f"COPY (SELECT 1) TO '{copy}';",
        f"EXPLAIN ANALYZE COPY (SELECT 1) TO '{copy}';",
        f"SELECT {'(' * 20_000}1{')' * 20_000};",
        f"SELECT {'n + ' * 100_000}n FROM s EMIT CHANGES;",
        f"SELECT {'1 + ' * 100_000}1 ORDER BY 1;",
        f"SELECT '{'x' * (2 << 20)}';",
        "SELECT REPEAT('x', 2000000000);",
    ]:
        for path in ("/ksql", "/query-stream"):
            expect_true("confidential" not in SERVER.error(sql, path)["message"], f"{sql[:80]} read the file")
    expect_true(not copy.exists(), "COPY wrote a file")


def slow_client() -> None:
    """a push query stops while its client does not read, and ends when the client disconnects"""
    total = 400
    produce(create_topic("large"), [b"x" * 200_000] * total)
    SERVER.execute("CREATE STREAM large (text STRING) WITH (KAFKA_TOPIC='large', VALUE_FORMAT='KAFKA');")

    def sent() -> list[int]:
        return [one["records"] for one in SERVER.queries() if "FROM large" in one["statement"]]

    def settled() -> list[int] | None:
        before = sent()
        time.sleep(2)
        return before if before == sent() and any(before) else None

    body = {"sql": "SELECT * FROM large EMIT CHANGES;", "properties": EARLIEST}
    with SERVER.http.stream("POST", "/query-stream", json=body) as response:
        (count,) = wait_for("the query waits", settled)
        expect_true(count < total / 2, f"the server buffered {count} rows")
        lines = response.iter_lines()
        expect(sum(len(next(lines)) > 200_000 for _ in range(total + 1)), total, "complete rows")
    wait_for("the query ends", lambda: not sent())


def restart() -> None:
    """the catalog and the queries survive a controlled shutdown"""
    SERVER.execute(
        "CREATE STREAM terms (word STRING) WITH (KAFKA_TOPIC='terms', VALUE_FORMAT='JSON', PARTITIONS=1);"
        "CREATE STREAM masked AS SELECT REGEXP_REPLACE(word, '.*', 'x') AS word FROM terms;"
    )
    before = sorted(one["id"] for one in SERVER.queries())
    SERVER.stop()
    SERVER.start()
    expect(sorted(one["id"] for one in SERVER.queries()), before, "queries")
    SERVER.stop()


if __name__ == "__main__":
    with SERVER:
        checks = [npm_client, python_client, flights, assertions, bad_records, schema_ids_in_headers]
        checks += [identity_queries, connectors, skipped_records, random_queries, bad_statements, slow_client, restart]
        checks += [restore_from_object_store]
        sys.exit(run_suite(checks, label="sql"))
