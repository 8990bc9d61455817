"""The load for both clusters, and the metrics that must agree after each part of it."""

import os
import signal
import struct
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import brokers
from batches import Record, batch
from brokers import HOST, Broker, Profile
from builders import (
    BROKER,
    commit,
    delete_records,
    delete_topics,
    describe_configs,
    fetched,
    join,
    joined,
    member_id,
    metadata,
    produce,
    stable,
)
from cases import (
    consumer_groups,
    share_groups,
    streams_groups,
    transactional_records,
    transactions,
)
from codec import load_apis
from comparison import Check, Cluster, Comparison, absent, between, equal, same_bytes
from samples import Samples
from session import TIMEOUT_MS, Session, Topic, prepare

CLASSIC = "kafka_coordinator_group_groupmetadatamanager_"
CONTROLLER = "kafka_controller_kafkacontroller_"
COORDINATOR = "kafka_server_group_coordinator_metrics_"
HANDLERS = "kafka_server_kafkarequesthandlerpool_"
LOG = "kafka_log_log_"
PARTITION = "kafka_cluster_partition_"
RAFT = "kafka_server_raftmetrics_"
REPLICAS = "kafka_server_replicamanager_"
REQUESTS = "kafka_network_requestmetrics_"
SOCKETS = "kafka_server_socket_server_metrics_"
TOPICS = "kafka_server_brokertopicmetrics_"

KINDS = ("consumer", "share", "streams")
# No member sends heartbeats, so the sessions outlast the test.
SETTINGS = {f"group.{kind}.{key}session.timeout.ms": "1800000" for kind in KINDS for key in ("", "max.")}
SETTINGS |= {f"group.{kind}.assignment.interval.ms": "0" for kind in KINDS}
SETTINGS |= {"group.streams.initial.rebalance.delay.ms": "0"}
LONG_SESSION = {"session_timeout_ms": 1_800_000, "rebalance_timeout_ms": 1_800_000}
WAIT_MS = 300
# Dashboards query these, but only Confluent Server or an older Kafka has them.
NOT_IN_KAFKA = (REPLICAS + "straypartitions", HANDLERS + "controlplane")
# Kafka creates this series for a topic only at its first failure.
NOT_IN_KAFKA += (TOPICS + "failedfetchrequests",)


def write(s: Session, topic: Topic, count: int, partition: int = 0) -> None:
    for _ in range(count):
        s.require("Produce", **produce(topic, batch(Record(b"v" * 1000), Record()), partition))


def records(c: Comparison) -> None:
    for s in c.sessions:
        orders = s.topic("orders", 2)
        write(s, orders, 60)
        write(s, orders, 9, partition=1)
        for offset in (0, 100):
            s.require("Fetch", topics=[fetched(orders, offset)])
        s.call("Fetch", topics=[fetched(orders, 999)])
        s.require("DeleteRecords", **delete_records(orders, 7))
        strict = s.topic("strict", configs={"cleanup.policy": "compact", "max.message.bytes": "500"})
        for rejected in (Record(key=None), Record(b"v" * 1000)):
            s.call("Produce", **produce(strict, batch(rejected)))
        producer = transactions.init(s, timeout_ms=900_000)
        s.require("Produce", **transactional_records.writing(producer, s.topic("open")))
    c.expect(
        equal(LOG + "logendoffset topic=orders partition=0", 120),
        equal(LOG + "logendoffset topic=orders partition=1", 18),
        equal(LOG + "logstartoffset topic=orders partition=0", 7),
        equal(LOG + "numlogsegments topic=orders", 2),
        same_bytes(LOG + "size topic=orders partition=0"),
        equal(PARTITION + "laststableoffsetlag topic=open", 1),
        equal(TOPICS + "messagesin_total topic=orders", 138),
        same_bytes(TOPICS + "bytesin_total topic=orders"),
        same_bytes(TOPICS + "bytesout_total topic=orders"),
        same_bytes(TOPICS + "bytesout_total topic="),
        equal(TOPICS + "totalproducerequests_total topic=orders", 69),
        equal(TOPICS + "totalproducerequests_total topic=strict", 2),
        equal(TOPICS + "failedproducerequests_total topic=strict", 1),
        equal(TOPICS + "totalfetchrequests_total topic=orders", 3),
        equal(TOPICS + "failedfetchrequests_total topic=", 0),
        equal(REQUESTS + "requests_total request=Produce", 72),
        equal(REQUESTS + "requests_total request=FetchConsumer", 3),
        equal(REQUESTS + "errors_total request=Produce error=INVALID_RECORD", 1),
        equal(REQUESTS + "errors_total request=Produce error=MESSAGE_TOO_LARGE", 1),
        equal(REQUESTS + "errors_total request=Fetch error=OFFSET_OUT_OF_RANGE", 1),
        # `prepare` has created three topics with five partitions.
        equal(CONTROLLER + "globaltopiccount", 6),
        equal(CONTROLLER + "globalpartitioncount", 9),
        *(equal(REPLICAS + name, 9) for name in ("leadercount", "partitioncount", "atminisrpartitioncount")),
        equal("kafka_server_kafkaserver_brokerstate", 3),
        equal(RAFT + "current_leader", 1),
        equal(RAFT + "current_vote", 1),
        equal(RAFT + "current_state current_state=leader", 1),
    )
    for s in c.sessions:
        s.require("DeleteTopics", **delete_topics("orders"))
    c.expect(absent(LOG + "size topic=orders"), absent(TOPICS + "bytesin_total topic=orders"))


