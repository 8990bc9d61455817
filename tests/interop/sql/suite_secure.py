"""ottla-sql against a node with TLS, SCRAM and ACLs. The server has only the documented rights."""

import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

from checks import BOOTSTRAP, expect, expect_true, unique
from connectors import create_file_source
from server import Server, service_settings
from support import WORK, jaas_variables, jks_trust_store, run_suite, wait_for
from workers import Worker, group_settings

NODE = WORK / "ottla"
SERVICE = "secure_"
PASSWORD = unique("password")
ALICE, BOB = ("alice", PASSWORD), ("bob", PASSWORD)


def ottla(command: str, stdin: str = "") -> None:
    connection = ["--bootstrap-server", BOOTSTRAP, "--command-config", str(NODE / "client.properties")]
    arguments = [os.environ["OTTLA_BIN"], *command.split(), *connection]
    done = subprocess.run(arguments, input=stdin, capture_output=True, text=True, check=False)
    expect(done.returncode, 0, f"the exit status of ottla {command} ({done.stderr})")


def allow(user: str, operation: str, resources: str) -> None:
    ottla(f"acl add {user} --operation {operation} {resources}")


for name in ("sql", "alice", "bob"):
    ottla(f"user create {name}", PASSWORD)

allow("sql", "describe", "--cluster")
allow("sql", "create-tokens", "--user-principal User:alice --user-principal User:bob")
for prefix in (f"_ottla-sql-{SERVICE}", f"_confluent-ksql-{SERVICE}"):
    allow("sql", "all", f"--topic {prefix} --group {prefix} --transactional-id {prefix} --prefixed")
for right in ("create", "write"):
    allow("sql", right, f"--topic {SERVICE}ksql_processing_log")
for name in ("alice", "bob"):
    allow(name, "all", f"--topic {name}. --prefixed")
    allow("sql", "read,write,describe-configs", f"--topic {name}. --prefixed")
    allow(name, "all", f"--subject {name}. --prefixed")
    allow("sql", "read,write,delete,describe-configs", f"--subject {name}. --prefixed")
ottla("acl add bob --deny --operation write,delete --subject bob.locked-value")

SETTINGS = {
    "ksql.service.id": SERVICE,
    "security.protocol": "SASL_SSL",
    "ssl.truststore.type": "PEM",
    "ssl.truststore.location": str(NODE / "tls/ca.crt"),
    "sasl.mechanism": "SCRAM-SHA-256",
    "sasl.username": "sql",
    "sasl.password": PASSWORD,
    "ksql.schema.registry.url": os.environ["REGISTRY_URLS"],
    "ksql.schema.registry.basic.auth.user.info": f"sql:{PASSWORD}",
    "ksql.schema.registry.ssl.truststore.location": str(NODE / "tls/ca.crt"),
    "ottla.sql.secret.key": unique("key") * 3,
    "ottla.sql.authorization.interval.ms": "500",
}
SERVER = Server(service_settings(SETTINGS), ALICE)


def logins() -> None:
    """a request needs a valid login"""
    for what, headers in [("without a login", {}), ("with a wrong password", SERVER.headers(("alice", "wrong")))]:
        response = SERVER.http.post("/ksql", json={"ksql": "SHOW STREAMS;"}, headers=headers)
        expect(response.status_code, 401, what)


def own_topics() -> None:
    """a user runs every kind of query on their own topics"""
    SERVER.execute(
        "CREATE STREAM pay (name STRING, amount INT) WITH (KAFKA_TOPIC='alice.pay', VALUE_FORMAT='JSON', PARTITIONS=2);"
        "CREATE TABLE totals WITH (KAFKA_TOPIC='alice.totals') AS SELECT name, SUM(amount) AS n FROM pay GROUP BY name;"
        "INSERT INTO pay VALUES ('a', 5);"
    )
    wait_for("the total", lambda: SERVER.rows("SELECT * FROM totals;") == [["a", 5]])
    expect(SERVER.rows("SELECT amount FROM pay EMIT CHANGES LIMIT 1;"), [[5]], "pushed rows")
    expect(SERVER.rows('SELECT SUM(amount) FROM "alice.pay";'), [[5]], "ad-hoc rows")


