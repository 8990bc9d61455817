"""Streams groups (KIP-1071): topologies, internal topics, task assignment, commits and descriptions."""

from typing import Any

from builders import TOPIC, commit, describe_configs, fetch_offsets, metadata, stable
from cases.consumer_groups import LEAVE, LEAVE_TEMPORARILY
from cases.consumer_groups import joining as joining_consumers
from cases.share_groups import QUEUES, configure, requests_of_other_types, subscribing
from cases.transactions import init
from codec import Message
from session import MISSING, TIMEOUT_MS, Session, Topic, case

HEARTBEAT, DESCRIBE = "StreamsGroupHeartbeat", "StreamsGroupDescribe"
UPDATE = "StreamsGroupTopologyDescriptionUpdate"
ROLES = ("active_tasks", "standby_tasks", "warmup_tasks")
NO_TASKS: Message = {role: [] for role in ROLES}


def subtopology(*sources: Topic, name: str = "0", **fields: Any) -> Message:
    return {"subtopology_id": name, "source_topics": [topic.name for topic in sources], **fields}


def topology(*subtopologies: Message, epoch: int = 0) -> Message:
    return {"topology": {"epoch": epoch, "subtopologies": list(subtopologies)}}


def tasks(*partitions: int, name: str = "0") -> list[Message]:
    return [{"subtopology_id": name, "partitions": list(partitions)}]


def joining(group: str, member: str, *subtopologies: Message, **fields: Any) -> Message:
    """A first heartbeat. Each member has its own process."""
    identity = {"group_id": group, "member_id": member, "member_epoch": 0, "process_id": f"process-{member}"}
    return {**identity, "rebalance_timeout_ms": 300_000, **topology(*subtopologies), **NO_TASKS, **fields}


class Member:
    """A stream thread that remembers its epoch and its latest assignment."""

    def __init__(self, s: Session, group: str, name: str) -> None:
        self.s, self.group, self.name, self.epoch, self.tasks = s, group, name, 0, NO_TASKS

    def send(self, step: str | None, **fields: Any) -> Message:
        request = {"group_id": self.group, "member_id": self.name, "member_epoch": self.epoch, **fields}
        response = self.s.begin(step, HEARTBEAT, **request)()
        if response.get("error_code") == 0:
            self.epoch = response["member_epoch"]
            if response["active_tasks"] is not None:
                self.tasks = {role: response[role] for role in ROLES}
        return response

    def join(self, step: str | None, *subtopologies: Message, **fields: Any) -> Member:
        self.send(step, **joining(self.group, self.name, *subtopologies, **fields))
        return self

    def count(self, step: str, **fields: Any) -> None:
        """Compares only the number of tasks, because the brokers' assignors may move different ones."""
        response = self.send(None, **fields)
        counts = {role: response[role] and sum(len(one["partitions"]) for one in response[role]) for role in ROLES}
        self.s.record(step, response | counts, HEARTBEAT)

    def await_tasks(self) -> None:
        def holds(_: Message) -> bool:
            self.send(None)
            return bool(self.tasks["active_tasks"])

        self.s.until(DESCRIBE, holds, group_ids=[self.group])


def describe(s: Session, step: str, group: str) -> None:
    s.check(step, DESCRIBE, group_ids=[group])


def state(s: Session, step: str, group: str) -> None:
    described = s.call(DESCRIBE, group_ids=[group])["groups"][0]
    s.record(step, {field: described[field] for field in ("group_state", "group_epoch", "assignment_epoch")})


