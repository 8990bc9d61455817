"""Measures Kafka Streams and ottla-sql on the same topics. scripts/compare-sql runs it."""

import http.client
import json
import os
import random
import subprocess
import sys
import time
from collections.abc import Iterable
from pathlib import Path

from checks import BOOTSTRAP, Failed, expect, unique
from confluent_kafka import Consumer, Producer, TopicPartition
from server import Server, service_settings
from support import WORK, spawn, wait_for
from topics import CLIENT, create_topic

PARTITIONS, KEYS = 2, 10_000
SOURCES = """
CREATE STREAM events (who STRING KEY, id BIGINT, amount INT, page STRING, note STRING)
  WITH (KAFKA_TOPIC='{}', VALUE_FORMAT='JSON');
CREATE TABLE users (who STRING PRIMARY KEY, region STRING) WITH (KAFKA_TOPIC='users', VALUE_FORMAT='JSON');
"""
QUERIES = {
    "filter": "CREATE STREAM result WITH (KAFKA_TOPIC='{}') AS SELECT * FROM events WHERE amount >= 500;",
    "aggregate": """CREATE TABLE result WITH (KAFKA_TOPIC='{}') AS SELECT who, COUNT(*) AS events, SUM(amount) AS total
        FROM events WINDOW TUMBLING (SIZE 1 MINUTE, GRACE PERIOD 1 MINUTE) GROUP BY who;""",
    "join": """CREATE STREAM result WITH (KAFKA_TOPIC='{}') AS
        SELECT e.who, id, amount, region FROM events e JOIN users u ON e.who = u.who;""",
}
STREAMS_SETTINGS = {
    "bootstrap.servers": BOOTSTRAP,
    "processing.guarantee": "exactly_once_v2",
    "commit.interval.ms": 100,
    "statestore.cache.max.bytes": 10_000_000,
    "replication.factor": 1,
    "producer.batch.size": 262_144,
    "state.dir": WORK / "streams",
}
START_MS = int(time.time() * 1000) - 86_400_000


def load(topic: str, records: Iterable[tuple[str, dict, int]]) -> None:
    producer = Producer(CLIENT | {"partitioner": "murmur2_random", "linger.ms": 50})
    create_topic(topic, PARTITIONS)
    for index, (key, value, timestamp) in enumerate(records):
        producer.produce(topic, json.dumps(value), key, timestamp=timestamp)
        if index % 50_000 == 0:
            producer.flush()
    expect(producer.flush(120), 0, "unsent records")


def load_events(topic: str, count: int, keys: int) -> None:
    """The event time advances by 1 ms per record."""
    draw = random.Random(1).randrange
    values = ({"id": n, "amount": draw(1000), "page": f"/item/{n % 977}", "note": "x" * 40} for n in range(count))
    load(topic, ((f"user-{draw(keys)}", value, START_MS + 1 + value["id"]) for value in values))


