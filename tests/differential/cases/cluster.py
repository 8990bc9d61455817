"""Elections, reassignments, log directories, features, brokers and the quorum."""

import socket
from typing import Any

from brokers import HOST, TUNED
from builders import fetched, fill, metadata
from codec import NO_UUID, Message
from session import MISSING, TIMEOUT_MS, Session, case

QUORUM = [{"topic_name": "__cluster_metadata", "partitions": [{"partition_index": 0}]}]


@case("ElectLeaders")
def elections(s: Session) -> None:
    name = s.topic(partitions=2).name
    requests = {
        "partitions": [{"topic": name, "partitions": [0, 1, 2, -1]}],
        "unknown topic": [{"topic": "missing", "partitions": [0]}],
        "no partitions": [{"topic": name}],
        "repeated partition": [{"topic": name, "partitions": [0, 0]}],
        "no topics": [],
        "all topics": None,
    }
    for step, partitions in requests.items():
        s.check(f"preferred, {step}", topic_partitions=partitions, timeout_ms=TIMEOUT_MS + 1)
        s.check(f"unclean, {step}", topic_partitions=partitions, election_type=1)
    s.check("unknown type", topic_partitions=requests["partitions"], election_type=2)


@case("AlterPartitionReassignments")
def reassignments(s: Session) -> None:
    name = s.topic(partitions=2).name

    def check(step: str, replicas: list[int] | None, topic: str = name, partition: int = 0, **fields: Any) -> None:
        partitions = [{"partition_index": partition, "replicas": replicas}]
        s.check(step, topics=[{"name": topic, "partitions": partitions}], **fields)

    for replicas in ([1], None, [], [7], [-1], [1, 1], [1, 7]):
        check(f"replicas {replicas}", replicas, timeout_ms=TIMEOUT_MS + 1)
    for replicas in ([1], [1, 7], None):
        check(f"fixed replication factor, replicas {replicas}", replicas, allow_replication_factor_change=False)
    check("unknown topic", [1], "missing")
    check("cancel for an unknown topic", None, "missing")
    check("unknown partition", [1], partition=2)
    s.check("no topics")
    s.check("no partitions", topics=[{"name": name}])
    s.check("repeated partition", topics=[{"name": name, "partitions": [{"replicas": [1]}, {"replicas": [7]}]}])
    s.check("unchanged", "Metadata", **metadata(name))


@case("ListPartitionReassignments")
def none_in_progress(s: Session) -> None:
    s.check("all topics", timeout_ms=TIMEOUT_MS + 1)
    s.check("no topics", topics=[])
    s.check("named", topics=[{"name": name, "partition_indexes": [0, 5]} for name in (s.topic().name, "missing")])


@case("DescribeLogDirs")
def sizes(s: Session) -> None:
    topic = s.topic(partitions=2)
    fill(s, topic, [0, 1], [2])
    s.check("partitions", topics=[{"topic": topic.name, "partitions": [0, 1, 2, 0]}])
    s.check("no partitions", topics=[{"topic": topic.name}])
    s.check("unknown topic", topics=[{"topic": "missing", "partitions": [0]}])
    s.check("no topics", topics=[])
    everything = s.call(s.api, topics=None)
    # The sizes of the internal topics depend on the cases that ran before.
    for directory in everything["results"]:
        directory["topics"] = [one for one in directory["topics"] if not one["name"].startswith("__")]
    s.record("all topics", everything)


@case("AlterReplicaLogDirs", profile=TUNED)
def moves(s: Session) -> None:
    topic = s.topic()
    fill(s, topic, [0, 1])
    wanted = [{"topic": topic.name, "partitions": [0]}]

    def check(step: str, path: str, name: str = topic.name, partition: int = 0) -> None:
        s.check(step, dirs=[{"path": path, "topics": [{"name": name, "partitions": [partition]}]}])

    def holders(response: Message) -> list[str]:
        return [one["log_dir"] for one in response["results"] if any(t["partitions"] for t in one["topics"])]

    first, second = (f"{s.broker.directory}/{name}" for name in ("data", "data2"))
    for step, path in (("first", first), ("second", second), ("second again", second)):
        check(f"to the {step}", path)
        s.until("DescribeLogDirs", lambda response, path=path: holders(response) == [path], topics=wanted)
    s.check("moved", "DescribeLogDirs", topics=wanted)
    s.check("its records", "Fetch", topics=[fetched(topic)])
    for step, path in (("unknown", f"{first}3"), ("relative", "data"), ("empty", ""), ("trailing slash", f"{second}/")):
        check(f"{step} directory", path)
    check("unknown topic", first, "missing")
    check("unknown partition", first, partition=1)
    check("unknown topic and directory", f"{first}3", "missing")
    s.check("no directories")
    s.check("no partitions", dirs=[{"path": first, "topics": [{"name": topic.name}]}])


