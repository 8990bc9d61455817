"""ShareFetch and ShareAcknowledge: sessions, acquisition, acknowledgements and dead letters."""

from collections.abc import Sequence
from typing import Any

from batches import CONTROL, TRANSACTIONAL, Record, batch, parse
from builders import GROUP, delete_records, delete_topics, fetched, fill, produce
from cases.config_resources import change
from cases.share_groups import (
    DESCRIBE_OFFSETS,
    MAX_SESSIONS,
    QUEUES,
    offsets_of,
    share_group,
)
from cases.transactions import await_state, init
from codec import Message
from session import MISSING, TIMEOUT_MS, Session, Topic, case
from waiting import wait_until

FETCH, ACKNOWLEDGE = "ShareFetch", "ShareAcknowledge"
GAP, ACCEPT, RELEASE, REJECT, RENEW = range(5)
OPEN, CLOSE = 0, -1
RECORD_LIMIT = 1
# For a fetch that is expected to return no records.
BRIEFLY = {"max_wait_ms": 300}
# A fetch that renews locks must request no records.
RENEWING = {"is_renew_ack": True, "max_wait_ms": 0, "min_bytes": 0, "max_bytes": 0, "max_records": 0, "batch_size": 0}
# A first offset, a last offset, and one type for the range or one for each offset.
Range = Sequence[int]


def naming(topic: Topic, *ranges: Range, partition: int = 0) -> list[Message]:
    batches = [{"first_offset": one[0], "last_offset": one[1], "acknowledge_types": list(one[2:])} for one in ranges]
    return [{"topic_id": topic.id, "partitions": [{"partition_index": partition, "acknowledgement_batches": batches}]}]


class Consumer:
    """A share session on its own connection, for one partition."""

    def __init__(self, s: Session, group: str, topic: Topic, name: str = "a", partition: int = 0) -> None:
        self.s, self.group, self.topic, self.name, self.partition = s, group, topic, name, partition
        self.connection, self.epoch = s.connect(), OPEN

    def send(self, step: str | None, api: str, ranges: Sequence[Range], fields: Message) -> Message:
        request = {"group_id": self.group, "member_id": self.name, "share_session_epoch": self.epoch}
        request |= {"topics": naming(self.topic, *ranges, partition=self.partition), **fields}
        response = self.s.begin(step, api, via=self.connection, **request)()
        if response.get("error_code") == 0:
            self.epoch = request["share_session_epoch"] + 1
        return response

    def fetch(self, step: str | None, *ranges: Range, **fields: Any) -> Message:
        """Waits for records, unless `fields` has a shorter wait."""
        limits = {"max_wait_ms": 20_000, "min_bytes": 1, "max_bytes": 1 << 20, "max_records": 500, "batch_size": 500}
        return self.send(step, FETCH, ranges, limits | fields)

    def acknowledge(self, step: str | None, *ranges: Range, **fields: Any) -> Message:
        return self.send(step, ACKNOWLEDGE, ranges, fields)

    def progress(self, step: str) -> None:
        self.s.check(step, DESCRIBE_OFFSETS, **offsets_of(self.group, self.topic, (self.partition,)))

    def collect(self, step: str, count: int) -> None:
        """Fetches until it has `count` offsets, which the broker makes available in the background."""
        deliveries: list[tuple[int, int]] = []

        def probe() -> bool:
            for one in acquired(self.fetch(None, **BRIEFLY)):
                deliveries.extend((at, one["delivery_count"]) for at in range(one["first_offset"], one["last_offset"] + 1))
            return len(deliveries) >= count

        wait_until(f"{count} offsets are acquired", probe)
        self.s.record(step, {"deliveries": sorted(deliveries)})


def queue(s: Session, *sizes: int, **configs: str) -> tuple[Consumer, Consumer]:
    """Two consumers of a new group, on partition 1 of a new topic with batches of these sizes."""
    topic = s.topic(partitions=2)
    fill(s, topic, *(list(range(size)) for size in sizes), partition=1)
    group = share_group(s, topic, 2, **configs).group
    return Consumer(s, group, topic, "a", 1), Consumer(s, group, topic, "b", 1)


