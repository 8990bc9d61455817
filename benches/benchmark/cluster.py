"""A cluster of either system: its processes, its data directory and its topics."""

import os
import shutil
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from confluent_kafka import KafkaError, KafkaException, TopicPartition
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewPartitions,
    NewTopic,
    OffsetSpec,
    ResourceType,
)

from .results import BenchmarkError
from .rows import DEFAULT_POLICY, FLUSH, FLUSH_TLS, NO_FLUSH, Row
from .testbed import with_peer_host
from .tls import Certificates
from .usage import MIB, cpu_seconds

LIB = Path(__file__).parents[2] / "scripts" / "lib.sh"
TIMEOUT_S = 120
QUIET = {"log_level": 0}
FLUSH_MESSAGES = {FLUSH: "1", FLUSH_TLS: "1", NO_FLUSH: str(2**63 - 1)}
# Kafka's controller rejects a request that needs more than 10,000 metadata records.
PARTITIONS_PER_REQUEST = 5000
# These shorten the pauses between measurements and have no effect during one.
KAFKA_SETTINGS = "group.initial.rebalance.delay.ms=0\nlog.segment.delete.delay.ms=500\nlog.initial.task.delay.ms=1000\n"
# For rows with retention. Only whole segments are deleted, and by default only every five minutes.
RETENTION_SETTING = "log.retention.check.interval.ms=1000"
RETENTION_SEGMENT_BYTES = 128 * MIB


def results_of(futures: dict[Any, Future[Any]]) -> list[Any]:
    return [future.result(TIMEOUT_S) for future in futures.values()]


@dataclass
class Build:
    """An Ottla binary, and the KEY=VALUE settings of its nodes."""

    binary: str
    settings: list[str]

    def __str__(self) -> str:
        return " ".join([self.binary, *self.settings])


