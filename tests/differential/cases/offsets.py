"""OffsetCommit, OffsetFetch and OffsetDelete."""

from typing import Any

from brokers import TUNED
from builders import (
    RANGE,
    await_group,
    commit,
    delete_topics,
    fetch_offsets,
    join,
    joined,
    member_id,
    stable,
    subscription,
)
from codec import NO_UUID
from session import MISSING, Session, Topic, case


def check_offsets(s: Session, step: str, group: str) -> None:
    s.check(step, "OffsetFetch", **fetch_offsets(group))


@case("OffsetCommit")
def values(s: Session) -> None:
    group, topic = s.name("g"), s.topic(partitions=2)
    commits: dict[str, Any] = {
        "plain": (5, {"committed_metadata": "é", "committed_leader_epoch": 3}),
        "null metadata": (6, {"committed_metadata": None}),
        "negative offset": (-5, {"committed_leader_epoch": -7}),
        "longest metadata": (7, {"committed_metadata": "x" * 4096}),
        "metadata too long": (8, {"committed_metadata": "x" * 4097}),
        "metadata of two-byte characters": (9, {"committed_metadata": "é" * 4096}),
    }
    for step, (offset, fields) in commits.items():
        s.check(step, **commit(group, topic, offset, **fields))
        check_offsets(s, f"{step}, stored", group)
    s.check("retention", **commit(group, topic, 1), retention_time_ms=3_600_000)
    request = commit(group, topic, 2)
    request["topics"][0]["partitions"] += [{"partition_index": index, "committed_offset": 3} for index in (0, 1, 2, -1)]
    request["topics"] += commit(group, MISSING, 1)["topics"]
    s.check("mixed results", **request)
    check_offsets(s, "mixed results, stored", group)
    s.check("no topics", group_id=group)
    s.check("no partitions", group_id=group, topics=[{"name": topic.name, "topic_id": topic.id}])
    s.check("only an unknown topic", **commit(s.name("new"), MISSING, 1))
    s.check("creates no group", "DescribeGroups", groups=[s.name("new")])


@case("OffsetCommit", once=True)
def empty_group_id(s: Session) -> None:
    topic = s.topic()
    s.check("commit", **commit("", topic, 1))
    s.check("fetch", "OffsetFetch", **fetch_offsets("", topic))
    s.check("describe", "DescribeGroups", groups=[""])
    s.check("delete", "DeleteGroups", groups_names=[""])


@case("OffsetCommit", profile=TUNED, once=True)
def metadata_limit(s: Session) -> None:
    topic = s.topic()
    for length in (10, 11):
        s.check(f"{length} bytes", **commit(s.name("g"), topic, 1, committed_metadata="x" * length))


@case("OffsetCommit")
def membership(s: Session) -> None:
    group, topic = s.name("g"), s.topic()

    def check(step: str, member: str, generation: int, **fields: Any) -> None:
        s.check(step, **commit(group, topic, 1), member_id=member, generation_id_or_member_epoch=generation, **fields)

    check("unknown group", "member", 1)
    check("unknown group, no generation", "member", -1)
    check("empty group", "member", 0)
    member = joined(s, group, group_instance_id="instance")
    id = member["member_id"]
    check("completing", id, 1)
    s.require("SyncGroup", **member, **RANGE)
    check("stable", id, 1, group_instance_id="instance")
    check("not a member", "", -1)
    check("unknown member", "member", 1)
    check("no member id", "", 1)
    check("fenced instance", "member", 1, group_instance_id="instance")
    check("unknown instance", id, 1, group_instance_id="other")
    for generation in (-1, 0, 2):
        check(f"generation {generation}", id, generation)
    s.begin(None, "JoinGroup", via=s.connect(), **join(group, member_id(s, group)))
    await_group(s, group, "PreparingRebalance", 2)
    check("preparing", id, 1)


