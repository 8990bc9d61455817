"""Share groups (KIP-932): membership, descriptions, and the group's start offsets."""

from typing import Any

from brokers import Profile
from builders import GROUP, commit, delete_topics, fetch_offsets, fill, join, stable
from cases.config_resources import change
from cases.consumer_groups import LEAVE, joining
from codec import Message
from normalize import NAMESPACE
from session import MISSING, TIMEOUT_MS, Session, Topic, case

HEARTBEAT, DESCRIBE = "ShareGroupHeartbeat", "ShareGroupDescribe"
DESCRIBE_OFFSETS = "DescribeShareGroupOffsets"
ALTER_OFFSETS, DELETE_OFFSETS = "AlterShareGroupOffsets", "DeleteShareGroupOffsets"
MAX_SESSIONS = 6
# For share groups and Streams groups. A heartbeat that changes the group also computes its assignment.
QUEUES = Profile(
    "queues",
    {
        "group.share.assignment.interval.ms": "0",
        "group.share.max.size": "3",
        "group.share.max.share.sessions": str(MAX_SESSIONS),
        "group.share.min.record.lock.duration.ms": "1000",
        "errors.deadletterqueue.topic.name.prefix": NAMESPACE,
        "group.streams.assignment.interval.ms": "0",
        "group.streams.initial.rebalance.delay.ms": "0",
        "group.streams.max.size": "3",
    },
    kafka_only={f"group.{kind}.assignor.offload.enable": "false" for kind in ("share", "streams")},
)


def configure(s: Session, group: str, configs: dict[str, str]) -> None:
    s.require("IncrementalAlterConfigs", **change(GROUP, group, dict(configs)))


def subscribing(group: str, member: str, *topics: Topic, **fields: Any) -> Message:
    """A first heartbeat."""
    return {"group_id": group, "member_id": member, "subscribed_topic_names": [one.name for one in topics], **fields}


class Member:
    """A member of a share group that remembers its epoch."""

    def __init__(self, s: Session, group: str, name: str) -> None:
        self.s, self.group, self.name, self.epoch = s, group, name, 0

    def send(self, step: str | None, **fields: Any) -> Message:
        request = {"group_id": self.group, "member_id": self.name, "member_epoch": self.epoch, **fields}
        response = self.s.begin(step, HEARTBEAT, **request)()
        if response["error_code"] == 0:
            self.epoch = response["member_epoch"]
        return response

    def join(self, step: str | None, *topics: Topic, **fields: Any) -> Member:
        self.send(step, **subscribing(self.group, self.name, *topics, member_epoch=0, **fields))
        return self

    def await_assignment(self, count: int) -> Member:
        """Sends heartbeats until the member has `count` partitions. The broker first initializes their state."""

        def holds(response: Message) -> bool:
            members = [one for one in response["groups"][0]["members"] if one["member_id"] == self.name]
            if count == sum(len(topic["partitions"]) for topic in members[0]["assignment"]["topic_partitions"]):
                return True
            self.send(None)
            return False

        self.s.until(DESCRIBE, holds, group_ids=[self.group])
        return self


def await_state_topic(s: Session, group: str, topic: Topic, partitions: int = 1) -> None:
    """Waits until the share coordinators of these partitions have loaded."""
    s.until("FindCoordinator", key_type=2, coordinator_keys=[f"g:{'A' * 21}Q:0"])
    wanted = [{"topic_id": topic.id, "partitions": [{"partition": index} for index in range(partitions)]}]
    s.until("ReadShareGroupStateSummary", group_id=group, topics=wanted)


def share_group(s: Session, topic: Topic, partitions: int = 1, suffix: str = "g", **configs: str) -> Member:
    """Creates a group that starts at the earliest offset. A config's key has `_` in place of `.`."""
    group = s.name(suffix)
    named = {key.replace("_", "."): value for key, value in configs.items()}
    configure(s, group, {"share.auto.offset.reset": "earliest"} | named)
    await_state_topic(s, group, topic, partitions)
    return Member(s, group, "a").join(None, topic).await_assignment(partitions)


def describe(s: Session, step: str, group: str) -> None:
    s.check(step, DESCRIBE, group_ids=[group])


def offsets_of(group: str, topic: Topic | None = None, partitions: tuple[int, ...] = (0,)) -> Message:
    """A DescribeShareGroupOffsets request. Without a topic, it requests all offsets."""
    topics = topic and [{"topic_name": topic.name, "partitions": list(partitions)}]
    return {"groups": [{"group_id": group, "topics": topics}]}


def altering(group: str, topic: Topic, offsets: dict[int, int]) -> Message:
    partitions = [{"partition_index": index, "start_offset": offset} for index, offset in offsets.items()]
    return {"group_id": group, "topics": [{"topic_name": topic.name, "partitions": partitions}]}


def deleting(group: str, *topics: Topic) -> Message:
    return {"group_id": group, "topics": [{"topic_name": topic.name} for topic in topics]}


