"""The rows that put a load on a topic: throughput, reads of a backlog, and latency."""

import os
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

from .clients import Client, Tools
from .cluster import Cluster
from .counters import Counters, PerfCounter
from .machine import evict
from .results import BenchmarkError, Metrics
from .rows import Kind, Row
from .stages import NodeMetrics
from .steady_state import Compilers, Writeback
from .throttle import Throttle
from .usage import GIB, MIB, Meter, is_client_limited

SAMPLE_INTERVAL_S = 0.25
# A load stops before it leaves less disk space than this.
RESERVED_BYTES = 5 * GIB
DISK_FULL = f"less than {RESERVED_BYTES // GIB} GiB of disk space is left; shorten the runs or set TMPDIR"
BACKLOG_MIB_PER_SECOND_OF_RUN = 150
# A client that reaches less than this share of the offered records has fallen behind.
KEEPING_UP = 0.9
FIRST_RECORDS_PER_PARTITION = 8
FRANZ_BUFFER_RECORDS = 50_000
# The longest wait for a load's writes to reach the disk. It ends earlier if the measurement would lack space.
WRITEBACK_LIMIT_S = 90


def percentiles(latencies_us: list[int]) -> Metrics:
    if not latencies_us:
        raise BenchmarkError("no record completed during the measurement")
    ordered = sorted(latencies_us)
    return {f"p{percent}_ms": ordered[len(ordered) * percent // 100] / 1000 for percent in (50, 99)}


@dataclass
class Window:
    start: float
    end: float

    @property
    def seconds(self) -> float:
        return self.end - self.start

    def records(self, clients: list[Client]) -> float:
        return sum(one.progress.records_at(self.end) - one.progress.records_at(self.start) for one in clients)


@dataclass
class Load:
    """One measurement of one row on one cluster."""

    tools: Tools
    cluster: Cluster
    row: Row
    topic: str
    policy: str
    seconds: float
    # How long the clients run before the measurement, from their first record.
    lead_in_s: float
    # The file for `perf record`, if the brokers are profiled.
    profile: Path | None = None
    # Also counts system calls and reads the nodes' metrics, both of which slow the nodes slightly.
    detailed: bool = False
    # Extends the lead-in of a throughput row until the writes reach the disk.
    awaits_writeback: bool = False

    def measure(self) -> Metrics:
        self.cluster.set_policy(self.topic, self.policy)
        with ExitStack() as stack:
            if self.row.disk_operations:
                throttle = Throttle.plan(self.cluster.directory, self.row.disk_operations)
                stack.enter_context(throttle.applied(self.cluster.pids))
            if self.row.kind is Kind.QUEUE:
                return self.work_through_queue()
            return self.read_backlog(stack) if self.row.kind is Kind.BACKLOG else self.stream(stack)

    def disk_is_full(self) -> bool:
        return shutil.disk_usage(self.cluster.directory).free < RESERVED_BYTES

    def wait(self, event: str, happened: Callable[[], bool], running: list[Client]) -> None:
        def check() -> bool:
            for client in running:
                client.check()
            if self.disk_is_full():
                raise BenchmarkError(DISK_FULL)
            return happened()

        # The lead-in and the backlog grow with the length of a run.
        self.cluster.until(event, check, 0.05, extra_s=4 * self.seconds)

    @property
    def first_records(self) -> int:
        """The first write to each log is slow, and franz-go's requests are large enough for that to take seconds."""
        if not self.row.go:
            return 1
        return FIRST_RECORDS_PER_PARTITION * self.row.partitions if self.row.rate else FRANZ_BUFFER_RECORDS

    def lead_in(self, clients: list[Client]) -> None:
        first = self.first_records
        self.wait("each client's first records", lambda: all(one.progress.records >= first for one in clients), clients)
        end = time.monotonic() + self.lead_in_s
        self.wait("the lead-in", lambda: time.monotonic() >= end, clients)

    def await_writeback(self, clients: list[Client]) -> bool:
        """Returns false if the writes still stay in the page cache."""
        directory, writeback = self.cluster.directory, Writeback()
        deadline, is_steady = time.monotonic() + WRITEBACK_LIMIT_S, False
        least_free_bytes = (shutil.disk_usage(directory).free + RESERVED_BYTES) / 2

        def has_ended() -> bool:
            nonlocal is_steady
            is_steady = writeback.sample(time.monotonic(), directory)
            return is_steady or time.monotonic() >= deadline or shutil.disk_usage(directory).free < least_free_bytes

        self.wait("the writes to reach the disk", has_ended, clients)
        return is_steady

    def compilers(self) -> Compilers:
        return Compilers(self.cluster.pids if self.cluster.system == "kafka" else [])

    @contextmanager
    def profiled(self) -> Iterator[None]:
        if not self.profile:
            yield
            return
        pids = ",".join(map(str, self.cluster.pids))
        command = ["perf", "record", "-q", "-g", "-F", "999", "--no-buildid", "-p", pids, "-o", str(self.profile)]
        with subprocess.Popen(command, stdout=subprocess.DEVNULL) as perf:
            try:
                yield
            finally:
                perf.send_signal(signal.SIGINT)

    def stream(self, stack: ExitStack) -> Metrics:
        """Runs producers and tail consumers, and measures a window in their steady state."""
        row, tools, target = self.row, self.tools, (self.cluster.bootstrap, self.topic)
        ack_file = tools.work / "ack-latencies"
        perf = stack.enter_context(PerfCounter(self.cluster.pids)) if self.detailed else None
        if row.go:
            consumers = [stack.enter_context(tools.franz_consumer(*target)) for _ in range(row.consumers)]
            producers = [stack.enter_context(tools.franz_producers(*target, row))]
        elif row.java:
            consumers = [stack.enter_context(tools.java_consumer(*target)) for _ in range(row.consumers)]
            producers = [stack.enter_context(tools.java_producer(*target, row)) for _ in range(row.producers)]
        else:
            options = ["-l", "-A", str(ack_file)] if row.kind is Kind.LATENCY else []
            consumers = [stack.enter_context(tools.rdkafka_consumer(*target, row)) for _ in range(row.consumers)]
            producers = [
                stack.enter_context(tools.rdkafka_producer(*target, row, *options)) for _ in range(row.producers)
            ]
        clients = producers + consumers
        pids = [client.pid for client in clients]
        self.lead_in(clients)
        flags: Metrics = {}
        if self.awaits_writeback and row.kind is Kind.THROUGHPUT:
            flags["unwritten"] = not self.await_writeback(clients)
        with self.profiled():
            compilers = self.compilers()
            node_metrics = NodeMetrics(self.cluster.metrics_urls if self.detailed else [])
            counters = Counters(self.cluster.pids, self.cluster.directory, perf)
            meter, start = Meter(self.cluster.pids, pids), time.monotonic()
            # On a fast machine, a shorter window is better than none.
            while (left := start + self.seconds - time.monotonic()) > 0 and not self.disk_is_full():
                time.sleep(min(left, SAMPLE_INTERVAL_S))
                meter.sample(pids)
            window = Window(start, time.monotonic())
            # The cost per GiB is scaled below, once the reports that follow the window have arrived.
            metrics = meter.metrics(window.seconds, GIB) | counters.stop() | node_metrics.stop()
            metrics |= flags | compilers.metrics(metrics["broker_cores"] * window.seconds)
        # A row with a length of its own is about that length.
        if window.seconds < (self.seconds if row.seconds else self.seconds / 4):
            raise BenchmarkError(DISK_FULL)
        # The totals at the window's end are interpolated from the next report. A stalled client may send none.
        deadline = window.end + 2 * SAMPLE_INTERVAL_S
        while time.monotonic() < deadline and any(one.progress.times[-1] < window.end for one in clients):
            time.sleep(0.01)
        self.cluster.check()
        for client in clients:
            client.check()

        metrics = self.with_rates(metrics, window.records(producers), window.records(consumers))
        if row.kind is Kind.THROUGHPUT:
            acks = producers[0].progress.latencies_us(window.start, window.end)
            return metrics | (percentiles(acks) if acks else {})
        if consumers:
            return metrics | percentiles(consumers[0].progress.latencies_us(window.start, window.end))
        # The file has one line per acknowledgement, and is complete only after a clean exit.
        first, last = (round(producers[0].progress.records_at(at)) for at in (window.start, window.end))
        producers[0].interrupt()
        return metrics | percentiles([int(line) for line in ack_file.read_text().split()[first:last]])

    def with_rates(self, measured: Metrics, written: float, read: float) -> Metrics:
        """Adds what follows from the numbers of records. `measured` has the CPU time as if they were one GiB."""
        row, metrics, seconds = self.row, dict(measured), measured["seconds"]
        delivered = read if row.consumers else written
        if not delivered:
            raise BenchmarkError("no record completed during the measurement")
        metrics["broker_cpu_s_per_gib"] *= GIB / ((written + read) * row.record_bytes)
        metrics["mib_per_s"] = delivered * row.record_bytes / MIB / seconds
        metrics["written_mib_per_s"] = written * row.record_bytes / MIB / seconds
        metrics["written_records_per_s"] = written / seconds
        if "disk_bytes_per_s" in metrics and written:
            replica_bytes = written * row.record_bytes * self.cluster.nodes
            metrics["disk_bytes_per_replica_byte"] = metrics["disk_bytes_per_s"] * seconds / replica_bytes
        offered = row.rate * seconds if row.rate else written
        metrics["behind"] = delivered < KEEPING_UP * offered * max(row.consumers, 1)
        if row.kind is Kind.THROUGHPUT:
            metrics["client_limited"] = is_client_limited(metrics)
        return metrics

    def run_to_end(self, client: Client, records: int, others: list[Client], meter: Meter | None = None) -> None:
        def finished() -> bool:
            done = client.program.finished
            if meter:
                meter.sample(one.pid for one in (client, *others))
            client.check(may_finish=True)
            return done

        self.wait(f"{client.name} to finish", finished, others)
        if client.progress.records < records:
            raise BenchmarkError(f"{client.name} exited after {client.progress.records} of {records} records")

    def write_backlog(self) -> int:
        """Returns the number of records."""
        row, cluster = replace(self.row, rate=0), self.cluster
        spare = (shutil.disk_usage(cluster.directory).free - RESERVED_BYTES) // (2 * cluster.nodes)
        records = int(max(min(self.seconds * BACKLOG_MIB_PER_SECOND_OF_RUN * MIB, spare), MIB)) // row.record_bytes
        with self.tools.rdkafka_producer(cluster.bootstrap, self.topic, row, "-c", str(records)) as filler:
            self.run_to_end(filler, records, [])
        os.sync()
        return records

    def work_through_queue(self) -> Metrics:
        """Measures a new share group while it consumes the middle of a backlog."""
        row, cluster = self.row, self.cluster
        group, records = cluster.create_share_group(), self.write_backlog()
        with self.tools.share_consumers(cluster.bootstrap, self.topic, group, row.consumers) as client:
            progress = client.progress
            # At first the leaders load their state, and at the end only some partitions have records.
            self.wait("the first tenth of the backlog", lambda: progress.records >= records / 10, [client])
            with self.profiled():
                meter, start = Meter(cluster.pids, [client.pid]), time.monotonic()

                def finished() -> bool:
                    meter.sample([client.pid])
                    return progress.records >= 0.9 * records or time.monotonic() >= start + self.seconds

                self.wait("the share consumers", finished, [client])
                window = Window(start, time.monotonic())
                metrics = meter.metrics(window.seconds, GIB)
            self.wait("the consumers' next report", lambda: progress.times[-1] >= window.end, [client])
        if not (consumed := window.records([client])):
            raise BenchmarkError("no record completed during the measurement")
        metrics["broker_cpu_s_per_gib"] *= GIB / (consumed * row.record_bytes)
        return metrics | {
            "records_per_s": consumed / window.seconds,
            "mib_per_s": consumed * row.record_bytes / MIB / window.seconds,
            "broker_cpu_us_per_record": metrics["broker_cores"] * window.seconds * 1e6 / consumed,
            "client_limited": is_client_limited(metrics),
        }

    def read_backlog(self, stack: ExitStack) -> Metrics:
        """Writes a backlog and reads it repeatedly, beside a producer if the row has a rate."""
        row, cluster, bootstrap = self.row, self.cluster, self.cluster.bootstrap
        records = self.write_backlog()
        writers = []
        if row.rate:
            written_topic = cluster.create_topic(row.partitions)
            stack.callback(cluster.delete_topic, written_topic)
            cluster.set_policy(written_topic, self.policy)
            writers.append(stack.enter_context(self.tools.java_producer(bootstrap, written_topic, row)))
            self.lead_in(writers)

        passes: list[Window] = []
        with self.profiled():
            compilers = self.compilers()
            meter, start = Meter(cluster.pids, [writer.pid for writer in writers]), time.monotonic()
            while not passes or time.monotonic() < start + self.seconds:
                if row.from_disk:
                    for directory in cluster.log_directories(self.topic):
                        for segment in directory.glob("*.log"):
                            evict(segment)
                with self.tools.rdkafka_consumer(bootstrap, self.topic, row, "-c", str(records)) as consumer:
                    self.run_to_end(consumer, records, writers, meter)
                # The tool's own duration leaves out connecting and closing.
                end = consumer.progress.times[-1]
                passes.append(Window(end - consumer.progress.elapsed_s, end))
            read_bytes, seconds = len(passes) * records * row.record_bytes, sum(one.seconds for one in passes)
            written = Window(start, time.monotonic()).records(writers)
            metrics = meter.metrics(seconds, read_bytes + written * row.record_bytes)
        metrics |= {"mib_per_s": read_bytes / MIB / seconds, "client_limited": is_client_limited(metrics)}
        metrics |= compilers.metrics(metrics["broker_cores"] * seconds)
        if row.from_disk:
            metrics["cached"] = metrics["broker_disk_read_mib_per_s"] < metrics["mib_per_s"] / 2
        if writers:
            acks = writers[0].progress
            metrics |= percentiles([us for one in passes for us in acks.latencies_us(one.start, one.end)])
        return metrics
