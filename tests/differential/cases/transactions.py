"""The transaction coordinator: InitProducerId with an id, adding partitions, ending and listing."""

from typing import Any

from builders import TOPIC, describe_configs
from cases.acls import (
    AUTHORIZER,
    GUEST,
    ON_CLUSTER,
    ON_GROUP,
    ON_TOPIC,
    ON_TRANSACTIONAL_ID,
    acl,
    reset,
)
from codec import Message
from session import TIMEOUT_MS, Session, Topic, case

CONCURRENT_TRANSACTIONS = 51
CLASSIC_END, CLASSIC_ADD = 4, 3


def init(s: Session, suffix: str = "id", timeout_ms: int = TIMEOUT_MS) -> Message:
    """Starts a producer, and returns the fields that identify it."""
    name = s.name(suffix)
    response = s.until("InitProducerId", transactional_id=name, transaction_timeout_ms=timeout_ms)
    s.name_id("producer_id", response["producer_id"], suffix)
    return {"transactional_id": name, **{field: response[field] for field in ("producer_id", "producer_epoch")}}


def adding(producer: Message, *topics: tuple[str, list[int]], **fields: Any) -> Message:
    """An AddPartitionsToTxn request in both of its forms."""
    transaction = {**producer, "topics": [{"name": name, "partitions": indexes} for name, indexes in topics]}
    flat = {f"v3_and_below_{name}": value for name, value in transaction.items()}
    return {**flat, "transactions": [{**transaction, **fields}]}


def await_state(s: Session, producer: Message, state: str) -> None:
    s.until(
        "DescribeTransactions",
        lambda response: response["transaction_states"][0]["transaction_state"] == state,
        transactional_ids=[producer["transactional_id"]],
    )


def begin(s: Session, producer: Message, topic: Topic) -> None:
    s.call("AddPartitionsToTxn", version=CLASSIC_ADD, **adding(producer, (topic.name, [0])))
    await_state(s, producer, "Ongoing")


def describe(s: Session, step: str, producer: Message) -> None:
    s.check(step, "DescribeTransactions", transactional_ids=[producer["transactional_id"]])


def strangers(s: Session, producer: Message) -> dict[str, Message]:
    return {
        "unknown id": {**producer, "transactional_id": s.name("unknown")},
        "empty id": {**producer, "transactional_id": ""},
        "other producer": {**producer, "producer_id": 1 << 40},
        "future epoch": {**producer, "producer_epoch": producer["producer_epoch"] + 5},
    }


@case("FindCoordinator", since=1)
def transaction(s: Session) -> None:
    s.check("id", key_type=1, key=s.name("id"), coordinator_keys=[s.name("id"), s.name("other")])
    keys = ("cleanup.policy", "compression.type", "segment.bytes", "unclean.leader.election.enable")
    s.check("topic", "DescribeConfigs", **describe_configs(TOPIC, "__transaction_state", *keys))


@case("InitProducerId")
def transactional_ids(s: Session) -> None:
    name = {"transactional_id": s.name("id")}
    s.check("first", **name, transaction_timeout_ms=1000)
    s.check("second", **name, transaction_timeout_ms=900_000)
    for timeout_ms in (900_001, 0, -1):
        s.check(f"timeout {timeout_ms}", **name, transaction_timeout_ms=timeout_ms)
    describe(s, "state", name)


@case("InitProducerId", since=3)
def epoch_bump(s: Session) -> None:
    producer = {**init(s), "transaction_timeout_ms": TIMEOUT_MS}
    s.check("id without an epoch", **{**producer, "producer_epoch": -1})
    s.check("bump", **producer)
    s.check("retry", **producer)
    s.check("next bump", **{**producer, "producer_epoch": 1})
    s.check("zombie", **producer)
    for step, stranger in strangers(s, producer).items():
        s.check(step, **stranger)
    describe(s, "state", producer)


@case("InitProducerId", once=True)
def fencing(s: Session) -> None:
    topic, zombie = s.topic(), init(s)
    begin(s, zombie, topic)
    producer = init(s)
    describe(s, "fenced", producer)
    s.check("commit", "EndTxn", **zombie, committed=True)
    s.check("abort", "EndTxn", **zombie, committed=False)
    s.check("add", "AddPartitionsToTxn", **adding(zombie, (topic.name, [0])))
    s.check("partition", "DescribeProducers", topics=[{"name": topic.name, "partition_indexes": [0]}])
    begin(s, producer, topic)
    own = {**producer, "transaction_timeout_ms": TIMEOUT_MS}
    s.until("InitProducerId", lambda response: response["error_code"] != CONCURRENT_TRANSACTIONS, **own)
    describe(s, "own bump", producer)


@case("AddPartitionsToTxn")
def partitions(s: Session) -> None:
    topic, other, producer = s.topic(partitions=3), s.topic("other"), init(s)
    s.check("missing partition", **adding(producer, (topic.name, [0, 9]), (s.name("missing"), [0])))
    describe(s, "nothing added", producer)
    s.check("add", **adding(producer, (topic.name, [0, 2]), (other.name, [0])))
    s.check("again", **adding(producer, (topic.name, [0])))
    for step, stranger in strangers(s, producer).items():
        s.check(step, **adding(stranger, (topic.name, [1])))
    describe(s, "added", producer)
    s.check("internal topic", **adding(producer, ("__consumer_offsets", [0]), (topic.name, [1])))


