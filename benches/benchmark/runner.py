"""Runs the selected rows. Owns the clusters, and records a failure instead of stopping at it."""

import argparse
import os
import resource
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path

from confluent_kafka import KafkaException

from . import commands, lifecycle, machine, maintenance, testbed, volumes
from .bursts import Bursts
from .clients import Tools
from .cluster import RETENTION_SETTING, Build, Cluster
from .counters import await_idle_disk
from .loads import RESERVED_BYTES, Load
from .results import (
    DISK_LIMIT,
    ETHERNET,
    BenchmarkError,
    Measurement,
    Metrics,
    Run,
    save,
)
from .rows import (
    BASE,
    BY_NAME,
    DEFAULT_POLICY,
    FLUSH_TLS,
    STREAM_KINDS,
    Kind,
    Row,
    Step,
    passes,
    schedule,
    software,
)
from .tls import Certificates
from .usage import GIB, MIB

# From this many partitions, creating and deleting a topic takes longer than measuring. A system then runs all
# rounds on one topic.
MANY_PARTITIONS = 1000
# From this many partitions, a new cluster is quicker than deleting the topic. Kafka's would need another warm-up.
DISPOSABLE_PARTITIONS = {"kafka": 10_000, "ottla": MANY_PARTITIONS}
# Large batches, many partitions, and many small requests of producers and consumers.
TAIL_WARM_UP, KEYED_WARM_UP = BY_NAME["tail-1-consumer"], BY_NAME["keyed-100"]
LATENCY_WARM_UP = replace(BY_NAME["latency-6"], linger_ms=0)
WARM_UP_ROWS = (TAIL_WARM_UP, KEYED_WARM_UP, LATENCY_WARM_UP)
# The same for a run whose loads all use franz-go, which then needs no other client.
GO_WARM_UP_ROWS = (BY_NAME["go-6"], BY_NAME["go-100"], replace(BY_NAME["go-e2e-100"], linger_ms=0))
WARM_UP_S = 60
# Unless --warm-up is given, Kafka then repeats a load in passes of this length until its compiler is quiet.
COMPILER_PASS_S = 10
COMPILER_LIMIT_S = 600
DISK_LIMIT_MIB = 512
BURST_LEAD_IN_S = 1
FAILURES = (BenchmarkError, KafkaException, OSError, subprocess.SubprocessError)
PROGRESS_METRICS = (
    *("mib_per_s", "operations_per_s", "p50_ms", "p99_ms", "broker_cpu_s_per_gib"),
    *("start_s", "new_leaders_s", "create_s", "ready_s", "ready_read_mib"),
)
MEASUREMENTS: dict[Kind, Callable[[Load, ExitStack], Metrics]] = {
    **dict.fromkeys(STREAM_KINDS, Load.stream),
    Kind.BACKLOG: Load.read_backlog,
    Kind.QUEUE: Load.work_through_queue,
    Kind.COMMAND: commands.move_records,
    Kind.ADD_REPLICAS: maintenance.add_replicas,
    Kind.COMPACTION: maintenance.compact,
    Kind.RECOVERY: maintenance.recover,
}


def measure(load: Load) -> Metrics:
    with load.prepared() as stack:
        return MEASUREMENTS[load.row.kind](load, stack)


