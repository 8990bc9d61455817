"""One build's side of a round in which two running clusters take turns.

The machine's speed drifts within seconds, so the builds alternate in bursts that are too short for a new cluster or
client. A burst ends when its last record is acknowledged, so no record is in flight at either end. A window in a
continuous load would instead gain or lose whole requests at its edges.
"""

import time
from contextlib import ExitStack

from .counters import Counters, PerfCounter, await_idle_disk, disk_totals
from .loads import Load, percentiles
from .results import Metrics
from .rows import Kind
from .stages import NodeMetrics
from .usage import GIB, MIB, Meter

# The longest wait for the writes that a burst leaves behind.
CATCH_UP_LIMIT_S = 1


class Bursts:
    """Call `warm_up`, then `start`, then `measure` for each burst, and then `metrics`.

    The nodes' own counters run until the end, so they include work that is deferred to the other build's turn. The
    disk and the network are shared, so their counters run only from the start of a burst until the disk is idle.
    """

    def __init__(self, load: Load, stack: ExitStack) -> None:
        """`load.seconds` is the time for which one burst produces."""
        self.load, self.cluster = load, load.cluster
        self.cluster.set_policy(load.topic, load.policy)
        self.perf = stack.enter_context(PerfCounter(self.cluster.pids))
        tools, target = load.tools, (self.cluster.bootstrap, load.topic)
        self.consumers = (
            [stack.enter_context(tools.franz_consumers(*target, load.row, "-from-start"))] if load.row.consumers else []
        )
        self.producer = stack.enter_context(tools.franz_producers(*target, load.row, "-bursts"))
        self.clients = [self.producer, *self.consumers]
        # The records and seconds of each measured burst.
        self.samples: list[tuple[int, float]] = []
        self.late_disk_bytes = 0.0

    def burst(self, seconds: float) -> tuple[int, float]:
        """Returns the records, and the producer's time until the last acknowledgement."""
        progress = self.producer.progress
        bursts, records = len(progress.burst_seconds), progress.records

        def finished() -> bool:
            has_ended = len(progress.burst_seconds) > bursts
            expected = progress.records * self.load.row.consumers
            return has_ended and all(consumer.progress.records >= expected for consumer in self.consumers)

        self.producer.program.send(str(max(round(1000 * seconds), 1)))
        self.load.wait("the end of a burst", finished, self.clients)
        return progress.records - records, progress.burst_seconds[-1]

    def warm_up(self) -> None:
        warm_s = 0.0
        while warm_s < self.load.lead_in_s or self.producer.progress.records < self.load.first_records:
            warm_s += self.burst(self.load.seconds)[1]
        await_idle_disk(self.cluster.directory, CATCH_UP_LIMIT_S)

    def start(self) -> None:
        self.node_metrics = NodeMetrics(self.cluster.metrics_urls)
        self.counters = Counters(self.cluster.pids, self.cluster.disks, self.perf)
        self.counters.pause_shared()
        self.meter = Meter(self.cluster.pids, [client.pid for client in self.clients])
        self.started = time.monotonic()

    def measure(self) -> None:
        directory = self.cluster.directory
        self.counters.resume_shared()
        self.samples.append(self.burst(self.load.seconds))
        disk_bytes = disk_totals(directory).get("disk_bytes", 0)
        self.meter.sample(client.pid for client in self.clients)
        await_idle_disk(directory, CATCH_UP_LIMIT_S)
        self.late_disk_bytes += disk_totals(directory).get("disk_bytes", 0) - disk_bytes
        self.counters.pause_shared()

    def metrics(self) -> Metrics:
        """Rates are per second of the bursts."""
        self.cluster.check()
        written, seconds = sum(records for records, _ in self.samples), sum(length for _, length in self.samples)
        metrics = self.meter.metrics(seconds, GIB) | self.counters.stop(seconds) | self.node_metrics.stop(seconds)
        metrics = self.load.with_rates(metrics, written, written * self.load.row.consumers)
        metrics |= self.load.check_work(self.producer, 0, self.consumers)
        if "disk_bytes_per_s" in metrics:
            metrics["late_disk_bytes_per_s"] = self.late_disk_bytes / seconds
        for number, (records, length) in enumerate(self.samples, 1):
            metrics[f"burst.{number}.seconds"] = length
            if self.load.row.kind is Kind.REQUESTS:
                metrics[f"burst.{number}.operations_per_s"] = records / length
            else:
                metrics[f"burst.{number}.mib_per_s"] = records * self.load.row.record_bytes / MIB / length
        return metrics | percentiles(self.clients[-1].progress.latencies_us(self.started, time.monotonic()))
