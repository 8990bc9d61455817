"""What a case uses to send requests to one broker and record the responses."""

import itertools
import socket
import struct
import uuid
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

from brokers import DEFAULT, HOST, Broker, Profile
from codec import Api, Message, field_paths
from errors import error_name
from normalize import NAMESPACE, Normalizer
from waiting import TIMEOUT_S, wait_until

TIMEOUT_MS = 60_000
CLOSED = {"connection": "closed"}
# Kafka responds to these before its broker has applied the change.
METADATA_WRITES = {
    "AlterClientQuotas",
    "AlterConfigs",
    "AlterPartitionReassignments",
    "AlterUserScramCredentials",
    "CreateAcls",
    "CreateDelegationToken",
    "CreatePartitions",
    "CreateTopics",
    "DeleteAcls",
    "DeleteTopics",
    "ElectLeaders",
    "ExpireDelegationToken",
    "IncrementalAlterConfigs",
    "RenewDelegationToken",
    "UpdateFeatures",
}
BARRIER_TOPIC = NAMESPACE + "barrier"
_barriers = itertools.count(1)


@dataclass
class Case:
    api: str
    function: Callable[[Session], None]
    profile: Profile
    since: int
    once: bool

    @property
    def name(self) -> str:
        return f"{self.api}.{self.function.__name__}"


CASES: list[Case] = []


def case(api: str, *, profile: Profile = DEFAULT, since: int = 0, once: bool = False) -> Callable[..., Any]:
    """Registers a case. It runs at each version of `api` from `since`, or with `once` at the newest."""

    def register(function: Callable[[Session], None]) -> Callable[[Session], None]:
        CASES.append(Case(api, function, profile, since, once))
        return function

    return register


@dataclass
class Topic:
    name: str
    id: uuid.UUID


# No broker has this topic.
MISSING = Topic("missing", uuid.UUID(int=0x1234))


class Connection:
    """A connection that opens on first use, and again after the broker closed it."""

    def __init__(self, port: int, client_id: str | None, source: str) -> None:
        self.port, self.client_id, self.source = port, client_id, source
        self.socket: socket.socket | None = None
        self.correlation_id = 0

    def close(self) -> None:
        if self.socket is not None:
            self.socket.close()
            self.socket = None

    def write(self, data: bytes) -> None:
        if self.socket is None:
            self.socket = socket.create_connection((HOST, self.port), TIMEOUT_S, (self.source, 0))
            self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        try:
            self.socket.sendall(data)
        except ConnectionError:
            pass  # The next read reports the closed connection.

    def read(self) -> bytes | None:
        """The next frame, or None if the broker closed the connection."""
        try:
            return self._read_exactly(struct.unpack(">i", self._read_exactly(4))[0])
        except ConnectionError:
            self.close()
            return None

    def _read_exactly(self, count: int) -> bytes:
        data = b""
        while len(data) < count:
            if self.socket is None or not (part := self.socket.recv(count - len(data))):
                raise ConnectionResetError
            data += part
        return data


def error_codes(value: Any) -> Iterator[str]:
    """The names of all errors in a response."""
    if isinstance(value, dict):
        if value.get("error_code"):
            yield error_name(value["error_code"])
        value = list(value.values())
    if isinstance(value, list):
        for child in value:
            yield from error_codes(child)


def succeeded(response: Message) -> bool:
    return response != CLOSED and not any(error_codes(response))