def connections(c: Comparison) -> None:
    listener = " listener=PLAINTEXT"
    software = SOCKETS + "connections_software clientSoftwareName=probe clientSoftwareVersion=1.2" + listener
    opened = c.changes(lambda change: change == 5, SOCKETS + "connection_creation_total" + listener)
    closed = c.changes(lambda change: change == 2, SOCKETS + "connection_close_total" + listener)
    left = c.changes(lambda change: change == 3, SOCKETS + "connection_count" + listener)
    for s in c.sessions:
        for _ in range(5):
            s.require("ApiVersions", via=s.connect(), client_software_name="probe", client_software_version="1.2")
        for connection in s.connections[-2:]:
            connection.close()
    c.expect(*opened, *closed, *left, equal(software, 3))


def timings(c: Comparison) -> None:
    """Long polls have a known duration, which shows the unit and the stage that they count in."""
    started, topics = time.monotonic(), [s.topic("quiet", 2) for s in c.sessions]
    for s, topic in zip(c.sessions, topics, strict=True):
        for _ in range(12):
            s.require("Fetch", topics=[fetched(topic)], min_bytes=1, max_wait_ms=WAIT_MS)
    elapsed_ms = 1000 * (time.monotonic() - started)
    median = "timems request=FetchConsumer quantile=0.50"
    short = ("requestqueue", "local", "responsequeue", "responsesend")
    c.expect(
        *(between(REQUESTS + stage + median, 0.8 * WAIT_MS, elapsed_ms) for stage in ("total", "remote")),
        *(between(REQUESTS + stage + median, 0, 0.8 * WAIT_MS) for stage in short),
        equal(REQUESTS + "totaltimems_count request=FetchConsumer", 15),
        # Kafka measures whole milliseconds, and reports 0 for a sole voter.
        Check(RAFT + "commit_latency_avg", lambda _, ottla: 0.02 < ottla < elapsed_ms),
    )
    waiting = "kafka_server_delayedoperationpurgatory_numdelayedoperations delayedOperation=Fetch"
    for s, topic in zip(c.sessions, topics, strict=True):
        request = {"topics": [fetched(topic, partitions=(0, 1))], "min_bytes": 1}
        s.require("Fetch", via=s.connect(), session_epoch=0, **request)
        s.begin(None, "Fetch", via=s.connect(), max_wait_ms=600_000, **request)
    c.expect(
        equal(waiting, 1),
        equal("kafka_server_fetchsessioncache_numincrementalfetchsessions", 1),
        equal("kafka_server_fetchsessioncache_numincrementalfetchpartitionscached", 2),
    )
    for s, topic in zip(c.sessions, topics, strict=True):
        write(s, topic, 1)
    c.expect(equal(waiting, 0))


def start_groups(s: Session) -> None:
    topic = s.topic("consumed", 2)
    for partition in (0, 1, 1):
        s.require("OffsetCommit", **commit("empty", topic, 0, partition))
    for group in ("stable", "also-stable", "preparing"):
        stable(s, group, **LONG_SESSION)
    s.begin(None, "JoinGroup", via=s.connect(), **join("preparing", member_id(s, "preparing"), **LONG_SESSION))
    joined(s, "completing", **LONG_SESSION)
    for group, member in (("one", "a"), ("two", "a"), ("two", "b"), ("left", "a")):
        s.require(consumer_groups.HEARTBEAT, **consumer_groups.joining(group, member, topic))
    s.require(consumer_groups.HEARTBEAT, group_id="left", member_id="a", member_epoch=consumer_groups.LEAVE)
    s.require(share_groups.HEARTBEAT, **share_groups.subscribing("queue", "a", topic))
    s.require(streams_groups.HEARTBEAT, **streams_groups.joining("app", "a", streams_groups.subtopology(topic)))