def other_users() -> None:
    """another user can neither read, write, list nor stop them"""
    (query,) = SERVER.queries()
    SERVER.execute(
        "CREATE STREAM own (name STRING, amount INT) WITH (KAFKA_TOPIC='bob.own', VALUE_FORMAT='JSON', PARTITIONS=2);",
        login=BOB,
    )
    for sql in [
        "SELECT * FROM pay EMIT CHANGES;",
        "SELECT * FROM pay;",
        "SELECT * FROM totals WHERE name = 'a';",
        "SELECT COUNT(*) FROM totals;",
        'SELECT * FROM "alice.pay" ORDER BY 1;',
        f'SELECT COUNT(*) FROM "_ottla-sql-{SERVICE}-commands";',
        "PRINT 'alice.pay' FROM BEGINNING;",
    ]:
        SERVER.error(sql, login=BOB)
    for sql in [
        "INSERT INTO pay VALUES ('b', 1);",
        "INSERT INTO pay SELECT * FROM own;",
        "CREATE STREAM stolen WITH (KAFKA_TOPIC='bob.stolen') AS SELECT * FROM pay;",
        "CREATE STREAM forged WITH (KAFKA_TOPIC='alice.forged') AS SELECT * FROM own;",
        "CREATE STREAM alias (amount INT) WITH (KAFKA_TOPIC='alice.pay', VALUE_FORMAT='JSON');",
        f"TERMINATE {query['id']};",
        "DROP TABLE totals;",
    ]:
        expect(SERVER.error(sql, "/ksql", BOB)["error_code"], 40301, f"the error of {sql}")
    listings = str(SERVER.execute("SHOW STREAMS; SHOW TABLES; SHOW TOPICS; SHOW QUERIES; SHOW PROPERTIES;", login=BOB))
    expect_true("alice" not in listings and PASSWORD not in listings, f"the listings are {listings}")


def ad_hoc_queries() -> None:
    """only its user sees and terminates an ad-hoc query"""
    endless = "WITH RECURSIVE r AS (SELECT 1 n UNION ALL SELECT n + 1 FROM r) SELECT COUNT(*) FROM r;"

    def listed(login: tuple[str, str]) -> list[str]:
        return [query["id"] for query in SERVER.queries(login) if query["kind"] == "AD_HOC"]

    with ThreadPoolExecutor() as pool:
        error = pool.submit(SERVER.error, endless)
        (query,) = wait_for("a listed query", lambda: listed(ALICE))
        try:
            expect(listed(BOB), [], "the queries that Bob sees")
            SERVER.error(f"EXPLAIN {query};", "/ksql", BOB)
            expect(SERVER.error(f"TERMINATE {query};", "/ksql", BOB)["error_code"], 40301, "Bob's error")
            SERVER.execute("TERMINATE ALL;", login=BOB)
            expect(listed(ALICE), [query], "Alice's queries")
        finally:
            SERVER.execute(f"TERMINATE {query};")
        expect_true("was terminated" in error.result()["message"], f"the error is {error.result()}")


