"""A tiered topic, with records that only the object store has and others that it lacks."""

from fixture import await_values, ottla
from support import wait_for
from topics import produce


def await_eviction(end_offset: int) -> None:
    def is_evicted() -> bool:
        [partition] = ottla("topic describe history")[0]["partitions"]
        return (partition.get("remote") or {}).get("local_start_offset") == end_offset

    wait_for(f"the eviction up to offset {end_offset}", is_evicted, 240, 0.5)


def write() -> None:
    ottla("topic create history --config remote.storage.enable=true --config local.retention.ms=1")
    produce("history", [b"evicted"] * 3)
    await_eviction(3)


def write_before_crash() -> None:
    produce("history", [b"recent"])


def tiering_resumes() -> None:
    """evicted records are read from the object store, and uploads and eviction continue"""
    values = ["evicted"] * 3 + ["recent"]
    await_values("history", values)
    produce("history", [b"new"])
    await_eviction(5)
    await_values("history", [*values, "new"])


CHECKS = [tiering_resumes]
