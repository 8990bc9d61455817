"""The rows that time the cluster itself: start-up, failover, and the creation of many partitions."""

import resource
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from confluent_kafka import Producer

from .clients import Tools
from .cluster import QUIET, TIMEOUT_S, Cluster
from .results import BenchmarkError, Metrics
from .usage import resident_mib

PARTITIONS_PER_TOPIC = 1000
# The descriptors and mappings that a Kafka broker needs apart from its logs.
KAFKA_HEADROOM = 2000


def write(producer: Any, topic: str, partition: int) -> float:
    """Writes one record, and returns the time of its acknowledgement."""
    outcomes: list[Any] = []
    producer.produce(topic, b"probe", partition=partition, on_delivery=lambda error, _: outcomes.append(error))
    producer.flush(TIMEOUT_S)
    if outcomes != [None]:
        raise BenchmarkError(f"a write to {topic}-{partition} failed: {outcomes[0] if outcomes else 'timed out'}")
    return time.monotonic()


def start_up(cluster: Cluster) -> Metrics:
    """Starts an empty cluster, and measures until it acknowledges a write to a new topic."""
    started = time.monotonic()
    cluster.start()
    topic = cluster.create_topic(1)
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "linger.ms": 0} | QUIET)
    return {
        "start_s": write(producer, topic, 0) - started,
        "start_cpu_s": cluster.cpu_seconds(),
        "broker_rss_mib": resident_mib(cluster.pids),
    }


def await_partitions(cluster: Cluster, event: str, topics: list[str], holds: Callable[[Any], bool]) -> None:
    """Polls one topic at a time, because a response for all of them would load the brokers."""
    for topic in topics:

        def all_hold(topic: str = topic) -> bool:
            partitions = cluster.partitions(topic)
            return bool(partitions) and all(map(holds, partitions))

        cluster.until(event, all_hold)


def await_leaving(cluster: Cluster, node: int, topics: list[str]) -> None:
    await_partitions(cluster, "the ISRs to shrink", topics, lambda partition: node not in partition.isrs)


def await_rejoining(cluster: Cluster, node: int, topics: list[str]) -> None:
    await_partitions(cluster, "the node to rejoin the ISRs", topics, lambda partition: node in partition.isrs)


def kill_and_restart(cluster: Cluster, node: int, topics: list[str]) -> Metrics:
    """Measures until every partition has a leader, until a write succeeds, and until the node is in sync again."""
    cluster.connect(without=node)
    led = [partition.id for partition in cluster.partitions(topics[0]) if partition.leader == node]
    if not led:
        raise BenchmarkError(f"node {node} leads no partition, so there is no failover to measure")
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "enable.idempotence": True} | QUIET)
    # Like a running application, the producer is connected to every broker.
    for partition in {one.leader: one.id for one in cluster.partitions(topics[0])}.values():
        write(producer, topics[0], partition)
    killed = time.monotonic()
    cluster.kill_node(node)
    with ThreadPoolExecutor(1) as pool:
        acknowledged = pool.submit(write, producer, topics[0], led[0])
        await_partitions(cluster, "new leaders", topics, lambda partition: partition.leader not in (-1, node))
        new_leaders_s = time.monotonic() - killed
    next_write_s = acknowledged.result() - killed
    await_leaving(cluster, node, topics)
    restarted = time.monotonic()
    cluster.start_node(node)
    await_rejoining(cluster, node, topics)
    return {"new_leaders_s": new_leaders_s, "next_write_s": next_write_s, "rejoin_s": time.monotonic() - restarted}


def failover(tools: Tools, cluster: Cluster, topics: list[str]) -> Metrics:
    """Kills a node that is not the active controller."""
    return kill_and_restart(cluster, tools.quorum_leader(cluster.bootstrap) % cluster.nodes + 1, topics)


def kafka_partition_limit() -> int:
    """Kafka keeps one descriptor and two memory mappings for each replica."""
    mappings = int(Path("/proc/sys/vm/max_map_count").read_text())
    return min(resource.getrlimit(resource.RLIMIT_NOFILE)[1], mappings // 2) - KAFKA_HEADROOM


def grow(tools: Tools, cluster: Cluster, sizes: list[int], idle_s: float) -> Iterator[Metrics]:
    """Grows the cluster to each size in turn. Creation time and CPU are totals from the empty cluster.

    Yields the metrics of each size, and then those of two kills at the largest size.
    """
    topics: list[str] = []
    partitions, create_s, create_cpu_s = 0, 0.0, 0.0
    cluster.settle(30)
    for size in sizes:
        started, cpu = time.monotonic(), cluster.cpu_seconds()
        while partitions < size:
            count = min(size - partitions, PARTITIONS_PER_TOPIC)
            topics.append(cluster.create_topic(count))
            partitions += count
        create_s += time.monotonic() - started
        # Followers may still be creating their logs.
        cluster.settle(30)
        create_cpu_s += cluster.cpu_seconds() - cpu
        cpu = cluster.cpu_seconds()
        time.sleep(idle_s)
        yield {
            "create_s": create_s,
            "create_cpu_s": create_cpu_s,
            "idle_percent": 100 * (cluster.cpu_seconds() - cpu) / idle_s / cluster.nodes,
            "broker_rss_mib": resident_mib(cluster.pids),
        }
    if cluster.nodes > 1:
        yield failover(tools, cluster, topics)
        cluster.settle(30)
        controller = kill_and_restart(cluster, tools.quorum_leader(cluster.bootstrap), topics)
        yield {"new_leaders_controller_s": controller["new_leaders_s"]}