def groups(c: Comparison) -> None:
    """Kafka counts its groups once a minute."""
    for s in c.sessions:
        start_groups(s)
    classic = {"": 5, "empty": 1, "stable": 2, "preparingrebalance": 1, "completingrebalance": 1}
    states = [("consumer", "Empty"), ("consumer", "Reconciling"), *((kind, "Stable") for kind in KINDS)]
    rebalances = "ottla_group_rebalances_total protocol="
    c.expect(
        *(equal(f"{CLASSIC}numgroups{state}", count) for state, count in classic.items()),
        *(
            equal(f"{COORDINATOR}{kind}_group_count state={state}", 1, f"ottla_groups protocol={kind} state={state}")
            for kind, state in states
        ),
        equal(CLASSIC + "numoffsets", 2),
        equal(COORDINATOR + "offset_commit_count", 3, "ottla_group_offset_commits_total"),
        equal(COORDINATOR + "group_completed_rebalance_count", 3, rebalances + "classic"),
        equal(COORDINATOR + "consumer_group_rebalance_count", 4, rebalances + "consumer"),
        equal(COORDINATOR + "share_group_rebalance_count", 1, rebalances + "share"),
        equal(COORDINATOR + "streams_group_rebalance_count", 1, rebalances + "streams"),
    )


def saturate(s: Session) -> None:
    """Pipelines requests that cost the broker more than the client."""
    frame = s.apis["DescribeConfigs"].encode(4, 0, "load", describe_configs(BROKER, "1", include_synonyms=True))
    for _ in range(6):
        s.connection.write((struct.pack(">i", len(frame)) + frame) * 50)
        for _ in range(50):
            s.connection.read()


def shares(c: Comparison) -> None:
    idle = (HANDLERS + "requesthandleravgidle_percent", "kafka_network_socketserver_networkprocessoravgidle_percent")
    # Despite their names, both are fractions.
    c.expect(*(between(share, 0.7, 1.05) for share in idle))
    # One client does not move the share of Kafka's network threads from 1.
    before = c.ottla.scrape().total(idle[1]) or 0
    network = Check(idle[1], lambda _, ottla: ottla < before - 0.0005)
    c.expect(*c.changes(lambda change: change < -0.0005, idle[0]), network, load=saturate)
    started = time.monotonic()

    def is_nanoseconds(change: float) -> bool:
        return 0.5 < change / 1e9 / (time.monotonic() - started) < 1.1

    c.expect(*c.changes(is_nanoseconds, HANDLERS + "requesthandleravgidlepercent_count"))


def replication(c: Comparison, second_nodes: tuple[Broker, Broker]) -> None:
    layouts = {"loose": ([1, 2], 1), "tight": ([1, 2], 2), "moved": ([2, 1], 1), "lost": ([2], 1)}
    for s in c.sessions:
        s.until("Metadata", lambda response: len(response["brokers"]) == 2, **metadata())
        for name, (replicas, min_isr) in layouts.items():
            new = {"name": name, "num_partitions": -1, "replication_factor": -1}
            new["assignments"] = [{"partition_index": 0, "broker_ids": replicas}]
            new["configs"] = [{"name": "min.insync.replicas", "value": str(min_isr)}]
            created = s.require("CreateTopics", topics=[new], timeout_ms=TIMEOUT_MS)["topics"][0]
            if name == "tight":
                write(s, Topic(name, created["topic_id"]), 60)
    c.expect(
        equal(CONTROLLER + "activecontrollercount", 1),
        equal(CONTROLLER + "activebrokercount", 2),
        *(equal(CONTROLLER + name, 0) for name in ("fencedbrokercount", "offlinepartitionscount")),
        equal(RAFT + "current_state current_state=observer", 1),
        equal(LOG + "logendoffset topic=tight", 240),
        equal(PARTITION + "replicascount topic=tight", 2),
        equal(PARTITION + "insyncreplicascount topic=tight", 2),
        equal(PARTITION + "atminisr topic=tight", 1),
        equal(PARTITION + "atminisr topic=loose", 0),
        equal(REPLICAS + "underreplicatedpartitions", 0),
        equal("kafka_server_replicafetchermanager_maxlag clientId=Replica", 0),
        same_bytes(TOPICS + "replicationbytesin_total"),
        same_bytes(TOPICS + "replicationbytesout_total"),
    )
    for cluster, node in zip((c.kafka, c.ottla), second_nodes, strict=True):
        cluster.ports.pop()
        node.process.terminate()
    counts = ("activebroker", "fencedbroker", "offlinepartitions")
    c.expect(
        *(equal(f"{CONTROLLER}{name}count", 1) for name in counts),
        equal(CONTROLLER + "preferredreplicaimbalancecount", 2),
        equal(REPLICAS + "underreplicatedpartitions", 3),
        equal(REPLICAS + "underminisrpartitioncount", 1),
        equal(PARTITION + "insyncreplicascount topic=tight", 1),
        equal(PARTITION + "underminisr topic=tight", 1),
        equal(PARTITION + "atminisr topic=loose", 1),
        equal(PARTITION + "underreplicated topic=moved", 1),
    )


