"""A share group with accepted, rejected and released records, whose last changes only the journal has."""

from checks import expect
from fixture import ottla
from support import wait_for
from topics import create_topic, produce

CONSUME = "consume jobs --share-group runners --max-records 1"


def expect_next(offset: int, delivery_count: int, options: str = "") -> None:
    record = ottla(f"{CONSUME} {options}")
    expect((record["offset"], record["delivery_count"]), (offset, delivery_count), "the offset and delivery count")


def write() -> None:
    create_topic("jobs")
    for _ in range(4):
        produce("jobs", [b"job"])
    ottla("config set --group runners share.auto.offset.reset=earliest")
    expect_next(0, 1)


def write_before_crash() -> None:
    expect_next(1, 1, "--reject")
    expect_next(2, 1, "--release")


def share_group_resumes() -> None:
    """a share group delivers no accepted or rejected record again, and keeps a delivery count"""
    wait_for("the share group", lambda: ottla("group describe runners"))
    expect_next(2, 2)
    expect_next(3, 1)


CHECKS = [share_group_resumes]
