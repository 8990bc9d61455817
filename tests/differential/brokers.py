"""Starts one Ottla node and one Kafka node on loopback with the same settings."""

import json
import random
import socket
import subprocess
import tempfile
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path

from waiting import wait_until

HOST = "127.0.0.1"
NODE_ID = 1
KAFKA_CLUSTER_ID = "ZGlmZmVyZW50aWFsLXRlcw"
# Below the ephemeral range, so that no outgoing connection takes a port before its broker binds it.
_PORTS = iter(random.sample(range(20_000, 32_000), 12_000))

# Settings of every profile. They fit a single node and remove waits.
COMMON = {
    "node.id": str(NODE_ID),
    "offsets.topic.replication.factor": "1",
    "offsets.topic.num.partitions": "2",
    "transaction.state.log.replication.factor": "1",
    "transaction.state.log.min.isr": "1",
    "transaction.state.log.num.partitions": "2",
    "share.coordinator.state.topic.replication.factor": "1",
    "share.coordinator.state.topic.min.isr": "1",
    "share.coordinator.state.topic.num.partitions": "2",
    "transaction.abort.timed.out.transaction.cleanup.interval.ms": "100",
    "group.initial.rebalance.delay.ms": "0",
    "group.min.session.timeout.ms": "100",
    # Kafka stores its default as a cluster-wide config, and Ottla only a stated value.
    "min.insync.replicas": "1",
    # Ottla's default. Kafka's is unlimited.
    "log.flush.interval.messages": "1",
    "log.cleaner.dedupe.buffer.size": str(4 << 20),
}


@dataclass(eq=False)
class Profile:
    """The settings of a pair of nodes. Each profile costs one start of Kafka.

    In a value, `{dir}` is the node's own directory and `{port}` its client port. `{sasl_port}` is a
    second port, for a SASL listener, and `{ports[NAME]}` any further one. `{files}` is a directory
    that both nodes share, and that `write_files` fills before they start.
    """

    name: str
    settings: dict[str, str] = field(default_factory=dict)
    kafka_only: dict[str, str] = field(default_factory=dict)
    ottla_only: dict[str, str] = field(default_factory=dict)
    write_files: Callable[[Path], None] | None = None


DEFAULT = Profile("default")
# Changes the settings that alter responses.
TUNED = Profile(
    "tuned",
    {
        "log.dirs": "{dir}/data,{dir}/data2",
        "broker.rack": "rack-a",
        "auto.create.topics.enable": "false",
        "delete.topic.enable": "false",
        "num.partitions": "3",
        "fetch.max.bytes": "1024",
        "message.max.bytes": "2000",
        "log.retention.hours": "100",
        "group.max.size": "2",
        "offset.metadata.max.bytes": "10",
        "max.request.partition.size.limit": "4",
        "max.incremental.fetch.session.cache.slots": "0",
        "socket.request.max.bytes": "100000",
    },
)


@dataclass
class Broker:
    name: str
    directory: Path
    port: int
    process: subprocess.Popen[bytes] | None = None
    # The versions of each API that the broker advertises.
    versions: dict[str, range] = field(default_factory=dict)
    sasl_port: int = field(default_factory=lambda: free_port())
    ports: dict[str, int] = field(default_factory=lambda: defaultdict(free_port))

    def settings(self, *layers: dict[str, str]) -> dict[str, str]:
        merged = {"log.dirs": "{dir}/data", "listeners": f"PLAINTEXT://{HOST}:{{port}}", **COMMON}
        for layer in layers:
            merged |= layer
        places = {"dir": self.directory, "port": self.port, "sasl_port": self.sasl_port}
        places |= {"ports": self.ports, "files": self.directory.parent}
        return {key: value.format_map(places) for key, value in merged.items()}

    def spawn(self, *command: str | Path) -> subprocess.Popen[bytes]:
        with (self.directory / "output.log").open("ab") as log:
            return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def output(self) -> str:
        return "\n".join((self.directory / "output.log").read_text(errors="replace").splitlines()[-30:])

    def require_running(self) -> None:
        if self.process is not None and self.process.poll() is not None:
            raise RuntimeError(f"{self.name} exited with status {self.process.returncode}:\n{self.output()}")