class Cluster:
    def __init__(self, system: str, nodes: int, work: Path, build: Build | None) -> None:
        """Configures and formats the nodes, whose ids start at 1, without starting them. Kafka has no `build`."""
        self.system, self.nodes = system, nodes
        self.directory = Path(tempfile.mkdtemp(prefix=f"{system}-", dir=work))
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self.admin: Any = None
        self.warm = False
        # The topic of the row in progress.
        self.kept_topic: str | None = None
        self.topics_created = 0
        # KEY=VALUE settings for the next start of a node, in addition to those of its build.
        self.settings: list[str] = []
        # If set, the next start of a node enables TLS.
        self.certificates: Certificates | None = None
        script = 'set -e; . "$0"; configure_cluster "$@"; printf "%s\\n" "$BOOTSTRAP" "${NODE_COMMANDS[@]}"'
        command = ["bash", "-c", script, str(LIB), system, str(nodes), str(self.directory)]
        environment = os.environ | ({"OTTLA_BIN": build.binary} if build else {})
        output = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
        if output.returncode:
            raise BenchmarkError(f"cannot configure {system}: {output.stderr[-500:]}")
        self.bootstrap, *commands = output.stdout.splitlines()
        overrides = [f"--override={setting}" for setting in build.settings] if build else []
        self.commands = [line.split() + overrides for line in commands]
        for properties in self.directory.glob("kafka-*.properties"):
            properties.write_text(properties.read_text() + KAFKA_SETTINGS)

    def move_peers_to(self, host: str) -> None:
        """Must precede the first start. Has no effect on Kafka or a single node."""
        for config in self.directory.glob("ottla/node-*.toml") if self.nodes > 1 else ():
            config.write_text(with_peer_host(config.read_text(), host))
            # The metadata has the previous addresses, so the nodes bootstrap again. Before 0.3.0, they cannot.
            if "ottla.bootstrap.voters" in config.read_text():
                shutil.rmtree(config.with_suffix(""))

    @property
    def pids(self) -> list[int]:
        return [process.pid for process in self.processes.values()]

    @property
    def metrics_urls(self) -> list[str]:
        """Ottla's. `start_node` in lib.sh assigns the Kafka ports, then the cluster's, and then those of HTTP."""
        servers = (server.rpartition(":") for server in self.bootstrap.split(","))
        return [f"http://{host}:{int(port) + 2 * self.nodes}/metrics" for host, _, port in servers]

    def cpu_seconds(self) -> float:
        return sum(map(cpu_seconds, self.pids))

    def start_node(self, node: int) -> None:
        settings = self.settings + (self.certificates.node_settings(self.system) if self.certificates else [])
        command = self.commands[node - 1] + [word for setting in settings for word in ("--override", setting)]
        with (self.directory / f"node-{node}.out").open("ab") as log:
            self.processes[node] = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def kill_node(self, node: int) -> None:
        process = self.processes.pop(node)
        process.kill()
        process.wait()

    def stop_node(self, node: int) -> None:
        """Requests a controlled shutdown and waits for it."""
        self.processes[node].terminate()
        self.processes[node].wait(TIMEOUT_S)
        del self.processes[node]

    def connect(self, without: int = 0) -> None:
        """Replaces the admin client. Its short backoffs keep it from adding to the times that are measured."""
        servers = [address for node, address in enumerate(self.bootstrap.split(","), 1) if node != without]
        backoffs = {"reconnect.backoff.ms": 20, "reconnect.backoff.max.ms": 20, "retry.backoff.ms": 20}
        security = self.certificates.rdkafka_settings() if self.certificates else {}
        self.admin = AdminClient({"bootstrap.servers": ",".join(servers)} | backoffs | security | QUIET)

    def start(self) -> None:
        self.launch()
        self.await_brokers()

    def launch(self) -> None:
        for node in range(1, self.nodes + 1):
            self.start_node(node)
        self.connect()

    def await_brokers(self) -> None:
        self.until("all brokers to register", lambda: len(self.admin.list_topics(timeout=1).brokers) == self.nodes)

    def destroy(self) -> None:
        self.admin = None
        for node in list(self.processes):
            self.kill_node(node)
        # On a file system that discards freed blocks, each removal waits for the disk.
        with ThreadPoolExecutor(64) as pool:
            for directory in list(self.log_directories("*")):
                pool.submit(shutil.rmtree, directory, ignore_errors=True)
        shutil.rmtree(self.directory, ignore_errors=True)
        os.sync()

    def save_image(self) -> None:
        """Copies the directory of a stopped cluster."""
        shutil.copytree(self.directory, self.directory.with_suffix(".image"))

    def restore_image(self) -> None:
        """Follows `destroy`, and is much quicker than formatting a new cluster."""
        shutil.copytree(self.directory.with_suffix(".image"), self.directory)

    def check(self) -> None:
        for node, process in self.processes.items():
            if process.poll() is not None:
                log = (self.directory / f"node-{node}.out").read_text(errors="replace")
                raise BenchmarkError(f"node {node} exited with status {process.returncode}: {log[-300:]}")

    def until(self, event: str, happened: Callable[[], object], interval_s: float = 0.02, extra_s: float = 0) -> None:
        deadline = time.monotonic() + TIMEOUT_S + extra_s
        while time.monotonic() < deadline:
            self.check()
            with suppress(KafkaException):
                if happened():
                    return
            time.sleep(interval_s)
        raise BenchmarkError(f"timed out after {TIMEOUT_S + extra_s:.0f} s waiting for {event}")

    def settle(self, limit_s: float) -> None:
        """Waits until the nodes use less than a fifth of a core together, or for `limit_s`."""
        deadline, interval_s = time.monotonic() + limit_s, min(limit_s / 10, 1.0)
        while time.monotonic() < deadline:
            before = self.cpu_seconds()
            time.sleep(interval_s)
            if self.cpu_seconds() - before < interval_s / 5:
                return

    def create_topic_for(self, row: Row) -> str:
        retention = {
            "retention.bytes": str(row.retained_bytes // (row.partitions * self.nodes)),
            "segment.bytes": str(RETENTION_SEGMENT_BYTES),
        }
        return self.create_topic(row.partitions, retention if row.retained_bytes else None)

    def create_topic(self, partitions: int, configs: dict[str, str] | None = None) -> str:
        """Creates a topic and waits until every leader serves its log."""
        self.topics_created += 1
        name, count = f"compare{self.topics_created}", min(partitions, PARTITIONS_PER_REQUEST)
        timeouts = {"operation_timeout": TIMEOUT_S, "request_timeout": TIMEOUT_S}
        configs = {"min.insync.replicas": str(self.nodes // 2 + 1)} | (configs or {})
        topic = NewTopic(name, count, self.nodes, config=configs)

        def create() -> bool:
            try:
                results_of(self.admin.create_topics([topic], **timeouts))
            except KafkaException as error:
                # An earlier attempt may have succeeded without a response.
                if error.args[0].code() != KafkaError.TOPIC_ALREADY_EXISTS:
                    raise
            return True

        self.until(f"the creation of a topic with {count} partitions", create, 0.1)
        while count < partitions:
            count = min(partitions, count + PARTITIONS_PER_REQUEST)
            results_of(self.admin.create_partitions([NewPartitions(name, count)], **timeouts))
        self.until("the metadata of a new topic", lambda: len(self.partitions(name)) == partitions)
        # librdkafka's time for one request is quadratic in its partitions.
        for first in range(0, partitions, 1000):
            self.await_logs(name, range(first, min(first + 1000, partitions)))
        return name

    def await_logs(self, topic: str, partitions: range) -> None:
        request = {TopicPartition(topic, partition): OffsetSpec.latest() for partition in partitions}
        self.until("new logs", lambda: results_of(self.admin.list_offsets(request, request_timeout=30)), 0.1)

    def partitions(self, topic: str) -> list[Any]:
        return list(self.admin.list_topics(topic, timeout=10).topics[topic].partitions.values())

    def set_policy(self, topic: str, policy: str) -> None:
        """Sets `flush.messages`, or removes it if the policy is the system's default."""
        operation = AlterConfigOpType.DELETE if policy == DEFAULT_POLICY[self.system] else AlterConfigOpType.SET
        entry = ConfigEntry("flush.messages", FLUSH_MESSAGES[policy], incremental_operation=operation)
        change = ConfigResource(ResourceType.TOPIC, topic, incremental_configs=[entry])
        # The broker that validates the change may not know a new topic yet.
        self.until("a change of flush.messages", lambda: results_of(self.admin.incremental_alter_configs([change])), 0.1)

        def applied() -> bool:
            (configs,) = results_of(self.admin.describe_configs([ConfigResource(ResourceType.TOPIC, topic)]))
            return bool(configs["flush.messages"].value == FLUSH_MESSAGES[policy])

        self.until(f"flush.messages={FLUSH_MESSAGES[policy]} to apply", applied)

    def create_share_group(self) -> str:
        """Configures a new group to start at the earliest offset."""
        group, key = f"compare-{time.monotonic_ns()}", "share.auto.offset.reset"
        entry = ConfigEntry(key, "earliest", incremental_operation=AlterConfigOpType.SET)
        change = ConfigResource(ResourceType.GROUP, group, incremental_configs=[entry])
        results_of(self.admin.incremental_alter_configs([change]))
        return group

    def log_directories(self, topic: str) -> Iterator[Path]:
        """The topic's replicas on all nodes, including those that are renamed for deletion."""
        for pattern in (f"kafka-*/{topic}-*", f"ottla/node-*/{topic}-*"):
            yield from self.directory.glob(pattern)

    def delete_topic(self, topic: str) -> None:
        """Waits until the records are gone from disk, so that the next measurement does not pay for them."""
        results_of(self.admin.delete_topics([topic], operation_timeout=TIMEOUT_S, request_timeout=TIMEOUT_S))

        def deleted() -> bool:
            return all(self.system == "ottla" and path.name.endswith("-delete") for path in self.log_directories(topic))

        self.until("the deletion of a topic's files", deleted, 0.1, extra_s=TIMEOUT_S)
        # Ottla 0.2.0 removes deleted logs at its next retention check, and frequent checks would distort the results.
        for directory in self.log_directories(topic):
            with suppress(FileNotFoundError):
                for segment in directory.glob("*.log"):
                    os.truncate(segment, 0)
        os.sync()
