"""Persistent queries on two servers, while the servers and the nodes are killed in turn.

The first check injects the faults. The others examine its outcome, so a filter must not exclude it.
"""

import json
import os
import shutil
import signal
import sys
import threading
import time
from collections import Counter
from contextlib import ExitStack

from checks import expect
from confluent_kafka import Producer
from nodes import Nodes
from server import Server, service_settings
from support import expect_same, run_suite, wait_for
from topics import CLIENT, parse, read, scan

ROUNDS = int(os.environ.get("FAULT_ROUNDS", "1"))
SHOPS, WINDOW_MS = 7, 5000
STREAM = "(id STRING KEY, n INT, shop STRING) WITH (KAFKA_TOPIC='{}', VALUE_FORMAT='JSON', PARTITIONS=4)"
STATEMENTS = f"""
CREATE STREAM orders {STREAM.format("orders")};
CREATE STREAM payments {STREAM.format("payments")};
CREATE TABLE totals AS SELECT shop, COUNT(*) AS orders, SUM(n) AS total FROM orders GROUP BY shop;
CREATE STREAM paid AS SELECT o.id, o.n AS ordered, p.n AS paid
  FROM orders o JOIN payments p WITHIN 1 HOUR GRACE PERIOD 1 HOUR ON o.id = p.id;
"""
# Runs with the record cache.
WINDOWED = f"""CREATE TABLE windows AS SELECT shop, COUNT(*) AS orders
  FROM orders WINDOW TUMBLING (SIZE {WINDOW_MS} MILLISECONDS, GRACE PERIOD 1 HOUR) GROUP BY shop;"""


class Service:
    """Three nodes, two servers, and a producer that writes each order with its payment."""

    def __init__(self, stack: ExitStack) -> None:
        self.nodes = stack.enter_context(Nodes())
        settings = service_settings()
        self.servers = [stack.enter_context(Server(settings)) for _ in range(2)]
        self.servers[0].execute(STATEMENTS, {"cache.max.bytes.buffering": "0"})
        self.servers[1].execute(WINDOWED)
        self.timestamps: list[int] = []
        self.errors: list[object] = []
        self.done = threading.Event()

    def produce(self) -> None:
        producer = Producer(CLIENT | {"enable.idempotence": True, "partitioner": "murmur2_random"})
        while not self.done.wait(0.05):
            n, now = len(self.timestamps), int(time.time() * 1000)
            value = json.dumps({"n": n, "shop": f"shop-{n % SHOPS}"})
            for topic in ("orders", "payments"):
                producer.produce(topic, value, str(n), timestamp=now, on_delivery=self.delivered)
            self.timestamps.append(now)
            producer.poll(0)
        self.errors += ["unsent"] * producer.flush(120)

    def delivered(self, error: object, _: object) -> None:
        self.errors += [error] if error else []

    def await_progress(self) -> None:
        """Waits for the results of records that are not written yet."""
        count = len(self.timestamps) + 10
        for topic in ("TOTALS", "PAID"):
            wait_for(f"{count} results in {topic}", lambda name=topic: sum(1 for _ in scan(name)) >= count, 240)

    def faults_are_survived(self) -> None:
        """the queries continue after killed and frozen servers, lost state and killed nodes"""
        thread = threading.Thread(target=self.produce)
        thread.start()
        try:
            self.await_progress()
            for _ in range(ROUNDS):
                self.inject_faults()
        finally:
            self.done.set()
            thread.join()
        expect(self.errors, [], "the producer's errors")

    def inject_faults(self) -> None:
        first, second = self.servers
        for server in self.servers:
            server.kill()
            self.await_progress()
            if server is second:
                shutil.rmtree(server.state)
            server.start()
            self.await_progress()
        # It wakes up as a zombie, after the other server has taken over.
        first.process.send_signal(signal.SIGSTOP)
        self.await_progress()
        first.process.send_signal(signal.SIGCONT)
        for index in range(3):
            self.nodes.kill(index)
            self.await_progress()
            self.nodes.restart(index)
        for server in self.servers:
            server.kill()
        for server in self.servers:
            server.start()
        self.await_progress()

    def counts_are_exact(self) -> None:
        """an aggregation emits one update per record, and its totals are exact"""
        count = len(self.timestamps)
        records = read("TOTALS", count)
        for shop in range(SHOPS):
            updates = [parse(one.value()) for one in records if one.key() == f"shop-{shop}".encode()]
            numbers = range(shop, count, SHOPS)
            expect_same([one["ORDERS"] for one in updates], range(1, len(numbers) + 1), f"the counts of shop {shop}")
            expect(updates[-1]["TOTAL"], sum(numbers), f"the total of shop {shop}")
        print(f"     {count} orders", flush=True)

    def joins_are_exact(self) -> None:
        """a stream-stream join emits each pair once"""
        count = len(self.timestamps)
        pairs = sorted(tuple(parse(one.value()).values()) for one in read("PAID", count))
        expect_same(pairs, [(n, n) for n in range(count)], "joined pairs")

    def windows_are_exact(self) -> None:
        """both servers return the exact windows"""
        counts = Counter((f"shop-{n % SHOPS}", at - at % WINDOW_MS) for n, at in enumerate(self.timestamps))
        wanted = sorted([*key, count] for key, count in counts.items())
        for server in self.servers:

            def probe(server: Server = server) -> bool:
                expect_same(sorted(server.rows("SELECT shop, WINDOWSTART, orders FROM windows;")), wanted, "windows")
                return True

            wait_for("the exact windows", probe, 180)

    def servers_stop(self) -> None:
        """the lag reaches zero, and the servers stop on SIGTERM without a panic"""
        wait_for("no lag", lambda: [one["lag"] for one in self.servers[0].queries()] == [0, 0, 0], 180)
        for server in self.servers:
            server.stop()


def main() -> int:
    with ExitStack() as stack:
        service = Service(stack)
        results = [service.counts_are_exact, service.joins_are_exact, service.windows_are_exact]
        return run_suite([service.faults_are_survived, *results, service.servers_stop], label="sql")


if __name__ == "__main__":
    sys.exit(main())
