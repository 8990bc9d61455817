"""Problems about lost data in the status topic, of which one is dismissed, and a gap with a copy in a MySQL offset."""

from checks import expect
from fixture import FACTS, ottla
from stored_connectors import FILES, FixtureWorker
from stored_mysql import CONFIG as MYSQL_CONFIG
from stored_mysql import commit, has_server, new_worker
from support import Json, wait_for
from topics import create_topic, produce, read
from workers import FILE_SINK, JSON_CONVERTER

SINKS = ["skipping", "dismissed"]
SINK_CONFIG = {
    "connector.class": FILE_SINK,
    "topics": "malformed",
    "value.converter": JSON_CONVERTER,
    "value.converter.schemas.enable": "false",
    "errors.tolerance": "all",
}
PRIMARY_UUID = "33333333-2222-3333-4444-555555555555"
SNAPSHOT = ["CREATE DATABASE gaps", "CREATE TABLE gaps.items (id int PRIMARY KEY)", "INSERT INTO gaps.items VALUES (1)"]
# The binlog lacks the new column's value in the first row.
STREAM = ["ALTER TABLE gaps.items ADD size int DEFAULT 7", "INSERT INTO gaps.items VALUES (2, 2)"]


def problems(worker: FixtureWorker, name: str, options: str = "") -> Json:
    return ottla(f"connect problems {name} {options} --url http://{worker.id}")


def await_lines(name: str, lines: list[str]) -> None:
    wait_for(f"the file of {name}", lambda: expect((FILES / name).read_text().split(), lines, "the lines") or True)


def write() -> None:
    create_topic("malformed")
    produce("malformed", [b"{", b"1"])
    commit(SNAPSHOT, 1, PRIMARY_UUID)
    with new_worker("problem-workers") as worker:
        for name in SINKS:
            (FILES / name).touch()
            worker.create(name, SINK_CONFIG | {"file": name})
        worker.create("gap", MYSQL_CONFIG | {"database.include.list": "gaps", "topic.prefix": "gap"})
        read("gap.gaps.items", 1)
        commit(STREAM, len(SNAPSHOT) + 1, PRIMARY_UUID)
        read("gap.gaps.items", 2)
        for name in SINKS:
            await_lines(name, ["1"])
        names = [*SINKS, "gap"]
        FACTS["problems"] = {name: wait_for(f"a problem of {name}", lambda n=name: problems(worker, n)) for name in names}
        problems(worker, "dismissed", "--dismiss all")
        FACTS["problems"]["dismissed"] = []
        expect(worker.stop(), 0, "the worker's exit status")


def prepare() -> None:
    if has_server():
        commit([*SNAPSHOT, *STREAM, "INSERT INTO gaps.items VALUES (3, 3)"], 1, PRIMARY_UUID)


def problems_remain() -> None:
    """problems about lost data keep their IDs while their connectors continue, until they are dismissed"""
    produce("malformed", [b"2"])
    with new_worker("problem-workers") as worker:
        for name in SINKS:
            await_lines(name, ["1", "2"])
        read("gap.gaps.items", 3)
        for name, stored in FACTS["problems"].items():
            expect([one["id"] for one in problems(worker, name)], [one["id"] for one in stored], f"the problems of {name}")
            for one in stored:
                problems(worker, name, f"--dismiss {one['id']}")
        expect(worker.stop(), 0, "the worker's exit status")
    # The task must not report the gap again from its offset.
    commit(["INSERT INTO gaps.items VALUES (4, 4)"], len(SNAPSHOT + STREAM) + 2, PRIMARY_UUID)
    with new_worker("problem-workers") as worker:
        read("gap.gaps.items", 4)
        for name in FACTS["problems"]:
            expect(problems(worker, name), [], f"the problems of {name} after their dismissal")


CHECKS = [problems_remain]