@case(HEARTBEAT, profile=QUEUES)
def reconciliation(s: Session) -> None:
    group, source = s.name("g"), subtopology(s.topic(partitions=2))
    a = Member(s, group, "a").join("a joins", source, rack_id="rack")
    a.send("a acknowledges", **a.tasks)
    a.send("unchanged")
    describe(s, "one member", group)
    everything, previous = a.tasks, a.epoch
    b = Member(s, group, "b").join("b joins", source)
    state(s, "b waits", group)
    a.count("a must revoke")
    a.count("a still owns", **everything)
    b.count("b still waits")
    a.count("a revokes", **a.tasks)
    a.count("a lost the response", member_epoch=previous, **a.tasks)
    a.send("stale epoch with a revoked task", member_epoch=previous, **everything)
    a.send("future epoch", member_epoch=a.epoch + 1)
    b.count("b receives")
    state(s, "stable", group)
    a.count("a rejoins", **joining(group, "a", source))
    a.send("a leaves", member_epoch=LEAVE)
    state(s, "assigning", group)
    b.send("b receives the rest")
    b.send("b leaves", member_epoch=LEAVE)
    describe(s, "empty", group)


@case(HEARTBEAT, profile=QUEUES)
def invalid(s: Session) -> None:
    group, source = s.name("g"), subtopology(s.topic())
    changes: dict[str, Message] = {
        "empty group id": {"group_id": ""},
        "empty member id": {"member_id": ""},
        "empty instance id": {"instance_id": ""},
        "empty rack": {"rack_id": ""},
        "no rebalance timeout": {"rebalance_timeout_ms": -1},
        "no topology": {"topology": None},
        "epoch -3": {"member_epoch": -3},
        "temporary leave without an instance": {"member_epoch": LEAVE_TEMPORARILY, "topology": None},
        "unknown group": {"member_epoch": 1, "topology": None},
        "leave an unknown group": {"member_epoch": LEAVE, "topology": None},
    }
    for role in ROLES:
        changes |= {f"null {role}": {role: None}, f"owned {role}": {role: tasks(0)}}
    for step, fields in changes.items():
        s.check(step, **joining(group, "a", source) | fields)
    describe(s, "not created", group)
    a = Member(s, group, "a").join(None, source)
    a.send("topology after the join", **topology(source))
    a.send("only active tasks", active_tasks=tasks(0))
    a.send("unknown subtopology", **NO_TASKS | {"active_tasks": tasks(0, name="9")})
    a.send("unknown partition", **NO_TASKS | {"active_tasks": tasks(7)})
    a.send("warm-up task", **NO_TASKS | {"warmup_tasks": tasks(0)})
    for name in "bcd":
        Member(s, group, name).join(f"{name} joins", source)
    for epoch in (1, LEAVE):
        s.check(f"unknown member, epoch {epoch}", group_id=group, member_id="unknown", member_epoch=epoch)
    describe(s, "full", group)


@case(HEARTBEAT, profile=QUEUES)
def topologies(s: Session) -> None:
    topic, wide = s.topic(), s.topic("wide", 2)
    x, y = ({"name": s.name(suffix)} for suffix in "xy")
    indexes = {"source_topics": [1], "source_topic_regex": [1], "repartition_source_topics": [1]}
    variants = {
        "no subtopologies": [],
        "no sources": [subtopology()],
        "repeated id": [subtopology(topic), subtopology(wide)],
        "missing source": [subtopology(topic, MISSING)],
        "pattern": [subtopology(topic, source_topic_regex=["a.*"])],
        "internal source": [subtopology(source_topics=["__consumer_offsets"])],
        "internal changelog": [subtopology(topic, state_changelog_topics=[{"name": "__transaction_state"}])],
        "illegal name": [subtopology(topic, repartition_sink_topics=["a b"])],
        "changelog with partitions": [subtopology(topic, state_changelog_topics=[x | {"partitions": 2}])],
        "changelog of the wrong size": [subtopology(topic, state_changelog_topics=[{"name": wide.name}])],
        "not copartitioned": [subtopology(topic, wide, copartition_groups=[{"source_topics": [0, 1]}])],
        "copartition index": [subtopology(topic, copartition_groups=[indexes])],
        "repartition topic without a writer": [subtopology(repartition_source_topics=[x])],
        "cycle": [
            subtopology(repartition_source_topics=[x], repartition_sink_topics=[y["name"]]),
            subtopology(name="1", repartition_source_topics=[y], repartition_sink_topics=[x["name"]]),
        ],
    }
    for index, (step, subtopologies) in enumerate(variants.items()):
        s.check(step, **joining(s.name(f"g{index}"), "a", *subtopologies))
        describe(s, f"after {step}", s.name(f"g{index}"))
    group = s.name("g")
    Member(s, group, "a").join("epoch 1", **topology(subtopology(topic), epoch=1))
    Member(s, group, "b").join("other topology", **topology(subtopology(wide), epoch=1))
    Member(s, group, "b").join("next epoch", **topology(subtopology(wide), epoch=2))
    Member(s, group, "b").join("stale epoch", **topology(subtopology(topic), epoch=0))
    describe(s, "one topology", group)