def subjects() -> None:
    """a right on a topic gives none on its subjects"""
    SERVER.execute(
        "CREATE TABLE staff (name STRING PRIMARY KEY, salary INT)"
        " WITH (KAFKA_TOPIC='alice.staff', VALUE_FORMAT='AVRO', PARTITIONS=1);"
        "CREATE STREAM raises WITH (KAFKA_TOPIC='alice.staff', VALUE_FORMAT='AVRO');"
        "INSERT INTO staff VALUES ('a', 5);"
    )
    expect(SERVER.rows("SELECT * FROM staff;"), [["a", 5]], "the rows of Alice's copy")
    allow("bob", "read,write", "--topic alice.staff")
    queries = [
        "SELECT salary FROM staff;",
        "SELECT salary FROM raises;",
        "SELECT salary FROM raises EMIT CHANGES LIMIT 1;",
        "SELECT SUM(salary) FROM raises;",
    ]
    # The registry is new, so the schema has ID 1.
    by_id = "CREATE STREAM by_id WITH (KAFKA_TOPIC='bob.by_id', VALUE_FORMAT='AVRO', VALUE_SCHEMA_ID=1, PARTITIONS=1);"
    statements = [
        by_id,
        "CREATE STREAM inferred WITH (KAFKA_TOPIC='alice.staff', VALUE_FORMAT='AVRO');",
        "INSERT INTO staff VALUES ('a', 5);",
    ]

    def expect_denied(sql: str, path: str, right: str) -> None:
        message = SERVER.error(sql, path, BOB)["message"]
        expect_true(f"User:bob needs {right} on" in message and "subject" in message, f"{sql} failed with {message}")

    def shows_schema() -> bool:
        printed = SERVER.post("/query-stream", "PRINT 'alice.staff' FROM BEGINNING LIMIT 1;", login=BOB).text
        expect_true("key: a" in printed, f"PRINT returned {printed}")
        return "SALARY" in printed

    for sql in queries:
        expect_denied(sql, "/query-stream", "READ")
    for sql in statements:
        expect_denied(sql, "/ksql", "READ")
    expect(shows_schema(), False, "whether PRINT uses the schema")
    SERVER.error('SELECT salary FROM "alice.staff";', login=BOB)
    # An Avro sink would register the same schema in Bob's subject, which gives the right to its ID.
    SERVER.execute(
        "CREATE STREAM copied WITH (KAFKA_TOPIC='bob.copied', VALUE_FORMAT='JSON') AS SELECT * FROM raises;", login=BOB
    )
    wait_for("the query fails", lambda: "needs READ on a subject" in str(SERVER.queries(BOB)))

    locked = "CREATE STREAM locked WITH (KAFKA_TOPIC='bob.locked', VALUE_FORMAT='AVRO') AS SELECT * FROM own;"
    expect_denied(locked, "/ksql", "WRITE")
    topics = str(SERVER.execute("SHOW TOPICS;", login=BOB))
    expect_true("bob.by_id" not in topics and "bob.locked" not in topics, f"failed statements have left {topics}")
    SERVER.execute(
        "CREATE STREAM locked (n INT) WITH (KAFKA_TOPIC='bob.locked', VALUE_FORMAT='AVRO', PARTITIONS=1);", login=BOB
    )
    expect_denied("INSERT INTO locked VALUES (1);", "/ksql", "WRITE")
    expect_denied("DROP STREAM locked DELETE TOPIC;", "/ksql", "DELETE")

    allow("bob", "read", "--subject alice.staff-value")
    for sql in [*queries, 'SELECT salary FROM "alice.staff";', "SELECT salary FROM copied EMIT CHANGES LIMIT 1;"]:
        expect(SERVER.rows(sql, BOB), [[5]], f"the rows of {sql}")
    expect(shows_schema(), True, "whether PRINT uses the schema")
    SERVER.execute("".join(statements) + "DROP STREAM copied DELETE TOPIC;", login=BOB)


def foreign_schema() -> None:
    """a record with the schema ID of another user's subject stops no query"""
    columns = "(id STRING PRIMARY KEY, {} INT) WITH (KAFKA_TOPIC='{}', VALUE_FORMAT='AVRO', PARTITIONS=1)"
    SERVER.execute(
        f"CREATE TABLE stock {columns.format('n', 'alice.stock')}; INSERT INTO stock VALUES ('a', 1);"
        f"CREATE TABLE secret {columns.format('hidden', 'alice.secret')}; INSERT INTO secret VALUES ('b', 2);"
        "CREATE STREAM secret_bytes (id STRING KEY, v BYTES) WITH (KAFKA_TOPIC='alice.secret', VALUE_FORMAT='KAFKA');"
        "CREATE STREAM stock_bytes (id STRING KEY, v BYTES) WITH (KAFKA_TOPIC='alice.stock', VALUE_FORMAT='KAFKA');"
    )
    ((value,),) = SERVER.rows("SELECT v FROM secret_bytes;")
    SERVER.execute(f"INSERT INTO stock_bytes VALUES ('b', TO_BYTES('{value}', 'base64')); INSERT INTO stock VALUES ('c', 3);")
    allow("bob", "read", "--topic alice.stock --subject alice.stock-value")
    expect(sorted(SERVER.rows("SELECT * FROM stock;")), [["a", 1], ["b", None], ["c", 3]], "Alice's rows")
    for sql in ("SELECT * FROM stock;", "SELECT * FROM stock EMIT CHANGES LIMIT 2;"):
        expect(sorted(SERVER.rows(sql, BOB)), [["a", 1], ["c", 3]], f"Bob's rows of {sql}")