@case("AddPartitionsToTxn", since=4)
def verification(s: Session) -> None:
    topic, producer = s.topic(partitions=2), init(s)
    s.check("before", **adding(producer, (topic.name, [0]), verify_only=True))
    begin(s, producer, topic)
    s.check("after", **adding(producer, (topic.name, [0, 1]), verify_only=True))
    for step, stranger in strangers(s, producer).items():
        s.check(step, **adding(stranger, (topic.name, [0]), verify_only=True))


@case("AddOffsetsToTxn")
def offsets(s: Session) -> None:
    producer = init(s)
    for step, stranger in strangers(s, producer).items():
        s.check(step, **stranger, group_id="a")
    s.check("add", **producer, group_id="a")
    s.check("empty group", **producer, group_id="")
    describe(s, "added", producer)


@case("EndTxn")
def endings(s: Session) -> None:
    topic = s.topic()
    for committed, state in ((True, "CompleteCommit"), (False, "CompleteAbort")):
        producer = init(s, state)
        begin(s, producer, topic)
        for step, stranger in strangers(s, producer).items():
            s.check(f"{state}, {step}", **stranger, committed=committed)
        response = s.check(f"{state}, end", **producer, committed=committed)
        await_state(s, producer, state)
        s.check(f"{state}, retry", **producer, committed=committed)
        s.check(f"{state}, opposite", **producer, committed=not committed)
        describe(s, state, producer)
        if s.version > CLASSIC_END:
            following = {**producer, "producer_epoch": response["producer_epoch"]}
            s.check(f"{state}, empty commit", **following, committed=True)
            begin(s, following, topic)
            s.check(f"{state}, delayed", **producer, committed=committed)
            describe(s, f"{state}, still open", producer)


@case("EndTxn")
def without_partitions(s: Session) -> None:
    producer = init(s)
    s.check("commit", **producer, committed=True)
    s.check("abort", **producer, committed=False)
    await_state(s, producer, "CompleteAbort" if s.version > CLASSIC_END else "Empty")
    describe(s, "state", producer)


@case("EndTxn", since=CLASSIC_END)
def timeout(s: Session) -> None:
    topic, producer = s.topic(), init(s, timeout_ms=1)
    s.call("AddPartitionsToTxn", **adding(producer, (topic.name, [0])))
    await_state(s, producer, "CompleteAbort")
    describe(s, "aborted", producer)
    s.check("commit", **producer, committed=True)
    s.check("abort", **producer, committed=False)
    s.check("recover", "InitProducerId", **producer, transaction_timeout_ms=TIMEOUT_MS)


@case("DescribeTransactions")
def unknown(s: Session) -> None:
    s.check("ids", transactional_ids=[init(s)["transactional_id"], s.name("unknown"), ""])


@case("ListTransactions")
def filters(s: Session) -> None:
    idle, busy = init(s, "idle"), init(s, "busy")
    begin(s, busy, s.topic())
    s.check("all")
    s.check("states", state_filters=["Ongoing", "Dead", "ongoing", "Unheard"])
    s.check("unknown states only", state_filters=["Unheard"])
    s.check("producers", producer_id_filters=[idle["producer_id"]])
    s.check("duration", duration_filter=3_600_000)
    for step, pattern in {"whole": ".*busy", "part": "busy", "empty": "", "invalid": "("}.items():
        s.check(f"pattern, {step}", transactional_id_pattern=pattern)


@case("DescribeTransactions", profile=AUTHORIZER, once=True)
def rights(s: Session) -> None:
    on_id = {right: acl(ON_TRANSACTIONAL_ID, "*", right) for right in ("DESCRIBE", "WRITE")}
    grants = {
        "none": [],
        "describe": [on_id["DESCRIBE"]],
        "write": [on_id["WRITE"]],
        "data only": [acl(ON_TOPIC, "*", "WRITE"), acl(ON_GROUP, "*", "READ")],
        "all": [on_id["WRITE"], acl(ON_TOPIC, "*", "WRITE"), acl(ON_GROUP, "*", "READ")],
        "cluster": [acl(ON_CLUSTER, "kafka-cluster", "CLUSTER_ACTION")],
    }
    for index, (label, acls) in enumerate(grants.items()):
        topic, producer = s.topic(f"t{index}"), init(s, f"id{index}")
        begin(s, producer, topic)
        reset(s, *acls)
        name, add = producer["transactional_id"], adding(producer, (topic.name, [0]))
        requests: list[tuple[str, Message]] = [
            ("FindCoordinator", {"key_type": 1, "coordinator_keys": [name]}),
            ("AddPartitionsToTxn", {**add, "version": CLASSIC_ADD}),
            ("AddPartitionsToTxn", add),
            ("AddOffsetsToTxn", {**producer, "group_id": "a"}),
            ("DescribeTransactions", {"transactional_ids": [name]}),
            ("ListTransactions", {"producer_id_filters": [producer["producer_id"]]}),
            ("EndTxn", {**producer, "committed": True}),
            ("InitProducerId", {"transactional_id": name + "-new", "transaction_timeout_ms": TIMEOUT_MS}),
        ]
        guest = s.connect(source=GUEST)
        for number, (api, request) in enumerate(requests):
            s.check(f"{label}, {number} {api}", api, via=guest, **request)
