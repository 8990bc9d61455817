"""The rows and columns of the comparison, and their selection by name."""

import re
from dataclasses import dataclass, replace
from enum import Enum, auto

SYSTEMS = ("kafka", "ottla")
# The Ottla build that `--against` names. It takes Kafka's place as the other system.
BASE = "base"
FLUSH, NO_FLUSH = "flush", "no-flush"
# Also encrypts the connections of clients and between nodes, so it needs clusters of its own.
FLUSH_TLS = "flush-tls"
DEFAULT_POLICY = {"kafka": NO_FLUSH, "ottla": FLUSH}


def software(system: str) -> str:
    return "ottla" if system == BASE else system


@dataclass(frozen=True)
class Column:
    name: str
    title: str
    # The flush policy of each system. Columns with the same policy for a system share its measurement.
    policy: dict[str, str]


DEFAULTS = Column("defaults", "Both on their defaults", DEFAULT_POLICY)
UNFLUSHED = Column("no-flush", "Both without flush", dict.fromkeys(SYSTEMS, NO_FLUSH))
FLUSHED = Column("flush", "Both with flush", dict.fromkeys(SYSTEMS, FLUSH))
EQUAL = Column("equal", "Both with flush and TLS", dict.fromkeys(SYSTEMS, FLUSH_TLS))
COLUMNS = (DEFAULTS, UNFLUSHED, FLUSHED, EQUAL)


class Kind(Enum):
    # Producers write as fast as they can. Consumers, if any, read the tail.
    THROUGHPUT = auto()
    # A consumer reads a backlog. If the row has a rate, a producer writes meanwhile.
    BACKLOG = auto()
    # A producer writes at a fixed rate. The latency is end to end if there is a consumer.
    LATENCY = auto()
    # A share group works through a backlog.
    QUEUE = auto()
    FAILOVER = auto()
    START_UP = auto()
    SCALE = auto()
    MACHINE = auto()
    QUIC = auto()


LOAD_KINDS = {Kind.THROUGHPUT, Kind.BACKLOG, Kind.LATENCY, Kind.QUEUE}


@dataclass(frozen=True)
class Row:
    name: str
    title: str
    kind: Kind
    # The client is librdkafka, unless it is Java's or franz-go.
    java: bool = False
    go: bool = False
    record_bytes: int = 1024
    partitions: int = 6
    producers: int = 1
    consumers: int = 0
    # Spreads the records over the partitions one by one.
    keyed: bool = False
    compression: str = "none"
    # Records per second, or 0 for no limit.
    rate: int = 0
    # franz-go keeps its default unless this is 0.
    linger_ms: int = 5
    # Whether the backlog is evicted from the page cache before each read.
    from_disk: bool = False
    # The Java producer's batch.size.
    batch_bytes: int = 16 << 10
    # Replaces SECONDS_PER_RUN, unless it is 0.
    seconds: int = 0
    # What retention keeps of all replicas together, or 0 for everything.
    retained_bytes: int = 0
    # The operations per second that the disk allows all nodes together, or 0 for no limit.
    disk_operations: int = 0
    # Runs only if LOADS contains the name.
    opt_in: bool = False

    @property
    def depends_on_flush(self) -> bool:
        return self.kind in (Kind.THROUGHPUT, Kind.LATENCY) or self.rate > 0

    @property
    def has_disk_limit(self) -> bool:
        """Whether the disk's bandwidth bounds the row's throughput."""
        is_plain = self.compression == "none" and not self.disk_operations
        return (self.kind is Kind.THROUGHPUT and is_plain) or (self.from_disk and not self.rate)

    @property
    def runs_in_bursts(self) -> bool:
        """Only franz-go can pause. A row about a sustained load or a limited disk must not let the disk catch up."""
        return self.go and not self.seconds and not self.disk_operations


def vary(base: Row, name: str, title: str, **factors: int | str) -> Row:
    return replace(base, name=name, title=title, **factors)  # type: ignore[arg-type]


