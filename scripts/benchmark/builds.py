"""The report of a run that compares two Ottla builds, or measures one."""

import statistics
from collections.abc import Iterator
from dataclasses import replace

from .results import Measurement, Metrics, Rounds, Run, divide
from .rows import BASE, BY_NAME, DEFAULT_POLICY, Kind
from .tables import MISSING, failures, figure, legend, number, table

LABELS = {BASE: "base", "ottla": "new"}
SPEED = {
    "mib_per_s": "MiB/s",
    "p50_ms": "p50 ms",
    "p99_ms": "p99 ms",
    "broker_cores": "Cores",
    "cpu_us_per_record": "CPU µs/rec",
    "broker_rss_mib": "RSS MiB",
    "client_cores": "Client cores",
}
# Each count with its heading and its source.
COUNTS = {
    "disk_writes": ("Writes", "/proc/diskstats does not list the device of TMPDIR"),
    "disk_flushes": ("Flushes", "/proc/diskstats has no flushes for the device of TMPDIR"),
    "syscalls": ("Syscalls", "`perf stat -e raw_syscalls:sys_enter` failed; it needs perf and root"),
    "context_switches": ("Switches", "/proc has no context switches"),
}
COSTS = {
    **{
        f"{name}_per_{unit}": heading
        for name, (title, _) in COUNTS.items()
        for unit, heading in (("s", f"{title}/s"), ("1000", "/1k rec"))
    },
    "disk_bytes_per_replica_byte": "Disk B/replica B",
}
STAGE_METRICS = {"count": "count", "mean_ms": "mean ms", "p99_ms": "p99 ms", "max_ms": "max ms"}


def derived(measurement: Measurement) -> Metrics:
    """The costs per written record."""
    metrics = measurement.metrics
    if not (records := metrics.get("written_records_per_s")):
        return {}
    found = {f"{name}_per_1000": 1000 * metrics[key] / records for name in COUNTS if (key := f"{name}_per_s") in metrics}
    found["cpu_us_per_record"] = 1e6 * metrics["broker_cores"] / records
    return found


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
        # The rounds of each build, by the label of their load.
        self.loads: dict[str, dict[str, Rounds]] = {}
        for one in sorted(run.measurements, key=lambda one: (list(BY_NAME).index(one.row), one.system != BASE)):
            if one.system in LABELS:
                label = one.row if one.policy == DEFAULT_POLICY["ottla"] else f"{one.row} {one.policy}"
                rounds = self.loads.setdefault(label, {}).setdefault(LABELS[one.system], Rounds([]))
                rounds.measurements.append(replace(one, metrics=one.metrics | derived(one)))

    def lines(self, metrics: dict[str, str], with_rounds: bool) -> Iterator[list[str]]:
        for label, builds in self.loads.items():
            for build, rounds in builds.items():
                line = [label, build, *(figure(rounds, metric, metric == "mib_per_s") for metric in metrics)]
                headline = "p99_ms" if BY_NAME[rounds.measurements[0].row].kind is Kind.LATENCY else "mib_per_s"
                each = " ".join(map(number, rounds.values(headline))) or MISSING
                writeback = " ".join(f"{mib:.0f}" for mib in rounds.values("writeback_mib")) or MISSING
                yield line + [each, writeback] * with_rounds
                label = ""
            if len(builds) == len(LABELS):
                ratios = (divide(builds["new"].median(metric), builds["base"].median(metric)) for metric in metrics)
                yield ["", "ratio", *map(number, ratios)] + ["", ""] * with_rounds

    def stages(self) -> str:
        """The builds are side by side, because a load has many stages."""
        builds, lines = [LABELS[name] for name in self.run.builds], []
        for label, sides in self.loads.items():
            names = (name for side in sides.values() for one in side.measurements for name in one.metrics)
            stages = (name.removeprefix("stage.").rpartition(".")[0] for name in names if name.startswith("stage."))
            for stage in dict.fromkeys(stages):
                cells = (cell for build in builds for cell in stage_cells(sides.get(build, Rounds([])), stage))
                lines.append([label, stage, *cells])
                label = ""
        headings = (f"{build} count" if name == "count" else name for build in builds for name in STAGE_METRICS.values())
        return table(["Load", "Stage", *headings], lines) if lines else ""

    def notes(self) -> Iterator[str]:
        sides = [(label, *side) for label, builds in self.loads.items() for side in builds.items()]
        streams = [one.metrics for *_, side in sides for one in side.measurements if "written_mib_per_s" in one.metrics]
        for name, (title, reason) in COUNTS.items():
            if missing := sum(f"{name}_per_s" not in metrics for metrics in streams):
                yield f"- {title} are unavailable in {missing} of {len(streams)} measurements: {reason}."
        for label, build, rounds in sides:
            if rounds.values("scrape_failed"):
                yield f"- Stages of `{label}` on {build} are missing, because a node's /metrics did not respond."
            yield from failures(f"`{label}` on {build}", rounds.measurements)

    def text(self) -> str:
        by_round = ["Rounds: MiB/s or p99", "Writeback MiB"]
        speed = table(["Load", "Build", *SPEED.values(), *by_round], list(self.lines(SPEED, True)))
        costs = table(["Load", "Build", *COSTS.values()], list(self.lines(COSTS, False)))
        builds = (f"{LABELS[name]}: {build}" for name, build in self.run.builds.items())
        heading = "\n".join([self.run.command, self.run.testbed, *builds])
        blocks = [heading, speed, costs, self.stages(), *legend(speed), "\n".join(dict.fromkeys(self.notes()))]
        return "\n\n".join(filter(None, blocks))