def stateful(s: Session, source: Topic, partitions: int = 0) -> list[Message]:
    """Two subtopologies with a repartition topic between them, and a changelog."""

    def internal(suffix: str, key: str, value: str) -> Message:
        return {"name": s.name(suffix), "replication_factor": 1, "topic_configs": [{"key": key, "value": value}]}

    repartition = internal("repartition", "retention.ms", "-1") | {"partitions": partitions}
    changelog = internal("changelog", "cleanup.policy", "compact")
    return [
        subtopology(source, repartition_sink_topics=[repartition["name"]]),
        subtopology(name="1", repartition_source_topics=[repartition], state_changelog_topics=[changelog]),
    ]


@case(HEARTBEAT, profile=QUEUES)
def internal_topics(s: Session) -> None:
    group, source = s.name("g"), Topic(s.name("t"), MISSING.id)
    a = Member(s, group, "a").join("missing source", *stateful(s, source, 3))
    describe(s, "not ready", group)
    s.topic(partitions=2)
    a.send("missing internal topics")
    names = [s.name("repartition"), s.name("changelog")]
    s.until("Metadata", **metadata(*names))
    s.settle()
    a.send("ready")
    s.check("topics", "Metadata", **metadata(*names))
    for name in names:
        request = describe_configs(TOPIC, name, "cleanup.policy", "retention.ms")
        s.check(name.removeprefix(s.prefix), "DescribeConfigs", **request)
    describe(s, "configured", group)
    for step, name in {"wider source": source.name, "wider changelog": names[1]}.items():
        s.require("CreatePartitions", topics=[{"name": name, "count": 4, "assignments": None}], timeout_ms=TIMEOUT_MS)
        a.send(step, **a.tasks)


@case(HEARTBEAT, profile=QUEUES)
def standbys_and_endpoints(s: Session) -> None:
    group, topic, changelog = s.name("g"), s.topic(), s.topic("changelog")
    configure(s, group, {"streams.num.standby.replicas": "1", "streams.heartbeat.interval.ms": "6000"})
    source = subtopology(topic, state_changelog_topics=[{"name": changelog.name}])
    tags = [{"key": "zone", "value": "a"}]
    a = Member(s, group, "a").join("a joins", source, user_endpoint={"host": "a", "port": 1}, client_tags=tags)
    b = Member(s, group, "b").join("b joins", source, user_endpoint={"host": "b", "port": 65535})
    epoch = a.send("a learns of b", **a.tasks)["endpoint_information_epoch"]
    a.send("a knows the endpoints", endpoint_information_epoch=epoch)
    b.send("b acknowledges", endpoint_information_epoch=epoch, **b.tasks)
    b.send("future endpoint epoch", endpoint_information_epoch=99)
    describe(s, "stable", group)
    a.send("a leaves", member_epoch=LEAVE)
    b.send("the standby becomes active", endpoint_information_epoch=epoch, **b.tasks)
    describe(s, "promoted", group)