class Runner:
    def __init__(self, options: argparse.Namespace, run: Run, work: Path, builds: dict[str, Build]) -> None:
        self.options, self.run, self.work, self.builds = options, run, work, builds
        rdkafka, jars, franz = (os.environ.get(name, "") for name in ("RDKAFKA_PERFORMANCE", "KAFKA_LIB", "FRANZ_LOAD"))
        self.tools = Tools(rdkafka, jars, franz, work, options.go_linger)
        self.clusters: dict[str, Cluster] = {}
        # The clusters of builds, which start from an image for each measurement.
        self.imaged: dict[str, Cluster] = {}
        # The node settings that the current row needs.
        self.settings: list[str] = []
        # Exists while the rows need it, and `volume_scope` ends it.
        self.volumes: volumes.Volumes | None = None
        self.volume_scope = ExitStack()
        self.warm_clients: set[Row] = set()
        self.started = time.monotonic()
        # The free disk space before the current topic was created.
        self.free_bytes = 0

    def log(self, message: str) -> None:
        minutes, seconds = divmod(int(time.monotonic() - self.started), 60)
        print(f"{minutes:2}:{seconds:02} {message}", file=sys.stderr, flush=True)

    def record(self, measurement: Measurement) -> None:
        measurement.metrics = {name: round(float(value), 4) for name, value in measurement.metrics.items()}
        self.run.measurements.append(measurement)
        save([self.run], self.options.output)
        label = " ".join(filter(None, (measurement.row, measurement.system, measurement.policy, measurement.part)))
        shown = {name: value for name, value in measurement.metrics.items() if name in PROGRESS_METRICS}
        outcome = " ".join(f"{name}={value:.2f}" for name, value in (shown or measurement.metrics).items())
        if measurement.error:
            outcome = f"{'skipped' if measurement.skipped else 'FAILED'}: {measurement.error}"
        self.log(f"{label}, round {measurement.round}: {outcome}")

    def describe(self, error: Exception) -> str:
        return " ".join(str(error).replace(f"{self.work}/", "").split()) or type(error).__name__

    @contextmanager
    def attempt(self, measurement: Measurement) -> Iterator[None]:
        """Records a failure under `measurement`, and discards the cluster, whose state is then unknown."""
        try:
            yield
        except FAILURES as error:
            self.record(replace(measurement, metrics={}, error=self.describe(error)))
            self.discard(measurement.system)
            self.imaged.pop(measurement.system, None)

    def discard(self, system: str) -> None:
        if cluster := self.clusters.pop(system, None):
            cluster.destroy()

    def new_cluster(self, system: str) -> Cluster:
        self.discard(system)
        if cluster := self.imaged.get(system):
            cluster.restore_image()
        else:
            cluster = Cluster(software(system), self.run.nodes, self.work, self.builds.get(system))
            if self.run.network == ETHERNET:
                cluster.move_peers_to(testbed.PEER_HOST)
            if self.run.builds:
                cluster.save_image()
                self.imaged[system] = cluster
        cluster.settings, cluster.certificates = self.settings, self.tools.certificates
        self.clusters[system] = cluster
        if self.volumes:
            cluster.move_to(self.volumes)
        return cluster

    def running(self, system: str) -> Cluster:
        if system not in self.clusters:
            if not self.run.builds:
                self.log(f"starting {system}")
            self.new_cluster(system).start()
        return self.clusters[system]

    def warm_up(self, system: str, row: Row) -> None:
        """Warms up the cluster, and the Java clients that `row` needs."""
        total_s = WARM_UP_S if self.options.warm_up is None else self.options.warm_up
        cluster, seconds = self.running(system), total_s / len(WARM_UP_ROWS)
        rows = WARM_UP_ROWS if "librdkafka" in self.options.tools else GO_WARM_UP_ROWS
        loads: dict[Row, float] = {}
        if not cluster.warm and not self.run.builds:
            # Ottla needs only its first writes, which allocate files and buffers.
            loads = dict.fromkeys(rows, seconds) if system == "kafka" else {rows[0]: min(seconds, 2)}
        client_load = LATENCY_WARM_UP if row.rate else KEYED_WARM_UP
        if row.kind is Kind.QUEUE:
            # No other load runs the brokers' code for share groups, or creates their state topic.
            client_load, loads[row] = row, seconds / 2
        if row.java and client_load not in self.warm_clients:
            loads.setdefault(client_load, seconds / 2)
        for load, length in loads.items() if seconds else ():
            self.log(f"warming up {system} with {load.name} for {length:.0f} s")
            topic = cluster.create_topic(load.partitions)
            measure(Load(self.tools, cluster, load, topic, self.usual_policy(cluster, row), length, 0))
            cluster.delete_topic(topic)
            self.warm_clients.add(load)
        if system == "kafka" and self.options.warm_up is None:
            # Only many small requests make the request path hot enough to be compiled in full.
            if not cluster.warm:
                self.await_compiler(cluster, rows[-1])
            if row.kind is not Kind.QUEUE and row.needs_warm_jvm:
                partitions = min(row.partitions, KEYED_WARM_UP.partitions)
                self.await_compiler(cluster, replace(row, partitions=partitions, seconds=0, retained_bytes=0))
        cluster.warm = True

    @staticmethod
    def usual_policy(cluster: Cluster, row: Row) -> str:
        return FLUSH_TLS if cluster.certificates and not row.tls else DEFAULT_POLICY[cluster.system]

    def await_compiler(self, cluster: Cluster, row: Row) -> None:
        """Repeats the load until the JIT compiler is quiet. If it never is, the measurements are marked as cold."""
        deadline = time.monotonic() + COMPILER_LIMIT_S
        while time.monotonic() < deadline:
            topic = cluster.create_topic_for(row)
            metrics = measure(Load(self.tools, cluster, row, topic, self.usual_policy(cluster, row), COMPILER_PASS_S, 1))
            cluster.delete_topic(topic)
            self.log(f"warming up kafka with {row.name}: its compiler takes {metrics.get('compiler_share', 0):.0%}")
            if not metrics.get("cold"):
                return

    def run_all(self) -> None:
        hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))
        if "java" in self.options.tools:
            self.tools.compile()
        try:
            for has_tls, selection in passes(self.run.selection):
                self.discard_all()
                self.tools.certificates = Certificates.create(self.work) if has_tls else None
                for name, columns in selection.items():
                    self.run_row(BY_NAME[name], columns)
        finally:
            with self.volume_scope:
                self.tools.close()
                self.discard_all()

    def run_row(self, row: Row, columns: list[str]) -> None:
        by_system = row.partitions >= MANY_PARTITIONS and not self.run.builds
        steps = schedule(list(filter(row.runs_on, self.options.systems)), columns, self.options.rounds, by_system)
        if reason := self.obstacle(row) or self.reconfigure(row):
            for step in steps:
                self.record(Measurement(row.name, step.system, step.policy, step.round, error=reason, skipped=True))
        elif row.kind in (Kind.MACHINE, Kind.QUIC):
            self.run_machine(row)
        elif row.kind is Kind.SCALE:
            for system in self.options.systems:
                self.run_scale(row, system)
        elif row.kind in (Kind.START_UP, Kind.FAILOVER):
            self.run_lifecycle(row, steps)
        elif self.options.pairs > 1 and row.runs_in_bursts:
            self.run_in_bursts(row, steps)
        elif self.run.builds:
            self.run_isolated(row, steps)
        else:
            self.run_load(row, steps)

    def discard_all(self) -> None:
        for system in list(self.clusters):
            self.discard(system)

    def reconfigure(self, row: Row) -> str | None:
        """Discards the clusters that have other settings or disks. Returns the reason if volumes are unavailable."""
        settings = [RETENTION_SETTING] if row.retained_bytes else []
        if (settings, row.on_volumes) == (self.settings, bool(self.volumes)):
            return None
        self.discard_all()
        self.volume_scope.close()
        self.settings, self.volumes = settings, None
        if row.on_volumes:
            options = self.options
            limits, file_system = volumes.GP3.scaled(options.volume_percent), "xfs" if options.xfs else "ext4"
            provided = volumes.provided(self.work, limits, file_system, self.run.nodes, options.second_volume or "")
            try:
                self.volumes = self.volume_scope.enter_context(provided)
            except BenchmarkError as error:
                return self.describe(error)
        return None

    def obstacle(self, row: Row) -> str | None:
        """Why this machine cannot run the row, if it cannot."""
        # The active segments and those that await deletion come on top of what is retained.
        needed_bytes = RESERVED_BYTES + 1.5 * row.retained_bytes
        if row.retained_bytes and shutil.disk_usage(self.work).free < needed_bytes:
            return f"needs {needed_bytes / GIB:.0f} GiB of free space in TMPDIR"
        return "needs three nodes" if row.needs_three_nodes and self.run.nodes == 1 else None

    def run_machine(self, row: Row) -> None:
        mib, cluster_plane = min(int(100 * self.options.seconds) + 1, 1024), os.environ.get("CLUSTER_PLANE_BIN", "")
        if row.kind is Kind.QUIC and not cluster_plane:
            reason = "with OTTLA_BIN, also set CLUSTER_PLANE_BIN to a build of benches/cluster_plane"
            self.record(Measurement(row.name, "", error=reason, skipped=True))
            return
        for number in range(1, self.options.rounds + 1):
            base = Measurement(row.name, "", round=number)
            with self.attempt(base):
                if row.kind is Kind.QUIC:
                    paths = machine.quic(cluster_plane, mib, self.run.network == ETHERNET)
                else:
                    paths = machine.limits(self.work, mib)
                for part, metrics in paths:
                    self.record(replace(base, part=part, metrics=metrics))

    def run_isolated(self, row: Row, steps: list[Step]) -> None:
        """Gives each measurement a new cluster, which has the machine to itself and leaves nothing behind."""
        failed = set()
        for step in steps:
            measurement = Measurement(row.name, step.system, step.policy, step.round)
            if step.system in failed:
                self.record(replace(measurement, error="an earlier measurement of this row failed", skipped=True))
                continue
            failed.add(step.system)
            with self.attempt(measurement):
                self.warm_up(step.system, row)
                topic = self.settled_topic(step.system, row)
                self.measure(row, measurement, topic, max(0.3 * self.options.seconds, 0.5))
                self.discard(step.system)
                failed.remove(step.system)

    def settled_topic(self, system: str, row: Row) -> str:
        cluster = self.clusters[system]
        topic = cluster.create_topic_for(row)
        if row.partitions >= MANY_PARTITIONS:
            cluster.settle(2)
        os.sync()
        await_idle_disk(self.work, 2)
        return topic

    def run_in_bursts(self, row: Row, steps: list[Step]) -> None:
        """Gives each round a new cluster of each build. The first failure ends the row, because a ratio needs both."""
        has_failed = False
        for first, second in zip(steps[::2], steps[1::2], strict=True):
            assert (first.policy, first.round) == (second.policy, second.round)
            measurement = Measurement(row.name, first.system, first.policy, first.round)
            if has_failed:
                self.record(replace(measurement, error="an earlier measurement of this row failed", skipped=True))
                continue
            has_failed = True
            with self.attempt(measurement):
                self.run_round(row, measurement, [first.system, second.system])
                has_failed = False
            self.discard_all()

    def run_round(self, row: Row, measurement: Measurement, systems: list[str]) -> None:
        def turns(pair: int = 0) -> Iterator[str]:
            """Every other pair runs in reverse. A failure is recorded for the build whose turn it is."""
            for system in systems[:: -1 if pair % 2 else 1]:
                measurement.system = system
                yield system

        for system in turns():
            is_first_start = system not in self.imaged
            self.new_cluster(system).launch()
            # The next cluster selects its ports among those on which nothing listens.
            if is_first_start:
                self.clusters[system].await_brokers()
        burst_s = self.options.seconds / self.options.pairs
        lead_in_s = BURST_LEAD_IN_S if self.options.lead_in is None else self.options.lead_in
        with ExitStack() as stack:
            sides = {}
            for system in turns():
                cluster = self.clusters[system]
                cluster.await_brokers()
                topic = self.settled_topic(system, row)
                load = Load(self.tools, cluster, row, topic, measurement.policy, burst_s, lead_in_s)
                sides[system] = Bursts(load, stack)
            # As the pair before the first, so that both builds have the same rests before their bursts.
            for system in turns(-1):
                sides[system].warm_up()
            for system in turns():
                sides[system].start()
            for pair in range(self.options.pairs):
                for system in turns(pair):
                    sides[system].measure()
            for system in turns():
                self.record(replace(measurement, metrics=sides[system].metrics()))

    def measure(self, row: Row, measurement: Measurement, topic: str, lead_in_s: float) -> None:
        if self.options.lead_in is not None:
            lead_in_s = self.options.lead_in
        cluster, profile = self.clusters[measurement.system], self.profile_path(measurement)
        seconds, detailed = row.seconds or self.options.seconds, bool(self.run.builds)
        load = Load(self.tools, cluster, row, topic, measurement.policy, seconds, lead_in_s, profile, detailed)
        load.awaits_writeback = self.options.lead_in is None and not self.run.builds
        load.backlog_mib = self.options.backlog or 0
        self.record(replace(measurement, metrics=measure(load)))

    def run_load(self, row: Row, steps: list[Step]) -> None:
        # Kafka's warm-up must not separate the two sides of a ratio.
        for system in filter(row.runs_on, self.options.systems):
            first = next(step for step in steps if step.system == system)
            with self.attempt(Measurement(row.name, system, first.policy)):
                self.warm_up(system, row)
        if row.has_disk_limit:
            limit = Measurement(row.name, "", part=DISK_LIMIT)
            with self.attempt(limit):
                if self.volumes:
                    mib_per_s = self.run.nodes * self.volumes.limits.bytes / MIB
                else:
                    mib_per_s = machine.disk_limit(self.work, DISK_LIMIT_MIB, row.from_disk)
                self.record(replace(limit, metrics={"mib_per_s": mib_per_s}))
        for index, step in enumerate(steps):
            measurement = Measurement(row.name, step.system, step.policy, step.round)
            if step.system not in self.clusters:
                # Each repetition could cost a timeout, a new cluster and a warm-up.
                self.record(replace(measurement, error="an earlier measurement of this row failed", skipped=True))
                continue
            with self.attempt(measurement):
                self.run_step(row, measurement, all(later.system != step.system for later in steps[index + 1 :]))

    def run_step(self, row: Row, measurement: Measurement, last_of_system: bool) -> None:
        cluster, seconds = self.clusters[measurement.system], self.options.seconds
        lead_in_s = 0.3 * seconds
        if not cluster.kept_topic:
            self.free_bytes = cluster.free_bytes()
            cluster.kept_topic = cluster.create_topic_for(row)
            if row.partitions >= MANY_PARTITIONS:
                cluster.settle(30)
                # The first write to each log is slow.
                lead_in_s = seconds * (1 + row.partitions / 4000)
        for other in self.clusters.values():
            other.settle(2)
        self.measure(row, measurement, cluster.kept_topic, lead_in_s)

        filling_up = cluster.free_bytes() < self.free_bytes / 2
        if row.partitions >= DISPOSABLE_PARTITIONS[measurement.system] and last_of_system:
            self.discard(measurement.system)
        elif row.partitions < MANY_PARTITIONS or last_of_system or filling_up:
            cluster.delete_topic(cluster.kept_topic)
            cluster.kept_topic = None
        else:
            cluster.settle(10)
            os.sync()

    def profile_path(self, measurement: Measurement) -> Path | None:
        if not self.options.perf or measurement.system == "kafka":
            return None
        self.options.perf.mkdir(parents=True, exist_ok=True)
        name = f"{measurement.row.replace('/', '-')}-{measurement.policy}-{measurement.round}"
        return Path(self.options.perf, name + "-base" * (measurement.system == BASE) + ".data")

    def run_lifecycle(self, row: Row, steps: list[Step]) -> None:
        for step in steps:
            measurement = Measurement(row.name, step.system, step.policy, step.round)
            with self.attempt(measurement):
                cluster = self.new_cluster(step.system) if row.kind is Kind.START_UP else self.running(step.system)
                if row.kind is Kind.START_UP:
                    metrics = lifecycle.start_up(cluster)
                else:
                    topic = cluster.create_topic(row.partitions)
                    cluster.settle(5)
                    metrics = lifecycle.failover(self.tools, cluster, [topic])
                self.record(replace(measurement, metrics=metrics))
                cluster.settle(5)

    def run_scale(self, row: Row, system: str) -> None:
        """Runs once, on a new cluster that has the machine to itself."""
        self.discard_all()
        base = Measurement(row.name, system, DEFAULT_POLICY[system])
        limit = lifecycle.kafka_partition_limit() if system == "kafka" else sys.maxsize
        sizes = [size for size in self.options.sizes if size <= limit]
        for size in self.options.sizes[len(sizes) :]:
            reason = f"Kafka needs a higher `ulimit -n` or vm.max_map_count for more than {limit:,} partitions"
            self.record(replace(base, part=str(size), error=reason, skipped=True))
        if not sizes:
            return
        base.part = str(sizes[0])
        with self.attempt(base):
            growth = lifecycle.grow(self.tools, self.running(system), sizes, 2 * self.options.seconds)
            for index, metrics in enumerate(growth, 1):
                self.record(replace(base, metrics=metrics))
                # A failure belongs to the next size. The kills belong to the largest.
                base.part = str(sizes[min(index, len(sizes) - 1)])
        self.discard(system)
