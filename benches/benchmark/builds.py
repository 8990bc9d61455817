"""The report of a run that compares two Ottla builds, or measures one."""

import statistics
from collections.abc import Iterator
from dataclasses import dataclass, replace

from .intervals import CONFIDENCE, MIN_ROUNDS, RESOLUTION, Interval, rounds_to_resolve
from .results import LOOPBACK, Measurement, Metrics, Rounds, Run
from .rows import BASE, BY_NAME, DEFAULT_POLICY, Row, is_rate
from .tables import MISSING, failures, figure, legend, marks, number, table

LABELS = {BASE: "base", "ottla": "new"}
SPEED = {
    "mib_per_s": "MiB/s",
    "operations_per_s": "Operations/s",
    "ready_s": "s until ready",
    "ready_read_mib": "MiB read until ready",
    "ready_cpu_s": "CPU s until ready",
    "p50_ms": "p50 ms",
    "p99_ms": "p99 ms",
    "broker_cpu_s_per_gib": "CPU s per GiB",
    "cpu_us_per_request": "CPU µs per request",
    "broker_cpu_us_per_operation": "CPU µs per operation",
    "client_cpu_s_per_gib": "Client CPU s per GiB",
    "broker_cores": "Cores",
    "client_cores": "Client cores",
    "broker_rss_mib": "RSS MiB",
}
NO_PERF = "`perf stat` failed; it needs perf, root, and a kernel with tracepoints for system calls"
NO_DISK = "/proc/diskstats does not count the operations on the device of TMPDIR"
# Each count with its title, and the reason if it is unavailable.
COUNTS = {
    "syscalls": ("System calls", NO_PERF),
    "context_switches": ("Context switches", "neither perf nor /proc reported any"),
    "packets": ("Packets", "they need the network namespace of `--network ethernet`, and IpExt in /proc/net/netstat"),
    "syncs": ("Syncs", NO_PERF),
    "disk_flushes": ("Disk flushes", "/proc/diskstats has them only if TMPDIR is on a whole disk, since Linux 5.5"),
    "disk_writes": ("Disk writes", NO_DISK),
    "disk_bytes": ("Disk bytes", NO_DISK),
}
REQUESTS = ("Counts per request", "the nodes' /metrics did not report their produce requests")
# The rate by which a count is divided, for each unit.
UNITS = {"request": "requests_per_s", "MiB": "written_mib_per_s"}
COSTS = {
    "requests_per_MiB": "Requests per MiB",
    **{f"{name}_per_{unit}": f"{title} per {unit}" for name, (title, _) in COUNTS.items() for unit in UNITS},
    "disk_bytes_per_replica_byte": "Disk bytes per replica byte",
    "disk_writes_per_s": "Disk writes per second",
}
# A reader scans these lines for any difference, so their intervals must hold together (Bonferroni's correction).
COST_CONFIDENCE = 1 - (1 - CONFIDENCE) / len(COSTS)
# The share of a build's disk bytes that may be written between the bursts without a note.
LATE_SHARE = 0.05
UNAVAILABLE = "unavailable"
STAGE_METRICS = {"count": "count", "mean_ms": "mean ms", "p99_ms": "p99 ms", "max_ms": "max ms"}


def with_costs(measurement: Measurement, network: str) -> Measurement:
    """Adds the costs per request and per MiB."""
    metrics: Metrics = dict(measurement.metrics)
    if network == LOOPBACK:
        # These were the packets of the whole machine.
        metrics.pop("packets_per_s", None)
    for unit, divisor in UNITS.items():
        for name in ("requests", *COUNTS):
            if f"{name}_per_s" in metrics and metrics.get(divisor):
                metrics[f"{name}_per_{unit}"] = metrics[f"{name}_per_s"] / metrics[divisor]
    if requests := metrics.get("requests_per_s"):
        metrics["cpu_us_per_request"] = 1e6 * metrics["broker_cores"] / requests
    return replace(measurement, metrics=metrics)


def average(values: list[float]) -> float:
    """Geometric if possible, so that the ratio of two averages is the average of the rounds' ratios."""
    return statistics.geometric_mean(values) if min(values) > 0 else statistics.fmean(values)


def precise(value: float) -> str:
    """A small count must not read as zero."""
    return f"{value:.2g}" if 0 < value < 0.1 else number(value)


