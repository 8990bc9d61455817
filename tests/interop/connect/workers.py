"""Starts workers of ottla-connect and of Kafka Connect, and calls their REST API."""

import base64
import http.client
import json
import os
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Self

from checks import BOOTSTRAP, REPLICAS, Failed, expect, unique
from support import WORK, Json, free_port, spawn, wait_for

JSON_CONVERTER = "org.apache.kafka.connect.json.JsonConverter"
STRING_CONVERTER = "org.apache.kafka.connect.storage.StringConverter"
FILE_SOURCE = "org.apache.kafka.connect.file.FileStreamSourceConnector"
FILE_SINK = "org.apache.kafka.connect.file.FileStreamSinkConnector"
# The directory that file connectors may use.
FILES = WORK / "files"
FILES.mkdir(exist_ok=True)

Config = dict[str, str]


@dataclass
class Response:
    """An HTTP response. `body` is parsed if it is JSON, and None if it is empty."""

    status: int
    headers: dict[str, str]
    body: Json


def group_settings(overrides: Config | None = None) -> Config:
    """Returns the settings of a new worker group, which both kinds of worker accept."""
    group = unique("connect")
    settings = {
        "bootstrap.servers": BOOTSTRAP,
        "group.id": group,
        "key.converter": JSON_CONVERTER,
        "value.converter": JSON_CONVERTER,
        "exactly.once.source.support": "enabled",
        "offset.flush.interval.ms": "500",
        "scheduled.rebalance.max.delay.ms": "0",
        "session.timeout.ms": "6000",
        "heartbeat.interval.ms": "500",
        "consumer.session.timeout.ms": "6000",
        "consumer.heartbeat.interval.ms": "500",
        "offset.storage.partitions": "2",
        "status.storage.partitions": "2",
        "ottla.connect.allowed.directories": str(FILES),
        "ottla.connect.secret.key": "a-key-that-protects-nothing-outside-this-test",
    }
    for store in ("config", "offset", "status"):
        settings[f"{store}.storage.topic"] = f"{group}-{store}"
        settings[f"{store}.storage.replication.factor"] = str(REPLICAS)
    return settings | (overrides or {})


class Worker:
    """A worker of ottla-connect. As a context manager, it runs for the length of the block."""

    kind = "ottla"

    def __init__(self, settings: Config, login: tuple[str, str] | None = None) -> None:
        self.port = free_port()
        self.id = f"127.0.0.1:{self.port}"
        self.settings = settings
        self.login = login
        self.binary: str | None = None
        self.variables: Config = {}
        self.log = WORK / f"worker-{self.kind}-{self.port}.log"
        self.properties = self.log.with_suffix(".properties")
        lines = self.all_settings() | {"listeners": f"http://{self.id}"}
        self.properties.write_text("".join(f"{key}={value}\n" for key, value in lines.items()))
        self.process: subprocess.Popen[bytes]

    def all_settings(self) -> Config:
        return self.settings

    def command(self) -> list[str]:
        return [self.binary or os.environ["OTTLA_CONNECT_BIN"], str(self.properties)]

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(self, *_: object) -> None:
        self.kill()

    def start(self) -> Self:
        """Starts the process and waits until it is a healthy member of its group."""
        self.process = spawn(self.command(), self.log, self.variables)
        end = time.monotonic() + 180
        while self.process.poll() is None and time.monotonic() < end:
            try:
                if self.call("GET", "/health").status == 200:
                    return self
            except Failed:
                pass
            time.sleep(0.02)
        self.kill()
        raise Failed(f"worker {self.id} did not start: {self.log.read_text()[-2000:]}")

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def stop(self) -> int:
        """Requests an orderly stop and returns the exit status."""
        self.process.send_signal(signal.SIGTERM)
        return self.process.wait(timeout=90)

    def call(self, method: str, path: str, body: Json = None, headers: Config | None = None) -> Response:
        """Sends one request. A `bytes` body is sent unchanged, and any other as JSON."""
        sent = {} if body is None else {"Content-Type": "application/json"}
        if self.login:
            sent["Authorization"] = basic(*self.login)
        payload = body if body is None or isinstance(body, bytes) else json.dumps(body)
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=120)
        try:
            connection.request(method, path, payload, sent | (headers or {}))
            response = connection.getresponse()
            text = response.read().decode()
        except (OSError, http.client.HTTPException) as error:
            raise Failed(f"{method} {path} on {self.id}: {error}") from error
        finally:
            connection.close()
        received = {name.lower(): value for name, value in response.getheaders()}
        is_json = text and "json" in received.get("content-type", "")
        return Response(response.status, received, json.loads(text) if is_json else text or None)

    def ok(self, method: str, path: str, body: Json = None) -> Json:
        """Sends a request that must succeed, retries it during a rebalance, and returns the body."""
        end = time.monotonic() + 60
        while (response := self.call(method, path, body)).status == 409 and time.monotonic() < end:
            time.sleep(0.2)
        if response.status >= 300:
            raise Failed(f"{method} {path} returned {response.status}: {response.body}")
        return response.body

    def create(self, name: str, config: Config) -> None:
        self.ok("PUT", f"/connectors/{name}/config", config)

    @contextmanager
    def connector(self, prefix: str, config: Config) -> Iterator[str]:
        """Runs a connector for the length of the block, and adds its status to any failure."""
        name = unique(prefix)
        self.create(name, config)
        try:
            yield name
        except Failed as error:
            raise Failed(f"{error}; status: {str(self.status(name))[:1500]}") from error
        finally:
            self.call("DELETE", f"/connectors/{name}")

    def status(self, name: str) -> Json:
        return self.call("GET", f"/connectors/{name}/status").body

    def await_state(self, name: str, state: str = "RUNNING") -> Json:
        """Waits until the connector's tasks have a state, and returns the status."""

        def probe() -> Json:
            status = self.ok("GET", f"/connectors/{name}/status")
            if state == "STOPPED":
                expect((status["connector"]["state"], status["tasks"]), (state, []), str(status))
            else:
                expect({task["state"] for task in status["tasks"]}, {state}, str(status)[:1500])
            return status

        return wait_for(f"{name} is {state}", probe)

    def offsets(self, name: str) -> list[Json]:
        return self.ok("GET", f"/connectors/{name}/offsets")["offsets"]

    def validate(self, config: Config) -> Json:
        path = f"/connector-plugins/{config['connector.class']}/config/validate"
        return self.ok("PUT", path, {"name": "validated"} | config)


class JvmWorker(Worker):
    """A worker of Apache Kafka Connect in distributed mode, with Debezium and the file connectors."""

    kind = "jvm"
    # The variable with the class path.
    classpath = "KAFKA_CONNECT_CLASSPATH"
    options = ("-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx512m")

    def all_settings(self) -> Config:
        return self.settings | {"plugin.discovery": "service_load"}

    def command(self) -> list[str]:
        return [
            "java",
            *self.options,
            "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
            *("-cp", os.environ[self.classpath]),
            "org.apache.kafka.connect.cli.ConnectDistributed",
            str(self.properties),
        ]


def basic(user: str, password: str) -> str:
    return "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()


def task_owner(workers: list[Worker], name: str) -> Worker:
    """Returns the worker that runs the first task of a connector."""
    owner = workers[0].await_state(name)["tasks"][0]["worker_id"]
    return next(worker for worker in workers if worker.id == owner)
