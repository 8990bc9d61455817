"""The consumer group protocol (KIP-848): heartbeats, descriptions, commits and migration."""

from typing import Any

from brokers import Profile
from builders import (
    RANGE,
    commit,
    delete_topics,
    fetch_offsets,
    join,
    joined,
    stable,
    subscription,
)
from cases.acls import AUTHORIZER, GUEST, ON_GROUP, ON_TOPIC, acl, reset
from cases.transactions import init
from codec import Message
from session import TIMEOUT_MS, Session, Topic, case

HEARTBEAT, DESCRIBE = "ConsumerGroupHeartbeat", "ConsumerGroupDescribe"
LEAVE, LEAVE_TEMPORARILY = -1, -2
# A heartbeat that changes the group then also computes its assignment.
IMMEDIATE = Profile(
    "immediate assignment",
    {"group.consumer.assignment.interval.ms": "0", "group.consumer.max.size": "3"},
    kafka_only={"group.consumer.assignor.offload.enable": "false"},
)


def joining(group: str, member: str, *topics: Topic, **fields: Any) -> Message:
    """A first heartbeat. It names `range`, because the brokers' `uniform` picks different partitions."""
    return {
        "group_id": group,
        "member_id": member,
        "member_epoch": 0,
        "rebalance_timeout_ms": 300_000,
        "subscribed_topic_names": [topic.name for topic in topics],
        "server_assignor": "range",
        "topic_partitions": [],
        **fields,
    }


def owning(topic: Topic, *partitions: int) -> Message:
    return {"topic_partitions": [{"topic_id": topic.id, "partitions": list(partitions)}]}


class Member:
    """A consumer that remembers its epoch."""

    def __init__(self, s: Session, group: str, name: str) -> None:
        self.s, self.group, self.name, self.epoch = s, group, name, 0

    def send(self, step: str | None, **fields: Any) -> Message:
        request = {"group_id": self.group, "member_id": self.name, "member_epoch": self.epoch, **fields}
        response = self.s.begin(step, HEARTBEAT, **request)()
        if response["error_code"] == 0:
            self.epoch = response["member_epoch"]
        return response

    def join(self, step: str | None, *topics: Topic, **fields: Any) -> Member:
        self.send(step, **joining(self.group, self.name, *topics, **fields))
        return self

    def await_assignment(self, count: int) -> None:
        """Sends heartbeats until the member's target assignment has `count` partitions."""

        def holds(_: Message) -> bool:
            self.send(None)
            members = self.s.call(DESCRIBE, group_ids=[self.group])["groups"][0]["members"]
            own = next(member for member in members if member["member_id"] == self.name)
            return sum(len(topic["partitions"]) for topic in own["target_assignment"]["topic_partitions"]) == count

        self.s.until(DESCRIBE, holds, group_ids=[self.group])


def describe(s: Session, step: str, group: str) -> None:
    s.check(step, DESCRIBE, group_ids=[group])


@case(HEARTBEAT, profile=IMMEDIATE)
def reconciliation(s: Session) -> None:
    group, topic = s.name("g"), s.topic(partitions=3)
    a = Member(s, group, "a").join("a joins", topic, rack_id="rack")
    a.send("a acknowledges", **owning(topic, 0, 1, 2))
    a.send("unchanged")
    b = Member(s, group, "b").join("b joins", topic)
    describe(s, "b waits", group)
    a.send("a must revoke")
    a.send("a still owns", **owning(topic, 0, 1, 2))
    b.send("b still waits")
    previous = a.epoch
    a.send("a revokes", **owning(topic, 0, 1))
    a.send("a lost the response", member_epoch=previous, **owning(topic, 0, 1))
    a.send("previous epoch with a revoked partition", member_epoch=previous, **owning(topic, 0, 1, 2))
    a.send("future epoch", member_epoch=a.epoch + 1)
    b.send("b receives")
    describe(s, "stable", group)
    a.join("a rejoins", topic)
    a.send("a leaves", member_epoch=LEAVE)
    describe(s, "assigning", group)
    b.send("b receives the rest")
    b.send("b leaves", member_epoch=LEAVE)
    describe(s, "empty", group)


