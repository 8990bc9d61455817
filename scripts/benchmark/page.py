"""Writes the tables and plots of docs/benchmarks.md, which shows a few rows and few metrics of each."""

import re
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

from .plots import Group, bar_chart
from .ratios import by_round
from .report import Report
from .results import BenchmarkError, Cell, Rounds, Run, find_cell, save
from .rows import BY_NAME, DEFAULTS, LOAD_KINDS, PAGE_ROWS, UNFLUSHED, Kind, Row
from .tables import MISSING, figure, legend, number, table

# The directory beside the page for plots and raw results.
ASSETS = "benchmarks"
# The metric and title of each plot.
PLOTS = {
    "throughput": ("mib_per_s", "Throughput in MiB/s (logarithmic; higher is better)"),
    "latency": ("p99_ms", "End-to-end p99 latency in ms (logarithmic; lower is better)"),
    "cpu": ("broker_cpu_s_per_gib", "Broker CPU seconds per GiB (logarithmic; lower is better)"),
}
Cells = list[tuple[Row, Cell]]


def both(cell: Cell, metric: str, marked: bool = False) -> list[str]:
    return [figure(side, metric, marked) for _, side in cell.sides()]


def measured_columns(header: list[str], lines: list[list[str]]) -> list[str]:
    """A table without the columns that have no value, and its legend."""
    kept = [index for index in range(len(header)) if any(line[index] != MISSING for line in lines)]
    if not kept:
        return []
    text = table([header[index] for index in kept], [[line[index] for index in kept] for line in lines])
    return [text, *legend(text)]


def worst_throughput_ratio(cell: Cell) -> float | None:
    ratios = by_round(cell, "mib_per_s")
    return None if None in ratios else min(ratio for ratio in ratios if ratio is not None)


class Page:
    def __init__(self, runs: list[Run]) -> None:
        report = Report(runs)
        found = ((BY_NAME[name], find_cell(runs, name, DEFAULTS)) for name in PAGE_ROWS)
        cells = [(row, cell) for row, cell in found if cell]
        self.runs = [run for run in runs if any(cell.run is run for _, cell in cells)]
        self.plots: dict[str, str] = {}

        def of(*kinds: Kind) -> Cells:
            return [(row, cell) for row, cell in cells if row.kind in kinds]

        saturated = of(Kind.THROUGHPUT, Kind.BACKLOG)
        # The limits describe the machine of the throughput rows.
        machine = [
            replace(cell.run, measurements=[one for one in cell.run.measurements if one.row == "machine"])
            for _, cell in saturated[:1]
        ]
        # By the name in their markers.
        self.sections = {
            "runs": ["\n".join(f"{index}. {run.description}" for index, run in enumerate(self.runs, 1))],
            "throughput": list(self.throughput(saturated)),
            "latency": list(self.latency(of(Kind.LATENCY))),
            "costs": [*self.plot("cpu", saturated), *self.costs(of(*LOAD_KINDS))],
            "lifecycle": [*report.sections["lifecycle"], *self.sources(of(Kind.START_UP, Kind.FAILOVER))],
            "machine": Report(machine).sections["machine"],
        }

    def sources(self, cells: Cells) -> Iterator[str]:
        """Names the run of each row, if the page has several."""
        for index, run in enumerate(self.runs, 1):
            titles = [row.title for row, cell in cells if cell.run is run]
            if titles and len(self.runs) > 1:
                rows = ": " + "; ".join(titles) if len(titles) < len(cells) else ""
                yield f"From [run {index}](#method) ({run.testbed}){rows}."

    def plot(self, name: str, cells: Cells) -> Iterator[str]:
        metric, title = PLOTS[name]
        groups = [
            Group(row.title, {who: (side.median(metric), figure(side, metric, True)) for who, side in cell.sides()})
            for row, cell in cells
        ]
        if groups:
            self.plots[name] = bar_chart(title, groups)
            yield f"![{title}]({ASSETS}/defaults-{name}.svg)"

    def throughput(self, cells: Cells) -> Iterator[str]:
        lines = []
        for row, cell in cells:
            ratios = (cell.ratio("mib_per_s"), worst_throughput_ratio(cell))
            lines.append([row.title, *both(cell, "mib_per_s", True), *map(number, ratios)])
        yield from self.plot("throughput", cells)
        yield from measured_columns(["Load", "Kafka MiB/s", "Ottla MiB/s", "Ratio", "Worst round"], lines)
        yield from (*Report.failures(cells), *self.sources(cells))

    def latency(self, cells: Cells) -> Iterator[str]:
        header = ["Load", "Kafka p50", "Ottla p50", "Ottla p50, no flush", "Kafka p99", "Ottla p99"]
        lines, shown = [], list(cells)
        for row, cell in cells:
            if unflushed := find_cell([cell.run], row.name, UNFLUSHED):
                shown.append((row, unflushed))
            without_flush = figure(unflushed.ottla if unflushed else Rounds([]), "p50_ms", True)
            lines.append([row.title, *both(cell, "p50_ms", True), without_flush, *both(cell, "p99_ms")])
        yield from self.plot("latency", cells)
        yield from measured_columns(header, lines)
        yield from (*Report.failures(shown), *self.sources(cells))

    @staticmethod
    def costs(cells: Cells) -> list[str]:
        lines = [
            [
                row.title,
                figure(cell.ottla, "broker_cores"),
                number(cell.ratio("broker_cpu_s_per_gib")),
                figure(cell.ottla, "broker_rss_mib"),
                number(cell.ratio("broker_rss_mib")),
                figure(cell.ottla, "disk_bytes_per_replica_byte"),
            ]
            for row, cell in cells
        ]
        return measured_columns(["Load", "Cores", "CPU ratio", "Memory MiB", "Memory ratio", "Disk bytes"], lines)


def replace_section(text: str, name: str, content: str) -> str:
    begin, end = f"<!-- compare:{name} -->", f"<!-- /compare:{name} -->"
    text, count = re.subn(f"(?s){begin}.*?{end}", lambda _: f"{begin}\n\n{content}\n\n{end}", text)
    if count != 1:
        raise BenchmarkError(f"the page must contain the markers {begin} and {end} exactly once; restore them")
    return text


def write_page(runs: list[Run], path: Path) -> None:
    """Replaces every marked section, the plots and the raw results, so that the page shows only `runs`."""
    page, text, assets = Page(runs), path.read_text(), path.with_name(ASSETS)
    for name, blocks in page.sections.items():
        text = replace_section(text, name, "\n\n".join(blocks) or "Not measured.")
    save(runs, assets / "results.json")
    for name in PLOTS:
        plot = assets / f"defaults-{name}.svg"
        if name in page.plots:
            plot.write_text(page.plots[name])
        else:
            plot.unlink(missing_ok=True)
    path.write_text(text)
