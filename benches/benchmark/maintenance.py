"""The rows in which the nodes work on a backlog without clients: new replicas, compaction, and recovery."""

import os
import time
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

from . import checks
from .lifecycle import await_leaving, await_rejoining
from .loads import Load
from .machine import evict
from .results import Metrics
from .usage import MIB, Meter, cpu_seconds, read_field, resident_mib

RECORDS_PER_KEY = 10
# Enough keys to reach every partition.
ROLLING_RECORDS = 100
# The default of both systems, 15 s, would be most of the measurement.
CLEANER_BACKOFF_MS = 20
# Ottla's segments may lack the newest records, which are in its journal.
STORED_SHARE = 0.9
CHECKPOINT = "recovery-point-offset-checkpoint"


def replica_bytes(load: Load) -> Counter[Path]:
    """By each replica's directory."""
    sizes: Counter[Path] = Counter()
    for segment, size in load.cluster.segments(load.topic).items():
        sizes[segment.parent] += size
    return sizes


def check_replicas(load: Load, records: int) -> None:
    """Every node must have the backlog in its files, whatever the metadata reports."""
    cluster, least = load.cluster, STORED_SHARE * records * load.row.record_bytes

    def are_complete() -> bool:
        sizes = replica_bytes(load).items()
        directories = map(cluster.data_directory, cluster.processes)
        return all(sum(size for replica, size in sizes if replica.parent == one) >= least for one in directories)

    checks.stored(cluster, load.row, load.topic, records)
    load.wait("every node to store the backlog", are_complete, [])


def add_replicas(load: Load, stack: ExitStack) -> Metrics:
    """Measures from the request, which sets no throttle, until all nodes are in every ISR."""
    records = load.write_backlog()

    def reassign(meter: Meter) -> float:
        client = stack.enter_context(load.tools.franz("add-replicas", load.cluster.bootstrap, load.topic, 1))
        load.run_to_end(client, 0, [], meter)
        return client.reported_seconds()

    metrics = load.time_job(records, reassign)
    check_replicas(load, records)
    return metrics


def roll_segments(load: Load) -> int:
    """Closes the segments of all records so far, because the cleaner skips the active one. Returns the records added."""
    cluster, topic, added = load.cluster, load.topic, 0
    ends = cluster.end_offsets(topic, range(load.row.partitions))
    cluster.alter_topic(topic, "segment.ms", "1")

    def have_rolled() -> bool:
        nonlocal added
        # Only an append rolls a segment, and a node may not have the new config yet.
        load.fill(ROLLING_RECORDS, f"-keys={ROLLING_RECORDS}")
        added += ROLLING_RECORDS
        segments = cluster.segments(topic)
        rolled = {one.parent for one in segments if int(one.stem) >= ends[int(one.parent.name.rpartition("-")[2])]}
        return len(rolled) == cluster.nodes * len(ends)

    load.wait("new segments", have_rolled, [])
    return added


def compact(load: Load, _: ExitStack) -> Metrics:
    """Measures from the change of the cleanup policy until every replica has shrunk."""
    cluster, records = load.cluster, load.backlog_records()
    keys = records // RECORDS_PER_KEY
    with cluster.broker_config("log.cleaner.backoff.ms", str(CLEANER_BACKOFF_MS)):
        load.fill(records, f"-keys={keys}")
        uncompacted = roll_segments(load)
        before = replica_bytes(load)

        def clean(meter: Meter) -> float:
            def have_shrunk() -> bool:
                meter.sample([])
                sizes = replica_bytes(load)
                return all(sizes[replica] <= 2 * size / RECORDS_PER_KEY for replica, size in before.items())

            started = time.monotonic()
            cluster.alter_topic(load.topic, "cleanup.policy", "compact")
            load.wait("the compaction", have_shrunk, [])
            return time.monotonic() - started

        metrics = load.time_job(records, clean)
    checks.compacted(cluster.committed_keys(load.topic), keys, uncompacted)
    return metrics


def recover(load: Load, _: ExitStack) -> Metrics:
    """Kills a node after its next checkpoint, and measures from its restart until it is in every ISR.

    The node's files leave the page cache meanwhile, as in a reboot.
    """
    cluster, node, records = load.cluster, load.cluster.nodes, load.write_backlog()
    directory, written = cluster.data_directory(node), time.time()
    checkpoint = directory / CHECKPOINT
    load.wait("a checkpoint", lambda: checkpoint.exists() and checkpoint.stat().st_mtime > written, [])
    cluster.connect(without=node)
    cluster.kill_node(node)
    # If the node was the controller, its successor is elected before the measurement.
    await_leaving(cluster, node, [load.topic])
    os.sync()
    for path in filter(Path.is_file, directory.rglob("*")):
        evict(path)
    restarted = time.monotonic()
    cluster.start_node(node)
    pid = cluster.processes[node].pid
    with load.profiled():
        await_rejoining(cluster, node, [load.topic])
        metrics = {
            "ready_s": time.monotonic() - restarted,
            "ready_cpu_s": cpu_seconds(pid),
            "ready_read_mib": read_field(f"/proc/{pid}/io", "rchar") / MIB,
            "ready_disk_read_mib": read_field(f"/proc/{pid}/io", "read_bytes") / MIB,
            "broker_rss_mib": resident_mib([pid]),
            "backlog_mib": records * load.row.record_bytes / MIB,
        }
    cluster.connect()
    check_replicas(load, records)
    cluster.warm = False
    return metrics
