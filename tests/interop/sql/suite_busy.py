"""Expensive statements must not stop a server's other work."""

import json
import os
import shutil
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection
from pathlib import Path

import httpx
from checks import expect, expect_true, unique
from server import Server, service_settings
from support import WORK, run_suite, wait_for
from topics import create_topic, produce, read

# One for each of the threads that serve HTTP.
COPIES = len(os.sched_getaffinity(0))
RECURSIVE = "WITH RECURSIVE r AS (SELECT 1 n UNION ALL SELECT n + 1 FROM r) SELECT COUNT(*) FROM r;"
# One batch takes minutes.
SLOW = "SELECT SUM(levenshtein(lpad(CAST(value AS VARCHAR), 4000, 'x'), repeat('ab', 2000))) FROM range(9000000);"
SHORT = "SELECT COUNT(*) FROM range(3);"
TIMEOUT = "ottla.sql.adhoc.timeout.ms"


@contextmanager
def busy_server(sql: str) -> Iterator[Server]:
    """A server that runs copies of `sql`. The block must end before any copy does."""
    with Server(service_settings({"ottla.sql.adhoc.max.queries": str(COPIES + 1)})) as server:
        finished: list[str] = []

        def run() -> None:
            with suppress(httpx.TransportError):
                finished.append(server.post("/query-stream", sql).text[:300])

        topic = unique("busy")
        server.execute(f"""
            CREATE STREAM s (v INT) WITH (KAFKA_TOPIC='{topic}', VALUE_FORMAT='JSON', PARTITIONS=1);
            CREATE TABLE t (id INT PRIMARY KEY, v INT) WITH (KAFKA_TOPIC='{topic}', VALUE_FORMAT='JSON');
            CREATE STREAM copy WITH (KAFKA_TOPIC='{topic}-copy') AS SELECT v FROM s;""")
        idle = cpu_seconds(server)
        for _ in range(COPIES):
            threading.Thread(target=run, daemon=True).start()
        wait_for("computing statements", lambda: finished or cpu_seconds(server) > idle + COPIES)
        expect_true(server.http.get("/healthcheck", timeout=60).is_success, "the server is not healthy")
        produce(topic, [b'{"v": 1}'])
        expect(len(read(f"{topic}-copy", 1)), 1, "the persistent query's results")
        yield server
        expect(finished, [], "the expensive statements that have ended")