@case(HEARTBEAT, profile=IMMEDIATE)
def invalid(s: Session) -> None:
    group, topic = s.name("g"), s.topic()
    changes: dict[str, Message] = {
        "empty group id": {"group_id": ""},
        "blank group id": {"group_id": " "},
        "empty instance id": {"instance_id": ""},
        "empty rack": {"rack_id": ""},
        "no rebalance timeout": {"rebalance_timeout_ms": -1},
        "no subscription": {"subscribed_topic_names": None},
        "null partitions": {"topic_partitions": None},
        "owned partitions": owning(topic, 0),
        "unknown assignor": {"server_assignor": "sticky"},
        "epoch -3": {"member_epoch": -3},
        "temporary leave without an instance": {"member_epoch": LEAVE_TEMPORARILY},
        "unknown group": {"member_epoch": 1},
        "leave an unknown group": {"member_epoch": LEAVE},
    }
    for step, fields in changes.items():
        s.check(step, **joining(group, "a", topic) | fields)
    describe(s, "not created", group)
    s.check("empty member id", **joining(s.name("generated"), "", topic))
    for name in "abcd":
        Member(s, group, name).join(f"{name} joins")
    for epoch in (1, LEAVE):
        s.check(f"unknown member, epoch {epoch}", group_id=group, member_id="unknown", member_epoch=epoch)


@case(HEARTBEAT, profile=IMMEDIATE, once=True)
def topic_changes(s: Session) -> None:
    group, first = s.name("g"), s.topic("first")
    a = Member(s, group, "a").join("join", subscribed_topic_names=[first.name, s.name("second")], server_assignor=None)
    s.topic("second")
    a.send("topic created")
    s.require("CreatePartitions", topics=[{"name": first.name, "count": 2, "assignments": None}], timeout_ms=TIMEOUT_MS)
    a.send("partition added")
    s.require("DeleteTopics", **delete_topics(s.name("second")))
    a.send("topic deleted")
    a.send("revoked", **owning(first, 0, 1))
    a.send("other assignor", server_assignor="range")
    a.send("unsubscribed", subscribed_topic_names=[])
    a.send("all revoked", topic_partitions=[])
    describe(s, "state", group)


@case(HEARTBEAT, profile=IMMEDIATE)
def static_members(s: Session) -> None:
    group, topic = s.name("g"), s.topic(partitions=2)
    a = Member(s, group, "a").join("join", topic, instance_id="i")
    Member(s, group, "b").join("instance in use", topic, instance_id="i")
    a.send("unknown instance", instance_id="other")
    a.send("temporary leave", member_epoch=LEAVE_TEMPORARILY, instance_id="i")
    describe(s, "away", group)
    b = Member(s, group, "b").join("replace", topic, instance_id="i")
    a.send("replaced", member_epoch=b.epoch, instance_id="i")
    a.send("the replaced member leaves", member_epoch=LEAVE, instance_id="i")
    describe(s, "back", group)
    s.check("remove", "LeaveGroup", group_id=group, members=[{"group_instance_id": "i"}, {"member_id": "unknown"}])
    describe(s, "removed", group)


PATTERNS = r"""
    .* a|b \Qa.b\E \Qa a{,2} a{01} a{1000} [a&&b] []a] [[a]] [\w-.] [a-\d] [[:^alpha:]] (?i)a(?-i:b) (?sU)a (?) () a||b
    \pL \p{Greek} \p{^Lu} \101 \x41 \x{41} \_ \é (?P<x>a) (?<x>a) ^* \b+ a*? { } ] \0
    ( (a a) [ [] [b-a] [[:nope:]] \p{Alpha} \p \p{L (a)\1 \8 \u0041 \x4 \x{} \x{110000} a\Z \C \E \h a\ (?=a) (?!a) (?<=a)
    (?<!a) (?>a) (?#a) (?x)a (?i-) (?P=x) (?<>a) (?<x>a)(?<x>b) * a|+ (*) a** a*+ a{2}{3} a{1001} a{2,1} {2} [\b] [\Qa\E]
"""