def acquired(response: Message) -> list[Message]:
    return [one for topic in response["responses"] for part in topic["partitions"] for one in part["acquired_records"]]


@case(FETCH, profile=QUEUES)
def delivery(s: Session) -> None:
    a, b = queue(s, 3, 3, 2)
    a.fetch("a takes a whole batch", max_records=2)
    b.fetch("b takes the rest")
    a.fetch("nothing is left", **BRIEFLY)
    a.acknowledge("one type for each offset", (0, 2, ACCEPT, RELEASE, REJECT))
    a.progress("offset 1 is pending")
    b.fetch("b accepts and takes the released record", (3, 5, ACCEPT))
    b.acknowledge("several ranges", (1, 1, ACCEPT), (6, 6, GAP), (7, 7, RELEASE))
    a.progress("offset 7 is pending")
    a.fetch("second delivery")
    a.fetch("accept without new records", (7, 7, ACCEPT), **BRIEFLY)
    a.progress("finished")


@case(FETCH, profile=QUEUES)
def sizes(s: Session) -> None:
    a, _ = queue(s, *[2] * 10)
    a.fetch("one byte", max_bytes=1)
    a.fetch("batch size", max_records=6, batch_size=2)
    a.fetch("batch size within a batch", max_records=4, batch_size=3)
    a.fetch("no records", max_records=0, **BRIEFLY)
    a.fetch("minimum above the log's size", min_bytes=1 << 19, **BRIEFLY)


@case(FETCH, profile=QUEUES, since=2)
def record_limit(s: Session) -> None:
    a, b = queue(s, 5, 5)
    a.fetch("part of a batch", max_records=2, share_acquire_mode=RECORD_LIMIT)
    b.fetch("more of it", max_records=1, share_acquire_mode=RECORD_LIMIT)
    a.acknowledge("release", (0, 1, RELEASE))
    b.fetch("released and new", max_records=3, share_acquire_mode=RECORD_LIMIT)
    a.fetch("the rest")
    a.fetch("unknown mode", share_acquire_mode=7, **BRIEFLY)


@case(FETCH, profile=QUEUES, once=True)
def lock_limit(s: Session) -> None:
    a, b = queue(s, 50, 50, 1, share_partition_max_record_locks="100")
    s.record("window", {"acquired_records": acquired(a.fetch(None))})
    a.acknowledge("all but the first", (1, 99, ACCEPT))
    b.fetch("the window is full", **BRIEFLY)
    a.progress("lag")
    a.acknowledge("the first", (0, 0, ACCEPT))
    b.fetch("the window has moved")


@case(FETCH, profile=QUEUES)
def sessions(s: Session) -> None:
    a, b = queue(s, 2)
    invalid: dict[str, Message] = {
        "no session": {"share_session_epoch": 1},
        "close without a session": {"share_session_epoch": CLOSE},
        "epoch -2": {"share_session_epoch": -2},
        "null group": {"group_id": None},
        "null member": {"member_id": None},
        "empty member": {"member_id": ""},
        "long member": {"member_id": "m" * 37},
        "acknowledgement in the first request": {"topics": naming(a.topic, (0, 0, ACCEPT), partition=1)},
    }
    for step, fields in invalid.items():
        Consumer(s, a.group, a.topic, "c", 1).fetch(step, **BRIEFLY | fields)
    a.fetch("open")
    a.fetch("unchanged", topics=[], **BRIEFLY)
    a.fetch("stale epoch", (0, 1, ACCEPT), share_session_epoch=1, **BRIEFLY)
    a.fetch("future epoch", (0, 1, ACCEPT), share_session_epoch=9, **BRIEFLY)
    a.progress("nothing was accepted")
    fill(s, a.topic, [0], partition=1)
    a.fetch("the session remembers the partition", topics=[])
    forgotten = [{"topic_id": a.topic.id, "partitions": [1]}]
    a.fetch("forget", topics=[], forgotten_topics_data=forgotten, **BRIEFLY)
    fill(s, a.topic, [0], partition=1)
    a.fetch("forgotten", topics=[], **BRIEFLY)
    a.fetch("add again")
    a.fetch("close", (0, 0, ACCEPT), share_session_epoch=CLOSE, **BRIEFLY)
    a.fetch("closed", share_session_epoch=1, **BRIEFLY)
    b.collect("released by the close", 3)


