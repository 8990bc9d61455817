"""Condenses a column to the geometric mean and the worst of its loads.

Unlike the other tables' ratios, an advantage is above 1 whenever Ottla does better: for a time or a cost, it is
Kafka's value divided by Ottla's.
"""

import statistics
from collections.abc import Iterator
from dataclasses import dataclass

from .results import Cell, Run, find_cell
from .rows import LOAD_KINDS, ROWS, Column, Kind, Row, is_rate
from .tables import legend, marks, number, table

EXPLANATION = (
    "An advantage above 1 means that Ottla is faster, or uses less CPU. Speed is a load's rate, or its p50 or time until"
    " ready. Latency rows with a linger do not count, because they mostly measure the client's wait."
)


def advantage(cell: Cell, metric: str) -> float | None:
    ratio = cell.ratio(metric)
    return None if not ratio else ratio if is_rate(metric) else 1 / ratio


def counts(row: Row) -> bool:
    return row.kind in LOAD_KINDS and row.runs_on("kafka") and not (row.kind is Kind.LATENCY and row.linger_ms)


@dataclass(frozen=True)
class Standing:
    row: Row
    speed: float
    cpu: float | None
    # Only in the rows that measure latency or single requests.
    p99: float | None
    marks: str


@dataclass
class Summary:
    column: Column
    # From the lowest advantage in speed.
    standings: list[Standing]
    # The rows that failed or were skipped on either system. Without them, the worst row may be missing.
    incomplete: list[Row]

    @staticmethod
    def of(runs: list[Run], column: Column) -> Summary:
        standings, incomplete = [], []
        for row in filter(counts, ROWS):
            cell = find_cell(runs, row.name, column)
            if not cell or not all(side.measurements for _, side in cell.sides()):
                continue
            speed = advantage(cell, row.speed_metric)
            if speed is None or cell.kafka.errors or cell.ottla.errors:
                incomplete.append(row)
                continue
            p99 = advantage(cell, "p99_ms") if row.kind in (Kind.LATENCY, Kind.REQUESTS) else None
            flags = "".join(dict.fromkeys(marks(cell.kafka) + marks(cell.ottla)))
            standings.append(Standing(row, speed, advantage(cell, row.cpu_metric), p99, flags))
        return Summary(column, sorted(standings, key=lambda one: one.speed), incomplete)

    def overview(self) -> str:
        lines = []
        speeds = {one.row.name: one.speed for one in self.standings}
        costs = {one.row.name: one.cpu for one in self.standings if one.cpu}
        for title, advantages in (("Speed", speeds), ("CPU", costs)):
            if advantages:
                worst = min(advantages, key=advantages.__getitem__)
                behind = f"{sum(value < 1 for value in advantages.values())} of {len(advantages)}"
                mean = statistics.geometric_mean(advantages.values())
                lines.append([title, number(mean), number(advantages[worst]), f"`{worst}`", behind])
        return table(["Ottla's advantage", "Geometric mean", "Worst", "Worst row", "Rows below 1"], lines)

    def ranking(self) -> str:
        lines = [
            [f"`{one.row.name}`", number(one.speed) + one.marks, number(one.cpu), number(one.p99)]
            for one in self.standings
        ]
        return table(["Worst first", "Speed", "CPU", "p99"], lines)

    def blocks(self, worst_first: bool) -> Iterator[str]:
        if self.standings or self.incomplete:
            yield f"**{self.column.title}**"
        if self.standings:
            yield from (self.overview(), EXPLANATION)
            if worst_first:
                yield from (ranking := self.ranking(), *legend(ranking))
            elif marked := [f"`{one.row.name}`{one.marks}" for one in self.standings if one.marks]:
                yield from (text := f"Counted despite their marks: {', '.join(marked)}.", *legend(text))
        if self.incomplete:
            yield f"Not counted, because a round has no result: {', '.join(f'`{row.name}`' for row in self.incomplete)}."