@case(HEARTBEAT, profile=IMMEDIATE, once=True)
def pattern_syntax(s: Session) -> None:
    for index, pattern in enumerate(PATTERNS.split()):
        response = s.call(HEARTBEAT, **joining(s.name(f"g{index}"), "a", subscribed_topic_regex=pattern))
        s.record(f"{index} {pattern}", {"error_code": response["error_code"]})


@case(HEARTBEAT, profile=IMMEDIATE, since=1)
def patterns(s: Session) -> None:
    group = s.name("g")
    for suffix in ("eu.1", "EU.2", "eu-3", "eu.4-old"):
        s.topic(suffix)
    s.check("invalid", **joining(group, "a", subscribed_topic_regex="["))
    describe(s, "not created", group)
    pattern = rf"\Q{s.name('')}\E(?i:eu)\.\d"
    a = Member(s, group, "a").join(None, subscribed_topic_names=None, subscribed_topic_regex=pattern)
    a.await_assignment(2)
    a.send("invalid change", subscribed_topic_regex="(?=a)")
    # The number of epochs depends on when the broker resolves the pattern.
    member = s.call(DESCRIBE, group_ids=[group])["groups"][0]["members"][0]
    s.record("resolved", {field: member[field] for field in ("subscribed_topic_regex", "target_assignment")})


@case(DESCRIBE, profile=IMMEDIATE)
def descriptions(s: Session) -> None:
    group, classic, simple, topic = (s.name("g"), s.name("classic"), s.name("simple"), s.topic(partitions=2))
    Member(s, group, "a").join(None, topic, instance_id="i", rack_id="rack", server_assignor=None)
    stable(s, classic)
    s.require("OffsetCommit", **commit(simple, topic, 1))
    s.check("all", group_ids=[group, classic, simple, s.name("missing"), ""], include_authorized_operations=True)
    s.check("none", group_ids=[])
    for version in (5, 6):
        s.check(f"DescribeGroups {version}", "DescribeGroups", version=version, groups=[group])
    s.check("list", "ListGroups")
    s.check("list by type", "ListGroups", types_filter=["Consumer"])
    s.check("list by state", "ListGroups", states_filter=["stable"])


@case(HEARTBEAT, profile=IMMEDIATE, once=True)
def offsets(s: Session) -> None:
    group, topic, other, producer = (s.name("g"), s.topic(partitions=2), s.topic("other"), init(s))
    a = Member(s, group, "a").join(None, topic)
    previous = a.epoch
    Member(s, group, "b").join(None, topic)
    a.send(None)
    a.send(None, **owning(topic, 0))
    commits = {
        "current epoch": ("a", a.epoch, 1),
        "previous epoch, kept partition": ("a", previous, 0),
        "previous epoch, revoked partition": ("a", previous, 1),
        "epoch before the assignment": ("a", 0, 0),
        "future epoch": ("a", a.epoch + 1, 0),
        "unknown member": ("unknown", a.epoch, 0),
        "not a member": ("", -1, 0),
    }
    for step, (member, epoch, partition) in commits.items():
        request = {**commit(group, topic, 1, partition), "member_id": member, "generation_id_or_member_epoch": epoch}
        s.check(step, "OffsetCommit", **request)
        s.check(f"{step}, version 8", "OffsetCommit", version=8, **request)
        s.check(f"{step}, transaction", "TxnOffsetCommit", **producer, **request)
        s.check(f"{step}, transaction 5", "TxnOffsetCommit", version=5, **producer, **request)
        s.check(f"{step}, fetch", "OffsetFetch", **fetch_offsets(group, member_id=member or None, member_epoch=epoch))
    s.require("EndTxn", **producer, committed=False)
    topics = [{"name": one.name, "partitions": [{"partition_index": 0}]} for one in (topic, other)]
    s.check("delete offsets", "OffsetDelete", group_id=group, topics=topics)
    s.check("delete with members", "DeleteGroups", groups_names=[group])
    for name in "ab":
        Member(s, group, name).send(None, member_epoch=LEAVE)
    s.check("commit to the empty group", "OffsetCommit", **commit(group, topic, 2))
    s.check("delete", "DeleteGroups", groups_names=[group])
    describe(s, "deleted", group)


