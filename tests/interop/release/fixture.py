"""The secured cluster of a crash fixture: its directory, clock, nodes and logins."""

import base64
import json
import os
import subprocess
import tempfile
import time
from collections.abc import Sequence
from datetime import UTC, datetime
from importlib import import_module
from pathlib import Path
from types import ModuleType

from checks import BOOTSTRAP, REPLICAS, Failed, expect, expect_true
from confluent_kafka import Producer
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from nodes import Nodes
from support import WORK, Json, expect_same, wait_for
from topics import CLIENT, scan

ARCHIVE = Path(os.environ["FIXTURE"])
NAME = ARCHIVE.name.removesuffix(".tar.gz")
# The contents of the archive.
DATA = WORK / "data"
# What the release returned while it wrote the fixture.
FACTS: dict[str, Json] = {}
# The servers' time when the writer starts. It is in the future, because a clock that is behind the
# kernel's would end timed waits immediately.
WRITTEN_S = int(datetime(2126, 1, 1, tzinfo=UTC).timestamp())
DAY_MS = 86_400_000

# `run` has found 12 free ports: four for each kind of listener. The fourth node is a link's source.
HOST, KAFKA_PORT = BOOTSTRAP.split(":")[0], int(BOOTSTRAP.split(":")[1])
CLUSTER_PORT, REGISTRY_PORT = KAFKA_PORT + 4, KAFKA_PORT + 8
REGISTRY_URL = f"http://{HOST}:{REGISTRY_PORT}"
# Only a single node has an operator endpoint. It takes the port of the absent second registry.
HTTP_URL = f"http://{HOST}:{REGISTRY_PORT + 1}"

PASSWORD = "fixture-password"
SECRET_KEY = "fixture-key-0123456789-0123456789"
# Signs OAuth tokens. No fixture stores one, so each run has its own key.
ISSUER_KEY = Ed25519PrivateKey.generate()
METADATA_VERSION = "ottla.metadata.version"
Settings = dict[str, str]


def login(user: str, mechanism: str = "SCRAM-SHA-256") -> Settings:
    return {
        "bootstrap.servers": BOOTSTRAP,
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.mechanism": mechanism,
        "sasl.username": user,
        "sasl.password": PASSWORD,
    }


