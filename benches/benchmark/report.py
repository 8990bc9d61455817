"""Renders all results of a comparison with Kafka as Markdown tables."""

from collections.abc import Iterator
from dataclasses import dataclass, field

from .ratios import disk_limit, disk_share, round_table
from .results import BenchmarkError, Cell, Rounds, Run, divide, find_cell, find_latest
from .rows import COLUMNS, DEFAULTS, ROWS, Column, Kind, Row
from .summary import Summary
from .tables import MISSING, failures, figure, legend, number, table

THROUGHPUT = {"mib_per_s": "MiB/s", "broker_cpu_s_per_gib": "CPU s/GiB", "broker_rss_mib": "memory MiB"}
LATENCY = {"p50_ms": "p50 ms", "p99_ms": "p99 ms", "broker_cores": "cores"}
QUEUE = {"records_per_s": "records/s", "broker_cpu_us_per_record": "CPU µs/record", "broker_rss_mib": "memory MiB"}
REQUESTS = {
    "operations_per_s": "per second",
    "p50_ms": "p50 ms",
    "p99_ms": "p99 ms",
    "broker_cpu_us_per_operation": "CPU µs each",
}
RECOVERY = {"ready_s": "s until ready", "ready_read_mib": "MiB read", "ready_cpu_s": "CPU s"}
COMMANDS_HEADER = ["Command", "MiB/s on Kafka", "On Ottla", "Nodes' CPU s/GiB", "Client's", "Rate to kcat", "CPU to kcat"]
COMMANDS_EXPLANATION = (
    "Each pair is on Kafka and on Ottla. The ratios to kcat are on Ottla, and that of CPU covers the nodes and the client."
)
DISK = {
    "disk_writes_per_s": "disk writes/s",
    "disk_flushes_per_s": "flushes/s",
    "disk_bytes_per_replica_byte": "disk bytes per replica byte",
}
LIFECYCLE = (
    ("start-up", "start_s", "Start of an empty cluster until the first acknowledged write, s"),
    ("start-up", "start_cpu_s", "CPU for that start, s"),
    ("start-up", "broker_rss_mib", "Memory after that start, MiB"),
    ("failover", "new_leaders_s", "Kill of a broker until all its partitions have new leaders, s"),
    ("failover", "next_write_s", "That kill until the next acknowledged write to one of them, s"),
    ("failover", "rejoin_s", "The broker's restart until it is in every ISR, s"),
)
SCALE = {
    "create_s": "Creation s",
    "create_cpu_s": "Creation CPU s",
    "idle_percent": "Idle CPU per node, % of a core",
    "broker_rss_mib": "Memory MiB",
    "new_leaders_s": "New leaders after a kill, s",
    "new_leaders_controller_s": "After a kill of the controller, s",
}
# A metric at many partitions, relative to the same load at few.
GROWTH = (
    ("mib_per_s", "keyed-1000", "keyed-6", "Throughput at 1,000 partitions, relative to 6"),
    ("p50_ms", "latency-1000", "latency-6", "End-to-end p50 at 1,000 partitions, relative to 6"),
)


def spread(cell: Cell, metric: str) -> str:
    """Half the range of the rounds relative to their median, for the system that varied more."""
    shares = [
        (max(values) - min(values)) / 2 / median
        for _, rounds in cell.sides()
        if len(values := rounds.values(metric)) > 1 and (median := rounds.median(metric))
    ]
    return f"±{max(shares):.0%}" if shares else MISSING