def revocation() -> None:
    """a persistent query stops while its creator lacks a right, and then continues exactly"""
    deny = "alice --deny --operation read --topic alice.pay"
    ottla(f"acl add {deny}")
    wait_for("the query fails", lambda: SERVER.queries()[0]["state"] == "ERROR")
    SERVER.execute("INSERT INTO pay VALUES ('a', 2);")
    expect(SERVER.rows("SELECT * FROM totals;"), [["a", 5]], "the total while the query is stopped")
    ottla(f"acl remove {deny}")
    wait_for("the new total", lambda: SERVER.rows("SELECT * FROM totals;") == [["a", 7]])
    SERVER.stop()
    expect_true(PASSWORD not in SERVER.log.read_text(), "the log has a password")


def java_files() -> None:
    """a server logs in with a JAAS file and trusts JKS stores"""
    settings = {key: value for key, value in SETTINGS.items() if key not in ("sasl.username", "sasl.password")}
    for prefix in ("", "ksql.schema.registry."):
        settings |= jks_trust_store(NODE / "tls/ca.crt", prefix)
    server = Server(service_settings(settings), ALICE)
    server.variables = jaas_variables("sql", PASSWORD)
    with server:
        server.execute(
            "CREATE STREAM java (n INT) WITH (KAFKA_TOPIC='alice.java', VALUE_FORMAT='AVRO', PARTITIONS=1);"
            "INSERT INTO java VALUES (1);"
        )
        expect(server.rows("SELECT * FROM java;"), [[1]], "the rows")
    expect_true(PASSWORD not in server.log.read_text(), "the log has a password")


def connectors() -> None:
    """a connector statement calls the worker as its user, whose rights the connector then has"""
    client = dict(line.split("=", 1) for line in (NODE / "client.properties").read_text().splitlines() if "=" in line)
    settings = group_settings({key: client[key] for key in client if key.startswith(("sasl.", "ssl.", "security."))})
    settings["ottla.connect.secret.key"] = unique("key") * 3
    ottla("user create carol", PASSWORD)
    allow("sql", "create-tokens", "--user-principal User:carol")
    allow("carol", "alter", "--cluster")
    allow("carol", "read,write", "--topic carol.lines")
    allow("carol", "write", f"--topic {settings['offset.storage.topic']}")
    allow("carol", "write", f"--transactional-id {settings['group.id']}- --prefixed")
    for topic in ("carol.lines", "alice.lines"):
        ottla(f"topic create {topic}")
    # The worker is a superuser, and the SQL server may write to Alice's topics.
    with (
        Worker(settings, ("admin", (NODE / "admin.password").read_text().strip())) as worker,
        Server(service_settings(SETTINGS | {"ksql.connect.url": f"http://{worker.id}"}), ("carol", PASSWORD)) as server,
    ):

        def trace(name: str) -> str:
            return server.execute(f"DESCRIBE CONNECTOR `{name}`;")[0]["status"]["tasks"][0]["trace"]

        server.execute(create_file_source("carol.lines") + create_file_source("alice.lines"))
        server.execute("CREATE STREAM lines (line STRING) WITH (KAFKA_TOPIC='carol.lines', VALUE_FORMAT='KAFKA');")
        expect(server.rows("SELECT * FROM lines EMIT CHANGES LIMIT 1;"), [["one"]], "the records in Carol's topic")
        worker.await_state("alice.lines", "FAILED")
        expect_true("authoriz" in trace("alice.lines").lower(), f"the trace is {trace('alice.lines')}")

        for sql in [create_file_source("bob.lines"), "SHOW CONNECTORS;", "DROP CONNECTOR `carol.lines`;"]:
            expect(server.error(sql, "/ksql", BOB)["error_code"], 40301, f"Bob's error of {sql}")
        expect(sorted(worker.ok("GET", "/connectors")), ["alice.lines", "carol.lines"], "the worker's connectors")

        allow("carol", "describe", "--cluster")
        ottla("acl remove carol --operation alter --cluster")
        worker.await_state("carol.lines", "FAILED")
        expect_true("carol" in trace("carol.lines").replace("carol.lines", ""), "the trace does not name the owner")
    expect_true(PASSWORD not in server.log.read_text() + worker.log.read_text(), "a log has a password")


if __name__ == "__main__":
    with SERVER:
        checks = [logins, own_topics, other_users, ad_hoc_queries, subjects, foreign_schema, revocation]
        checks += [java_files, connectors]
        sys.exit(run_suite(checks, label="sql"))