@case(HEARTBEAT, profile=QUEUES)
def membership(s: Session) -> None:
    group, topic = s.name("g"), s.topic()
    await_state_topic(s, group, topic)
    a = Member(s, group, "a").join("a joins", topic, rack_id="rack").await_assignment(1)
    a.send("unchanged")
    describe(s, "one member", group)
    b = Member(s, group, "b").join("b joins", topic)
    previous = a.epoch
    a.send("a keeps its partition")
    a.send("a lost the response", member_epoch=previous)
    a.send("stale epoch", member_epoch=1)
    a.send("future epoch", member_epoch=a.epoch + 1)
    a.send("full request", subscribed_topic_names=[topic.name])
    describe(s, "two members", group)
    a.join("a rejoins", topic)
    a.send("a leaves", member_epoch=LEAVE)
    a.send("a leaves again", member_epoch=LEAVE)
    b.send("b remains")
    b.send("b leaves", member_epoch=LEAVE)
    describe(s, "empty", group)


@case(HEARTBEAT, profile=QUEUES)
def invalid(s: Session) -> None:
    group = s.name("g")
    changes: dict[str, Message] = {
        "empty group id": {"group_id": ""},
        "blank group id": {"group_id": " "},
        "empty member id": {"member_id": ""},
        "long member id": {"member_id": "m" * 37},
        "empty rack": {"rack_id": ""},
        "no subscription": {"subscribed_topic_names": None},
        "empty subscription": {"subscribed_topic_names": []},
        "epoch -2": {"member_epoch": -2},
        "unknown group": {"member_epoch": 1},
        "leave an unknown group": {"member_epoch": LEAVE},
    }
    for step, fields in changes.items():
        s.check(step, **subscribing(group, "a", MISSING) | fields)
    describe(s, "not created", group)
    for name in "abcd":
        Member(s, group, name).join(f"{name} joins", MISSING)
    Member(s, group, "a").join("a rejoins the full group", MISSING)
    for epoch in (1, LEAVE):
        s.check(f"unknown member, epoch {epoch}", group_id=group, member_id="unknown", member_epoch=epoch)
    describe(s, "full", group)


@case(HEARTBEAT, profile=QUEUES)
def topic_changes(s: Session) -> None:
    first = s.topic("first", 2)
    a = share_group(s, first, 2, share_heartbeat_interval_ms="6000")
    a.send("missing topic", subscribed_topic_names=[first.name, s.name("second")])
    s.topic("second")
    a.await_assignment(3)
    describe(s, "topic created", a.group)
    s.require("CreatePartitions", topics=[{"name": first.name, "count": 3, "assignments": None}], timeout_ms=TIMEOUT_MS)
    a.await_assignment(4)
    describe(s, "partition added", a.group)
    s.require("DeleteTopics", **delete_topics(s.name("second")))
    a.send("topic deleted")
    a.send("unsubscribed", subscribed_topic_names=[])
    describe(s, "no topics", a.group)
    s.check("offsets", DESCRIBE_OFFSETS, **offsets_of(a.group))


@case(DESCRIBE, profile=QUEUES)
def descriptions(s: Session) -> None:
    group, classic = share_group(s, s.topic(partitions=2), 2).group, s.name("classic")
    stable(s, classic)
    s.check("all", group_ids=[group, classic, s.name("missing"), ""], include_authorized_operations=True)
    s.check("none", group_ids=[])
    s.check("list", "ListGroups")
    s.check("list by type", "ListGroups", types_filter=["Share"])
    s.check("list by state", "ListGroups", states_filter=["stable"], types_filter=["share"])


def requests_of_other_types(group: str, topic: Topic) -> dict[str, tuple[str, Message]]:
    """What consumers and their tools send to a group."""
    partitions = [{"name": topic.name, "partitions": [{"partition_index": 0}]}]
    member = {"group_id": group, "member_id": "a", "generation_id": 1}
    requests: dict[str, Message] = {
        "DescribeGroups": {"groups": [group]},
        "ConsumerGroupDescribe": {"group_ids": [group]},
        "Heartbeat": member,
        "SyncGroup": {**member, "protocol_type": "consumer", "protocol_name": "range"},
        "LeaveGroup": {"group_id": group, "members": [{"member_id": "unknown"}]},
        "OffsetCommit": commit(group, topic, 1),
        "OffsetFetch": fetch_offsets(group, topic),
        "OffsetDelete": {"group_id": group, "topics": partitions},
        "ConsumerGroupHeartbeat": joining(group, "other", topic),
        "JoinGroup": join(group, "unknown"),
    }
    return {api: (api, request) for api, request in requests.items()} | {
        "static JoinGroup": ("JoinGroup", join(group, group_instance_id="i"))
    }


