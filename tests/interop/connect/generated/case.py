"""The course of a generated case and its verdict, whatever the source database is."""

import itertools
import os
import time
from abc import ABC, abstractmethod
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from random import Random
from typing import Any

from checks import Failed, expect, expect_true
from confluent_kafka.schema_registry import SchemaRegistryClient
from generated.schema import KEY_RANGE, Alteration, Schema, Table
from support import WORK, run_suite, wait_for
from topics import end_offsets
from workers import JSON_CONVERTER, Config, Worker, group_settings

REGISTRY = os.environ["REGISTRY_URLS"]
TRANSACTIONS_PER_ROUND = 40
# How long a case may show no progress.
STALL_SECONDS = 180
EQUAL, NAMED, SILENT = "equal", "named", "SILENT"

# The values of each row by column, by key.
Rows = dict[tuple[Any, ...], dict[str, Any]]


class Stopped(Exception):
    """Validation has rejected a connector, or a task or a topic has failed."""


class Case(ABC):
    """A source database, its copies, and the connectors between them."""

    schema: Schema
    # How the copy's tables are defined. With "created", the sink creates them.
    layout: str
    # The time between transactions, in seconds.
    pause = 0.05
    # The share of schema changes that an operator repeats in the copy, if the sink cannot follow them.
    attended_share = 0.95

    def __init__(self, seed: int, worker: Worker, sinks: list[str]) -> None:
        self.seed, self.worker, self.random = seed, worker, Random(seed)
        self.connectors = [f"{name}-{seed}" for name in ["source", *sinks]]
        self.script = WORK / f"case-{seed}.sql"
        self.committed = self.rejected = 0
        self.topics: list[str] = []
        self.stopped = ""
        self.verdict, self.detail = SILENT, "it did not finish"

    @abstractmethod
    def configs(self) -> list[Config]:
        """Returns the config of each connector, and sets `topics`."""

    @abstractmethod
    def execute(self, transactions: list[str], pause: float = 0) -> None:
        """Runs transactions on the source, of which its constraints reject some."""

    @abstractmethod
    def attend(self, alteration: Alteration) -> None:
        """Changes the copies as an operator would, before the source changes."""

    @abstractmethod
    def alter_source(self, alteration: Alteration) -> None: ...

    @abstractmethod
    def position(self) -> Any:
        """Returns the end of the source's log."""

    @abstractmethod
    def source_backlog(self, position: Any) -> str:
        """Describes what the topics still lack of the changes before `position`."""

    @abstractmethod
    def contents(self, table: Table) -> tuple[Rows, dict[str, Rows]]:
        """Returns the rows of the source, and those of each copy."""

    def log(self, text: str) -> None:
        with self.script.open("a") as script:
            script.write(f"{text};\n")

    def converters(self) -> Config:
        converters = {"value.converter": JSON_CONVERTER, "value.converter.replace.null.with.default": "false"}
        if self.random.random() < 0.5:
            converters = {
                "value.converter": "io.confluent.connect.avro.AvroConverter",
                "value.converter.schema.registry.url": REGISTRY,
                "value.converter.ignore.default.for.nullables": "true",
            }
        return converters

    def start(self) -> None:
        for name, config in zip(self.connectors, self.configs(), strict=True):
            try:
                self.worker.create(name, config)
            except Failed as error:
                if "returned 400" not in str(error):
                    raise
                self.stopped = str(error)
                return

    def run_round(self) -> None:
        if self.stopped:
            return
        try:
            for _ in range(2):
                self.execute([self.schema.transaction() for _ in range(TRANSACTIONS_PER_ROUND // 2)], self.pause)
                if self.random.random() < 0.3:
                    self.alter()
        except Stopped as reason:
            self.stopped = str(reason)

    def resume(self) -> None:
        """Waits until the connectors work again."""
        try:
            if not self.stopped:
                self.await_drained()
        except Stopped as reason:
            self.stopped = str(reason)

    def alter(self) -> None:
        """Changes the schema. Unless the sink can follow, an operator usually changes the copy too."""
        # A table has a record of its current columns before they change.
        self.touch()
        alteration = self.schema.alteration()
        is_attended = not alteration.is_additive and self.random.random() < self.attended_share
        if is_attended and (alteration.changes_columns or self.layout != "created"):
            self.await_drained()
            self.attend(alteration)
        self.log(alteration.sql)
        self.alter_source(alteration)

    def try_in_copy(self, run: Callable[[str], object], sql: str) -> None:
        self.log(f"-- in the copy too: {sql}".replace("\n", " "))
        try:
            run(sql)
        except Failed as error:
            # An earlier change was not attended, or the sink has chosen another type.
            self.log(f"-- {error}".replace("\n", " "))

    def touch(self) -> None:
        """Inserts a row into each table. The sink learns of a new column only from a record."""
        number = 10 * KEY_RANGE + 10_000 + 5 * (self.committed + self.rejected)
        self.execute([self.schema.insert(table, number) for table in self.schema.tables])

    def traces(self) -> str:
        """Returns the problems in the statuses. Raises `Stopped` if a task has failed, or a topic is paused."""
        statuses = [self.worker.ok("GET", f"/connectors/{name}/status") for name in self.connectors]
        parts = [part for status in statuses for part in [status["connector"], *status["tasks"]]]
        if failed := [part["trace"] for part in parts if part["state"] == "FAILED"]:
            raise Stopped(failed[0])
        problems = "\n".join(part.get("trace") or "" for part in parts).strip()
        if paused := [problem for problem in problems.splitlines() if "is paused at offset" in problem]:
            raise Stopped(paused[0])
        return problems

    def backlog(self, position: Any) -> str:
        """Describes what the connectors have not done yet of the changes before `position`."""
        return self.source_backlog(position) or "".join(map(self.sink_backlog, self.connectors[1:]))

    def sink_backlog(self, name: str) -> str:
        committed = {
            (entry["partition"]["kafka_topic"], entry["partition"]["kafka_partition"]): entry["offset"]["kafka_offset"]
            for entry in self.worker.offsets(name)
        }
        behind = {
            key: committed.get(key) for key, end in end_offsets(self.topics).items() if committed.get(key, 0) < end
        }
        return f"{name} is at {behind}. " if behind else ""

    def await_drained(self) -> None:
        """Waits until the sinks have committed every change so far. Fails only if nothing advances."""
        position, seen, since = self.position(), set(), time.monotonic()
        for attempt in itertools.count():
            try:
                if not (backlog := self.backlog(position)):
                    break
                if attempt % 4 == 3:
                    self.traces()
            except Failed as error:
                # The worker is restarting.
                backlog = str(error)
            if backlog not in seen:
                seen.add(backlog)
                since = time.monotonic()
            if time.monotonic() > since + STALL_SECONDS:
                raise Failed(f"seed {self.seed} has stalled: {backlog}; {self.traces()}")
            time.sleep(1)

    def differences(self) -> list[tuple[str, str, str]]:
        """Returns the table, the column or nothing, and an example of each difference."""
        found = {}
        for table in self.schema.tables:
            source, copies = self.contents(table)
            for label, copy in copies.items():
                for key in source.keys() ^ copy.keys():
                    side = "lacks" if key in source else "should not have"
                    found[table.name, ""] = f"the {label} {side} the row {key}"
                for key in source.keys() & copy.keys():
                    for name, value in source[key].items():
                        if value != (other := copy[key][name]):
                            found[table.name, name] = f"the {label}'s row {key} has {other!r:.80}, not {value!r:.80}"
        return [(table, column, example) for (table, column), example in found.items()]

    def judge(self) -> None:
        try:
            if self.stopped:
                raise Stopped(self.stopped)
            self.touch()
            self.await_drained()
            differences = self.differences()

            def explanation() -> str:
                time.sleep(1)
                problems = self.traces().splitlines()
                reasons: dict[str, str] = {}
                for table, column, example in differences:
                    matches = [problem for problem in problems if explains(problem, table, column)]
                    expect_true(matches, f"{table}.{column or '*'}: {example}; the status has {problems}")
                    reasons.setdefault(matches[0], f"{table}.{column or '*'}: {example}")
                return " | ".join(f"{example}: {reason}" for reason, example in sorted(reasons.items()))

            self.detail = wait_for("a reason", explanation, STALL_SECONDS / 3) if differences else ""
            self.verdict = NAMED if differences else EQUAL
        except Stopped as reason:
            is_specific = any(table.name in str(reason) for table in self.schema.tables)
            self.verdict, self.detail = (NAMED if is_specific else SILENT, f"stopped: {reason}")
        except Failed as error:
            self.detail = str(error)

    def remove(self) -> None:
        for name in self.connectors:
            self.worker.call("DELETE", f"/connectors/{name}")


def explains(problem: str, table: str, column: str) -> bool:
    """Whether a problem names the table, and either the column or no column at all."""
    if "may violate a foreign key" in problem:
        # It reports rows that the sink has stored, and so explains no difference.
        return False
    names_a_column = any(f"col{digit}" in problem for digit in range(10))
    return table in problem and (bool(column) and column in problem or not names_a_column)


def chosen_seeds(default: str) -> list[int]:
    text = os.environ.get("SEEDS", default)
    ranges = [(part.partition("-")[0], part.rpartition("-")[2]) for part in text.split(",")]
    return [seed for first, last in ranges for seed in range(int(first), int(last) + 1)]


class Suite:
    """Runs the cases in waves, each of which shares a worker. `seeds` and `rounds` are defaults."""

    def __init__(self, new_case: Callable[[int, Worker], Case], seeds: str, wave: int, rounds: int) -> None:
        self.new_case, self.seeds, self.wave = new_case, chosen_seeds(seeds), wave
        self.rounds = int(os.environ.get("FAULT_ROUNDS", rounds))
        self.cases: list[Case] = []

    def run(self, *others: Callable[[], None]) -> int:
        return run_suite([self.no_case_differs_silently, self.nine_in_ten_are_equal, *others])

    def inject_faults(self, worker: Worker) -> None:
        """Kills processes under load, and starts them again."""
        worker.kill()
        worker.start()

    def run_wave(self, numbers: list[int]) -> None:
        random = Random(numbers[0])
        # On a busy machine, starting forty tasks outlasts a short session, and the worker rejoins without end.
        sessions = {"session.timeout.ms": "20000", "consumer.session.timeout.ms": "20000"}
        heartbeats = {"heartbeat.interval.ms": "2000", "consumer.heartbeat.interval.ms": "2000"}
        settings = group_settings(sessions | heartbeats | {"consumer.metadata.max.age.ms": "1000"})
        with Worker(settings) as worker, ThreadPoolExecutor(len(numbers)) as pool:
            cases = list(pool.map(lambda seed: self.new_case(seed, worker), numbers))
            self.cases += cases
            for case in cases:
                case.start()
            for _ in range(self.rounds):
                running = [pool.submit(case.run_round) for case in cases]
                time.sleep(random.uniform(0.5, 2.5))
                self.inject_faults(worker)
                for one in running:
                    one.result()
                # The next kill should meet tasks that are writing.
                list(pool.map(Case.resume, cases))
            list(pool.map(lambda case: case.judge(), cases))
            for case in cases:
                if case.verdict != EQUAL:
                    print(f"     SEEDS={case.seed} ({case.layout}) {case.verdict}: {case.detail[:900]}", flush=True)
            list(pool.map(lambda case: case.remove(), cases))
            expect_true("panicked" not in worker.log.read_text(), "the worker has panicked")

    def no_case_differs_silently(self) -> None:
        """each generated case ends with equal tables, or names the reason"""
        # The schema changes are not compatible, and one topic has several tables.
        SchemaRegistryClient({"url": REGISTRY.partition(",")[0]}).set_compatibility(level="NONE")
        for start in range(0, len(self.seeds), self.wave):
            self.run_wave(self.seeds[start : start + self.wave])
        committed, rejected = (sum(getattr(case, name) for case in self.cases) for name in ("committed", "rejected"))
        print(f"     {committed} transactions ran, and the sources' constraints rejected {rejected}", flush=True)
        expect_true(committed > rejected, "the workload is mostly invalid")
        expect([case.seed for case in self.cases if case.verdict == SILENT], [], "seeds to replay with SEEDS")

    def nine_in_ten_are_equal(self) -> None:
        """at least nine in ten generated cases end with equal tables"""
        equal = sum(case.verdict == EQUAL for case in self.cases)
        print(f"     {equal} of {len(self.seeds)} cases are equal", flush=True)
        # A replay of a few seeds has no meaningful share.
        expect_true(len(self.seeds) < self.wave or 10 * equal >= 9 * len(self.seeds), "too few cases are equal")
