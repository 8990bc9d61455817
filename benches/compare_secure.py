"""The loads of scripts/compare-secure, which starts the nodes. Prints medians of the rounds."""

import argparse
import os
import random
import statistics
import time
import uuid
from collections import defaultdict
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

from benchmark.usage import GIB, MIB, cpu_seconds
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import (
    AclBinding,
    AclOperation,
    AclPermissionType,
    AdminClient,
    NewTopic,
    ResourcePatternType,
    ResourceType,
)

VALUE = random.randbytes(1024)
PARTITIONS = 6
# Values of flush.messages: Ottla's default and Kafka's.
FLUSH, NO_FLUSH = 1, 2**63 - 1
TIMEOUT_S = 120


@dataclass
class Node:
    name: str
    pid: int
    connection: dict[str, Any]

    def login(self, user: str) -> dict[str, Any]:
        if user == os.environ["SUPERUSER"]:
            mechanism, password = "SCRAM-SHA-512", os.environ["SUPERUSER_PASSWORD"]
        else:
            mechanism, password = "PLAIN", os.environ["PASSWORD"]
        return self.connection | {"sasl.mechanism": mechanism, "sasl.username": user, "sasl.password": password}

    def admin(self) -> Any:
        return AdminClient(self.login(os.environ["SUPERUSER"]))


@dataclass
class Run:
    records: int
    mib_per_second: float
    cpu_seconds_per_gib: float


def measure(node: Node, load: Callable[[], int]) -> Run:
    """Runs a load that returns its number of records."""
    started, cpu = time.monotonic(), cpu_seconds(node.pid)
    records = load()
    size = records * len(VALUE)
    return Run(records, size / MIB / (time.monotonic() - started), (cpu_seconds(node.pid) - cpu) * GIB / size)


def complete(futures: dict[Any, Future[Any]]) -> None:
    for future in futures.values():
        future.result(TIMEOUT_S)


@contextmanager
def topic_on(node: Node, flush: int = NO_FLUSH) -> Iterator[str]:
    admin, name = node.admin(), f"app.orders.{uuid.uuid4().hex}"
    complete(admin.create_topics([NewTopic(name, PARTITIONS, 1, config={"flush.messages": str(flush)})]))
    yield name
    complete(admin.delete_topics([name]))
    # No run pays for the writes of the one before it.
    os.sync()


def consumer_of(node: Node, topic: str, user: str) -> Any:
    # librdkafka's default pause at a full queue, one second, would dominate the result.
    settings = {"group.id": topic, "enable.auto.commit": False, "fetch.queue.backoff.ms": 1}
    consumer = Consumer(node.login(user) | settings | ({"fetch.max.bytes": MIB} if user == "limited" else {}))
    consumer.list_topics(topic, TIMEOUT_S)
    return consumer


def produce(node: Node, topic: str, seconds: float, records: int = 2**62, batch_bytes: int = 1_000_000) -> Run:
    """Writes as fast as possible until either limit, and checks that the node has every record."""
    settings = {"enable.idempotence": True, "batch.size": batch_bytes, "queue.buffering.max.messages": 32_768}
    producer = Producer(node.login("app") | settings | {"delivery.report.only.error": True})
    # Waits for the connection and the producer id.
    producer.produce(topic, VALUE)
    producer.flush(TIMEOUT_S)

    def load() -> int:
        sent, end = 0, time.monotonic() + seconds
        while sent < records and time.monotonic() < end:
            try:
                for _ in range(100):
                    producer.produce(topic, VALUE)
                    sent += 1
            except BufferError:
                producer.poll(0.002)
        producer.flush(TIMEOUT_S)
        return sent

    run = measure(node, load)
    reader = consumer_of(node, topic, os.environ["SUPERUSER"])
    stored = sum(reader.get_watermark_offsets(TopicPartition(topic, one), TIMEOUT_S)[1] for one in range(PARTITIONS))
    reader.close()
    if stored != run.records + 1:
        raise RuntimeError(f"{node.name} stored {stored} of {run.records + 1} records")
    return run


def read_from_start(consumer: Any, topic: str) -> Iterator[int]:
    """Yields the number of records of each poll."""
    consumer.assign([TopicPartition(topic, partition, 0) for partition in range(PARTITIONS)])
    while True:
        records = consumer.consume(1000, 0.01)
        if records and records[-1].error():
            raise RuntimeError(f"cannot consume {topic}: {records[-1].error()}")
        yield len(records)


def consume(node: Node, topic: str, records: int) -> Run:
    consumer = consumer_of(node, topic, "app")

    def load() -> int:
        received, end, polls = 0, time.monotonic() + TIMEOUT_S, read_from_start(consumer, topic)
        while received < records:
            received += next(polls)
            if time.monotonic() > end:
                raise TimeoutError(f"{node.name} returned {received} of {records} records")
        return received

    run = measure(node, load)
    consumer.close()
    return run


def compare(nodes: list[Node], rounds: int, loads: Callable[[Node], Iterator[tuple[str, Run]]]) -> None:
    """Runs the loads on two nodes in turn, and prints the ratio of the second node to the first."""
    runs: dict[str, dict[str, list[Run]]] = defaultdict(lambda: defaultdict(list))
    # The first round only warms up the JVM and the page cache.
    for index in range(rounds + 1):
        for node in nodes[:: 1 if index % 2 else -1]:
            for name, run in loads(node):
                runs[name][node.name].append(run)
    print(f"{'load':20} {'measure':18}", *(f"{node.name:>14}" for node in nodes), f"{'ratio':>7}  ratio in each round")
    for name, by_node in runs.items():
        for label, field in (("MiB/s", "mib_per_second"), ("broker CPU s/GiB", "cpu_seconds_per_gib")):
            first, second = ([getattr(run, field) for run in by_node[node.name][1:]] for node in nodes)
            medians = statistics.median(first), statistics.median(second)
            each = (f"{after / before:.2f}" for before, after in zip(first, second, strict=True))
            cells = (f"{median:14.2f}" for median in medians)
            print(f"{name:20} {label:18}", *cells, f"{medians[1] / medians[0]:7.2f} ", *each)