@case(FETCH, profile=QUEUES, once=True)
def connections(s: Session) -> None:
    a, b = queue(s, 2)
    a.fetch(None)
    a.connection.close()
    b.collect("released by the disconnect", 2)
    a.fetch("the session has ended", **BRIEFLY)
    b.fetch("a new session replaces the old one", share_session_epoch=OPEN, **BRIEFLY)
    b.acknowledge("accept in the new session", (0, 1, ACCEPT))


@case(FETCH, profile=QUEUES)
def session_limit(s: Session) -> None:
    a, _ = queue(s, 1)
    idle = {"topics": [], "max_wait_ms": 0}
    others = [Consumer(s, a.group, a.topic, f"m{index}") for index in range(MAX_SESSIONS)]
    for other in others:
        # The sessions of the previous case may still be ending.
        s.until(FETCH, via=other.connection, group_id=a.group, member_id=other.name, **idle)
    a.fetch("one too many", **BRIEFLY)
    others[1].fetch("an existing session opens again", **idle)
    others[0].fetch("close", share_session_epoch=CLOSE, **idle)
    a.fetch("first delivery")


@case(FETCH, profile=QUEUES)
def unknown_partitions(s: Session) -> None:
    a, b = queue(s, 1)
    a.fetch("unknown topic", topics=naming(MISSING), **BRIEFLY)
    a.fetch("unknown partition", topics=naming(a.topic, partition=7), share_session_epoch=OPEN, **BRIEFLY)
    a.fetch("negative partition", topics=naming(a.topic, partition=-1), share_session_epoch=OPEN, **BRIEFLY)
    Consumer(s, s.name("unknown"), a.topic, "c", 1).fetch("unknown group", max_wait_ms=3000)
    Consumer(s, a.group, s.topic("other"), "d").fetch("topic without state", max_wait_ms=3000)
    b.fetch("open")
    b.acknowledge("acknowledge an unknown topic", topics=naming(MISSING, (0, 0, ACCEPT)))
    b.acknowledge("acknowledge an unknown partition", topics=naming(a.topic, (0, 0, ACCEPT), partition=7))
    b.acknowledge("acknowledge a partition that was never fetched", topics=naming(a.topic, (0, 0, ACCEPT)))
    s.require("DeleteTopics", **delete_topics(a.topic.name))
    b.fetch("deleted topic", (0, 0, ACCEPT), **BRIEFLY)


INVALID_RANGES: dict[str, list[Range]] = {
    "overlapping": [(1, 3, ACCEPT), (2, 4, ACCEPT)],
    "sharing one offset": [(1, 2, ACCEPT), (2, 3, ACCEPT)],
    "descending": [(3, 4, ACCEPT), (1, 2, ACCEPT)],
    "first after last": [(2, 1, ACCEPT)],
    "no type": [(1, 2)],
    "too few types": [(1, 3, ACCEPT, ACCEPT)],
    "too many types": [(1, 1, ACCEPT, ACCEPT)],
    "unknown type": [(1, 1, 5)],
    "negative type": [(1, 1, -1)],
    "renewal without the flag": [(1, 1, RENEW)],
    "of another member": [(5, 6, ACCEPT)],
    "partly of another member": [(1, 2, ACCEPT), (5, 5, ACCEPT)],
    "not acquired": [(7, 8, ACCEPT)],
    "beyond the end": [(20, 21, ACCEPT)],
}


