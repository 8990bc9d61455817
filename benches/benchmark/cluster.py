"""A cluster of either system: its processes, its data directory and its topics."""

import os
import shutil
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from confluent_kafka import (
    Consumer,
    ConsumerGroupTopicPartitions,
    KafkaError,
    KafkaException,
    TopicPartition,
)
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
from .rows import DEFAULT_POLICY, FLUSH, FLUSH_TLS, NO_FLUSH, Kind, Row
from .testbed import with_peer_host
from .tls import Certificates
from .usage import MIB, cpu_seconds
from .volumes import Volume, Volumes

LIB = Path(__file__).parents[2] / "scripts" / "lib.sh"
TIMEOUT_S = 120
QUIET = {"log_level": 0}
FLUSH_MESSAGES = {FLUSH: "1", FLUSH_TLS: "1", NO_FLUSH: str(2**63 - 1)}
# Kafka's controller rejects a request that needs more than 10,000 metadata records.
PARTITIONS_PER_REQUEST = 5000
# These shorten the pauses between measurements and have no effect during one.
KAFKA_SETTINGS = "group.initial.rebalance.delay.ms=0\nlog.segment.delete.delay.ms=500\nlog.initial.task.delay.ms=1000\n"
# Kafka's defaults for this topic need three nodes.
KAFKA_TRANSACTION_SETTINGS = "transaction.state.log.replication.factor={nodes}\ntransaction.state.log.min.isr={majority}\n"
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
        self.system, self.nodes, self.majority = system, nodes, nodes // 2 + 1
        # The `ottla` whose commands run against this cluster.
        self.binary = build.binary if build else os.environ.get("OTTLA_BIN", "")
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
        self.volumes: list[Volume] = []
        # The further settings of single nodes, which name their volumes.
        self.volume_settings: dict[int, list[str]] = {}
        self.mounts = ExitStack()
        script = 'set -e; . "$0"; configure_cluster "$@"; printf "%s\\n" "$BOOTSTRAP" "${NODE_COMMANDS[@]}"'
        command = ["bash", "-c", script, str(LIB), system, str(nodes), str(self.directory)]
        environment = os.environ | ({"OTTLA_BIN": build.binary} if build else {})
        output = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
        if output.returncode:
            raise BenchmarkError(f"cannot configure {system}: {output.stderr[-500:]}")
        self.bootstrap, *commands = output.stdout.splitlines()
        overrides = [f"--override={setting}" for setting in build.settings] if build else []
        self.commands = [line.split() + overrides for line in commands]
        settings = KAFKA_SETTINGS + KAFKA_TRANSACTION_SETTINGS.format(nodes=nodes, majority=self.majority)
        for properties in self.directory.glob("kafka-*.properties"):
            properties.write_text(properties.read_text() + settings)

    def move_peers_to(self, host: str) -> None:
        """Must precede the first start. Has no effect on Kafka or a single node."""
        for config in self.directory.glob("ottla/node-*.toml") if self.nodes > 1 else ():
            config.write_text(with_peer_host(config.read_text(), host))
            # The metadata has the previous addresses, so the nodes bootstrap again. Before 0.3.0, they cannot.
            if "ottla.bootstrap.voters" in config.read_text():
                shutil.rmtree(config.with_suffix(""))

    def data_directory(self, node: int) -> Path:
        return self.directory / (f"kafka-{node}" if self.system == "kafka" else f"ottla/node-{node}")

    def move_to(self, volumes: Volumes) -> None:
        """Gives each node a volume until `destroy`. Must precede the first start."""
        for node in range(1, self.nodes + 1):
            self.volumes.append(self.mounts.enter_context(volumes.mounted(self.data_directory(node))))
            if volumes.second_setting and self.system != "kafka":
                second = self.directory / f"second-volume-{node}"
                self.volumes.append(self.mounts.enter_context(volumes.mounted(second)))
                self.volume_settings[node] = [f"{volumes.second_setting}={second}"]

    @property
    def disks(self) -> list[Path]:
        """One directory on each device that the nodes write to."""
        return [volume.directory for volume in self.volumes] or [self.directory]

    def free_bytes(self) -> int:
        """Of the disk. The images of volumes grow in TMPDIR."""
        return shutil.disk_usage(tempfile.gettempdir() if self.volumes else self.directory).free

    @property
    def pids(self) -> list[int]:
        return [process.pid for process in self.processes.values()]

    @property
    def metrics_urls(self) -> list[str]:
        """Ottla's. `start_node` in lib.sh assigns the Kafka ports, then the cluster's, and then those of HTTP."""
        servers = (server.rpartition(":") for server in self.bootstrap.split(","))
        return [f"http://{host}:{int(port) + 2 * self.nodes}/metrics" for host, _, port in servers]

    @property
    def records_url(self) -> str:
        """The API for records on the first of several Ottla nodes. Its ports follow those of HTTP."""
        host, _, port = self.bootstrap.partition(",")[0].rpartition(":")
        return f"http://{host}:{int(port) + 3 * self.nodes}"

    def cpu_seconds(self) -> float:
        return sum(map(cpu_seconds, self.pids))

    def start_node(self, node: int) -> None:
        settings = self.settings + self.volume_settings.get(node, [])
        settings += self.certificates.node_settings(self.system) if self.certificates else []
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

    def client_settings(self, without: int = 0) -> dict[str, Any]:
        """For librdkafka. The short backoffs keep it from adding to the times that are measured."""
        servers = [address for node, address in enumerate(self.bootstrap.split(","), 1) if node != without]
        backoffs = {"reconnect.backoff.ms": 20, "reconnect.backoff.max.ms": 20, "retry.backoff.ms": 20}
        security = self.certificates.rdkafka_settings() if self.certificates else {}
        return {"bootstrap.servers": ",".join(servers)} | backoffs | security | QUIET

    def connect(self, without: int = 0) -> None:
        """Replaces the admin client."""
        self.admin = AdminClient(self.client_settings(without))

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
        self.mounts.close()
        self.volumes = []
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
        replicas = 1 if row.kind is Kind.ADD_REPLICAS else self.nodes
        return self.create_topic(row.partitions, retention if row.retained_bytes else None, replicas)

    def create_topic(self, partitions: int, configs: dict[str, str] | None = None, replicas: int = 0) -> str:
        """Creates a topic, by default on all nodes, and waits until every leader serves its log."""
        replicas = replicas or self.nodes
        self.topics_created += 1
        name, count = f"compare{self.topics_created}", min(partitions, PARTITIONS_PER_REQUEST)
        timeouts = {"operation_timeout": TIMEOUT_S, "request_timeout": TIMEOUT_S}
        configs = {"min.insync.replicas": str(min(self.majority, replicas))} | (configs or {})
        topic = NewTopic(name, count, replicas, config=configs)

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
        self.until("new logs", lambda: self.end_offsets(topic, partitions), 0.1)

    def end_offsets(self, topic: str, partitions: range) -> list[int]:
        request = {TopicPartition(topic, partition): OffsetSpec.latest() for partition in partitions}
        responses = self.admin.list_offsets(request, request_timeout=30)
        return [int(responses[partition].result(TIMEOUT_S).offset) for partition in request]

    def records(self, topic: str) -> int:
        """The sum of the end offsets."""
        return sum(self.end_offsets(topic, range(len(self.partitions(topic)))))

    def committed_offset(self, group: str) -> int:
        """The sum over the group's partitions."""
        (found,) = results_of(self.admin.list_consumer_group_offsets([ConsumerGroupTopicPartitions(group)]))
        return sum(max(partition.offset, 0) for partition in found.topic_partitions)

    def committed_keys(self, topic: str) -> Iterator[bytes]:
        """Reads the whole topic with read_committed, and yields each record's key."""
        settings = {"group.id": "check", "enable.auto.commit": False, "enable.partition.eof": True}
        consumer = Consumer(self.client_settings() | settings | {"fetch.wait.max.ms": 10, "fetch.queue.backoff.ms": 1})
        try:
            unfinished = {partition.id for partition in self.partitions(topic)}
            consumer.assign([TopicPartition(topic, partition, 0) for partition in unfinished])
            while unfinished:
                if (message := consumer.poll(TIMEOUT_S)) is None:
                    raise BenchmarkError(f"timed out after {TIMEOUT_S} s reading {topic}")
                if not (error := message.error()):
                    yield message.key()
                elif error.code() == KafkaError._PARTITION_EOF:
                    unfinished.discard(message.partition())
                else:
                    raise KafkaException(error)
        finally:
            consumer.close()

    def partitions(self, topic: str) -> list[Any]:
        return list(self.admin.list_topics(topic, timeout=10).topics[topic].partitions.values())

    def alter(self, kind: Any, name: str, key: str, value: str | None) -> None:
        """Sets a config, or removes it if the value is None."""
        operation = AlterConfigOpType.DELETE if value is None else AlterConfigOpType.SET
        change = ConfigResource(kind, name, incremental_configs=[ConfigEntry(key, value, incremental_operation=operation)])
        # The broker that validates the change may not know a new topic yet.
        self.until(f"a change of {key}", lambda: results_of(self.admin.incremental_alter_configs([change])), 0.1)

    def alter_topic(self, topic: str, key: str, value: str | None) -> None:
        self.alter(ResourceType.TOPIC, topic, key, value)

    @contextmanager
    def broker_config(self, key: str, value: str) -> Iterator[None]:
        """Changes a dynamic config of all nodes temporarily. After a failure, the cluster is discarded anyway."""
        for node in self.processes:
            self.alter(ResourceType.BROKER, str(node), key, value)
        yield
        for node in self.processes:
            self.alter(ResourceType.BROKER, str(node), key, None)

    def set_policy(self, topic: str, policy: str) -> None:
        """Sets `flush.messages`, or removes it if the policy is the system's default."""
        self.alter_topic(topic, "flush.messages", None if policy == DEFAULT_POLICY[self.system] else FLUSH_MESSAGES[policy])

        def applied() -> bool:
            (configs,) = results_of(self.admin.describe_configs([ConfigResource(ResourceType.TOPIC, topic)]))
            return bool(configs["flush.messages"].value == FLUSH_MESSAGES[policy])

        self.until(f"flush.messages={FLUSH_MESSAGES[policy]} to apply", applied)

    def create_share_group(self) -> str:
        """Configures a new group to start at the earliest offset."""
        group = f"compare-{time.monotonic_ns()}"
        self.alter(ResourceType.GROUP, group, "share.auto.offset.reset", "earliest")
        return group

    def log_directories(self, topic: str) -> Iterator[Path]:
        """The topic's replicas on all nodes, including those that are renamed for deletion."""
        for pattern in (f"kafka-*/{topic}-*", f"ottla/node-*/{topic}-*"):
            yield from self.directory.glob(pattern)

    def segments(self, topic: str) -> dict[Path, int]:
        """The size of each segment of all replicas."""
        sizes: dict[Path, int] = {}
        for directory in self.log_directories(topic):
            # The node may delete the directory, or a segment, at any time.
            with suppress(FileNotFoundError):
                for path in directory.glob("*.log"):
                    with suppress(FileNotFoundError):
                        sizes[path] = path.stat().st_size
        return sizes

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
        for volume in self.volumes:
            volume.trim()