def percent(share: float) -> str:
    return f"{100 * share:.1f} %"


def verdict(interval: Interval) -> str:
    if interval.shows_difference:
        return "higher" if interval.ratio > 1 else "lower"
    return f"within {100 * RESOLUTION:.0f} %" if interval.largest_change <= RESOLUTION else "unresolved"


@dataclass
class Comparison:
    """One load's rounds, by the label of their build."""

    label: str
    row: Row
    builds: dict[str, Rounds]

    @property
    def headline(self) -> str:
        """The one metric on which the load's verdict rests."""
        return self.row.speed_metric

    def pairs(self, metric: str) -> list[tuple[float, float]]:
        """The base's and the new value in each round that has both."""
        base, new = (
            {one.round: one.metrics[metric] for one in rounds.measurements if metric in one.metrics}
            for rounds in (self.builds.get(label, Rounds([])) for label in LABELS.values())
        )
        return [(value, new[index]) for index, value in base.items() if index in new]

    def ratios(self, metric: str) -> list[float]:
        """Empty if any value is zero. Dropping only those rounds would bias the rest."""
        pairs = self.pairs(metric)
        return [new / base for base, new in pairs] if all(min(pair) > 0 for pair in pairs) else []

    def summary(self) -> str:
        ratios, has_failed = self.ratios(self.headline), any(rounds.errors for rounds in self.builds.values())
        if has_failed:
            return "no verdict, because not every measurement completed"
        if not ratios and self.pairs(self.headline):
            return "no verdict, because a round measured zero"
        if len(ratios) < MIN_ROUNDS:
            return f"no verdict; set ROUNDS to at least {MIN_ROUNDS}"
        interval = Interval.of(ratios)
        change = f"{SPEED[self.headline]} {100 * (interval.ratio - 1):+.1f} %"
        change += f" ({100 * (interval.low - 1):+.1f} to {100 * (interval.high - 1):+.1f} %) in {len(ratios)} rounds"
        if interval.shows_difference:
            is_faster = (interval.ratio > 1) == is_rate(self.headline)
            return f"new is {'faster' if is_faster else 'slower'}. {change}"
        text = f"no difference found. {change}, so it could be up to {percent(interval.largest_change)}"
        if (needed := rounds_to_resolve(ratios)) > len(ratios):
            text += f". A new run of about {needed} rounds would have a margin of {100 * RESOLUTION:.0f} %"
        return text

    def ratio_cells(self, metric: str, confidence: float) -> list[str]:
        if not (ratios := self.ratios(metric)):
            return [MISSING, MISSING, "zero in a round" if self.pairs(metric) else MISSING]
        if len(ratios) < MIN_ROUNDS:
            return [f"{average(ratios):.3f}", MISSING, "too few rounds"]
        interval = Interval.of(ratios, confidence)
        return [f"{interval.ratio:.3f}", f"{interval.low:.3f} to {interval.high:.3f}", verdict(interval)]

    def value_cell(self, rounds: Rounds, metric: str) -> str:
        if values := rounds.values(metric):
            return precise(average(values)) + (marks(rounds) if metric == self.headline else "")
        return figure(rounds, metric, marked=True) if all(one.error for one in rounds.measurements) else UNAVAILABLE

    def lines(self, titles: dict[str, str], confidence: float, is_paired: bool) -> Iterator[list[str]]:
        for metric, title in titles.items():
            values = (self.value_cell(rounds, metric) for rounds in self.builds.values())
            yield [title, *values, *(self.ratio_cells(metric, confidence) if is_paired else [])]

    def by_round(self) -> Iterator[str]:
        for metric, title in ((self.headline, SPEED[self.headline]), ("writeback_mib", "Writeback MiB")):
            for build, rounds in self.builds.items():
                if any(values := rounds.values(metric)):
                    yield f"- {title} of {build} by round: {' '.join(map(number, values))}"

    def text(self, is_paired: bool) -> str:
        def is_measured(metric: str) -> bool:
            return metric == self.headline or any(rounds.values(metric) for rounds in self.builds.values())

        speed = {metric: title for metric, title in SPEED.items() if is_measured(metric)}
        lines = list(self.lines(speed, CONFIDENCE, is_paired))
        # The rows that start from a backlog, and the commands, have no counts.
        if is_measured("written_mib_per_s") or is_measured("operations_per_s"):
            lines += self.lines(COSTS, COST_CONFIDENCE, is_paired)
        header = [self.label, *self.builds, *["new / base", "Interval", "Verdict"] * is_paired]
        return "\n\n".join(filter(None, [table(header, lines), "\n".join(self.by_round())]))