@case("UpdateFeatures")
def features(s: Session) -> None:
    streams = "streams.version"

    def update(feature: str, level: int, upgrade_type: int = 1) -> Message:
        downgrade = {"upgrade_type": upgrade_type, "allow_downgrade": upgrade_type > 1}
        return {"feature": feature, "max_version_level": level, **downgrade}

    requests = {
        "no updates": [],
        "current level": [update(streams, 1)],
        "unsupported level": [update(streams, 9)],
        "negative level": [update(streams, -1, 2)],
        "downgrade without the flag": [update(streams, 0)],
        "unknown feature": [update("no.such.feature", 1)],
        "disable an unknown feature": [update("no.such.feature", 0, 2)],
        "empty name": [update("", 1)],
        "repeated feature": [update(streams, 1), update(streams, 1)],
        "one of two is invalid": [update(streams, 1), update("no.such.feature", 1)],
        "unknown upgrade type": [update(streams, 1, 0)],
        "disable metadata.version": [update("metadata.version", 0, 3)],
    }
    for step, updates in requests.items():
        s.check(step, feature_updates=updates, timeout_ms=TIMEOUT_MS + 1)

    def check_level(step: str) -> None:
        finalized = s.require("ApiVersions", client_software_name="a", client_software_version="1")
        s.record(step, {"levels": [one for one in finalized["finalized_features"] if one["name"] == streams]})

    without_elr = [update("eligible.leader.replicas.version", 0, 2)]
    s.check("disable eligible leaders", feature_updates=without_elr, validate_only=True)
    s.check("validate only", feature_updates=[update(streams, 0, 2)], validate_only=True)
    check_level("after validation")
    s.check("downgrade", feature_updates=[update(streams, 0, 2)])
    check_level("downgraded")
    s.check("upgrade with the downgrade flag", feature_updates=[update(streams, 1, 2)])
    s.check("upgrade", feature_updates=[update(streams, 1)])
    check_level("upgraded")


@case("UnregisterBroker")
def unknown_broker(s: Session) -> None:
    for broker in (7, -1):
        s.check(f"broker {broker}", broker_id=broker)


@case("DescribeQuorum")
def quorum(s: Session) -> None:
    s.check("metadata log", topics=QUORUM)
    s.check("no topics")
    s.check("other topic", topics=[{"topic_name": "missing", "partitions": [{"partition_index": 0}]}])
    s.check("other partition", topics=[{**QUORUM[0], "partitions": [{"partition_index": 1}]}])
    s.check("twice", topics=QUORUM * 2)


def own_voter(s: Session) -> Message:
    voter = s.require("DescribeQuorum", topics=QUORUM)["topics"][0]["partitions"][0]["current_voters"][0]
    cluster = s.require("DescribeCluster")["cluster_id"]
    return {"cluster_id": cluster, "voter_id": voter["replica_id"], "voter_directory_id": voter["replica_directory_id"]}


@case("AddRaftVoter")
def additions(s: Session) -> None:
    # Kafka connects to a new voter. This port is reserved and refuses connections.
    with socket.socket() as reserved:
        reserved.bind((HOST, 0))
        listener = {"name": "CONTROLLER", "host": HOST, "port": reserved.getsockname()[1]}
        voter = own_voter(s) | {"listeners": [listener], "timeout_ms": TIMEOUT_MS}
        s.check("already a voter", **voter)
        s.check("no wait for the commit", **voter, ack_when_committed=False)
        s.check("no cluster id", **voter | {"cluster_id": None})
        s.check("other cluster", **voter | {"cluster_id": "other"})
        s.check("same id, other directory", **voter | {"voter_directory_id": MISSING.id})
        s.check("negative id", **voter | {"voter_id": -1})
        s.check("no directory", **voter | {"voter_id": 7, "voter_directory_id": NO_UUID})
        s.check("no listeners", **voter | {"voter_id": 7, "listeners": []})
        s.check("unreachable node", **voter | {"voter_id": 7, "voter_directory_id": MISSING.id})


@case("UnregisterController")
def controllers(s: Session) -> None:
    s.check("the active controller", controller_id=own_voter(s)["voter_id"])
    s.check("unknown id", controller_id=7)
    s.check("negative id", controller_id=-1)


@case("RemoveRaftVoter")
def removals(s: Session) -> None:
    voter = own_voter(s)
    s.check("unknown voter", **voter | {"voter_id": 7})
    s.check("no cluster id", **voter | {"voter_id": 7, "cluster_id": None})
    s.check("other cluster", **voter | {"cluster_id": "other"})
    s.check("other directory", **voter | {"voter_directory_id": MISSING.id})
    s.check("no directory", **voter | {"voter_id": 7, "voter_directory_id": NO_UUID})
    s.check("negative id", **voter | {"voter_id": -1})
    s.check("the only voter", **voter)