def invalid_acknowledgements(s: Session) -> None:
    a, b = queue(s, 5, 2, 2)
    a.fetch(None, max_records=5)
    b.fetch(None, max_records=2)
    send = a.acknowledge if s.api == ACKNOWLEDGE else lambda *args: a.fetch(*args, max_records=0, max_wait_ms=0)
    for step, ranges in INVALID_RANGES.items():
        send(step, *ranges)
    a.progress("nothing has changed")
    send("valid", (1, 4, ACCEPT))
    send("again", (1, 4, ACCEPT))
    send("the first", (0, 0, REJECT))
    send("before the start offset", (0, 1, ACCEPT))
    a.progress("accepted")


case(FETCH, profile=QUEUES)(invalid_acknowledgements)
case(ACKNOWLEDGE, profile=QUEUES)(invalid_acknowledgements)


@case(ACKNOWLEDGE, profile=QUEUES)
def acknowledging_sessions(s: Session) -> None:
    a, b = queue(s, 3)
    for epoch in (OPEN, 1, CLOSE):
        a.acknowledge(f"epoch {epoch} without a session", (0, 0, ACCEPT), share_session_epoch=epoch)
    a.fetch(None)
    a.acknowledge("no topics", topics=[])
    a.acknowledge("no ranges")
    invalid: dict[str, Message] = {
        "stale epoch": {"share_session_epoch": 1},
        "future epoch": {"share_session_epoch": 9},
        "epoch 0": {"share_session_epoch": OPEN},
        "null group": {"group_id": None},
        "null member": {"member_id": None},
        "empty member": {"member_id": ""},
    }
    for step, fields in invalid.items():
        a.acknowledge(step, (0, 2, ACCEPT), **fields)
    a.acknowledge("close", (0, 0, ACCEPT), share_session_epoch=CLOSE)
    b.collect("released by the close", 2)


@case(ACKNOWLEDGE, profile=QUEUES, since=2)
def renewals(s: Session) -> None:
    a, _ = queue(s, 3, share_record_lock_duration_ms="50000")
    a.fetch(None)
    a.acknowledge("renew", (0, 2, RENEW), is_renew_ack=True)
    a.acknowledge("renew and accept", (0, 1, ACCEPT, RENEW), is_renew_ack=True)
    a.acknowledge("the flag alone", (1, 1, ACCEPT), is_renew_ack=True)
    a.fetch("renew in a fetch", (2, 2, RENEW), **RENEWING)
    s.require("IncrementalAlterConfigs", **change(GROUP, a.group, {"share.renew.acknowledge.enable": "false"}))
    a.acknowledge("disabled", (2, 2, RENEW), is_renew_ack=True)
    a.fetch("renew and request records", (2, 2, RENEW), is_renew_ack=True, **BRIEFLY)
    a.acknowledge("after the invalid fetch", (2, 2, ACCEPT))


@case(FETCH, profile=QUEUES, once=True)
def lock_expiry(s: Session) -> None:
    a, b = queue(s, 2, share_record_lock_duration_ms="3000", share_delivery_count_limit="2")
    a.fetch("first delivery")
    b.collect("second delivery", 2)
    a.acknowledge("too late", (0, 1, ACCEPT))
    request = offsets_of(a.group, a.topic, (1,))
    s.until(DESCRIBE_OFFSETS, lambda response: response["groups"][0]["topics"][0]["partitions"][0]["lag"] == 0, **request)
    a.fetch("archived", **BRIEFLY)
    a.acknowledge("below the start offset", (0, 1, ACCEPT))


@case(FETCH, profile=QUEUES, once=True)
def poison_records(s: Session) -> None:
    a, _ = queue(s, 8)
    for attempt in range(1, 9):
        ranges = acquired(a.fetch(None))
        s.record(f"attempt {attempt}", {"acquired_records": ranges})
        a.acknowledge(None, *((one["first_offset"], one["last_offset"], RELEASE) for one in ranges))
    a.progress("archived")


@case(FETCH, profile=QUEUES, once=True)
def offset_resets(s: Session) -> None:
    topic = s.topic()
    # T0 is ten minutes before the run.
    fill(s, topic, [-7_200_000], [0])
    for index, reset in enumerate(("by_duration:PT90M", "by_duration:P1D")):
        group = share_group(s, topic, suffix=f"g{index}", share_auto_offset_reset=reset).group
        s.record(reset, {"acquired_records": acquired(Consumer(s, group, topic).fetch(None))})
    a = Consumer(s, share_group(s, topic, share_auto_offset_reset="latest").group, topic)
    a.fetch("latest", max_wait_ms=3000)
    fill(s, topic, [1])
    a.fetch("after the latest")


