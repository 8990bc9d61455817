"""ApiVersions, Metadata, DescribeCluster, DescribeTopicPartitions and malformed requests."""

import struct

from brokers import TUNED
from builders import delete_topics, metadata
from codec import NO_UUID
from session import MISSING, Session, case

SOFTWARE = {"client_software_name": "differential", "client_software_version": "1.0"}


@case("ApiVersions")
def advertised(s: Session) -> None:
    s.check("valid", **SOFTWARE)


@case("ApiVersions", since=3)
def software_names(s: Session) -> None:
    for name in ("", "-a", "a b", "é", "a_b"):
        s.check(f"name {name!r}", via=s.connect(), **SOFTWARE | {"client_software_name": name})
    s.check("no version", client_software_name="differential")


@case("ApiVersions", since=5)
def expected_ids(s: Session) -> None:
    cluster = s.require("DescribeCluster")
    own = {"cluster_id": cluster["cluster_id"], "node_id": cluster["brokers"][0]["broker_id"]}
    s.record("own ids", {"error_code": s.call("ApiVersions", **SOFTWARE, **own)["error_code"]})
    s.check("other cluster", **SOFTWARE, **own | {"cluster_id": "other"})
    s.check("empty cluster id", **SOFTWARE, **own | {"cluster_id": ""})
    s.check("other node", **SOFTWARE, **own | {"node_id": 7})
    s.check("negative node id", **SOFTWARE, **own | {"node_id": -2})
    s.check("only a cluster id", **SOFTWARE, cluster_id=own["cluster_id"])
    s.check("only a node id", **SOFTWARE, node_id=own["node_id"])
    s.check("other node and no software name", **own | {"node_id": 7})


@case("ApiVersions", once=True)
def future_version(s: Session) -> None:
    s.check("version 99", version=99, **SOFTWARE)
    s.check("the connection stays open", "DescribeCluster")


@case("Metadata")
def framing(s: Session) -> None:
    request = metadata("__consumer_offsets")
    s.check("null client id", via=s.connect(None), **request)
    s.check("unknown tagged field", **request, unknown_tags={99: b"ignored"})
    s.check("trailing bytes", edit=lambda frame: frame + b"\0\0", **request)
    s.check("truncated", edit=lambda frame: frame[:-6], **request)
    s.check("only part of a header", edit=lambda frame: frame[:5], **request)
    s.check("empty frame", edit=lambda _: b"", **request)
    s.check("unknown API", edit=lambda frame: struct.pack(">h", 999) + frame[2:], **request)
    s.check("unknown version", version=99, **request)
    s.check("name is not UTF-8", topics=[{"name": b"\xff"}], allow_auto_topic_creation=False)


@case("Metadata")
def topics(s: Session) -> None:
    topic = s.topic(partitions=2)
    s.check("one topic", **metadata(topic.name))
    s.check("repeated topic", **metadata(topic.name, topic.name))
    s.check("internal topic", **metadata("__consumer_offsets"))
    s.check("empty list", topics=[])
    if s.version >= 1:
        s.check("all topics", topics=None)
    s.check("illegal names", **metadata("", ".", "..", "a b", "x" * 250))
    operations = {"include_cluster_authorized_operations": True, "include_topic_authorized_operations": True}
    s.check("authorized operations", **metadata(topic.name, "a b", **operations))


@case("Metadata", since=4)
def unknown_topics(s: Session) -> None:
    topic = s.topic()
    s.check("unknown", **metadata("missing", topic.name, "__share_group_state"))
    s.check("authorized operations", **metadata("missing", include_topic_authorized_operations=True))
    s.require("DeleteTopics", **delete_topics(topic.name))
    s.check("deleted", **metadata(topic.name))


@case("Metadata", since=10)
def topic_ids(s: Session) -> None:
    topic, other = s.topic(), s.topic("other")
    requests = {
        "by id": [{"topic_id": topic.id, "name": None}],
        "by id with an empty name": [{"topic_id": topic.id}],
        "unknown id": [{"topic_id": MISSING.id, "name": None}],
        "id and the name of another topic": [{"topic_id": topic.id, "name": other.name}],
        "one by id and one by name": [{"topic_id": topic.id, "name": None}, {"name": other.name}],
        "neither id nor name": [{"topic_id": NO_UUID, "name": None}],
    }
    for step, topics in requests.items():
        s.check(step, topics=topics, allow_auto_topic_creation=False, include_topic_authorized_operations=True)


@case("Metadata")
def auto_creation(s: Session) -> None:
    name = s.name("new.topic")
    s.check("first request", topics=[{"name": name}, {"name": "a b"}])
    s.until("Metadata", **metadata(name))
    s.check("created", **metadata(name))
    s.check("name collides", topics=[{"name": s.name("new_topic")}])


@case("Metadata", profile=TUNED)
def no_auto_creation(s: Session) -> None:
    s.check("unknown topic", topics=[{"name": s.name("new")}, {"name": "a b"}])


@case("DescribeCluster")
def cluster(s: Session) -> None:
    s.check("plain")
    s.check("authorized operations", include_cluster_authorized_operations=True)
    s.check("fenced brokers", include_fenced_brokers=True)
    for endpoint_type in (0, 2, 3):
        s.check(f"endpoint type {endpoint_type}", endpoint_type=endpoint_type)


@case("DescribeCluster", profile=TUNED)
def rack(s: Session) -> None:
    s.check("plain")


@case("DescribeTopicPartitions")
def pages(s: Session) -> None:
    a, b, c = (s.topic(name, partitions).name for name, partitions in (("a", 3), ("b", 1), ("c", 2)))

    def check(step: str, names: list[str], limit: int = 2000, cursor: tuple[str, int] | None = None) -> None:
        start = cursor and {"topic_name": cursor[0], "partition_index": cursor[1]}
        s.check(step, topics=[{"name": name} for name in names], response_partition_limit=limit, cursor=start)

    check("all topics", [], 100_000, (a, 0))
    check("sorted and deduplicated", [c, a, c])
    check("internal topic", ["__consumer_offsets"])
    check("unknown and illegal", [s.name("aa"), a, b, "a b"])
    check("empty name", [""])
    for limit in (-1, 0, 1, 3, 4, 6):
        check(f"limit {limit}", [a, b, c], limit)
    check("unknown after the limit", [a, s.name("aa")], 3)
    for name, partition in ((a, 2), (a, 3), (a, 9), (b, 0), (a, -1), ("missing", 0)):
        check(f"cursor {name.removeprefix(s.prefix)} {partition}", [a, b, c], 2, (name, partition))
    check("all topics from an unknown one", [], 2, (s.name("aa"), 1))
    check("all topics from a negative partition", [], 2, (a, -1))


@case("DescribeTopicPartitions", profile=TUNED)
def broker_limit(s: Session) -> None:
    s.check("five partitions", topics=[{"name": s.topic(partitions=5).name}])