@case(HEARTBEAT, profile=QUEUES)
def task_offsets(s: Session) -> None:
    group = s.name("g")
    a = Member(s, group, "a").join(None, subtopology(s.topic(partitions=2)))
    offsets = [{"subtopology_id": "0", "partition": 1, "offset": 5}]
    a.send("report", task_offsets=offsets, task_end_offsets=[offsets[0] | {"offset": 9}])
    describe(s, "reported", group)


@case(HEARTBEAT, profile=QUEUES)
def shutdown(s: Session) -> None:
    group, source = s.name("g"), subtopology(s.topic())
    a, b = (Member(s, group, name).join(None, source) for name in "ab")
    a.send("request", shutdown_application=True)
    b.send("the other member")
    a.send("a leaves", member_epoch=LEAVE)
    b.send("still requested")
    b.send("b leaves", member_epoch=LEAVE, shutdown_application=True)
    a.join("the empty group starts again", source)


@case(HEARTBEAT, profile=QUEUES, once=True)
def initial_delay(s: Session) -> None:
    group = s.name("g")
    configure(s, group, {"streams.initial.rebalance.delay.ms": "3000"})
    a = Member(s, group, "a").join("delayed", subtopology(s.topic()))
    a.await_tasks()
    describe(s, "assigned", group)


@case(HEARTBEAT, profile=QUEUES)
def static_members(s: Session) -> None:
    group, source = s.name("g"), subtopology(s.topic(partitions=2))
    a = Member(s, group, "a").join("join", source, instance_id="i")
    Member(s, group, "b").join("instance in use", source, instance_id="i")
    a.send("unknown instance", instance_id="other")
    a.send("temporary leave", member_epoch=LEAVE_TEMPORARILY, instance_id="i")
    describe(s, "away", group)
    b = Member(s, group, "b").join("replace", source, instance_id="i", process_id="process-a")
    a.send("replaced", member_epoch=b.epoch, instance_id="i")
    a.send("the replaced member leaves", member_epoch=LEAVE, instance_id="i")
    describe(s, "back", group)
    b.send("leave", member_epoch=LEAVE, instance_id="i")
    describe(s, "left", group)


@case(HEARTBEAT, profile=QUEUES, once=True)
def offsets(s: Session) -> None:
    group, topic, other, producer = s.name("g"), s.topic(partitions=2), s.topic("other"), init(s)
    a = Member(s, group, "a").join(None, subtopology(topic))
    previous = a.epoch
    b = Member(s, group, "b").join(None, subtopology(topic))
    a.send(None)
    a.send(None, **a.tasks)
    (kept,) = a.tasks["active_tasks"][0]["partitions"]
    commits = {
        "current epoch": ("a", a.epoch, topic, 1 - kept),
        "previous epoch, kept task": ("a", previous, topic, kept),
        "previous epoch, revoked task": ("a", previous, topic, 1 - kept),
        "previous epoch, other topic": ("a", previous, other, 0),
        "epoch before the assignment": ("a", 0, topic, kept),
        "future epoch": ("a", a.epoch + 1, topic, kept),
        "unknown member": ("unknown", a.epoch, topic, kept),
        "not a member": ("", -1, topic, kept),
    }
    for step, (member, epoch, target, partition) in commits.items():
        request = {**commit(group, target, 1, partition), "member_id": member, "generation_id_or_member_epoch": epoch}
        responses = {
            "commit": s.call("OffsetCommit", **request),
            "version 8": s.call("OffsetCommit", version=8, **request),
            "transaction": s.call("TxnOffsetCommit", **producer, **request),
        }
        s.record(step, {name: one["topics"][0]["partitions"][0] | {"partition_index": 0} for name, one in responses.items()})
        request = fetch_offsets(group, other, member_id=member or None, member_epoch=epoch)
        s.check(f"{step}, fetch", "OffsetFetch", **request)
    s.require("EndTxn", **producer, committed=False)
    topics = [{"name": one.name, "partitions": [{"partition_index": 0}]} for one in (topic, other)]
    s.check("delete offsets", "OffsetDelete", group_id=group, topics=topics)
    s.check("delete with members", "DeleteGroups", groups_names=[group])
    for one in (a, b):
        one.send(None, member_epoch=LEAVE)
    s.check("commit to the empty group", "OffsetCommit", **commit(group, topic, 2))
    s.check("delete offsets of the empty group", "OffsetDelete", group_id=group, topics=topics)
    s.check("delete", "DeleteGroups", groups_names=[group])
    describe(s, "deleted", group)