_PRODUCE = Row("produce-1KiB", "librdkafka, 1 KiB", Kind.THROUGHPUT)
_KEYED = vary(_PRODUCE, "keyed-6", "Java, keyed, 6 partitions", java=True, keyed=True)
_LATENCY = replace(_KEYED, name="latency-6", title="5,000/s, 6 partitions", kind=Kind.LATENCY, rate=5000, consumers=1)
_GO = Row("go-6", "1 KiB, 6 partitions", Kind.THROUGHPUT, go=True, keyed=True)
_GO_LATENCY = replace(_GO, name="go-e2e-6", title="5,000/s, 6 partitions", kind=Kind.LATENCY, rate=5000, consumers=1)
_QUEUE = Row("share-1-consumer", "Share group, 1 consumer", Kind.QUEUE, java=True, consumers=1, opt_in=True)
_READ_OLD = Row("read-old", "Backlog from disk", Kind.BACKLOG, consumers=1, from_disk=True)
_LIMITED = {"partitions": 100, "disk_operations": 3000, "opt_in": True}
_OTHER_RATES = [
    vary(_GO_LATENCY, f"go-load-{rate // 1000}k", f"{rate:,}/s, 6 partitions", rate=rate, opt_in=True)
    for rate in (1_000, 15_000, 30_000, 60_000)
]

# In the order in which they run. Rows that end with a new cluster come last, so that Kafka warms up once.
ROWS = (
    Row("machine", "Disk, page cache and loopback TCP", Kind.MACHINE),
    Row("quic", "QUIC at each datagram size", Kind.QUIC),
    _PRODUCE,
    vary(_PRODUCE, "produce-100B", "librdkafka, 100 B", record_bytes=100),
    vary(_PRODUCE, "produce-16-producers", "librdkafka, 16 producers", producers=16),
    vary(_PRODUCE, "tail-1-consumer", "Tail reads, 1 consumer", consumers=1),
    vary(_PRODUCE, "tail-10-consumers", "Tail reads, 10 consumers", consumers=10),
    Row("read-page-cache", "Backlog from the page cache", Kind.BACKLOG, consumers=1),
    _READ_OLD,
    vary(_READ_OLD, "read-disk", "Backlog from disk during writes", java=True, rate=10_000),
    _QUEUE,
    vary(_QUEUE, "share-32-consumers", "Share group, 32 consumers", consumers=32),
    vary(_PRODUCE, "produce-java", "Java, no keys", java=True),
    _KEYED,
    vary(_KEYED, "keyed-lz4", "Java, keyed, lz4", compression="lz4"),
    vary(_KEYED, "keyed-large-batches", "Java, keyed, 256 KiB batches", batch_bytes=256 << 10),
    vary(_KEYED, "keyed-100", "Java, keyed, 100 partitions", partitions=100),
    Row("latency-ack", "200/s, no linger, librdkafka, until the ack", Kind.LATENCY, rate=200, linger_ms=0),
    vary(_LATENCY, "latency-200/s", "200/s, no linger", rate=200, linger_ms=0),
    _LATENCY,
    vary(_LATENCY, "latency-20000/s", "20,000/s, 6 partitions", rate=20_000),
    vary(_LATENCY, "latency-100", "5,000/s, 100 partitions", partitions=100),
    _GO,
    vary(_GO, "go-100B", "100 B, 6 partitions", record_bytes=100),
    vary(_GO, "go-100", "1 KiB, 100 partitions", partitions=100),
    vary(_GO, "go-16-producers", "1 KiB, 100 partitions, 16 producers", partitions=100, producers=16),
    vary(_GO_LATENCY, "go-unbatched", "500/s, unbatched", rate=500, linger_ms=0),
    _GO_LATENCY,
    *_OTHER_RATES,
    vary(_GO_LATENCY, "go-e2e-100", "5,000/s, 100 partitions", partitions=100),
    vary(_GO, "go-iops-100", "1 KiB, 100 partitions, 3,000 IOPS", **_LIMITED),
    vary(_GO_LATENCY, "go-iops-e2e-100", "5,000/s, 100 partitions, 3,000 IOPS", **_LIMITED),
    vary(_GO_LATENCY, "go-e2e-1000", "5,000/s, 1,000 partitions", partitions=1000),
    vary(_GO, "go-1000", "1 KiB, 1,000 partitions", partitions=1000),
    vary(_LATENCY, "latency-1000", "5,000/s, 1,000 partitions", partitions=1000),
    vary(_KEYED, "keyed-1000", "Java, keyed, 1,000 partitions", partitions=1000),
    vary(_PRODUCE, "spread-1000", "librdkafka, 1,000 partitions", partitions=1000, keyed=True, opt_in=True),
    vary(_KEYED, "keyed-10000", "Java, keyed, 10,000 partitions", partitions=10_000),
    vary(_GO, "go-60s", "1 KiB, 6 partitions, for 60 s", seconds=60, retained_bytes=8 << 30, opt_in=True),
    Row("start-up", "Start-up", Kind.START_UP),
    Row("failover", "Failover", Kind.FAILOVER, partitions=100),
    Row("scale", "Up to 50,000 partitions", Kind.SCALE, opt_in=True),
)
BY_NAME = {row.name: row for row in ROWS}

