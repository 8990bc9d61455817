"""Raw results, their JSON form, and the choice of a run for each cell when several runs are merged."""

import json
import statistics
from dataclasses import asdict, dataclass, field
from pathlib import Path

from .rows import Column

FORMAT = 1
ETHERNET, LOOPBACK = "ethernet", "loopback"
NETWORKS = {ETHERNET: "MTU 1,500", LOOPBACK: "plain loopback"}
# The part of a row that measures the disk alone.
DISK_LIMIT = "disk limit"
Metrics = dict[str, float]


class BenchmarkError(Exception):
    """Fails one measurement. The run continues."""


@dataclass
class Measurement:
    row: str
    system: str
    policy: str = ""
    round: int = 1
    # Distinguishes the lines of a row that has several, such as the sizes of `scale`.
    part: str = ""
    metrics: Metrics = field(default_factory=dict)
    error: str | None = None
    # The machine cannot run this measurement, and `error` is the reason.
    skipped: bool = False


@dataclass
class Run:
    command: str
    date: str
    machine: str
    versions: str
    nodes: int
    # The selected columns of each row.
    selection: dict[str, list[str]]
    measurements: list[Measurement] = field(default_factory=list)
    # If the run compares builds instead of systems: the binary and settings of each.
    builds: dict[str, str] = field(default_factory=dict)
    # The defaults describe the files of 0.3.0 and earlier.
    network: str = LOOPBACK
    file_system: str = ""

    @property
    def testbed(self) -> str:
        return ", ".join(filter(None, (NETWORKS.get(self.network, self.network), self.file_system)))

    @property
    def description(self) -> str:
        return f"`{self.command}` on {self.date}: {self.versions}; {self.machine}; {self.testbed}."


def save(runs: list[Run], path: Path) -> None:
    """Replaces the file atomically, so that an interrupted run keeps its results."""
    path.parent.mkdir(parents=True, exist_ok=True)
    partial = path.with_name(path.name + ".part")
    text = json.dumps({"format": FORMAT, "runs": [asdict(run) for run in runs]})
    # One measurement per line.
    partial.write_text(text.replace('{"row": ', '\n{"row": ') + "\n")
    partial.replace(path)


def load(path: Path) -> list[Run]:
    try:
        stored = json.loads(path.read_text())
        if stored["format"] != FORMAT:
            raise ValueError(f"format {stored['format']} is not {FORMAT}")
        return [
            Run(**run | {"measurements": [Measurement(**one) for one in run["measurements"]]}) for run in stored["runs"]
        ]
    except (OSError, ValueError, KeyError, TypeError) as error:
        raise BenchmarkError(f"cannot read {path}: {error}; pass a result file that scripts/compare wrote") from error


@dataclass
class Rounds:
    """The measurements of one system in one cell."""

    measurements: list[Measurement]

    def values(self, metric: str) -> list[float]:
        return [one.metrics[metric] for one in self.measurements if metric in one.metrics]

    def median(self, metric: str) -> float | None:
        values = self.values(metric)
        return statistics.median(values) if values else None

    @property
    def errors(self) -> list[Measurement]:
        return [one for one in self.measurements if one.error]

    def part(self, name: str) -> Rounds:
        return Rounds([one for one in self.measurements if one.part == name])


@dataclass
class Cell:
    kafka: Rounds
    ottla: Rounds
    run: Run

    def sides(self) -> tuple[tuple[str, Rounds], tuple[str, Rounds]]:
        return ("Kafka", self.kafka), ("Ottla", self.ottla)

    def ratio(self, metric: str) -> float | None:
        return divide(self.ottla.median(metric), self.kafka.median(metric))


def divide(numerator: float | None, denominator: float | None) -> float | None:
    return numerator / denominator if numerator is not None and denominator else None


def find_cell(runs: list[Run], row: str, column: Column) -> Cell | None:
    """Takes both sides from one run: the last that has both systems, or else the last that has either."""
    cells = []
    for run in runs:
        if column.name in run.selection.get(row, []):
            kafka, ottla = (
                Rounds([one for one in run.measurements if (one.row, one.system, one.policy) == (row, *side)])
                for side in (("kafka", column.policy["kafka"]), ("ottla", column.policy["ottla"]))
            )
            if kafka.measurements or ottla.measurements:
                cells.append(Cell(kafka, ottla, run))
    paired = [cell for cell in cells if cell.kafka.measurements and cell.ottla.measurements]
    return (paired or cells)[-1] if cells else None


def find_latest(runs: list[Run], row: str) -> list[Measurement]:
    """The measurements of a row without systems, from the last run that did not skip it."""
    found = [[one for one in run.measurements if one.row == row] for run in runs]
    measured = [some for some in found if any(not one.skipped for one in some)]
    return (measured or [some for some in found if some] or [[]])[-1]
