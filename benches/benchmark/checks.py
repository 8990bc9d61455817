"""Compares what a load has reported with what the cluster has, so that a broken run gives no figure.

The checks run after the measurement, and use another client than the load.
"""

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING

from .clients import Batches, Client
from .results import BenchmarkError, Metrics
from .rows import COMMIT, TRANSACT, Row

if TYPE_CHECKING:
    from .cluster import Cluster

# franz-go sends a batch uncompressed if it would not shrink, and may split its first batches.
EXPECTED_SHARE = 0.95


def expect(what: str, found: int, expected: int) -> None:
    if found != expected:
        raise BenchmarkError(f"expected {expected:,} {what}, but found {found:,}")


def await_count(cluster: Cluster, what: str, count: Callable[[], int], expected: int) -> None:
    """Replication and transaction markers may follow the last acknowledgement."""
    found = 0

    def is_reached() -> bool:
        nonlocal found
        found = count()
        return found >= expected

    try:
        cluster.until(f"{expected:,} {what}", is_reached, 0.05)
    except BenchmarkError as error:
        raise BenchmarkError(f"{error}; found {found:,}") from error
    expect(what, found, expected)


def stored(cluster: Cluster, row: Row, topic: str, total: int) -> None:
    """`total` counts what the row's clients count: records, offset commits or transactions."""
    if row.action == COMMIT:
        # Each client commits the number of its commits, in a group that is named after the topic.
        groups = [f"{topic}-{index}" for index in range(row.producers)]
        await_count(cluster, "offset commits", lambda: sum(map(cluster.committed_offset, groups)), total)
    elif row.action == TRANSACT:
        records = total * row.sync_records
        await_count(cluster, "committed records", lambda: sum(1 for _ in cluster.committed_keys(topic)), records)
    else:
        await_count(cluster, f"records in {topic}", lambda: cluster.records(topic), total)


def consumed(cluster: Cluster, consumer: Client, total: int) -> None:
    def count() -> int:
        consumer.check()
        return consumer.progress.records

    await_count(cluster, "consumed records", count, total)


def batches(row: Row, sent: Batches | None) -> Metrics:
    """Fails unless the batches had the row's codec and size. Returns their size and how well they compressed."""
    if row.compression == "none":
        return {}
    if not sent or sent.records_with_codec < EXPECTED_SHARE * sent.records:
        raise BenchmarkError(f"the producers sent batches that were not compressed with {row.compression}")
    size = sent.records / sent.count
    if row.sync_records and not EXPECTED_SHARE * row.sync_records <= size <= row.sync_records:
        raise BenchmarkError(f"the batches had {size:.1f} records on average, instead of {row.sync_records}")
    return {"records_per_batch": size, "compression_ratio": sent.plain_bytes / sent.sent_bytes}


def compacted(keys: Iterable[bytes], distinct: int, uncompacted: int) -> None:
    """Each key must remain, and only the `uncompacted` newest records may repeat one."""
    found = list(keys)
    expect("keys after the compaction", len(set(found)), distinct)
    if len(found) > distinct + uncompacted:
        raise BenchmarkError(f"the compaction left {len(found):,} records of {distinct:,} keys")