def base64url(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def oauth_login(user: str, groups: list[str]) -> Settings:
    claims = {"iss": "fixture", "aud": "ottla", "sub": user, "groups": groups, "iat": WRITTEN_S, "exp": WRITTEN_S + 86_400}
    signed = ".".join(base64url(json.dumps(part).encode()) for part in ({"alg": "EdDSA", "kid": "key"}, claims))
    with tempfile.NamedTemporaryFile("w", dir=WORK, delete=False) as file:
        file.write(f"{signed}.{base64url(ISSUER_KEY.sign(signed.encode()))}")
    return {
        "bootstrap.servers": BOOTSTRAP,
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.mechanism": "OAUTHBEARER",
        "sasl.oauthbearer.token.endpoint.url": f"file://{file.name}",
    }


def oauth_settings() -> Settings:
    """Returns the settings with which a node accepts `oauth_login`."""
    key = {"kty": "OKP", "crv": "Ed25519", "kid": "key", "x": base64url(ISSUER_KEY.public_key().public_bytes_raw())}
    (WORK / "jwks.json").write_text(json.dumps({"keys": [key]}))
    return {
        "sasl.enabled.mechanisms": "SCRAM-SHA-256,SCRAM-SHA-512,PLAIN,OAUTHBEARER",
        "sasl.oauthbearer.jwks.endpoint.url": f"file://{WORK}/jwks.json",
        "sasl.oauthbearer.expected.issuer": "fixture",
        "sasl.oauthbearer.expected.audience": "ottla",
        "ottla.sasl.oauthbearer.groups.claim": "/groups",
    }


ADMIN = login("admin")
CLIENT.update(ADMIN | {"reconnect.backoff.max.ms": 500})


def areas() -> list[ModuleType]:
    """Returns the `stored_*` modules of this fixture. Each has `write` and `CHECKS`.

    A module may also have `write_before_crash`, and `prepare`, which restores its part of a database before any check runs.
    """
    return [import_module(f"stored_{name}") for name in FACTS["areas"]]


def set_clock(seconds: int) -> None:
    """Sets the wall clock of the processes that start from now on."""
    os.environ["LD_PRELOAD"] = str(WORK / "relocate.so")
    os.environ["CLOCK_SHIFT_S"] = str(seconds - int(time.time()))
    os.environ["LINK_SOURCE_PORT"] = str(KAFKA_PORT + 3)


def properties_file(settings: Settings) -> str:
    with tempfile.NamedTemporaryFile("w", suffix=".properties", dir=WORK, delete=False) as file:
        file.writelines(f"{key}={value}\n" for key, value in settings.items())
    return file.name


def ottla(command: str, client: Settings = ADMIN, stdin: str = "") -> Json:
    """Runs a command that must succeed, and returns the first JSON document that it prints."""
    arguments = [os.environ["OTTLA_BIN"], "-o", "json", "--command-config", properties_file(client), *command.split()]
    done = subprocess.run(arguments, input=stdin, capture_output=True, text=True, check=False)
    expect(done.returncode, 0, f"the exit status of ottla {command} ({done.stderr.strip()})")
    return json.JSONDecoder().raw_decode(done.stdout or "null")[0]


def features() -> dict[str, Json]:
    return {row["feature"]: row for row in ottla("feature list")}


def expect_rejected(command: str, client: Settings, reason: str) -> None:
    try:
        ottla(command, client, "rejected\n")
    except Failed as error:
        expect_true(reason in str(error).lower(), f"the error does not contain {reason!r}: {error}")
    else:
        raise Failed(f"ottla {command} succeeded")


def node_command(name: str, index: int, overrides: Settings) -> list[str]:
    (WORK / "password").write_text(PASSWORD)
    settings = {
        "log.dirs": f"{DATA / name}/disk-1,{DATA / name}/disk-2",
        "listeners": f"SASL_PLAINTEXT://{HOST}:{KAFKA_PORT + index}",
        "ottla.cluster.listener": f"{HOST}:{CLUSTER_PORT + index}",
        "ottla.registry.listener": f"{HOST}:{REGISTRY_PORT + index}",
        "ottla.http.listener": "",
        "sasl.enabled.mechanisms": "SCRAM-SHA-256,SCRAM-SHA-512,PLAIN",
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "ottla.bootstrap.superuser.name": "admin",
        "ottla.bootstrap.superuser.password.file": str(WORK / "password"),
        "delegation.token.secret.key": SECRET_KEY,
        "offsets.topic.num.partitions": "3",
        "share.coordinator.state.topic.num.partitions": "3",
        "transaction.state.log.num.partitions": "3",
        "transaction.max.timeout.ms": str(DAY_MS),
        "group.initial.rebalance.delay.ms": "0",
        "group.consumer.session.timeout.ms": "1800000",
        "group.consumer.max.session.timeout.ms": "1800000",
        "group.consumer.heartbeat.interval.ms": "500",
        "group.consumer.min.heartbeat.interval.ms": "500",
        # The clients' timestamps come from the real clock.
        "log.retention.ms": "-1",
        # A checkpoint would empty the journal.
        "log.flush.offset.checkpoint.interval.ms": str(DAY_MS),
        # A node would not trust its clock for an hour after the fixture's outage.
        "ottla.clock.jump.hold.ms": "0",
        # A loaded machine must not cause failovers.
        "ottla.cluster.failure.detector.timeout.ms": "0",
        "ottla.balancer.enable": "false",
    }
    return [os.environ["OTTLA_BIN"], "server", properties_file(settings | overrides)]


def start_nodes() -> Nodes:
    indexes = range(REPLICAS)
    settings = {
        "ottla.cluster.secret.file": str(DATA / "cluster.secret"),
        "ottla.bootstrap.voters": ",".join(str(index + 1) for index in indexes),
        "ottla.registry.enabled": "true",
        "ottla.audit.destination": "topic",
        "ottla.audit.kinds": "change",
        "default.replication.factor": str(REPLICAS),
        "min.insync.replicas": str(REPLICAS // 2 + 1),
    }
    if "roles" in FACTS["areas"]:
        settings |= oauth_settings()
    if "tiered" in FACTS["areas"]:
        settings |= {
            "ottla.remote.url": f"file://{DATA}/bucket",
            # The fixtures up to 0.5.0 were written without a key, so their copies are unencrypted.
            "ottla.remote.encryption.key": SECRET_KEY,
            "ottla.remote.upload.interval.ms": "2000",
            # After a move, uploads wait this long while the nodes check for a copy of their cluster.
            "ottla.remote.backup.interval.ms": "10000",
            "remote.log.manager.task.interval.ms": "500",
        }
    if REPLICAS == 1:
        # Three nodes derive this key from the cluster secret instead.
        settings["ottla.link.secret.key"] = SECRET_KEY
        settings["ottla.http.listener"] = HTTP_URL.removeprefix("http://")
    else:
        settings["ottla.seeds"] = ",".join(f"{HOST}:{CLUSTER_PORT + index}" for index in indexes)
    return Nodes([node_command(f"node-{i + 1}", i, settings | {"node.id": str(i + 1)}) for i in indexes])


def send(producer: Producer, topic: str, value: str) -> None:
    """Writes one record to partition 0 and waits for its acknowledgement."""
    errors = []
    producer.produce(topic, value, partition=0, on_delivery=lambda error, _: errors.append(error))
    producer.flush(90)
    expect(errors, [None], f"writing to {topic}")


def await_values(topic: str, wanted: Sequence[str], isolation: str = "read_committed") -> None:
    """Waits until a topic has exactly these values."""

    def probe() -> bool:
        expect_same([record.value().decode() for record in scan(topic, isolation)], wanted, topic)
        return True

    wait_for(f"the values of {topic}", probe)


def expect_includes(found: Json, wanted: Json, what: str) -> None:
    """Fails unless two documents are equal, apart from additional fields in `found`."""
    if isinstance(found, dict) and isinstance(wanted, dict):
        for key, value in wanted.items():
            expect_includes(found.get(key), value, f"{what}.{key}")
    elif isinstance(found, list) and isinstance(wanted, list) and len(found) == len(wanted):
        for index, value in enumerate(wanted):
            expect_includes(found[index], value, f"{what}[{index}]")
    else:
        expect(found, wanted, what)


def files_with(text: str) -> list[Path]:
    return [path for path in DATA.rglob("*") if path.is_file() and text.encode() in path.read_bytes()]
