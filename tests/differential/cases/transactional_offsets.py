"""TxnOffsetCommit, and what OffsetFetch returns while offsets are pending."""

from typing import Any

from builders import RANGE, commit, delete_topics, fetch_offsets, joined
from cases.acls import (
    AUTHORIZER,
    GUEST,
    ON_GROUP,
    ON_TOPIC,
    ON_TRANSACTIONAL_ID,
    acl,
    reset,
)
from cases.transactions import await_state, init, strangers
from codec import Message
from session import MISSING, Session, Topic, case

# The first version that adds the offsets partition by itself. EndTxn 5 belongs to the same protocol.
ADDS_PARTITION = 5


def begin(s: Session, producer: Message, group: str) -> None:
    if s.version < ADDS_PARTITION:
        s.until("AddOffsetsToTxn", **producer, group_id=group)


def end(s: Session, producer: Message, committed: bool) -> Message:
    """Ends the transaction and waits for its markers. Returns the producer with its next epoch."""
    version = 5 if s.version >= ADDS_PARTITION else 4
    response = s.require("EndTxn", version=version, **producer, committed=committed)
    await_state(s, producer, "CompleteCommit" if committed else "CompleteAbort")
    return {**producer, "producer_epoch": response["producer_epoch"]} if version == 5 else producer


def check_offsets(s: Session, step: str, group: str, topic: Topic) -> None:
    s.check(f"{step}, stable", "OffsetFetch", **fetch_offsets(group, topic, (0, 1)), require_stable=True)
    s.check(f"{step}, all stable", "OffsetFetch", **fetch_offsets(group), require_stable=True)
    s.check(f"{step}, unstable", "OffsetFetch", **fetch_offsets(group, topic, (0, 1)))


@case("TxnOffsetCommit")
def outcomes(s: Session) -> None:
    group, topic, producer = s.name("g"), s.topic(partitions=2), init(s)
    for step, offset, committed in (("first", 1, False), ("second", 2, True), ("third", 3, False)):
        begin(s, producer, group)
        s.check(step, **producer, **commit(group, topic, offset, committed_metadata=step, committed_leader_epoch=4))
        check_offsets(s, f"{step} pending", group, topic)
        producer = end(s, producer, committed)
        check_offsets(s, f"{step} ended", group, topic)
        s.check(f"{step} group", "DescribeGroups", groups=[group])


@case("TxnOffsetCommit")
def invalid(s: Session) -> None:
    group, topic, producer = s.name("g"), s.topic(partitions=2), init(s)
    s.check("partition not added", **producer, **commit(group, topic, 1))
    begin(s, producer, group)
    request = commit(group, topic, 2, committed_metadata=None)
    request["topics"][0]["partitions"] += [
        {"partition_index": 1, "committed_offset": 3, "committed_metadata": "x" * 4097},
        {"partition_index": 2, "committed_offset": 3},
    ]
    request["topics"] += commit(group, MISSING, 1)["topics"]
    s.check("mixed results", **producer, **request)
    s.check("no topics", **producer, group_id=group)
    s.check("empty group id", **producer, **commit("", topic, 1))
    next_producer = end(s, producer, True)
    s.check("delayed", **producer, **commit(group, topic, 4))
    for step, stranger in strangers(s, next_producer).items():
        s.check(step, **stranger, **commit(group, topic, 5))
    check_offsets(s, "stored", group, topic)


@case("TxnOffsetCommit")
def fencing(s: Session) -> None:
    group, topic, zombie = s.name("g"), s.topic(partitions=2), init(s)
    begin(s, zombie, group)
    s.check("first", **zombie, **commit(group, topic, 1))
    producer = init(s)
    s.check("zombie", **zombie, **commit(group, topic, 2))
    check_offsets(s, "fenced", group, topic)
    begin(s, producer, group)
    s.check("successor", **producer, **commit(group, topic, 3))
    s.check("zombie during the next transaction", **zombie, **commit(group, topic, 4))
    end(s, producer, True)
    check_offsets(s, "committed", group, topic)


@case("TxnOffsetCommit", since=3)
def membership(s: Session) -> None:
    group, topic, producer = s.name("g"), s.topic(), init(s)

    def check(step: str, member: str, generation: int, **fields: Any) -> None:
        identity = {"member_id": member, "generation_id_or_member_epoch": generation, **fields}
        s.check(step, **producer, **commit(group, topic, 1), **identity)

    begin(s, producer, group)
    check("unknown group", "member", 1)
    check("unknown group, no generation", "member", -1)
    check("empty group", "member", 0)
    member = joined(s, group, group_instance_id="instance")
    check("completing", member["member_id"], 1)
    s.require("SyncGroup", **member, **RANGE)
    check("stable", member["member_id"], 1, group_instance_id="instance")
    check("not a member", "", -1)
    check("unknown member", "member", 1)
    check("fenced instance", "member", 1, group_instance_id="instance")
    for generation in (-1, 0, 2):
        check(f"generation {generation}", member["member_id"], generation)
    end(s, producer, True)


@case("TxnOffsetCommit", once=True)
def later_record_wins(s: Session) -> None:
    group, topic, first, second = (s.name("g"), s.topic(partitions=2), init(s, "a"), init(s, "b"))
    for partition in (0, 1):
        s.require("TxnOffsetCommit", **first, **commit(group, topic, 1, partition))
    s.require("TxnOffsetCommit", **second, **commit(group, topic, 2))
    s.require("OffsetCommit", **commit(group, topic, 3, partition=1))
    end(s, second, True)
    check_offsets(s, "overtaken", group, topic)
    end(s, first, True)
    check_offsets(s, "ended", group, topic)


@case("TxnOffsetCommit", once=True)
def deletions(s: Session) -> None:
    for step in ("offset", "group", "topic"):
        group, topic, producer = (s.name(step), s.topic(step, partitions=2), init(s, step))
        s.require("TxnOffsetCommit", **producer, **commit(group, topic, 1))
        if step == "offset":
            topics = [{"name": topic.name, "partitions": [{"partition_index": 0}]}]
            s.check(step, "OffsetDelete", group_id=group, topics=topics)
        elif step == "group":
            s.check(step, "DeleteGroups", groups_names=[group])
        else:
            s.require("DeleteTopics", **delete_topics(topic.name))
        s.until("OffsetFetch", version=9, **fetch_offsets(group, topic), require_stable=True)
        end(s, producer, True)
        s.check(f"{step} deleted", "OffsetFetch", **fetch_offsets(group), require_stable=True)
        s.check(f"{step} deleted, group", "DescribeGroups", groups=[group])


@case("TxnOffsetCommit", profile=AUTHORIZER, once=True)
def rights(s: Session) -> None:
    group, allowed, other, producer = (s.name("g"), s.topic("allowed"), s.topic("other"), init(s))
    request = commit(group, allowed, 1)
    request["topics"] += commit(group, other, 1)["topics"] + commit(group, MISSING, 1)["topics"]
    acls = [acl(ON_TRANSACTIONAL_ID, "*", "WRITE"), acl(ON_GROUP, group), acl(ON_TOPIC, allowed.name)]
    for count in range(len(acls) + 1):
        reset(s, *acls[:count])
        s.check(f"{count} rights", via=s.connect(source=GUEST), **producer, **request)
    end(s, producer, True)
    s.check("stored", "OffsetFetch", **fetch_offsets(group))