@dataclass
class Report:
    """The sections that a run prints, by name."""

    runs: list[Run]
    # Also lists all loads, from the one in which Ottla does worst.
    worst_first: bool = False
    sections: dict[str, list[str]] = field(default_factory=dict)

    def __post_init__(self) -> None:
        if len({run.nodes for run in self.runs}) > 1:
            raise BenchmarkError("cannot merge runs with different numbers of nodes; render them separately")
        self.sections["runs"] = ["\n".join(f"- {run.description}" for run in self.runs)]
        for column in COLUMNS:
            self.sections[column.name] = list(self.column(column))
        self.sections["franz-go"] = list(self.franz_go())
        self.sections["queues"] = list(self.compared(self.cells(DEFAULTS, Kind.QUEUE), QUEUE))
        self.sections["commands"] = list(self.commands())
        self.sections["maintenance"] = list(self.maintenance())
        self.sections["lifecycle"] = list(self.lifecycle())
        self.sections["scale"] = list(self.scale())
        self.sections["machine"] = list(self.machine())
        summaries = (Summary.of(self.runs, column) for column in COLUMNS)
        self.sections["summary"] = [block for summary in summaries for block in summary.blocks(self.worst_first)]

    def cells(self, column: Column, *kinds: Kind, go: bool = False) -> list[tuple[Row, Cell]]:
        found = ((row, find_cell(self.runs, row.name, column)) for row in ROWS if row.kind in kinds and row.go == go)
        return [(row, cell) for row, cell in found if cell]

    @staticmethod
    def comparison(cells: list[tuple[Row, Cell]], metrics: dict[str, str], with_clients: bool) -> str:
        first = next(iter(metrics))
        header = ["Load", *(name for unit in metrics.values() for name in (f"Kafka {unit}", "Ottla", "Ratio"))]
        header += ["Spread", "Client cores", "Disk limit", "Share of disk"] if with_clients else ["Spread"]
        lines = []
        for row, cell in cells:
            line = [row.title + (", until the ack" if row.kind is Kind.BACKLOG and first == "p50_ms" else "")]
            for metric in metrics:
                line += [figure(side, metric, metric == first) for _, side in cell.sides()]
                line.append(number(cell.ratio(metric)))
            line.append(spread(cell, first))
            if with_clients:
                line.append(" / ".join(figure(side, "client_cores") for _, side in cell.sides()))
                line += [number(disk_limit(row, cell)), disk_share(row, cell)]
            lines.append(line)
        return table(header, lines)

    def column(self, column: Column) -> Iterator[str]:
        throughput = self.cells(column, Kind.THROUGHPUT, Kind.BACKLOG)
        latency = self.cells(column, Kind.LATENCY)
        writes_during_reads = [(row, cell) for row, cell in throughput if row.rate]
        blocks = []
        if throughput:
            blocks.append(self.comparison(throughput, THROUGHPUT, with_clients=True))
        if latency or writes_during_reads:
            blocks.append(self.comparison(latency + writes_during_reads, LATENCY, with_clients=False))
        yield from blocks
        yield from legend("".join(blocks))
        if column is DEFAULTS:
            yield from round_table(throughput + latency)
        yield from self.growth(column)
        yield from self.failures(throughput + latency)

    def franz_go(self) -> Iterator[str]:
        for column in COLUMNS:
            throughput = self.cells(column, Kind.THROUGHPUT, Kind.BACKLOG, go=True)
            requests, latency = (self.cells(column, kind, go=True) for kind in (Kind.REQUESTS, Kind.LATENCY))
            cells = throughput + requests + latency
            blocks = [self.comparison(throughput, THROUGHPUT, with_clients=True)] if throughput else []
            blocks += [self.comparison(requests, REQUESTS, with_clients=False)] if requests else []
            blocks += [self.comparison(latency, LATENCY, with_clients=False)] if latency else []
            if blocks:
                yield from (f"**{column.title}**", *blocks, *legend("".join(blocks)))
                yield from round_table(cells)
                if writing := [(row, cell) for row, cell in cells if row.kind is not Kind.BACKLOG]:
                    yield self.disk_use(writing)
            yield from self.failures(cells)

    def compared(self, cells: list[tuple[Row, Cell]], metrics: dict[str, str]) -> Iterator[str]:
        if cells:
            block = self.comparison(cells, metrics, with_clients=False)
            yield from (block, *legend(block))
        yield from self.failures(cells)

    def maintenance(self) -> Iterator[str]:
        yield from self.compared(self.cells(DEFAULTS, Kind.ADD_REPLICAS, Kind.COMPACTION, go=True), THROUGHPUT)
        yield from self.compared(self.cells(DEFAULTS, Kind.RECOVERY, go=True), RECOVERY)

    def commands(self) -> Iterator[str]:
        cells, lines = self.cells(DEFAULTS, Kind.COMMAND, go=True), []
        for row, cell in cells:
            kcat = find_cell([cell.run], row.baseline, DEFAULTS)
            line = [row.title, *(figure(side, "mib_per_s", True) for _, side in cell.sides())]
            for metric in ("broker_cpu_s_per_gib", "client_cpu_s_per_gib"):
                line.append(" / ".join(figure(side, metric) for _, side in cell.sides()))
            for metric in ("mib_per_s", "total_cpu_s_per_gib"):
                line.append(number(divide(cell.ottla.median(metric), kcat.ottla.median(metric) if kcat else None)))
            lines.append(line)
        if lines:
            block = table(COMMANDS_HEADER, lines)
            yield from (block, COMMANDS_EXPLANATION, *legend(block))
        yield from self.failures(cells)

    @staticmethod
    def disk_use(cells: list[tuple[Row, Cell]]) -> str:
        header = ["Load", *(name for unit in DISK.values() for name in (f"Kafka {unit}", "Ottla"))]
        lines = [[row.title, *(figure(side, name) for name in DISK for _, side in cell.sides())] for row, cell in cells]
        return table(header, lines)

    def growth(self, column: Column) -> Iterator[str]:
        lines = []
        for metric, many_row, few_row, title in GROWTH:
            # Both rows come from one run, like the two sides of any other ratio.
            runs = [run for run in self.runs if all(find_cell([run], row, column) for row in (many_row, few_row))]
            many, few = find_cell(runs, many_row, column), find_cell(runs, few_row, column)
            if many and few:
                pairs = ((many.kafka, few.kafka), (many.ottla, few.ottla))
                lines.append([title, *(number(divide(top.median(metric), base.median(metric))) for top, base in pairs)])
        if lines:
            yield table(["Effect of partitions", "Kafka", "Ottla"], lines)

    @staticmethod
    def failures(cells: list[tuple[Row, Cell]]) -> Iterator[str]:
        items = [
            item
            for row, cell in cells
            for system, side in cell.sides()
            for item in failures(f"`{row.name}` on {system}", side.measurements)
        ]
        if items:
            yield "\n".join(dict.fromkeys(items))

    def lifecycle(self) -> Iterator[str]:
        cells = self.cells(DEFAULTS, Kind.START_UP, Kind.FAILOVER)
        lines = [
            [title, figure(cell.kafka, metric, True), figure(cell.ottla, metric, True), number(cell.ratio(metric))]
            for name, metric, title in LIFECYCLE
            for row, cell in cells
            if row.name == name and any(side.values(metric) or side.errors for _, side in cell.sides())
        ]
        if lines:
            yield table(["Measure", "Kafka", "Ottla", "Ratio"], lines)
        yield from self.failures(cells)

    def scale(self) -> Iterator[str]:
        cells = self.cells(DEFAULTS, Kind.SCALE)
        for _, cell in cells:
            lines = [
                [f"{system}, {size:,}", *(figure(side.part(str(size)), name, name == "create_s") for name in SCALE)]
                for system, side in cell.sides()
                for size in sorted({int(one.part) for one in side.measurements})
            ]
            yield table(["Partitions", *SCALE.values()], lines)
        yield from self.failures(cells)

    def machine(self) -> Iterator[str]:
        lines = []
        items: list[str] = []
        for row in ("machine", "quic"):
            rounds = Rounds(find_latest(self.runs, row))
            for part in dict.fromkeys(one.part for one in rounds.measurements if one.metrics):
                metrics = ("mib_per_s", "cpu_s_per_gib", "sync_ms")
                lines.append([part, *(figure(rounds.part(part), metric) for metric in metrics)])
            items += failures(f"`{row}`", rounds.measurements)
        if lines:
            yield table(["Path", "MiB/s", "CPU s/GiB", "ms per write and sync"], lines)
        if items:
            yield "\n".join(dict.fromkeys(items))

    def text(self) -> str:
        return "\n\n".join(f"== {name}\n\n" + "\n\n".join(blocks) for name, blocks in self.sections.items() if blocks)