# The rows of docs/benchmarks/results.md, in its order.
PAGE_ROWS = (
    *("go-6", "go-100B", "go-100", "go-16-producers", "go-1000", "go-iops-100", "keyed-6", "read-page-cache"),
    *("read-old", "go-unbatched", "go-e2e-6", "go-e2e-100", "go-iops-e2e-100", "start-up", "failover", "machine"),
)
# The points of the page's plot, by rate.
CURVE_ROWS = tuple(row.name for row in sorted((_GO_LATENCY, *_OTHER_RATES), key=lambda row: row.rate))
PAGE_EQUAL_ROWS = ("go-6", "go-100B", "go-100", "go-16-producers", "go-1000", "go-unbatched", "go-e2e-6")
PAGE_UNFLUSHED_ROWS = ("go-e2e-6", "go-e2e-100")


def select(loads: str, columns: list[str]) -> dict[str, list[str]]:
    """Returns the columns to measure for each row that the regular expression `loads` selects, in row order."""
    selection = {}
    for row in ROWS:
        is_named = row.name in loads if row.opt_in else re.search(loads, row.name)
        selected = [one.name for one in COLUMNS if one.name in columns] if row.depends_on_flush else [DEFAULTS.name]
        if is_named and selected:
            selection[row.name] = selected
    return selection


def page_cells(selection: dict[str, list[str]]) -> dict[str, list[str]]:
    """The part of a selection that docs/benchmarks/results.md shows."""
    shown = {(name, DEFAULTS.name) for name in PAGE_ROWS + CURVE_ROWS}
    shown |= {(name, UNFLUSHED.name) for name in PAGE_UNFLUSHED_ROWS}
    shown |= {(name, EQUAL.name) for name in PAGE_EQUAL_ROWS}
    kept = {name: [one for one in columns if (name, one) in shown] for name, columns in selection.items()}
    return {name: columns for name, columns in kept.items() if columns}


def passes(selection: dict[str, list[str]]) -> list[tuple[bool, dict[str, list[str]]]]:
    """Divides a selection by whether its clusters use TLS, so that Kafka warms up only once for each kind."""
    found = []
    for has_tls in (False, True):
        part = {name: [one for one in names if (one == EQUAL.name) == has_tls] for name, names in selection.items()}
        if part := {name: columns for name, columns in part.items() if columns}:
            found.append((has_tls, part))
    return found


@dataclass(frozen=True)
class Step:
    system: str
    policy: str
    round: int


def schedule(systems: list[str], columns: list[str], rounds: int, by_system: bool) -> list[Step]:
    """Orders the measurements of one row.

    The systems alternate, and every other round runs in reverse, which cancels a steady drift in the
    machine's speed. With `by_system`, one system finishes all its rounds before the other starts.
    """
    policies = {
        system: list(dict.fromkeys(column.policy[software(system)] for column in COLUMNS if column.name in columns))
        for system in systems
    }
    indexes = range(len(COLUMNS))
    order = [(system, policy) for index in indexes for system in systems for policy in policies[system][index:][:1]]
    steps = [Step(*cell, number + 1) for number in range(rounds) for cell in order[:: -1 if number % 2 else 1]]
    return sorted(steps, key=lambda step: systems.index(step.system)) if by_system else steps
