"""The SQL catalog, and queries with every kind of state.

The release processes the same records for two keys. The current build continues one key from the
local state, and then the other from the changelogs, in which only the release has written it.
"""

import re
import shutil

from checks import expect, expect_true
from fixture import (
    ADMIN,
    DATA,
    FACTS,
    PASSWORD,
    REGISTRY_URL,
    SECRET_KEY,
    WRITTEN_S,
    ottla,
)
from server import Server, service_settings
from support import wait_for

STATE = DATA / "sql-state"
KEYS = ["local", "changelog"]
START_MS = WRITTEN_S * 1000
SETTINGS = {
    "ksql.service.id": "fixture_",
    "ksql.output.topic.name.prefix": "sql.",
    "ksql.schema.registry.url": REGISTRY_URL,
    "ksql.schema.registry.basic.auth.user.info": f"admin:{PASSWORD}",
    "ksql.streams.session.timeout.ms": "45000",
    "ottla.sql.secret.key": SECRET_KEY,
}
# Each aggregate function, and its result for n = 1, 5 and 3. The release processes the first two.
AGGREGATES = {
    "COUNT(*)": 3,
    "COUNT_DISTINCT(n % 4)": 2,
    "SUM(n)": 9,
    "SUM(CAST(n AS DOUBLE))": 9,
    "SUM(CAST(n AS DECIMAL(4, 1)))": 9,
    "AVG(n % 4 * 3)": 5,
    "ROUND(STDDEV_SAMPLE(n))": 2,
    "ROUND(CORRELATION(n, 0 - n))": -1,
    "MIN(n)": 1,
    "MAX(n)": 5,
    "COLLECT_LIST(n)": [1, 5, 3],
    "COLLECT_SET(n % 4)": [1, 3],
    "HISTOGRAM(CAST(n % 4 AS STRING))": {"1": 2, "3": 1},
    "TOPK(n, 2)": [5, 3],
    "TOPKDISTINCT(n % 4, 3)": [3, 1],
    "EARLIEST_BY_OFFSET(n)": 1,
    "LATEST_BY_OFFSET(n, 2)": [5, 3],
}
DETAILS = """STRUCT(a := TRUE, b := CAST(7 AS BIGINT), c := CAST(1.5 AS DOUBLE), d := CAST(2.5 AS DECIMAL(4, 1)),
  e := TO_BYTES('x', 'utf8'), f := CAST('2020-02-29' AS DATE), g := CAST('12:30:00' AS TIME),
  h := CAST('2020-02-29T12:30:00' AS TIMESTAMP), i := ARRAY[1, 2], j := MAP('k' := 1))"""
WITH = "WITH (KAFKA_TOPIC='sql.{}', VALUE_FORMAT='{}', PARTITIONS=1)"
STATEMENTS = f"""
CREATE TYPE every_type AS STRUCT<a BOOLEAN, b BIGINT, c DOUBLE, d DECIMAL(4, 1), e BYTES, f DATE, g TIME,
  h TIMESTAMP, i ARRAY<INT>, j MAP<STRING, INT>>;
CREATE STREAM orders (k STRING KEY, n INT, shop STRING) {WITH.format("orders", "JSON")};
CREATE STREAM payments (k STRING KEY, amount INT) {WITH.format("payments", "PROTOBUF")};
CREATE STREAM copies (k STRING KEY, n INT) {WITH.format("copies", "JSON_SR")};
CREATE TABLE shops (k STRING PRIMARY KEY, city STRING, details every_type) {WITH.format("shops", "JSON")};
CREATE TABLE cities (k STRING PRIMARY KEY, people INT) {WITH.format("cities", "AVRO")};

CREATE TABLE totals AS SELECT k, {", ".join(AGGREGATES)} FROM orders GROUP BY k;
CREATE TABLE hopped AS SELECT shop AS k, SUM(n) AS n FROM orders
  WINDOW HOPPING (SIZE 2 MINUTES, ADVANCE BY 1 MINUTE) GROUP BY shop;
CREATE TABLE sessions AS SELECT k, SUM(n) AS n FROM orders WINDOW SESSION (1 MINUTE) GROUP BY k;
CREATE TABLE closed AS SELECT k, SUM(n) AS n FROM orders WINDOW TUMBLING (SIZE 1 MINUTE) GROUP BY k EMIT FINAL;
CREATE TABLE census AS SELECT k, COLLECT_LIST(people) AS people FROM cities GROUP BY k;
CREATE STREAM paid AS SELECT o.k AS k, n, amount FROM orders o
  LEFT JOIN payments p WITHIN 1 MINUTE GRACE PERIOD 1 MINUTE ON o.k = p.k;
CREATE STREAM enriched AS SELECT p.k AS k, amount, details FROM payments p JOIN shops s ON p.k = s.k;
CREATE TABLE by_key AS SELECT s.k AS k, city, people FROM shops s JOIN cities c ON s.k = c.k;
CREATE TABLE by_foreign_key AS SELECT s.k AS k, people FROM shops s JOIN cities c ON s.city = c.k;
INSERT INTO copies WITH (QUERY_ID='PAUSED_COPY') SELECT k, n FROM orders;

INSERT INTO copies WITH (QUERY_ID='TERMINATED_COPY') SELECT k, amount AS n FROM payments;
TERMINATE TERMINATED_COPY;
CREATE STREAM dropped (n INT) {WITH.format("dropped", "JSON")};
DROP STREAM dropped DELETE TOPIC;
CREATE TYPE dropped_type AS ARRAY<INT>;
DROP TYPE dropped_type;
"""