@case(FETCH, profile=QUEUES, once=True)
def deleted_records(s: Session) -> None:
    a, b = queue(s, 3, 3, 3)
    a.fetch(None, max_records=3)
    s.require("DeleteRecords", **delete_records(a.topic, 7, 1))
    b.collect("from the log start offset", 2)
    a.acknowledge("release deleted records", (0, 2, RELEASE))
    b.acknowledge("accept", (7, 8, ACCEPT))
    a.fetch("nothing is left", **BRIEFLY)
    a.progress("finished")


@case(FETCH, profile=QUEUES, once=True)
def isolation(s: Session) -> None:
    topic, producer = s.topic(), init(s)
    for committed in (False, True, None):
        ids = {field: producer[field] for field in ("producer_id", "producer_epoch")}
        records = batch(Record(), Record(), attributes=TRANSACTIONAL, base_sequence=0, **ids)
        s.until("Produce", **produce(topic, records, transactional_id=producer["transactional_id"]))
        if committed is not None:
            producer["producer_epoch"] = s.require("EndTxn", **producer, committed=committed)["producer_epoch"]
            await_state(s, producer, "CompleteCommit" if committed else "CompleteAbort")
    for level in ("read_uncommitted", "read_committed"):
        group = share_group(s, topic, suffix=level, share_isolation_level=level).group
        response = Consumer(s, group, topic).fetch(None)
        offsets = [at for one in acquired(response) for at in range(one["first_offset"], one["last_offset"] + 1)]
        batches = parse(response["responses"][0]["partitions"][0]["records"])
        data = [one["base_offset"] + n for one in batches if not one["attributes"] & CONTROL for n in range(one["count"])]
        delivered = [at for at in offsets if at in data]
        s.record(level, {"delivered": delivered, "other_acquired_offsets": len(offsets) - len(delivered)})
    s.require("EndTxn", **producer, committed=False)


def dead_letters(s: Session, copy: bool) -> None:
    letters, topic = s.topic("letters", configs={"errors.deadletterqueue.group.enable": "true"}), s.topic()
    s.require("Produce", **produce(topic, batch(*(Record(b"%d" % n, headers=[(b"h", b"v")]) for n in range(3)))))
    configs = {"errors_deadletterqueue_topic_name": letters.name, "share_delivery_count_limit": "2"}
    member = share_group(s, topic, 1, "g", **configs, errors_deadletterqueue_copy_record_enable=str(copy).lower())
    a = Consumer(s, member.group, topic)
    a.fetch(None)
    a.acknowledge("reject", (0, 2, REJECT, ACCEPT, RELEASE))
    waiting = {"session_epoch": -1, "max_wait_ms": TIMEOUT_MS, "min_bytes": 1}
    s.check("letters of the rejection", "Fetch", topics=[fetched(letters)], **waiting)
    a.collect("last delivery", 1)
    a.acknowledge("release", (2, 2, RELEASE))
    s.check("letters of the delivery limit", "Fetch", topics=[fetched(letters, 1)], **waiting)


@case(ACKNOWLEDGE, profile=QUEUES, once=True)
def plain_dead_letters(s: Session) -> None:
    dead_letters(s, copy=False)


@case(ACKNOWLEDGE, profile=QUEUES, once=True)
def copied_dead_letters(s: Session) -> None:
    dead_letters(s, copy=True)


@case("IncrementalAlterConfigs", profile=QUEUES, once=True)
def dead_letter_topic_names(s: Session) -> None:
    names = {"missing": s.name("missing"), "not enabled": s.topic().name, "prefix": "other", "internal": "__letters"}
    for step, name in names.items():
        s.check(step, **change(GROUP, s.name("g"), {"errors.deadletterqueue.topic.name": name}), validate_only=True)
