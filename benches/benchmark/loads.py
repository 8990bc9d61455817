"""The rows whose clients put a load on a topic: throughput, requests, reads of a backlog, and latency."""

import os
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

from . import checks
from .clients import Client, Tools
from .cluster import Cluster
from .counters import Counters, PerfCounter
from .machine import evict
from .results import BenchmarkError, Metrics
from .rows import COMMIT, PRODUCE, Kind, Row
from .stages import NodeMetrics
from .steady_state import WRITTEN_SHARE, WRITTEN_SHARE_ON_VOLUMES, Compilers, Writeback
from .usage import GIB, MIB, Meter, is_client_limited

SAMPLE_INTERVAL_S = 0.25
# A load stops before it leaves less disk space than this.
RESERVED_BYTES = 5 * GIB
DISK_FULL = f"less than {RESERVED_BYTES // GIB} GiB of disk space is left; shorten the runs or set TMPDIR"
# A backlog of small batches needs this many producers, because each has one batch in flight.
SYNCHRONOUS_FILLERS = 64
# A client, or a volume, that takes less than this share of the offered records has fallen behind.
KEEPING_UP = 0.9
FIRST_RECORDS_PER_PARTITION = 8
# franz-go's buffer, which the load limits for records above 1 KiB.
FRANZ_BUFFER_RECORDS, FRANZ_BUFFER_BYTES = 50_000, 50_000 << 10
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
    # Replaces the row's size of a backlog, unless it is 0.
    backlog_mib: int = 0

    @contextmanager
    def prepared(self) -> Iterator[ExitStack]:
        """Applies the flush policy and the volumes' limits. The stack is for the measurement's clients."""
        self.cluster.set_policy(self.topic, self.policy)
        with ExitStack() as stack:
            for volume in self.cluster.volumes:
                stack.enter_context(volume.limited())
            yield stack

    def disk_is_full(self) -> bool:
        return self.cluster.free_bytes() < RESERVED_BYTES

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
        row = self.row
        if not row.go:
            return 1
        if row.rate or row.sync_records or row.kind is Kind.REQUESTS:
            return FIRST_RECORDS_PER_PARTITION * max(row.partitions, row.producers, row.consumers)
        return min(FRANZ_BUFFER_RECORDS, FRANZ_BUFFER_BYTES // row.record_bytes)

    def lead_in(self, clients: list[Client]) -> None:
        first = self.first_records
        self.wait("each client's first records", lambda: all(one.progress.records >= first for one in clients), clients)
        end = time.monotonic() + self.lead_in_s
        self.wait("the lead-in", lambda: time.monotonic() >= end, clients)

    def await_writeback(self, clients: list[Client]) -> bool:
        """Returns false if the writes still stay in the page cache."""
        cluster = self.cluster
        writeback = Writeback(WRITTEN_SHARE_ON_VOLUMES if cluster.volumes else WRITTEN_SHARE)
        deadline, is_steady = time.monotonic() + WRITEBACK_LIMIT_S, False
        least_free_bytes = (cluster.free_bytes() + RESERVED_BYTES) / 2

        def has_ended() -> bool:
            nonlocal is_steady
            is_steady = writeback.sample(time.monotonic(), cluster.disks)
            return is_steady or time.monotonic() >= deadline or cluster.free_bytes() < least_free_bytes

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
        records_before = self.cluster.records(self.topic) if row.go else 0
        # Only if they all start at the same offsets does the consumers' total show that none has missed a record.
        reads_all = row.consumers > 1
        if row.go:
            flag = f"-from-start={reads_all}"
            consumers = [stack.enter_context(tools.franz_consumers(*target, row, flag))] if row.consumers else []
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
            counters = Counters(self.cluster.pids, self.cluster.disks, perf)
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
        if row.go:
            metrics |= self.finish(producers[0], records_before, consumers if reads_all else [])
        if row.kind is Kind.THROUGHPUT:
            if self.cluster.volumes and metrics.get("disk_bytes_per_replica_byte", 1) < KEEPING_UP:
                # Whatever the lead-in was, the page cache has then hidden the volumes' limit.
                metrics["unwritten"] = True
            acks = producers[0].progress.latencies_us(window.start, window.end)
            return metrics | (percentiles(acks) if acks else {})
        if consumers or row.go:
            return metrics | percentiles((consumers or producers)[0].progress.latencies_us(window.start, window.end))
        # The file has one line per acknowledgement, and is complete only after a clean exit.
        first, last = (round(producers[0].progress.records_at(at)) for at in (window.start, window.end))
        producers[0].interrupt()
        return metrics | percentiles([int(line) for line in ack_file.read_text().split()[first:last]])

    def finish(self, producer: Client, records_before: int, consumers: list[Client]) -> Metrics:
        """Stops franz-go's producers, and checks what they have reported."""

        def has_stopped() -> bool:
            producer.check()
            return bool(producer.progress.burst_seconds)

        producer.program.send("stop")
        self.cluster.until("the last acknowledgements", has_stopped)
        return self.check_work(producer, records_before, consumers)

    def check_work(self, producer: Client, records_before: int, consumers: list[Client]) -> Metrics:
        """The producer must be idle, and the consumers must have started at the beginning."""
        total = records_before + producer.progress.records
        checks.stored(self.cluster, self.row, self.topic, total)
        for consumer in consumers:
            checks.consumed(self.cluster, consumer, total * self.row.consumers)
        return checks.batches(self.row, producer.progress.batches)

    def with_rates(self, measured: Metrics, written: float, read: float) -> Metrics:
        """Adds what follows from the clients' totals. `measured` has the CPU time as if they were one GiB."""
        row, metrics, seconds = self.row, dict(measured), measured["seconds"]
        delivered = read if row.consumers else written
        if not delivered:
            raise BenchmarkError("no record completed during the measurement")
        if row.kind is not Kind.LATENCY:
            metrics["client_limited"] = is_client_limited(metrics)
        if row.kind is Kind.REQUESTS:
            metrics["operations_per_s"] = written / seconds
            metrics["broker_cpu_us_per_operation"] = 1e6 * metrics["broker_cores"] * seconds / written
            if row.action == COMMIT:
                del metrics["broker_cpu_s_per_gib"]
                return metrics | {"requests_per_s": metrics["operations_per_s"]}
            written = delivered = written * row.sync_records
        metrics["broker_cpu_s_per_gib"] *= GIB / ((written + read) * row.record_bytes)
        metrics["mib_per_s"] = delivered * row.record_bytes / MIB / seconds
        metrics["written_mib_per_s"] = written * row.record_bytes / MIB / seconds
        metrics["written_records_per_s"] = written / seconds
        if "disk_bytes_per_s" in metrics and written:
            replica_bytes = written * row.record_bytes * self.cluster.nodes
            metrics["disk_bytes_per_replica_byte"] = metrics["disk_bytes_per_s"] * seconds / replica_bytes
        offered = row.rate * row.producers * seconds if row.rate else written
        metrics["behind"] = delivered < KEEPING_UP * offered * max(row.consumers, 1)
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

    def backlog_records(self) -> int:
        """Fewer than requested if the disk lacks the space."""
        spare = (self.cluster.free_bytes() - RESERVED_BYTES) // (2 * self.cluster.nodes)
        if self.backlog_mib * MIB > spare:
            raise BenchmarkError(f"the disk has space for a backlog of {max(spare, 0) // MIB} MiB; lower --backlog")
        wanted = (self.backlog_mib or self.seconds * self.row.backlog_mib) * MIB
        return int(max(min(wanted, spare), MIB)) // self.row.record_bytes

    def fill(self, records: int, *flags: str) -> None:
        """Appends records with the row's values, batches and client."""
        cluster, target = self.cluster, (self.cluster.bootstrap, self.topic)
        row = replace(self.row, rate=0, action=PRODUCE, producers=SYNCHRONOUS_FILLERS if self.row.sync_records else 1)
        total = cluster.records(self.topic) + records
        if row.go:
            filler = self.tools.franz_producers(*target, row, f"-records={records}", *flags)
        else:
            filler = self.tools.rdkafka_producer(*target, row, "-c", str(records))
        with filler:
            self.run_to_end(filler, records, [])
        checks.stored(cluster, row, self.topic, total)
        os.sync()

    def write_backlog(self) -> int:
        """Returns the number of records."""
        records = self.backlog_records()
        self.fill(records)
        return records

    def time_job(self, records: int, job: Callable[[Meter], float]) -> Metrics:
        """Measures work on a fixed number of records. `job` samples the meter, and returns its duration."""
        with self.profiled():
            compilers, meter = self.compilers(), Meter(self.cluster.pids, [])
            seconds, size = job(meter), records * self.row.record_bytes
            metrics = meter.metrics(seconds, size)
        metrics |= compilers.metrics(metrics["broker_cores"] * seconds)
        return metrics | {"mib_per_s": size / MIB / seconds}

    def work_through_queue(self, _: ExitStack) -> Metrics:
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

    def backlog_consumers(self, records: int) -> Client:
        target = (self.cluster.bootstrap, self.topic, self.row)
        if self.row.go:
            return self.tools.franz_consumers(*target, "-from-start", f"-records={records}")
        return self.tools.rdkafka_consumer(*target, "-c", str(records))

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
                with self.backlog_consumers(records) as consumer:
                    self.run_to_end(consumer, records * row.consumers, writers, meter)
                # The tool's own duration leaves out connecting and closing.
                end = consumer.progress.times[-1]
                passes.append(Window(end - consumer.reported_seconds(), end))
            read_bytes = len(passes) * row.consumers * records * row.record_bytes
            seconds = sum(one.seconds for one in passes)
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
