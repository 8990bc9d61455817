"""The nodes' settings, disks and metrics, and the `ottla` command."""

import json
import os
import shutil
import subprocess
import urllib.request
from pathlib import Path

import store
from checks import BOOTSTRAP, Failed, expect
from confluent_kafka import KafkaException
from confluent_kafka.admin import PartitionMetadata
from store import Settings
from support import WORK, Json, wait_for
from topics import shared_admin

OTTLA = os.environ["OTTLA_BIN"]
NODES = (1, 2, 3)
# The only node of the other clusters.
SINGLE = 4
PASSWORD = "a password for this test"
LISTENERS = ["kafka", "sasl", "cluster", "http", "registry"]
COMMON = {
    "ottla.remote.encryption.key": "a key that protects nothing outside this test",
    "ottla.remote.upload.bytes": str(512 * 1024),
    "ottla.remote.upload.interval.ms": "300",
    "ottla.remote.backup.interval.ms": "500",
    "remote.log.manager.task.interval.ms": "200",
    "log.retention.ms": "-1",
    "offsets.topic.num.partitions": "2",
    "transaction.state.log.num.partitions": "1",
    "share.coordinator.state.topic.num.partitions": "1",
    "group.initial.rebalance.delay.ms": "0",
    **{f"group.{kind}.{bound}heartbeat.interval.ms": "200" for kind in ("share", "consumer") for bound in ("", "min.")},
    # The checks choose the replicas and the leaders.
    "ottla.balancer.enable": "false",
    "auto.leader.rebalance.enable": "false",
    "ottla.log.journal.bytes": str(8 << 20),
}


def address(node: int, listener: str) -> str:
    first = int(BOOTSTRAP.split(",")[0].split(":")[1])
    return f"127.0.0.1:{first + SINGLE * LISTENERS.index(listener) + node - 1}"


def disk(node: int) -> Path:
    return WORK / f"node-{node}"


def wipe(node: int) -> None:
    shutil.rmtree(disk(node), ignore_errors=True)


def properties_file(name: str, settings: Settings) -> str:
    path = WORK / f"{name}.properties"
    path.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
    path.chmod(0o600)
    return str(path)


def config_file(node: int, settings: Settings) -> str:
    own = {
        "node.id": str(node),
        "log.dirs": str(disk(node)),
        "listeners": f"PLAINTEXT://{address(node, 'kafka')}",
        "ottla.cluster.listener": address(node, "cluster"),
        "ottla.http.listener": address(node, "http"),
    }
    return properties_file(f"node-{node}", COMMON | own | settings)


def member_config(node: int) -> str:
    """Writes the file of one of the three nodes. Only the SASL listener's users are subject to ACLs."""
    settings = {
        "listeners": f"PLAINTEXT://{address(node, 'kafka')},SASL_PLAINTEXT://{address(node, 'sasl')}",
        "sasl.enabled.mechanisms": "SCRAM-SHA-256",
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users": "User:ANONYMOUS;User:admin",
        "ottla.http.metrics.anonymous": "true",
        "ottla.cluster.secret.file": str(secret_file("cluster")),
        "ottla.seeds": ",".join(address(one, "cluster") for one in NODES),
        "ottla.bootstrap.voters": "1,2,3",
        "ottla.registry.enabled": "true",
        "ottla.registry.listener": address(node, "registry"),
        "default.replication.factor": "3",
        "min.insync.replicas": "2",
    }
    return config_file(node, settings | store.settings("cluster"))


def secret_file(name: str) -> Path:
    path = WORK / f"{name}.secret"
    if not path.exists():
        ottla(f"cert secret --file {path}")
    return path


def login(user: str) -> Settings:
    return {
        "bootstrap.servers": address(1, "sasl"),
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.mechanism": "SCRAM-SHA-256",
        "sasl.username": user,
        "sasl.password": PASSWORD,
    }


def attempt(command: str, stdin: str = "", bootstrap: str = BOOTSTRAP) -> subprocess.CompletedProcess[str]:
    variables = {"OTTLA_BOOTSTRAP": bootstrap}
    if command.startswith("schema"):
        registry = {"schema.registry.url": f"http://{address(1, 'registry')}"}
        variables = {"OTTLA_COMMAND_CONFIG": properties_file("admin", login("admin") | registry)}
    options = {"input": stdin, "env": os.environ | variables, "timeout": 120}
    return subprocess.run([OTTLA, *command.split()], capture_output=True, text=True, check=False, **options)


def ottla(command: str, stdin: str = "", bootstrap: str = BOOTSTRAP) -> str:
    done = attempt(command, stdin, bootstrap)
    expect(done.returncode, 0, f"the exit status of ottla {command} ({done.stderr.strip()})")
    return done.stdout


def report(command: str) -> Json:
    return json.loads(ottla(f"{command} -o json"))


def metric(node: int, prefix: str) -> float:
    """Returns the sum of a node's samples whose lines start with `prefix`."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        lines = opener.open(f"http://{address(node, 'http')}/metrics", timeout=60).read().decode().splitlines()
    except OSError as error:
        raise Failed(f"cannot read the metrics of node {node}: {error}") from error
    return sum(float(line.split()[-1]) for line in lines if line.startswith(prefix))


def local_start(node: int, topic: str, partition: int = 0) -> int:
    """Returns the first offset on a node's disk, from the names of its segments."""
    return min((int(path.stem) for path in (disk(node) / f"{topic}-{partition}").glob("*.log")), default=0)


def state(topic: str, partition: int = 0) -> PartitionMetadata:
    try:
        return shared_admin().list_topics(timeout=5).topics[topic].partitions[partition]
    except (KeyError, KafkaException) as error:
        raise Failed(f"no metadata for {topic}: {error!r}") from error


def reassign(topic: str, replicas: list[int]) -> None:
    """Moves partition 0, and waits until all replicas are in sync and the first one leads."""
    ottla(f"topic reassign {topic}:0 --execute --replicas {','.join(map(str, replicas))}")

    def is_in_sync() -> bool:
        now = state(topic)
        return now.replicas == replicas and set(now.isrs) == set(replicas)

    def is_elected() -> bool:
        ottla(f"topic elect-leaders {topic}")
        return state(topic).leader == replicas[0]

    wait_for(f"the replicas of {topic}", is_in_sync)
    wait_for(f"an election in {topic}", is_elected)