class Session:
    """One run of a case against one broker.

    A request uses the case's API unless it names another. The case's API is sent at `version`, and
    any other at the newest version that both brokers serve.
    """

    def __init__(
        self, broker: Broker, apis: dict[str, Api], versions: dict[str, range], api: str, version: int, prefix: str
    ) -> None:
        self.broker, self.apis, self.versions = broker, apis, versions
        self.api, self.version, self.prefix = api, version, prefix
        self.normalizer = Normalizer(prefix, str(broker.directory), broker.port, broker.sasl_port)
        self.transcript: dict[str, Message] = {}
        # The request fields that compared requests have set, by API and version.
        self.coverage: dict[tuple[str, int], set[str]] = {}
        self.connections: list[Connection] = []
        self.connection = self.connect()
        self.unsettled_api: str | None = None
        self.named_ids = 0

    def close(self) -> None:
        for connection in self.connections:
            connection.close()

    def connect(self, client_id: str | None = "differential", source: str = HOST, sasl: bool = False) -> Connection:
        port = self.broker.sasl_port if sasl else self.broker.port
        self.connections.append(Connection(port, client_id, source))
        return self.connections[-1]

    def name(self, suffix: str) -> str:
        """A topic or group name that no other run of a case uses."""
        return self.prefix + suffix

    def check(self, step: str, api: str | None = None, /, **request: Any) -> Message:
        """Sends a request and records its response for comparison. Returns the raw response."""
        return self.begin(step, api, **request)()

    def begin(
        self,
        step: str | None,
        api: str | None = None,
        /,
        *,
        version: int | None = None,
        via: Connection | None = None,
        edit: Callable[[bytes], bytes] | None = None,
        **request: Any,
    ) -> Callable[[], Message]:
        """Sends a request, and returns a function that waits for the response and records it.

        A request that blocks needs its own connection, `via`. `edit` changes the encoded request.
        """
        schema = self.apis[api or self.api]
        if version is None:
            version = self.version if schema.name == self.api else self.versions[schema.name][-1]
        if self.unsettled_api not in (None, schema.name):
            self.settle()
        connection = via or self.connection
        connection.correlation_id += 1
        correlation_id = connection.correlation_id
        frame = schema.encode(version, correlation_id, connection.client_id, request)
        frame = edit(frame) if edit else frame
        self.normalizer.note_request(request)
        if step is not None:
            covered = self.coverage.setdefault((schema.name, version), set())
            covered |= field_paths(schema.request, version, [request])
        connection.write(struct.pack(">i", len(frame)) + frame)

        def finish() -> Message:
            try:
                frame = connection.read()
            except TimeoutError:
                raise TimeoutError(f"no response to {schema.name} in step {step!r}") from None
            response = CLOSED if frame is None else schema.decode(version, correlation_id, frame)
            if schema.name in METADATA_WRITES:
                self.unsettled_api = schema.name
            if step is not None:
                self.record(step, response, schema.name)
            return response

        return finish

    def record(self, step: str, response: Message, api: str | None = None) -> None:
        if step in self.transcript:
            raise ValueError(f"the case has two steps named {step!r}")
        self.transcript[step] = self.normalizer.response(api or self.api, step, response)

    def name_id(self, field: str, value: Any, name: str = "") -> None:
        """Names or numbers an id from a response that is not compared, so that later responses can be."""
        self.named_ids += 1
        self.normalizer.response("", name or f"setup {self.named_ids}", {field: value})

    def call(self, api: str, /, **request: Any) -> Message:
        """Sends a request whose response is not compared."""
        return self.begin(None, api, **request)()

    def require(self, api: str, /, **request: Any) -> Message:
        """Sends a request that sets up the case and must succeed."""
        response = self.call(api, **request)
        if not succeeded(response):
            raise RuntimeError(f"{api} failed: {response}")
        return response

    def until(self, api: str, holds: Callable[[Message], bool] = succeeded, /, **request: Any) -> Message:
        """Repeats a request until its response satisfies `holds`."""

        def probe() -> Message | None:
            response = self.call(api, **request)
            return response if holds(response) else None

        return wait_until(f"{api} {request} has the expected response", probe)

    def settle(self) -> None:
        """Waits until the broker has applied every metadata change so far.

        This happens automatically between a metadata write and a request to another API. Kafka
        publishes an update to its metadata cache before it applies it to logs and coordinators, so
        only a second visible change proves that the first is complete.
        """
        resource = {"resource_type": 2, "resource_name": BARRIER_TOPIC}
        for _ in range(2):
            value = str(next(_barriers))
            change = {**resource, "configs": [{"name": "retention.bytes", "value": value}]}
            self.unsettled_api = None
            self.require("IncrementalAlterConfigs", resources=[change])
            self.unsettled_api = None
            self.until(
                "DescribeConfigs",
                lambda response, value=value: [c["value"] for c in response["results"][0]["configs"]] == [value],
                resources=[{**resource, "configuration_keys": ["retention.bytes"]}],
            )

    def topic(self, suffix: str = "t", partitions: int = 1, configs: dict[str, str] | None = None) -> Topic:
        """Creates a topic. It is ready for the next request."""
        settings = [{"name": name, "value": value} for name, value in (configs or {}).items()]
        new = {"name": self.name(suffix), "num_partitions": partitions, "replication_factor": 1, "configs": settings}
        version = self.versions["CreateTopics"][-1]
        created = self.require("CreateTopics", version=version, topics=[new], timeout_ms=TIMEOUT_MS)["topics"][0]
        self.name_id("topic_id", created["topic_id"], suffix)
        return Topic(created["name"], created["topic_id"])


def prepare(broker: Broker, apis: dict[str, Api]) -> None:
    """Waits until the broker serves every kind of request, and fills in its versions."""
    session = Session(broker, apis, broker.versions, "ApiVersions", 0, NAMESPACE)

    def advertised() -> list[Message] | None:
        broker.require_running()
        try:
            return session.call("ApiVersions").get("api_keys")
        except ConnectionRefusedError:
            return None

    names = {api.key: api.name for api in apis.values()}
    for api in wait_until(f"{broker.name} accepts requests", advertised):
        broker.versions[names[api["api_key"]]] = range(api["min_version"], api["max_version"] + 1)
    # Produce is advertised from version 0 but served from version 3 (KAFKA-18659).
    broker.versions["Produce"] = range(3, broker.versions["Produce"].stop)
    barrier = {"name": BARRIER_TOPIC, "num_partitions": 1, "replication_factor": 1}
    session.until("CreateTopics", topics=[barrier], timeout_ms=TIMEOUT_MS)
    session.until("FindCoordinator", coordinator_keys=["group"])
    # These two groups are in different partitions of the offsets topic.
    session.until("OffsetFetch", groups=[{"group_id": group, "topics": None} for group in "ab"])
    session.until("InitProducerId", transactional_id=None)
    session.until("FindCoordinator", key_type=1, coordinator_keys=["id"])
    for name in "ab":
        session.until("InitProducerId", transactional_id=NAMESPACE + name, transaction_timeout_ms=TIMEOUT_MS)
    session.close()