@case(HEARTBEAT, profile=QUEUES, once=True)
def wrong_type(s: Session) -> None:
    group, topic = s.name("g"), s.topic()
    source = subtopology(topic)
    s.require("OffsetCommit", **commit(group, topic, 7))
    a = Member(s, group, "a").join("over a group with only offsets", source)
    s.check("the offsets remain", "OffsetFetch", **fetch_offsets(group))
    for phase in ("active", "empty"):
        s.check(f"{phase}, ShareGroupHeartbeat", "ShareGroupHeartbeat", **subscribing(group, "b", topic))
        for step, (api, request) in requests_of_other_types(group, topic).items():
            s.check(f"{phase}, {step}", api, **request)
        s.check(f"{phase}, list", "ListGroups")
        a.send(None, member_epoch=LEAVE)
    others = {kind: s.name(kind) for kind in ("classic", "consumer", "empty consumer", "share")}
    stable(s, others["classic"])
    for kind in ("consumer", "empty consumer"):
        s.require("ConsumerGroupHeartbeat", **joining_consumers(others[kind], "a", topic))
    s.require("ConsumerGroupHeartbeat", group_id=others["empty consumer"], member_id="a", member_epoch=LEAVE)
    s.require("ShareGroupHeartbeat", **subscribing(others["share"], "a", MISSING))
    for kind, name in others.items():
        describe(s, f"{kind}, describe", name)
        Member(s, name, "a").send(f"{kind}, leave", member_epoch=LEAVE)
        Member(s, name, "b").join(f"{kind}, join", source)


@case(DESCRIBE, profile=QUEUES)
def descriptions(s: Session) -> None:
    group = s.name("g")
    Member(s, group, "a").join(None, subtopology(s.topic(partitions=2), s.topic("other")), instance_id="i", rack_id="r")
    s.check("all", group_ids=[group, s.name("missing"), ""], include_authorized_operations=True)
    s.check("with the topology", group_ids=[group, s.name("missing")], include_topology_description=True)
    s.check("none", group_ids=[])
    s.check("list", "ListGroups")
    s.check("list by type", "ListGroups", types_filter=["Streams"], states_filter=["stable"])


def description(group: str, topic: Topic) -> Message:
    """A StreamsGroupTopologyDescriptionUpdate request."""
    node = {"name": "n", "node_type": 1, "source_topics": [topic.name], "sink_topic": "out"}
    node |= {"stores": ["store"], "successors": ["next"]}
    parts = {"subtopologies": [{"subtopology_id": "0", "nodes": [node]}]}
    parts |= {"global_stores": [{"source": node, "processor": node | {"node_type": 2}}]}
    return {"group_id": group, "member_id": "a", "topology_epoch": 1, "topology_description": parts}


@case(UPDATE, profile=QUEUES)
def without_a_plugin(s: Session) -> None:
    group, topic = s.name("g"), s.topic()
    Member(s, group, "a").join(None, **topology(subtopology(topic), epoch=1))
    changes: dict[str, Message] = {
        "valid": {},
        "stale epoch": {"topology_epoch": 0},
        "unknown member": {"member_id": "unknown"},
        "empty member id": {"member_id": ""},
        "unknown group": {"group_id": s.name("unknown")},
        "empty group id": {"group_id": ""},
    }
    for step, fields in changes.items():
        s.check(step, **description(group, topic) | fields)
    s.check("describe", DESCRIBE, group_ids=[group], include_topology_description=True)