def new_server() -> Server:
    return Server(service_settings(ADMIN | SETTINGS), ("analyst", PASSWORD))


def insert_order(key: str, number: int, seconds: int) -> str:
    return f"INSERT INTO orders (ROWTIME, k, n, shop) VALUES ({START_MS + seconds * 1000}, '{key}', {number}, '{key}');"


def await_rows(server: Server, selection: str, key: str, wanted: list[list]) -> None:
    query = f"SELECT {selection} WHERE k = '{key}';"
    wait_for(query, lambda: expect(server.rows(query), wanted, "the rows") or True, 180)


def catalog(server: Server) -> list[str]:
    streams, tables, types = server.execute("SHOW STREAMS; SHOW TABLES; SHOW TYPES;")
    sources = [source["name"] for source in streams["streams"] + tables["tables"]]
    return sorted([*sources, *types["types"], *(query["id"] for query in server.queries())])


def has_committed_all_input() -> bool:
    names = [row["group"] for row in ottla("group list") if row["group"].startswith("_confluent-ksql-")]
    partitions = [one for group in ottla(f"group describe {' '.join(names)}") for one in group["partitions"]]
    return all((one["committed"] or 0) == one["end_offset"] for one in partitions if one["topic"].startswith("sql."))


def write() -> None:
    ottla("user create analyst", stdin=PASSWORD)
    ottla("acl add analyst --operation all --topic sql. --subject sql. --prefixed")
    with new_server() as server:
        server.execute(STATEMENTS)
        server.execute(insert_order("unpaid", 7, 0))
        for key in KEYS:
            server.execute(
                f"""INSERT INTO shops (ROWTIME, k, city, details) VALUES ({START_MS}, '{key}', '{key}', {DETAILS});
                INSERT INTO cities VALUES ('{key}', 10); {insert_order(key, 1, 1)} {insert_order(key, 5, 2)}"""
            )
            await_rows(server, "n FROM hopped", key, [[6], [6]])
            await_rows(server, "people FROM by_foreign_key", key, [[10]])
            await_rows(server, "people FROM census", key, [[[10]]])
        wait_for("the queries commit their input", has_committed_all_input)
        server.execute("PAUSE ALL; RESUME ALL; PAUSE PAUSED_COPY;")
        FACTS["catalog"] = catalog(server)
        FACTS["details"] = wait_for("a shop", lambda: server.rows("SELECT details FROM shops;"))[0][0]
        server.stop()
    shutil.move(server.state, STATE)
    # No query can then compute its state again from the input.
    ottla("topic delete-records sql.orders --all-records --execute")


def continue_key(server: Server, key: str) -> None:
    expect(catalog(server), FACTS["catalog"], "the catalog")
    server.execute(
        f"""{insert_order(key, 3, 3)} INSERT INTO cities VALUES ('{key}', 20);
        INSERT INTO payments (ROWTIME, k, amount) VALUES ({START_MS + 4000}, '{key}', 100);"""
    )
    for selection, rows in {
        "* FROM totals": [[key, *AGGREGATES.values()]],
        "n FROM hopped": [[9], [9]],
        "n, WINDOWEND - WINDOWSTART FROM sessions": [[9, 2000]],
        "people FROM census": [[[20]]],
        "n, amount FROM paid": [[1, 100], [5, 100], [3, 100]],
        "amount, details FROM enriched": [[100, FACTS["details"]]],
        "city, people FROM by_key": [[key, 20]],
        "people FROM by_foreign_key": [[20]],
    }.items():
        await_rows(server, selection, key, rows)


def restored_records(server: Server) -> float:
    metrics = server.http.get("/metrics", headers=server.headers(("admin", PASSWORD))).raise_for_status().text
    return sum(map(float, re.findall(r"^ottla_sql_records_restored_total.* (\S+)$", metrics, re.MULTILINE)))


def queries_resume_from_local_state() -> None:
    """SQL aggregates, windows and joins continue from their local state"""
    server = new_server()
    shutil.move(STATE, server.state)
    with server:
        continue_key(server, "local")
        expect(restored_records(server), 0, "the records restored from changelogs")
        server.stop()


def queries_resume_from_changelogs() -> None:
    """SQL queries continue from their changelogs, close old windows, and stay paused until resumed"""
    with new_server() as server:
        continue_key(server, "changelog")
        expect_true(restored_records(server) > 0, "no record was restored from a changelog")
        await_rows(server, "n FROM copies", "local", [[1], [5]])
        server.execute(f"RESUME PAUSED_COPY; {insert_order('later', 0, 600)}")
        await_rows(server, "n, amount FROM paid", "unpaid", [[7, None]])
        for key in KEYS:
            await_rows(server, "n FROM closed", key, [[9]])
            await_rows(server, "n FROM copies", key, [[1], [5], [3]])


CHECKS = [queries_resume_from_local_state, queries_resume_from_changelogs]