@case(HEARTBEAT, profile=IMMEDIATE, once=True)
def offline_migration(s: Session) -> None:
    group, connect, topic = s.name("g"), s.name("connect"), s.topic()
    s.require("OffsetCommit", **commit(group, topic, 7))
    a = Member(s, group, "a").join("upgrade", topic)
    s.check("upgraded", "ListGroups")
    a.send(None, member_epoch=LEAVE)
    joined(s, group)
    s.check("downgraded", "ListGroups")
    s.check("offsets", "OffsetFetch", **fetch_offsets(group))
    stable(s, connect, protocol_type="connect")
    Member(s, connect, "a").join("other protocol type", topic)


@case(HEARTBEAT, profile=IMMEDIATE, once=True)
def online_migration(s: Session) -> None:
    group, topic = s.name("g"), s.topic(partitions=2)
    fields: Message = {"group_instance_id": "i", "protocols": [{"name": "range", "metadata": subscription(topic)}]}
    classic = joined(s, group, **fields)
    # An assignment starts like a subscription to one topic, followed by the partitions 0 and 1.
    assignment = subscription(topic)[:-4] + bytes.fromhex("00000002 00000000 00000001 ffffffff")
    s.require(
        "SyncGroup", **classic, **RANGE, assignments=[{"member_id": classic["member_id"], "assignment": assignment}]
    )
    a = Member(s, group, "a").join("upgrade", topic)
    describe(s, "upgraded", group)
    s.check("must rejoin", "Heartbeat", **classic)
    classic["generation_id"] = s.check("rejoin", "JoinGroup", **join(group, classic["member_id"], **fields))[
        "generation_id"
    ]
    s.check("sync", "SyncGroup", **classic, **RANGE)
    s.check("heartbeat", "Heartbeat", **classic)
    s.check("wrong generation", "Heartbeat", **classic | {"generation_id": 99})
    s.check("other protocol", "JoinGroup", **join(group, group_instance_id="j", protocols=[{"name": "other"}]))
    for step, epoch in (("commit", classic["generation_id"]), ("commit with a future generation", 99)):
        identity = {"member_id": classic["member_id"], "generation_id_or_member_epoch": epoch}
        s.check(step, "OffsetCommit", **commit(group, topic, 1), **identity)
    a.send("receives")
    describe(s, "mixed", group)
    a.send("downgrade", member_epoch=LEAVE)
    s.check("downgraded", "ListGroups")
    s.check("must rejoin again", "Heartbeat", **classic)


@case(HEARTBEAT, profile=AUTHORIZER, once=True)
def rights(s: Session) -> None:
    group, topic = s.name("g"), s.topic()
    Member(s, group, "a").join(None, topic).await_assignment(1)
    grants = {
        "none": [],
        "describe the group": [acl(ON_GROUP, group, "DESCRIBE")],
        "read the group": [acl(ON_GROUP, group)],
        "all": [acl(ON_GROUP, group), acl(ON_TOPIC, topic.name, "DESCRIBE")],
    }
    for step, acls in grants.items():
        reset(s, *acls)
        guest = s.connect(source=GUEST)
        s.check(f"{step}, describe", DESCRIBE, via=guest, group_ids=[group], include_authorized_operations=True)
        response = s.call(HEARTBEAT, via=guest, **joining(group, "b", topic))
        s.record(f"{step}, join", {"error_code": response["error_code"]})