def measure(process: subprocess.Popen[bytes], group: str, topic: str, count: int) -> dict[str, float]:
    """Follows a group's committed offsets. The rates leave out the first fifth, in which a JVM warms up."""
    consumer = Consumer(CLIENT | {"group.id": group, "isolation.level": "read_uncommitted"})
    partitions, deadline = [TopicPartition(topic, one) for one in range(PARTITIONS)], time.monotonic() + 900

    def reach(wanted: int) -> tuple[int, float, float]:
        while (done := sum(max(one.offset, 0) for one in consumer.committed(partitions, 60))) < wanted:
            if time.monotonic() > deadline or process.poll() is not None:
                raise Failed(f"{group} has processed {done} of {count} records")
            time.sleep(0.05)
        stat = Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split()
        return done, time.monotonic(), (int(stat[11]) + int(stat[12])) / os.sysconf("SC_CLK_TCK")

    records, seconds, cpu = (end - start for start, end in zip(reach(count // 5), reach(count), strict=True))
    status = Path(f"/proc/{process.pid}/status").read_text()
    peak = int(status.partition("VmHWM:")[2].split()[0]) / 1024
    consumer.close()
    return {"records/s": records / seconds, "CPU µs per record": cpu * 1e6 / records, "peak RSS, MiB": peak}


def run_streams(topology: str, topic: str, count: int) -> dict[str, float]:
    name = create_topic(unique("streams"), PARTITIONS)
    settings = [f"{key}={value}" for key, value in (STREAMS_SETTINGS | {"application.id": name}).items()]
    path = f"{os.environ['OTTLA_STREAMS_LIB']}/*:{WORK}"
    process = spawn(["java", "-cp", path, "StreamsBenchmark", topology, topic, name, *settings], WORK / "streams.log")
    try:
        return measure(process, name, topic, count)
    finally:
        process.kill()
        process.wait()


def run_ottla(topology: str, topic: str, count: int) -> dict[str, float]:
    with Server(service_settings()) as server:
        server.execute(SOURCES.format(topic) + QUERIES[topology].format(unique("result")))
        return measure(server.process, server.queries()[0]["group"], topic, count)


def interactive() -> None:
    header, *lines = Path(os.environ["FLIGHTS"]).read_text().splitlines()

    def flight(line: str) -> dict:
        cells = (None if one == "NA" else int(one) if one.lstrip("-").isdigit() else one for one in line.split(","))
        return dict(zip(header.split(","), cells, strict=True))

    load("flights", ((str(n), flight(line), START_MS) for n, line in enumerate(lines)))
    with Server(service_settings()) as server:
        times = []
        for _ in range(5):
            started = time.monotonic()
            rows = server.rows("SELECT carrier, COUNT(*), AVG(arr_delay) FROM flights GROUP BY carrier;")
            times.append(f"{(time.monotonic() - started) * 1000:.0f}")
            expect(sum(row[1] for row in rows), len(lines), "flights")
        print(f"GROUP BY over {len(lines):,} flights in JSON, five runs: {', '.join(times)} ms")

        server.execute(SOURCES.format("events"))
        wait_for("the table", lambda: server.rows("SELECT * FROM users WHERE who = 'user-1';"))
        connection, latencies = http.client.HTTPConnection("127.0.0.1", server.port), []
        for n in range(5000):
            body = json.dumps({"sql": f"SELECT * FROM users WHERE who = 'user-{n * 7 % KEYS}';"}).encode()
            started = time.monotonic()
            connection.request("POST", "/query-stream", body)
            response = connection.getresponse().read()
            latencies.append((time.monotonic() - started) * 1000)
            expect(response.count(b"region-"), 1, "rows")
        latencies.sort()
        print(f"Pull query by key: p50 {latencies[2500]:.2f} ms, p99 {latencies[4950]:.2f} ms")


def main() -> None:
    count = int(sys.argv[1])
    load("users", ((f"user-{n}", {"region": f"region-{n % 20}"}, START_MS) for n in range(KEYS)))
    load_events("events", count, KEYS)
    print("| Measure | Kafka Streams | ottla-sql | Ratio |\n|---|---:|---:|---:|")
    for topology in QUERIES:
        theirs, ours = run_streams(topology, "events", count), run_ottla(topology, "events", count)
        for name, value in ours.items():
            print(f"| {topology}, {name} | {theirs[name]:,.1f} | {value:,.1f} | {value / theirs[name]:.2f} |", flush=True)
    QUERIES["table"] = "CREATE TABLE result WITH (KAFKA_TOPIC='{}') AS SELECT who, SUM(amount) FROM events GROUP BY who;"
    for keys in (count // 20, count // 2):
        load_events(f"events-{keys}", count, keys)
        peak = run_ottla("table", f"events-{keys}", count)["peak RSS, MiB"]
        print(f"An aggregation without windows, of {keys:,} keys: peak RSS {peak:.0f} MiB", flush=True)
    interactive()


if __name__ == "__main__":
    main()