@case(HEARTBEAT, profile=QUEUES)
def wrong_type(s: Session) -> None:
    topic = s.topic()
    a = share_group(s, topic)
    for state in ("active", "empty"):
        for step, (api, request) in requests_of_other_types(a.group, topic).items():
            s.check(f"{state}, {step}", api, **request)
        s.check(f"{state}, list", "ListGroups")
        a.send(None, member_epoch=LEAVE)
    classic, simple, consumer = s.name("classic"), s.name("simple"), s.name("consumer")
    stable(s, classic)
    s.require("OffsetCommit", **commit(simple, topic, 1))
    s.require("ConsumerGroupHeartbeat", **joining(consumer, "a", topic))
    for kind, group in {"classic": classic, "simple": simple, "consumer": consumer}.items():
        Member(s, group, "b").join(f"{kind}, join", topic)
        Member(s, group, "a").send(f"{kind}, leave", member_epoch=LEAVE)
        describe(s, f"{kind}, describe", group)
        s.check(f"{kind}, all offsets", DESCRIBE_OFFSETS, **offsets_of(group))
        s.check(f"{kind}, one offset", DESCRIBE_OFFSETS, **offsets_of(group, topic))
        s.check(f"{kind}, alter", ALTER_OFFSETS, **altering(group, topic, {0: 0}))
        s.check(f"{kind}, delete", DELETE_OFFSETS, **deleting(group, topic))


@case(DESCRIBE_OFFSETS, profile=QUEUES)
def start_offsets(s: Session) -> None:
    topic, other = s.topic(partitions=2), s.topic("other")
    fill(s, topic, [0, 1, 2], partition=1)
    a = share_group(s, topic, 2)
    s.check("not yet fetched", **offsets_of(a.group))
    a.send(None, member_epoch=LEAVE)
    s.require(ALTER_OFFSETS, **altering(a.group, topic, {1: 1}))
    s.check("all", **offsets_of(a.group))
    s.check("one", **offsets_of(a.group, topic, (1,)))
    s.check("unknown partition", **offsets_of(a.group, topic, (1, 7)))
    s.check("other topic", **offsets_of(a.group, other))
    s.check("unknown topic", **offsets_of(a.group, MISSING))
    s.check("no topics", groups=[{"group_id": a.group, "topics": []}])
    for name, group in {"unknown group": s.name("unknown"), "empty group id": ""}.items():
        s.check(f"{name}, all", **offsets_of(group))
        s.check(f"{name}, one", **offsets_of(group, topic))
    s.check("no groups", groups=[])


@case(ALTER_OFFSETS, profile=QUEUES)
def alterations(s: Session) -> None:
    topic, other = s.topic(partitions=2), s.topic("other")
    fill(s, topic, [0, 1, 2], partition=1)
    a = share_group(s, topic, 2)
    s.check("with a member", **altering(a.group, topic, {1: 1}))
    a.send(None, member_epoch=LEAVE)
    changes = {
        "forward": (topic, {1: 2}),
        "back": (topic, {0: 0, 1: 1}),
        "beyond the end": (topic, {1: 9}),
        "unknown partition": (topic, {1: 3, 7: 0}),
        "no partitions": (topic, {}),
        "other topic": (other, {0: 0}),
        "unknown topic": (MISSING, {0: 0}),
        "offset -1": (topic, {1: -1}),
    }
    for step, (target, offsets) in changes.items():
        s.check(step, **altering(a.group, target, offsets))
        s.check(f"after {step}", DESCRIBE_OFFSETS, **offsets_of(a.group))
    s.check("no topics", group_id=a.group)
    s.check("empty group id", **altering("", topic, {1: 1}))
    s.check("new group", **altering(s.name("new"), topic, {1: 1}))
    s.check("offsets of the new group", DESCRIBE_OFFSETS, **offsets_of(s.name("new")))
    s.check("list", "ListGroups")


@case(DELETE_OFFSETS, profile=QUEUES)
def deletions(s: Session) -> None:
    topic, other, unused = s.topic(), s.topic("other"), s.topic("unused")
    a = share_group(s, topic)
    s.check("with a member", **deleting(a.group, topic))
    s.check("the group with a member", "DeleteGroups", groups_names=[a.group])
    a.send(None, member_epoch=LEAVE)
    for one in (topic, other):
        s.require(ALTER_OFFSETS, **altering(a.group, one, {0: 0}))
    s.check("topics without state", **deleting(a.group, unused, MISSING))
    s.check("one of two", **deleting(a.group, topic, MISSING))
    s.check("again", **deleting(a.group, topic))
    s.check("remaining", DESCRIBE_OFFSETS, **offsets_of(a.group))
    s.check("no topics", **deleting(a.group))
    s.check("unknown group", **deleting(s.name("unknown"), topic))
    s.check("empty group id", **deleting("", topic))
    s.check("the group", "DeleteGroups", groups_names=[a.group])
    describe(s, "deleted", a.group)
    s.check("its state is deleted", DESCRIBE_OFFSETS, **offsets_of(a.group, other))