@case("OffsetFetch")
def committed(s: Session) -> None:
    group, topic, other = s.name("g"), s.topic(partitions=2), s.topic("other")
    s.check("unknown group", **fetch_offsets(group, topic))
    s.require("OffsetCommit", **commit(group, topic, 5, committed_metadata="note", committed_leader_epoch=2))
    s.require("OffsetCommit", **commit(group, other, 6))
    s.check("partitions", **fetch_offsets(group, topic, (0, 1, 2, -1)))
    s.check("repeated partition", **fetch_offsets(group, topic, (0, 0)))
    s.check("no partitions", **fetch_offsets(group, topic, ()))
    s.check("unknown topic", **fetch_offsets(group, MISSING))
    s.check("illegal name", **fetch_offsets(group, Topic("a b", MISSING.id)))
    s.check("no topics", group_id=group, groups=[{"group_id": group}])
    s.check("stable offsets", **fetch_offsets(group, topic), require_stable=True)
    s.check("as a member", **fetch_offsets(group, topic, member_id="member", member_epoch=3))
    s.check("empty group id", **fetch_offsets("", topic))
    halves = [fetch_offsets(group, topic, (partition,)) for partition in (1, 0)]
    topics = [half["groups"][0]["topics"][0] for half in halves]
    in_both_forms = {"topics": [half["topics"][0] for half in halves], "groups": [{"group_id": group, "topics": topics}]}
    s.check("repeated topic", group_id=group, **in_both_forms)
    if s.version >= 2:
        s.check("all topics", **fetch_offsets(group))
        s.check("all topics of an unknown group", **fetch_offsets(s.name("unknown")))
    if s.version >= 8:
        s.check("no groups")
        s.check("two groups", groups=[{"group_id": name, "topics": None} for name in (group, s.name("unknown"))])
        s.check("repeated group", groups=[half["groups"][0] for half in halves])


@case("OffsetCommit", since=10)
def topic_ids(s: Session) -> None:
    group, topic = s.name("g"), s.topic()
    s.check("no id", **commit(group, Topic(topic.name, NO_UUID), 1))
    s.check("fetch without an id", "OffsetFetch", **fetch_offsets(group, Topic(topic.name, NO_UUID)))
    s.check("by id", **commit(group, topic, 2))
    s.check("fetch by name", "OffsetFetch", version=9, **fetch_offsets(group, topic))
    s.require("OffsetCommit", version=9, **commit(group, topic, 3))
    s.check("committed by name", "OffsetFetch", **fetch_offsets(group, topic))
    s.require("DeleteTopics", **delete_topics(topic.name))
    again = s.topic()
    s.check("id of the deleted topic", **commit(group, topic, 4))
    s.check("fetch of the deleted topic", "OffsetFetch", **fetch_offsets(group, topic))
    s.check("fetch of its successor", "OffsetFetch", **fetch_offsets(group, again))


@case("OffsetDelete")
def deletion(s: Session) -> None:
    group, topic, other = s.name("g"), s.topic(partitions=2), s.topic("other")

    def check(step: str, group: str, *topics: Topic, partitions: tuple[int, ...] = (0,)) -> None:
        indexes = [{"partition_index": index} for index in partitions]
        s.check(step, group_id=group, topics=[{"name": one.name, "partitions": indexes} for one in topics])

    check("unknown group", group, topic)
    check("unknown group and topic", group, MISSING)
    check("empty group id", "", topic)
    for one in (topic, other):
        s.require("OffsetCommit", **commit(group, one, 1))
    check("no topics", group)
    check("no partitions", group, topic, partitions=())
    check("delete", group, topic, MISSING, partitions=(0, 1, 2, -1))
    check("repeated partition", group, topic, partitions=(0, 0))
    check_offsets(s, "remaining", group)
    check("the last offset", group, other)
    s.check("the group remains", "DescribeGroups", groups=[group])
    stable(s, group, protocols=[{"name": "range", "metadata": subscription(topic)}])
    check("subscribed", group, topic, other)
    stable(s, s.name("connect"), protocol_type="connect")
    check("not a consumer group", s.name("connect"), topic)
    stable(s, s.name("opaque"), protocols=[{"name": "range", "metadata": b"?"}])
    check("unreadable subscription", s.name("opaque"), topic)
