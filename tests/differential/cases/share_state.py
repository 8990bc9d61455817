"""The share coordinator: finding it, and the APIs that brokers use for a share-partition's state."""

from typing import Any

from cases.share_groups import QUEUES, await_state_topic
from codec import Message
from session import MISSING, Session, Topic, case

INITIALIZE, DELETE = "InitializeShareGroupState", "DeleteShareGroupState"
READ, WRITE, SUMMARY = "ReadShareGroupState", "WriteShareGroupState", "ReadShareGroupStateSummary"
AVAILABLE, ACKNOWLEDGED, ARCHIVED = 0, 2, 4
SHARE = 2


def state_request(group: str, topic: Topic, partition: int = 1, **fields: Any) -> Message:
    return {"group_id": group, "topics": [{"topic_id": topic.id, "partitions": [{"partition": partition, **fields}]}]}


def ranges(*batches: tuple[int, int, int, int]) -> list[Message]:
    fields = ("first_offset", "last_offset", "delivery_state", "delivery_count")
    return [dict(zip(fields, one, strict=True)) for one in batches]


class State:
    """The state of partition 1 of a new topic."""

    def __init__(self, s: Session) -> None:
        self.s, self.group, self.topic = s, s.name("g"), s.topic(partitions=2)
        await_state_topic(s, self.group, self.topic, 2)

    def send(self, step: str | None, api: str, **fields: Any) -> None:
        self.s.begin(step, api, **state_request(self.group, self.topic, **fields))()

    def initialize(self) -> State:
        self.s.require(INITIALIZE, **state_request(self.group, self.topic, state_epoch=3, start_offset=10))
        return self

    def write(self, step: str | None, *batches: tuple[int, int, int, int], **fields: Any) -> None:
        defaults = {"state_epoch": 3, "leader_epoch": 2, "start_offset": 10, "delivery_complete_count": 1}
        self.send(step, WRITE, **defaults | fields, state_batches=ranges(*batches))

    def show(self, step: str, leader_epoch: int = 2) -> None:
        self.send(f"{step}, summary", SUMMARY, leader_epoch=leader_epoch)
        self.send(f"{step}, state", READ, leader_epoch=leader_epoch)

    def invalid(self, **fields: Any) -> None:
        """Sends the requests that every state API rejects."""
        s, group, topic = self.s, self.group, self.topic
        s.check("unknown topic", **state_request(group, MISSING, **fields))
        s.check("unknown partition", **state_request(group, topic, 7, **fields))
        s.check("negative partition", **state_request(group, topic, -1, **fields))
        s.check("empty group id", **state_request("", topic, **fields))
        s.check("no partitions", group_id=group, topics=[{"topic_id": topic.id}])
        s.check("no topics", group_id=group)


@case("FindCoordinator", profile=QUEUES, since=4)
def share_keys(s: Session) -> None:
    topic = "AAAAAAAAAAAAAAAAAAASNA"
    s.until("FindCoordinator", version=6, key_type=SHARE, coordinator_keys=[f"g:{topic}:0"])
    keys = [f"g:{topic}:0", f"a:b:{topic}:7", f":{topic}:0", f" :{topic}:0", f"g:{topic}:-1", f"g:{topic}:x"]
    for key in [*keys, f"g:{topic}", f"g:{topic}:", "g:topic:0", "g::0", ""]:
        s.check(f"key {key!r}", key_type=SHARE, coordinator_keys=[key])


@case(INITIALIZE, profile=QUEUES)
def initializations(s: Session) -> None:
    state = State(s)
    steps = {"first": (3, 10), "repeated": (3, 10), "same epoch": (3, 12), "stale epoch": (2, 0), "no offset": (4, -1)}
    for step, (epoch, offset) in steps.items():
        state.send(step, INITIALIZE, state_epoch=epoch, start_offset=offset)
        state.send(f"after {step}", SUMMARY)
    state.write(None, (10, 12, ACKNOWLEDGED, 1), state_epoch=4)
    state.send("over written state", INITIALIZE, state_epoch=5, start_offset=2)
    state.show("replaced")
    state.send("negative epoch", INITIALIZE, state_epoch=-1)
    state.invalid(state_epoch=9)


@case(READ, profile=QUEUES)
def reads(s: Session) -> None:
    state = State(s)
    state.send("not initialized", READ, leader_epoch=2)
    state.initialize()
    for step, epoch in {"first": 2, "new leader": 4, "stale leader": 3, "no leader epoch": -1}.items():
        state.send(step, READ, leader_epoch=epoch)
        state.send(f"after {step}", SUMMARY)
    state.write("the read has fenced the writer", (10, 10, ACKNOWLEDGED, 1), leader_epoch=3)
    state.invalid(leader_epoch=9)


@case(WRITE, profile=QUEUES)
def writes(s: Session) -> None:
    state = State(s)
    state.write("not initialized", (10, 10, ACKNOWLEDGED, 1))
    state.initialize().send(None, READ, leader_epoch=2)
    steps: dict[str, tuple[list[tuple[int, int, int, int]], Message]] = {
        "first": ([(10, 19, AVAILABLE, 1)], {}),
        "inside a range": ([(12, 13, ACKNOWLEDGED, 2)], {"delivery_complete_count": 2}),
        "adjacent": ([(14, 15, ACKNOWLEDGED, 2)], {"delivery_complete_count": 4}),
        "after a gap": ([(30, 31, ARCHIVED, 1)], {"delivery_complete_count": 6}),
        "lower delivery count": ([(12, 12, AVAILABLE, 1)], {"delivery_complete_count": 6}),
        "start inside a range": ([], {"start_offset": 13, "delivery_complete_count": 5}),
        "stale state epoch": ([(16, 16, ARCHIVED, 3)], {"state_epoch": 2, "start_offset": 13}),
        "stale leader epoch": ([(16, 16, ARCHIVED, 3)], {"leader_epoch": 1, "start_offset": 13}),
        "earlier start": ([(16, 16, ARCHIVED, 3)], {"start_offset": 11}),
        "no start": ([(17, 17, ARCHIVED, 3)], {"start_offset": -1}),
        "beyond all ranges": ([], {"start_offset": 40, "delivery_complete_count": 0}),
    }
    for step, (batches, fields) in steps.items():
        state.write(step, *batches, **fields)
        state.show(step)
    state.invalid(state_epoch=3, leader_epoch=2, start_offset=40)


@case(SUMMARY, profile=QUEUES)
def summaries(s: Session) -> None:
    state = State(s)
    state.send("not initialized", SUMMARY)
    state.initialize().send("initialized", SUMMARY)
    state.send(None, READ, leader_epoch=2)
    state.write(None, (11, 11, ACKNOWLEDGED, 1))
    state.send("stale leader epoch", SUMMARY, leader_epoch=1)
    both = [{"topic_id": state.topic.id, "partitions": [{"partition": 0}, {"partition": 1}]}]
    s.check("two partitions", group_id=state.group, topics=both)
    state.invalid()


@case(DELETE, profile=QUEUES)
def removals(s: Session) -> None:
    state = State(s)
    state.send("not initialized", DELETE)
    state.initialize().write(None, (11, 11, ACKNOWLEDGED, 1))
    state.send("delete", DELETE)
    state.show("deleted")
    state.write("write after it", (12, 12, ACKNOWLEDGED, 1))
    state.send("initialize with a lower epoch", INITIALIZE, state_epoch=1, start_offset=0)
    state.show("initialized again", 0)
    state.invalid()