def acl(index: int) -> Any:
    """The client's ACL, then other users' ACLs: some on its topics, the rest on similar names."""
    pattern, permission = ResourcePatternType.PREFIXED, AclPermissionType.ALLOW
    if index < 1000:
        name, user = "app.", f"user-{index}" if index else "app"
    else:
        name, user = f"app.orders.{index}-", f"user-{index % 1000}" if index % 7 else "app"
        pattern = pattern if index % 4 == 0 else ResourcePatternType.LITERAL
        permission = AclPermissionType.DENY if index % 10 == 0 else permission
    return AclBinding(ResourceType.TOPIC, name, pattern, f"User:{user}", "*", AclOperation.WRITE, permission)


def compare_acls(nodes: list[Node], options: argparse.Namespace) -> None:
    admin = nodes[1].admin()
    for start in range(0, options.acls, 2000):
        complete(admin.create_acls([acl(index) for index in range(start, min(start + 2000, options.acls))]))

    def loads(node: Node) -> Iterator[tuple[str, Run]]:
        # Java's batch size. librdkafka sends one batch per request, and each request is authorized.
        with topic_on(node) as topic:
            yield "produce, no flush", produce(node, topic, options.seconds, batch_bytes=16_384)

    compare(nodes, options.rounds, loads)


def compare_tls(nodes: list[Node], options: argparse.Namespace) -> None:
    def loads(node: Node) -> Iterator[tuple[str, Run]]:
        with topic_on(node) as topic:
            run = produce(node, topic, options.seconds)
            yield "produce, no flush", run
            yield "consume", consume(node, topic, run.records)
        with topic_on(node, FLUSH if node.name == "ottla" else NO_FLUSH) as topic:
            yield "produce, defaults", produce(node, topic, options.seconds)

    compare(nodes, options.rounds, loads)


def limited_producer(node: Node, topic: str) -> Iterator[int]:
    """Keeps a producer's queue full, and yields the number of newly acknowledged records."""
    errors: list[Any] = []
    producer = Producer(node.login("limited") | {"batch.size": 1 << 17, "queue.buffering.max.messages": 4096})
    while True:
        while len(producer) < 4000:
            producer.produce(topic, VALUE, on_delivery=lambda error, _: errors.append(error))
        producer.poll(0.01)
        if any(errors):
            raise RuntimeError(f"cannot produce to {node.name}: {next(filter(None, errors))}")
        yield len(errors)
        errors.clear()


def rates(polls: Iterator[int], windows: list[tuple[float, float]]) -> list[float]:
    """The bytes per second within each window, in seconds from the first poll."""
    started, counts = time.monotonic(), []
    for records in polls:
        counts.append((time.monotonic() - started, records))
        if counts[-1][0] > windows[-1][1]:
            break
    return [sum(n for at, n in counts if start <= at < end) * len(VALUE) / (end - start) for start, end in windows]


def compare_quotas(nodes: list[Node], options: argparse.Namespace) -> None:
    # An idle client may send a burst, so the second window starts after it.
    length = 6 * options.seconds
    windows = [(0.0, length), (length / 2, length * 1.5)]
    print(f"{'of the quota':20}", *(f"{f'{start:.0f} to {end:.0f} s':>14}" for start, end in windows))

    def on_node(node: Node) -> dict[str, list[float]]:
        with topic_on(node) as source, topic_on(node) as target, ThreadPoolExecutor() as pool:
            produce(node, source, TIMEOUT_S, int((2 * length + 15) * options.quota / len(VALUE)))
            consumer = consumer_of(node, source, "limited")
            clients = {"producer": limited_producer(node, target), "consumer": read_from_start(consumer, source)}
            results = dict(zip(clients, pool.map(lambda polls: rates(polls, windows), clients.values()), strict=True))
            consumer.close()
            return results

    # The limited clients need little CPU, so both nodes are measured concurrently.
    with ThreadPoolExecutor() as pool:
        for node, results in zip(nodes, pool.map(on_node, nodes), strict=True):
            for client, measured in results.items():
                print(f"{f'{node.name} {client}':20}", *(f"{rate / options.quota:14.1%}" for rate in measured))


def main() -> None:
    parts = {"acls": compare_acls, "tls": compare_tls, "quotas": compare_quotas}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("part", choices=parts)
    parser.add_argument("nodes", nargs=2, metavar="NAME,PID,ADDRESS")
    parser.add_argument("--ca", help="the CA certificate; without it, connections use SASL_PLAINTEXT")
    for option in ("--seconds", "--rounds", "--acls", "--quota"):
        parser.add_argument(option, type=int)
    options = parser.parse_args()
    security = {"security.protocol": "SASL_PLAINTEXT"}
    if options.ca:
        security = {"security.protocol": "SASL_SSL", "ssl.ca.location": options.ca}
    nodes = [
        Node(name, int(pid), security | {"bootstrap.servers": address, "log_level": 2})
        for name, pid, address in (node.split(",") for node in options.nodes)
    ]
    parts[options.part](nodes, options)


if __name__ == "__main__":
    main()
