"""Writes the tables and the plot of docs/benchmarks/results.md, which shows a few rows and few metrics of each.

Of a Kafka whose JIT compiler was busy, or not observed, the page publishes only the memory.
"""

import re
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

from .plot import curves, draw
from .ratios import disk_limit
from .report import Report
from .results import BenchmarkError, Cell, Measurement, Rounds, Run, find_cell, save
from .rows import (
    BY_NAME,
    CURVE_ROWS,
    DEFAULTS,
    EQUAL,
    LOAD_KINDS,
    PAGE_ROWS,
    UNFLUSHED,
    Kind,
    Row,
)
from .tables import MISSING, figure, legend, number, table

PLOT = "latency.svg"
PLOT_BLOCKS = [
    f"![End-to-end latency against offered load]({PLOT})",
    "The plot has the load with 6 partitions at other rates. At a hollow point, the system fell behind the offered rate.",
]
MEMORY = "broker_rss_mib"
EQUAL_RATIO = "Ratio with equal guarantees"
Cells = list[tuple[Row, Cell]]


def publishable(measurement: Measurement) -> Measurement:
    """Drops the metrics that depend on a warm JVM, unless it was warm."""
    is_warm = not measurement.metrics.get("cold", True)
    if is_warm or measurement.system != "kafka" or not BY_NAME[measurement.row].needs_warm_jvm:
        return measurement
    return replace(measurement, metrics={name: value for name, value in measurement.metrics.items() if name == MEMORY})


def equal_ratio(row: Row, cell: Cell, metric: str) -> str:
    """The ratio with equal guarantees, from the same run."""
    equal = find_cell([cell.run], row.name, EQUAL)
    return number(equal.ratio(metric) if equal else None)


def measured_columns(header: list[str], lines: list[list[str]]) -> list[str]:
    """A table without the columns that have no value, and its legend."""
    kept = [index for index in range(len(header)) if any(line[index] != MISSING for line in lines)]
    if not kept:
        return []
    text = table([header[index] for index in kept], [[line[index] for index in kept] for line in lines])
    return [text, *legend(text)]


class Page:
    def __init__(self, runs: list[Run]) -> None:
        report = Report(runs)
        found = ((BY_NAME[name], find_cell(runs, name, DEFAULTS)) for name in PAGE_ROWS)
        cells = [(row, cell) for row, cell in found if cell]
        plotted = [find_cell(runs, name, DEFAULTS) for name in CURVE_ROWS]
        shown = [cell for _, cell in cells] + [cell for cell in plotted if cell]
        self.runs = [run for run in runs if any(cell.run is run for cell in shown)]

        def of(*kinds: Kind) -> Cells:
            return [(row, cell) for row, cell in cells if row.kind in kinds]

        self.curves = curves(self.runs)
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
            "latency": [*self.latency(of(Kind.LATENCY)), *(PLOT_BLOCKS if self.curves else [])],
            "costs": self.costs(of(*LOAD_KINDS)),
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

    def throughput(self, cells: Cells) -> Iterator[str]:
        lines = [
            [
                row.title,
                *(figure(side, "mib_per_s", True) for side in (cell.ottla, cell.kafka)),
                *(number(cell.ratio(metric)) for metric in ("mib_per_s", "broker_cpu_s_per_gib")),
                equal_ratio(row, cell, "mib_per_s"),
                number(disk_limit(row, cell)),
            ]
            for row, cell in cells
        ]
        yield from measured_columns(["Load", "MiB/s", "Kafka", "Ratio", "CPU ratio", EQUAL_RATIO, "Disk limit"], lines)
        yield from (*Report.failures(cells), *self.sources(cells))

    def latency(self, cells: Cells) -> Iterator[str]:
        header = ["Load", "p50", "p50, no flush", "p99", "Kafka p50", "Kafka p99", f"{EQUAL_RATIO}, p50"]
        lines, shown = [], list(cells)
        for row, cell in cells:
            if unflushed := find_cell([cell.run], row.name, UNFLUSHED):
                shown.append((row, unflushed))
            without_flush = figure(unflushed.ottla if unflushed else Rounds([]), "p50_ms", True)
            ottla = [figure(cell.ottla, "p50_ms", True), without_flush, figure(cell.ottla, "p99_ms")]
            kafka = [figure(cell.kafka, "p50_ms", True), figure(cell.kafka, "p99_ms")]
            lines.append([row.title, *ottla, *kafka, equal_ratio(row, cell, "p50_ms")])
        yield from measured_columns(header, lines)
        yield from (*Report.failures(shown), *self.sources(cells))

    @staticmethod
    def costs(cells: Cells) -> list[str]:
        lines = [
            [
                row.title,
                figure(cell.ottla, "broker_cores"),
                figure(cell.ottla, MEMORY),
                number(cell.ratio(MEMORY)),
                figure(cell.ottla, "disk_bytes_per_replica_byte"),
            ]
            for row, cell in cells
        ]
        return measured_columns(["Load", "Cores", "Memory MiB", "Memory ratio", "Disk bytes"], lines)


def replace_section(text: str, name: str, content: str) -> str:
    begin, end = f"<!-- compare:{name} -->", f"<!-- /compare:{name} -->"
    text, count = re.subn(f"(?s){begin}.*?{end}", lambda _: f"{begin}\n\n{content}\n\n{end}", text)
    if count != 1:
        raise BenchmarkError(f"the page must contain the markers {begin} and {end} exactly once; restore them")
    return text


def write_page(runs: list[Run], path: Path) -> None:
    """Replaces every marked section, the raw results and the plot, so that the page shows only `runs`."""
    runs = [replace(run, measurements=list(map(publishable, run.measurements))) for run in runs]
    page, text = Page(runs), path.read_text()
    for name, blocks in page.sections.items():
        text = replace_section(text, name, "\n\n".join(blocks) or "Not measured.")
    save(runs, path.with_name("results.json"))
    plot = path.with_name(PLOT)
    if page.curves:
        plot.write_text(draw(page.curves))
    else:
        plot.unlink(missing_ok=True)
    path.write_text(text)
