"""The figures that claims rest on: the ratio in each round, and a load's share of the disk's limit."""

from .machine import DISK_WRITE_PATHS
from .results import DISK_LIMIT, Cell, Rounds, divide, find_latest
from .rows import Kind, Row, is_rate
from .tables import MISSING, number, table

EXPLANATION = "Ottla's value divided by Kafka's in each round, with the worst round in bold:"
HEADINGS = ("Throughput", "p50", "p99", "CPU", "Memory")


def claims(row: Row) -> tuple[str | None, ...]:
    """The row's metric under each of the HEADINGS."""
    throughput = row.speed_metric if is_rate(row.speed_metric) else None
    latencies = ("p50_ms", "p99_ms") if row.kind in (Kind.LATENCY, Kind.REQUESTS) else (None, None)
    return throughput, *latencies, row.cpu_metric, "broker_rss_mib"


def by_round(cell: Cell, metric: str) -> list[float | None]:
    """A round that either system lacks has no ratio."""
    kafka, ottla = ({one.round: one.metrics.get(metric) for one in side.measurements} for _, side in cell.sides())
    return [divide(ottla.get(index), kafka.get(index)) for index in sorted(kafka | ottla)]


def with_worst_in_bold(ratios: list[float | None], metric: str) -> str:
    """Without all rounds, the worst is unknown."""
    texts, known = [number(ratio) for ratio in ratios], [ratio for ratio in ratios if ratio is not None]
    if len(known) == len(ratios):
        worst = known.index(min(known) if is_rate(metric) else max(known))
        texts[worst] = f"**{texts[worst]}**"
    return ", ".join(texts)


def round_table(cells: list[tuple[Row, Cell]]) -> list[str]:
    lines = []
    for row, cell in cells:
        if cell.kafka.measurements and cell.ottla.measurements:
            metrics = claims(row)
            lines.append([row.title, *(with_worst_in_bold(by_round(cell, one), one) if one else "" for one in metrics)])
    return [EXPLANATION, table(["Load", *HEADINGS], lines)] if lines else []


def disk_limit(row: Row, cell: Cell) -> float | None:
    """The row's MiB/s at which the disk would be saturated. Older results have only the limits of the `machine` row."""
    if not row.has_disk_limit:
        return None
    limit = Rounds(find_latest([cell.run], row.name)).part(DISK_LIMIT).median("mib_per_s")
    if row.from_disk:
        return limit
    machine = Rounds(find_latest([cell.run], "machine"))
    limit = limit or max(machine.part(path).median("mib_per_s") or 0 for path in DISK_WRITE_PATHS)
    return limit / cell.run.nodes if limit else None


def disk_share(row: Row, cell: Cell) -> str:
    """Each system's throughput relative to `disk_limit`."""
    if not (limit := disk_limit(row, cell)):
        return MISSING
    rates = (side.median("mib_per_s" if row.from_disk else "written_mib_per_s") for _, side in cell.sides())
    return " / ".join(MISSING if rate is None else f"{rate / limit:.0%}" for rate in rates)