def free_port(kind: socket.SocketKind = socket.SOCK_STREAM) -> int:
    for port in _PORTS:
        with socket.socket(socket.AF_INET, kind) as probe, suppress(OSError):
            probe.bind((HOST, port))
            return port
    raise RuntimeError("no free port between 20000 and 32000")


@contextmanager
def workspace(profile: Profile) -> Iterator[Path]:
    """A temporary directory with the profile's files, for the directories of both nodes."""
    with tempfile.TemporaryDirectory() as work:
        if profile.write_files:
            profile.write_files(Path(work))
        yield Path(work)


@contextmanager
def _running(broker: Broker, *command: str | Path) -> Iterator[None]:
    broker.process = broker.spawn(*command)
    try:
        yield
    finally:
        broker.process.kill()
        broker.process.wait()


@contextmanager
def kafka(profile: Profile, directory: Path, lib: Path, main: Sequence[str | Path] = ("kafka.Kafka",)) -> Iterator[Broker]:
    directory.mkdir(parents=True)
    broker = Broker("Kafka", directory, free_port())
    controller = f"{HOST}:{broker.ports['controller']}"
    kraft = {
        "process.roles": "broker,controller",
        "controller.listener.names": "CONTROLLER",
        "controller.quorum.bootstrap.servers": controller,
    }
    settings = broker.settings(kraft, profile.settings, profile.kafka_only)
    is_controller = "controller" in settings["process.roles"]
    if is_controller:
        settings["listeners"] += f",CONTROLLER://{controller}"
    config = directory / "server.properties"
    config.write_text("".join(f"{key}={value}\n" for key, value in settings.items()).replace("\\", "\\\\"))
    java = ["java", "-Xmx512m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", f"{lib}/*"]
    # --standalone makes the quorum dynamic (KIP-853), as Ottla's is.
    quorum = "--standalone" if is_controller else "--no-initial-controllers"
    formatting = ["kafka.tools.StorageTool", "format", quorum, "-t", KAFKA_CLUSTER_ID, "-c", config]
    if broker.spawn(*java, *formatting).wait() != 0:
        raise RuntimeError(f"cannot format Kafka's log directory:\n{broker.output()}")
    with _running(broker, *java, *main, config):
        yield broker


def _add_superuser(settings: dict[str, str], directory: Path) -> Path:
    """Configures the principal that bootstraps a secured node. Returns its client settings."""
    # The name belongs to no case, so it is left out of the listings that are compared.
    name, password = "case-superuser", "bootstrap-password"
    secret, client = directory / "password", directory / "superuser.properties"
    secret.touch(0o600)
    secret.write_text(password)
    settings |= {"ottla.bootstrap.superuser.name": name, "ottla.bootstrap.superuser.password.file": str(secret)}
    module = "org.apache.kafka.common.security.scram.ScramLoginModule"
    client.write_text(
        "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=SCRAM-SHA-512\n"
        f'sasl.jaas.config={module} required username="{name}" password="{password}";\n'
    )
    return client


@contextmanager
def ottla(profile: Profile, directory: Path, binary: Path) -> Iterator[Broker]:
    directory.mkdir(parents=True)
    broker = Broker("Ottla", directory, free_port())
    http = f"{HOST}:{broker.ports['http']}"
    broker.ports["cluster"] = free_port(socket.SOCK_DGRAM)
    own = {"ottla.http.listener": http, "ottla.cluster.listener": f"{HOST}:{broker.ports['cluster']}"}
    settings = broker.settings(own, profile.settings, profile.ottla_only)
    bootstrap = [binary, "cluster", "bootstrap", "--http", http, "--voters", str(NODE_ID)]
    if "SASL" in settings["listeners"] or settings.keys() & {"authorizer.class.name", "ssl.client.auth"}:
        bootstrap += ["--command-config", _add_superuser(settings, directory)]
    if "ssl.client.auth" in settings:
        # The superuser has no certificate.
        settings["listener.name.ottla_http.ssl.client.auth"] = "none"
    config = directory / "ottla.toml"
    config.write_text("".join(f'"{key}" = {json.dumps(value)}\n' for key, value in settings.items()))
    with _running(broker, binary, "server", "--config", config):
        if "ottla.seeds" not in settings:
            # The command fails until the node listens.
            wait_until("Ottla bootstraps", lambda: broker.require_running() or broker.spawn(*bootstrap).wait() == 0)
        yield broker