def stat(pid: int) -> list[str]:
    """Returns the fields after a process's name, or those of a zombie if it is gone."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()
    except (FileNotFoundError, ProcessLookupError):
        return ["Z", *["0"] * 12]


def cpu_seconds(server: Server) -> float:
    ticks = (int(field) for pid in [server.process.pid, *server.children()] for field in stat(pid)[11:13])
    return sum(ticks) / os.sysconf("SC_CLK_TCK")


@contextmanager
def computing(server: Server, sql: str, path: str = "/query-stream") -> Iterator[int]:
    """Yields the process of a query. Its client reads nothing, and disconnects after the block."""
    with closing(HTTPConnection("127.0.0.1", server.port)) as connection:
        connection.request("POST", path, json.dumps({"sql": sql}))
        (child,) = wait_for("a query's process", server.children)
        wait_for("a computing query", lambda: int(stat(child)[11]) > os.sysconf("SC_CLK_TCK"))
        yield child


def expect_cause(error: dict, cause: str) -> None:
    expect_true(cause in error["message"], f"the error is {error['message']}")


def ad_hoc_queries() -> None:
    """health checks and other queries continue beside ad-hoc queries that do not yield"""
    distance = "levenshtein(repeat(CAST(value AS VARCHAR), 2000), repeat('ab', 2000))"
    with busy_server(f"SELECT SUM({distance}) FROM range(100000) GROUP BY value % 2;") as server:
        expect(server.rows("SELECT COUNT(*) FROM s;"), [[1]], "another ad-hoc query")


def planning() -> None:
    """health checks and persistent queries continue while statements evaluate their constants"""
    keys = ",".join(f"ARRAY_LENGTH(GENERATE_SERIES({n}, 1000000))" for n in range(9000))
    with busy_server(f"SELECT * FROM t WHERE id IN ({keys});"):
        pass


def cancellation() -> None:
    """a disconnect stops an ad-hoc query, even inside a function or the planner, and frees its place"""
    join = """SELECT COUNT(*) FROM range(30000) a JOIN range(9000000000000) b
        ON a.value % 2 = b.value % 2 AND a.value + b.value < 0;"""
    constant = "EXPLAIN SELECT levenshtein(repeat('a', 900000), repeat('b', 900000)) FROM range(1);"
    with Server(service_settings({"ottla.sql.adhoc.max.queries": "1"})) as server:
        for sql, path in [(join, "/query-stream"), (SLOW, "/query-stream"), (SLOW, "/query"), (constant, "/ksql")]:
            with computing(server, sql, path):
                expect_cause(server.error(SHORT), "limit of 1 ad-hoc")
            wait_for("a free place", lambda: server.post("/query-stream", SHORT).is_success)
            expect((server.children(), server.queries()), ([], []), f"what remains of {sql}")
        # A query's place is free when its response ends.
        for _ in range(50):
            expect(server.rows(SHORT), [[3]], "the next query")


def termination() -> None:
    """SHOW QUERIES lists ad-hoc queries, and TERMINATE ends them with an error"""
    with ThreadPoolExecutor(4) as pool, Server(service_settings()) as server:
        for sql in (RECURSIVE, SLOW):
            errors = [pool.submit(server.error, sql) for _ in range(4)]
            wait_for("four processes", lambda: len(server.children()) == 4)
            expect_cause(server.error(SHORT), "limit of 4 ad-hoc")
            listed = server.execute("SHOW QUERIES;")[0]["queries"]
            expect([(it["kind"], it["queryString"]) for it in listed], [("AD_HOC", sql)] * 4, "the listing")
            shell = [os.environ["OTTLA_BIN"], "sql", "--url", server.url, "-e", "SHOW QUERIES;"]
            expect(subprocess.check_output(shell, text=True).count("AD_HOC"), 4, "the shell's rows")
            expect_cause(server.error(f"PAUSE {listed[0]['id']};", "/ksql"), "use TERMINATE")

            server.execute(f"TERMINATE {listed[0]['id']};")
            expect([it["id"] for it in server.queries()], [it["id"] for it in listed[1:]], "the other queries")
            expect(server.rows(SHORT), [[3]], "a query in the free place")
            (status,) = server.execute("TERMINATE ALL;")
            expect(status["commandStatus"]["message"], "3 ad-hoc queries terminated.", "the status")
            expect((server.children(), server.queries()), ([], []), "what remains")
            for error in errors:
                expect_cause(error.result(), "was terminated")


def deadline() -> None:
    """an ad-hoc query fails at the deadline of its server or its request, even if its client does not read"""
    with Server(service_settings({TIMEOUT: "2000"})) as server:
        expect_cause(server.error(RECURSIVE), "deadline of 2000 ms")
        expect_cause(server.post("/query-stream", SLOW, {TIMEOUT: 300}).json(), "deadline of 300 ms")
        expect_cause(server.error(f"SET '{TIMEOUT}' = '200'; {SLOW}"), "deadline of 200 ms")
        # Its type has 500 to the power of 5 members, which take little memory but keep the planner busy.
        nested, members = "range(1) t(s)", ", ".join(["s"] * 500)
        for _ in range(5):
            nested = f"(SELECT STRUCT({members}) s FROM {nested})"
        expect_cause(server.error(f"SELECT 1 FROM {nested};"), "deadline of 2000 ms")
        expect_cause(server.post("/query-stream", SHORT, {TIMEOUT: 0}).json(), "can only lower it")
        with closing(HTTPConnection("127.0.0.1", server.port)) as connection:
            connection.request("POST", "/query-stream", json.dumps({"sql": "SELECT * FROM range(9000000000000);"}))
            response = connection.getresponse()
            wait_for("the query's end", lambda: not server.children())
            expect_cause(json.loads(response.read().splitlines()[-1]), "deadline of 2000 ms")


def memory_cap() -> None:
    """under a cap on the server's memory, runaway queries fail and a persistent query continues"""
    topic = create_topic(unique("wide"))
    produce(topic, (json.dumps({"s": f"{n:096}"}).encode() for n in range(10_000)))
    table = f"`{topic}`"
    window = "COUNT(DISTINCT a.s || b.s) OVER (ROWS UNBOUNDED PRECEDING)"
    server = Server(service_settings({"ottla.sql.threads": "2"}))
    # Two threads keep the server's own size independent of the machine.
    server.wrapper, server.variables = ["prlimit", f"--data={5 << 28}"], {"TOKIO_WORKER_THREADS": "2"}
    with server, ThreadPoolExecutor(2) as pool:
        server.execute(f"""
            CREATE STREAM s (v INT) WITH (KAFKA_TOPIC='{topic}-in', VALUE_FORMAT='JSON', PARTITIONS=1);
            CREATE STREAM copy WITH (KAFKA_TOPIC='{topic}-copy') AS SELECT v FROM s;""")
        causes = {
            f"SELECT MAX(r) FROM (SELECT {window} r FROM {table} a, {table} b);": "exceeds its memory limit",
            f"SELECT a.s || b.s x FROM {table} a, {table} b ORDER BY x;": "exceeds its memory limit",
            "SELECT repeat('x', 2000000000) FROM range(1);": "exceeds its memory limit",
            f"SELECT array_repeat(STRUCT(value AS {'n' * 40_000}), 7500) FROM range(1);": "a row of the result needs",
        }
        for error, cause in zip(pool.map(server.error, causes), causes.values(), strict=True):
            expect_cause(error, cause)
        expect(server.rows("SELECT repeat('x', 30000000) FROM range(1);") == [["x" * 30_000_000]], True, "a large row")
        produce(f"{topic}-in", [b'{"v": 1}'])
        expect(len(read(f"{topic}-copy", 1)), 1, "the persistent query's results")
        expect([it["state"] for it in server.queries()], ["RUNNING"], "the queries")
        expect(server.children(), [], "the server's children")
        server.stop()


def processes() -> None:
    """a query's process has no secret, survives an upgrade of the binary, and ends with its server"""
    server = Server(service_settings())
    server.variables = {"OTTLA_SQL_SECRET_KEY": unique("secret") * 3}
    server.binary = shutil.copy(server.binary, WORK / unique("binary"))
    with server:
        Path(server.binary).unlink()
        Path(server.binary).write_text("another version")
        expect(server.rows(SHORT), [[3]], "the rows after the upgrade")
        with computing(server, SLOW) as child:
            expect(Path(f"/proc/{child}/cmdline").read_text(), "ottla-sql-adhoc\0", "the arguments")
            # Only root may read it.
            with suppress(PermissionError):
                expect_true("SECRET" not in Path(f"/proc/{child}/environ").read_text(), "it has the server's variables")
            server.kill()
            wait_for("the end of the query's process", lambda: stat(child)[0] == "Z")
    with Server(service_settings()) as server, computing(server, SLOW) as child:
        server.stop()
        wait_for("the end of the query's process", lambda: stat(child)[0] == "Z")


if __name__ == "__main__":
    checks = [ad_hoc_queries, planning, cancellation, termination, deadline, memory_cap, processes]
    sys.exit(run_suite(checks, label="sql"))