def bucket(bounds: list[float], worst: bool) -> str:
    """The highest or the median bucket of the rounds. A negative bound stands for anything above that bucket."""
    ordered = sorted(bounds, key=lambda bound: (bound < 0, bound))
    bound = ordered[-1 if worst else len(ordered) // 2]
    return f"{'>' if bound < 0 else '≤'} {abs(bound):,g}"


def stage_cells(rounds: Rounds, stage: str) -> list[str]:
    counts, means, p99s, maxima = (rounds.values(f"stage.{stage}.{name}") for name in STAGE_METRICS)
    if not counts:
        return [MISSING] * len(STAGE_METRICS)
    count, mean = statistics.median(counts), statistics.median(means)
    return [f"{count:,.0f}", f"{mean:,.3f}", bucket(p99s, worst=False), bucket(maxima, worst=True)]


class BuildReport:
    def __init__(self, run: Run) -> None:
        self.run = run
        self.loads: dict[str, Comparison] = {}
        for one in sorted(run.measurements, key=lambda one: list(BY_NAME).index(one.row)):
            label = one.row if one.policy == DEFAULT_POLICY["ottla"] else f"{one.row} {one.policy}"
            builds = {LABELS[name]: Rounds([]) for name in LABELS if name in run.builds}
            load = self.loads.setdefault(label, Comparison(label, BY_NAME[one.row], builds))
            load.builds[LABELS[one.system]].measurements.append(with_costs(one, run.network))

    def stages(self) -> str:
        """The builds are side by side, because a load has many stages."""
        builds, lines = [LABELS[name] for name in self.run.builds], []
        for label, load in self.loads.items():
            sides = load.builds
            names = (name for side in sides.values() for one in side.measurements for name in one.metrics)
            stages = (name.removeprefix("stage.").rpartition(".")[0] for name in names if name.startswith("stage."))
            for stage in dict.fromkeys(stages):
                cells = (cell for build in builds for cell in stage_cells(sides[build], stage))
                lines.append([label, stage, *cells])
                label = ""
        headings = (f"{build} count" if name == "count" else name for build in builds for name in STAGE_METRICS.values())
        return table(["Load", "Stage", *headings], lines) if lines else ""

    def notes(self) -> Iterator[str]:
        sides = [(label, *side) for label, load in self.loads.items() for side in load.builds.items()]
        streams = [one.metrics for *_, side in sides for one in side.measurements if "written_mib_per_s" in one.metrics]
        for name, (title, reason) in (COUNTS | {"requests": REQUESTS}).items():
            if missing := sum(f"{name}_per_s" not in metrics for metrics in streams):
                yield f"- {title} are unavailable in {missing} of {len(streams)} measurements: {reason}."
        for label, build, rounds in sides:
            if rounds.values("scrape_failed"):
                yield f"- Stages of `{label}` on {build} are missing, because a node's /metrics did not respond."
            late, written = (sum(rounds.values(metric)) for metric in ("late_disk_bytes_per_s", "disk_bytes_per_s"))
            if late > LATE_SHARE * written:
                yield (
                    f"- `{label}` on {build} wrote {percent(late / written)} of its disk bytes between the bursts,"
                    " where they cost no time. If the disk is the limit, confirm the result with `--pairs 1`."
                )
            yield from failures(f"`{label}` on {build}", rounds.measurements)

    def text(self) -> str:
        is_paired = BASE in self.run.builds
        builds = (f"{LABELS[name]}: {build}" for name, build in self.run.builds.items())
        heading = "\n".join([self.run.command, self.run.testbed, *builds])
        loads = "\n\n".join(load.text(is_paired) for load in self.loads.values())
        blocks = [heading, loads, self.stages(), *legend(loads), "\n".join(dict.fromkeys(self.notes()))]
        if is_paired:
            title = f"Verdicts, with {100 * CONFIDENCE:.0f} % confidence intervals:"
            blocks.append("\n".join([title, *(f"- `{label}`: {load.summary()}." for label, load in self.loads.items())]))
        return "\n\n".join(filter(None, blocks))