def names(c: Comparison) -> None:
    theirs, unknown = c.kafka.scrape().by_name, set()
    for name, series in c.ottla.scrape().by_name.items():
        if name.startswith("kafka_") and not name.startswith(NOT_IN_KAFKA):
            known = {frozenset(labels) for labels, _ in theirs[name]}
            unknown |= {(name, *labels) for labels, _ in series if not any(keys >= set(labels) for keys in known)}
    c.report(not unknown, f"names and labels that Kafka lacks: {sorted(unknown)}")


@contextmanager
def nodes(profile: Profile, work: Path, lib: Path, binary: Path) -> Iterator[tuple[Broker, Broker]]:
    """A node of each kind, with its metrics at `ports["http"]`."""
    port = brokers.free_port()
    launcher = (Path(__file__).with_name("KafkaWithBeans.java"), str(port))
    with (
        brokers.kafka(profile, work / f"kafka-{profile.name}", lib, launcher) as kafka,
        brokers.ottla(profile, work / f"ottla-{profile.name}", binary) as ottla,
    ):
        kafka.ports["http"] = port
        yield kafka, ottla


def main() -> int:
    lib, binary = Path(os.environ["KAFKA_LIB"]), Path(os.environ["OTTLA_BIN"])
    # Unwinds on SIGTERM, which stops the brokers.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    secret = subprocess.check_output([binary, "cert", "secret"], text=True).strip()
    own = {"ottla.cluster.secret": secret, "ottla.balancer.enable": "false"}
    # An overloaded machine must not fence the second node.
    own["ottla.cluster.failure.detector.timeout.ms"] = "0"
    first = Profile("1", SETTINGS, {f"group.{kind}.assignor.offload.enable": "false" for kind in KINDS}, own)
    with brokers.workspace(first) as work, nodes(first, work, lib, binary) as (kafka, ottla):
        apis = load_apis(lib)
        prepare(ottla, apis)
        prepare(kafka, apis)
        common = kafka.versions.keys() & ottla.versions.keys()
        versions = {api: range(min(kafka.versions[api].stop, ottla.versions[api].stop)) for api in common}
        c = Comparison(
            Cluster(Session(kafka, apis, versions, "", 0, ""), Samples.add_kafka, [kafka.ports["http"]]),
            Cluster(Session(ottla, apis, versions, "", 0, ""), Samples.add_ottla, [ottla.ports["http"]]),
        )
        for part in (records, connections, timings, groups, shares, names):
            part(c)
        second = Profile(
            "2",
            {"node.id": "2"},
            {"process.roles": "broker", "controller.quorum.bootstrap.servers": f"{HOST}:{kafka.ports['controller']}"},
            {**own, "ottla.seeds": f"{HOST}:{ottla.ports['cluster']}"},
        )
        with nodes(second, work, lib, binary) as added:
            c.kafka.ports.append(added[0].ports["http"])
            c.ottla.ports.append(added[1].ports["http"])
            replication(c, added)
    print(f"jmx: {c.passed} passed, {c.failed} failed, 0 skipped")
    return 1 if c.failed else 0


if __name__ == "__main__":
    sys.exit(main())
