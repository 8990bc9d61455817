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
    # Each client waits for one request or transaction before it starts the next.
    REQUESTS = auto()
    # A command, or a client of the HTTP API, writes or reads a fixed number of records.
    COMMAND = auto()
    # The nodes copy a backlog to new replicas, compact it, or recover it after a crash.
    ADD_REPLICAS = auto()
    COMPACTION = auto()
    RECOVERY = auto()
    FAILOVER = auto()
    START_UP = auto()
    SCALE = auto()
    MACHINE = auto()
    QUIC = auto()


# Their clients run until they are stopped.
STREAM_KINDS = {Kind.THROUGHPUT, Kind.LATENCY, Kind.REQUESTS}
MAINTENANCE_KINDS = {Kind.ADD_REPLICAS, Kind.COMPACTION, Kind.RECOVERY}
LOAD_KINDS = STREAM_KINDS | MAINTENANCE_KINDS | {Kind.BACKLOG, Kind.QUEUE, Kind.COMMAND}
# The metrics of a load's speed and of its CPU time, if they are not those of bytes.
SPEED_METRICS = {Kind.LATENCY: "p50_ms", Kind.REQUESTS: "operations_per_s", Kind.RECOVERY: "ready_s"}
CPU_METRICS = {Kind.LATENCY: "broker_cores", Kind.REQUESTS: "broker_cpu_us_per_operation", Kind.RECOVERY: "ready_cpu_s"}
# What the franz-go clients of a row do. These are values of the program's -load.
PRODUCE, COMMIT, TRANSACT = "produce", "commit", "transact"
# LOADS must contain this word to select a row on volumes.
VOLUME = "volume"


def is_rate(metric: str) -> bool:
    """More of a rate is better, and less of any other metric."""
    return metric.endswith("_per_s")


@dataclass(frozen=True)
class Row:
    name: str
    title: str
    kind: Kind
    # The client is librdkafka, unless it is Java's or franz-go.
    java: bool = False
    go: bool = False
    action: str = PRODUCE
    record_bytes: int = 1024
    # The values are JSON events instead of random bytes.
    events: bool = False
    partitions: int = 6
    producers: int = 1
    consumers: int = 0
    # Spreads the records over the partitions one by one.
    keyed: bool = False
    compression: str = "none"
    # Uses acks=1 instead of acks=all.
    leader_ack: bool = False
    # Each producer sends this many records and waits for them, unless it is 0.
    sync_records: int = 0
    # Encrypts the clients' connections, whatever the flush policy.
    tls: bool = False
    # Records per second and producer, or 0 for no limit.
    rate: int = 0
    # franz-go keeps its default unless this is 0.
    linger_ms: int = 5
    # Whether the backlog is evicted from the page cache before each read.
    from_disk: bool = False
    # The backlog's size for each second of a run.
    backlog_mib: int = 150
    # The Java producer's batch.size.
    batch_bytes: int = 16 << 10
    # Replaces SECONDS_PER_RUN, unless it is 0.
    seconds: int = 0
    # What retention keeps of all replicas together, or 0 for everything.
    retained_bytes: int = 0
    # Gives each node a file system of its own, with the limits of a cloud volume.
    on_volumes: bool = False
    # The row in which kcat does the same as this command.
    baseline: str = ""
    # Runs only if LOADS contains the name.
    opt_in: bool = False
    # If set, only stored results have this row, and its name selects the successor.
    successor: str = ""

    @property
    def depends_on_flush(self) -> bool:
        """A topic's policy does not govern the coordinators' logs."""
        return (self.kind in STREAM_KINDS or self.rate > 0) and self.action == PRODUCE

    @property
    def has_disk_limit(self) -> bool:
        """Whether the disk's bandwidth bounds the row's throughput."""
        is_plain = self.compression == "none" and not self.successor
        return (self.kind is Kind.THROUGHPUT and is_plain) or (self.from_disk and not self.rate)

    @property
    def runs_in_bursts(self) -> bool:
        """Only franz-go can pause. A row about a sustained load or a limited disk must not let the disk catch up."""
        return self.go and self.kind in STREAM_KINDS and not self.seconds and not self.on_volumes

    @property
    def needs_three_nodes(self) -> bool:
        """A single node chooses the port of its HTTP API itself."""
        return self.kind in (Kind.FAILOVER, Kind.ADD_REPLICAS, Kind.RECOVERY) or self.tool == "http"

    @property
    def needs_warm_jvm(self) -> bool:
        """A node that restarts is always cold."""
        return self.kind in LOAD_KINDS and self.kind is not Kind.RECOVERY

    @property
    def tool(self) -> str:
        """Of a command's row: kcat, cli or http."""
        return self.name.partition("-")[0] if self.kind is Kind.COMMAND else ""

    @property
    def speed_metric(self) -> str:
        return SPEED_METRICS.get(self.kind, "mib_per_s")

    @property
    def cpu_metric(self) -> str:
        return CPU_METRICS.get(self.kind, "broker_cpu_s_per_gib")

    def runs_on(self, system: str) -> bool:
        """Kafka has no HTTP API."""
        return self.tool != "http" or system != "kafka"

    def is_selected_by(self, loads: str) -> bool:
        if self.opt_in:
            return self.name in loads
        return bool(re.search(loads, self.name)) and (not self.on_volumes or VOLUME in loads)


def vary(base: Row, name: str, title: str, **factors: int | str) -> Row:
    return replace(base, name=name, title=title, **factors)  # type: ignore[arg-type]


_PRODUCE = Row("produce-1KiB", "librdkafka, 1 KiB", Kind.THROUGHPUT)
_KEYED = vary(_PRODUCE, "keyed-6", "Java, keyed, 6 partitions", java=True, keyed=True)
_LATENCY = replace(_KEYED, name="latency-6", title="5,000/s, 6 partitions", kind=Kind.LATENCY, rate=5000, consumers=1)
_GO = Row("go-6", "1 KiB, 6 partitions", Kind.THROUGHPUT, go=True, keyed=True)
_GO_LATENCY = replace(_GO, name="go-e2e-6", title="5,000/s, 6 partitions", kind=Kind.LATENCY, rate=5000, consumers=1)
_QUEUE = Row("share-1-consumer", "Share group, 1 consumer", Kind.QUEUE, java=True, consumers=1, opt_in=True)
_READ_OLD = Row("read-old", "Backlog from disk", Kind.BACKLOG, consumers=1, from_disk=True)
_OTHER_RATES = [
    vary(_GO_LATENCY, f"go-load-{rate // 1000}k", f"{rate:,}/s, 6 partitions", rate=rate, opt_in=True)
    for rate in (1_000, 15_000, 30_000, 60_000)
]
_EVENTS = replace(_GO, events=True, record_bytes=300)
_CODECS = [
    vary(_EVENTS, f"{codec}-{size}", f"JSON events, {codec}, {batches}", compression=codec, **factors)
    for codec in ("gzip", "snappy", "lz4", "zstd")
    for size, batches, factors in (
        ("large", "large batches", dict[str, int]()),
        ("small", "batches of ten, 16 producers", {"producers": 16, "sync_records": 10}),
    )
]
_SYNC = replace(_GO, name="sync-1", title="1 synchronous producer", kind=Kind.REQUESTS, sync_records=1, linger_ms=0)
_COORDINATED = replace(_GO, kind=Kind.REQUESTS, record_bytes=100)
_NO_LINGER = vary(_GO_LATENCY, "no-linger-6", "5,000/s, 6 partitions, no linger", linger_ms=0)
_FAN_OUT = Row("fan-out", "10 consumers of one backlog", Kind.BACKLOG, go=True, consumers=10, backlog_mib=50)
_READERS = (
    _FAN_OUT,
    vary(_FAN_OUT, "replay", "4 consumers of one-record batches", consumers=4, sync_records=1, backlog_mib=20),
    vary(_NO_LINGER, "fan-out-live", "2,000/s to 20 consumers", rate=2000, consumers=20),
)
_KCAT = replace(_EVENTS, name="kcat-produce", title="kcat -P", kind=Kind.COMMAND, backlog_mib=50)
_WRITER, _READER = replace(_KCAT, baseline=_KCAT.name), replace(_KCAT, baseline="kcat-consume", consumers=1)
_COMMANDS = (
    _KCAT,
    vary(_WRITER, "cli-produce", "ottla produce"),
    vary(_WRITER, "cli-import", "ottla produce --records"),
    vary(_WRITER, "http-produce", "HTTP, version 2, 4 clients", producers=4),
    vary(_WRITER, "http-batch", "HTTP, records:batch, 4 clients", producers=4),
    vary(_WRITER, "http-stream", "HTTP, one stream"),
    vary(_READER, "kcat-consume", "kcat -C", baseline=""),
    vary(_READER, "cli-consume", "ottla consume"),
    vary(_READER, "cli-export", "ottla consume --records"),
    vary(_READER, "http-range", "HTTP, ranges of each partition", consumers=_READER.partitions),
    vary(_READER, "http-events", "HTTP, one tail"),
    vary(_READER, "http-consumer", "HTTP, one consumer instance"),
)
_ON_VOLUMES = [
    vary(base, name, f"{title}, cloud volumes", partitions=partitions, on_volumes=True)
    for base, name, title, partitions in (
        (_GO, "volume-6", "1 KiB, 6 partitions", 6),
        (_GO, "volume-100", "1 KiB, 100 partitions", 100),
        (_NO_LINGER, "volume-e2e-100", "5,000/s, 100 partitions, no linger", 100),
        (_GO, "volume-1000", "1 KiB, 1,000 partitions", 1000),
    )
]
# In these, all nodes shared a limit on the operations of one disk. Delete them once no published result has them.
_RETIRED = {"partitions": 100, "opt_in": True}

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
    vary(_GO, "go-iops-100", "1 KiB, 100 partitions, 3,000 IOPS", successor="volume-100", **_RETIRED),
    vary(_GO_LATENCY, "go-iops-e2e-100", "5,000/s, 100 partitions, 3,000 IOPS", successor="volume-e2e-100", **_RETIRED),
    *_CODECS,
    vary(_GO, "acks-1", "1 KiB, acks=1", leader_ack=True),
    vary(_GO, "large-records", "Records of 500 KB", record_bytes=500_000),
    _SYNC,
    vary(_SYNC, "sync-64", "64 synchronous producers", producers=64),
    vary(_COORDINATED, "offset-commits", "Offset commits of 32 groups", action=COMMIT, producers=32),
    vary(_COORDINATED, "transactions", "Transactions of 8 producers", action=TRANSACT, producers=8, sync_records=5),
    _NO_LINGER,
    vary(_NO_LINGER, "no-linger-100", "5,000/s, 100 partitions, no linger", partitions=100),
    vary(_NO_LINGER, "clients-500", "500 producers of 4/s, until the ack", producers=500, rate=4, consumers=0),
    *_READERS,
    *(vary(row, f"{row.name}-tls", f"{row.title}, TLS", tls=True) for row in _READERS),
    *_COMMANDS,
    Row("add-replicas", "From one replica to three", Kind.ADD_REPLICAS, go=True),
    replace(_EVENTS, name="compaction", title="Compaction to a tenth", kind=Kind.COMPACTION, backlog_mib=50),
    vary(_NO_LINGER, "no-linger-1000", "5,000/s, 1,000 partitions, no linger", partitions=1000),
    vary(_GO_LATENCY, "go-e2e-1000", "5,000/s, 1,000 partitions", partitions=1000),
    vary(_GO, "go-1000", "1 KiB, 1,000 partitions", partitions=1000),
    vary(_LATENCY, "latency-1000", "5,000/s, 1,000 partitions", partitions=1000),
    vary(_KEYED, "keyed-1000", "Java, keyed, 1,000 partitions", partitions=1000),
    vary(_PRODUCE, "spread-1000", "librdkafka, 1,000 partitions", partitions=1000, keyed=True, opt_in=True),
    vary(_KEYED, "keyed-10000", "Java, keyed, 10,000 partitions", partitions=10_000),
    Row("crash-restart", "Restart after a crash", Kind.RECOVERY, go=True),
    *_ON_VOLUMES,
    vary(_GO, "go-60s", "1 KiB, 6 partitions, for 60 s", seconds=60, retained_bytes=8 << 30, opt_in=True),
    Row("start-up", "Start-up", Kind.START_UP),
    Row("failover", "Failover", Kind.FAILOVER, partitions=100),
    Row("scale", "Up to 50,000 partitions", Kind.SCALE, opt_in=True),
)
BY_NAME = {row.name: row for row in ROWS}

# The rows of docs/benchmarks/results.md, in its order.
PAGE_ROWS = (
    *("go-6", "go-100B", "go-100", "go-16-producers", "go-1000", "go-iops-100", "volume-100", "keyed-6"),
    *("read-page-cache", "read-old", "go-unbatched", "go-e2e-6", "go-e2e-100", "go-iops-e2e-100", "volume-e2e-100"),
    *("start-up", "failover", "machine"),
)
# The points of the page's plot, by rate.
CURVE_ROWS = tuple(row.name for row in sorted((_GO_LATENCY, *_OTHER_RATES), key=lambda row: row.rate))
PAGE_EQUAL_ROWS = ("go-6", "go-100B", "go-100", "go-16-producers", "go-1000", "go-unbatched", "go-e2e-6")
PAGE_UNFLUSHED_ROWS = ("go-e2e-6", "go-e2e-100")


def select(loads: str, columns: list[str]) -> dict[str, list[str]]:
    """Returns the columns to measure for each row that the regular expression `loads` selects, in row order."""
    named = {row.successor or row.name for row in ROWS if row.is_selected_by(loads)}
    chosen = [one.name for one in COLUMNS if one.name in columns]
    selection = {
        row.name: list(chosen) if row.depends_on_flush and not row.tls else [DEFAULTS.name]
        for row in ROWS
        if row.name in named
    }
    return {name: selected for name, selected in selection.items() if selected}


def with_baselines(selection: dict[str, list[str]]) -> dict[str, list[str]]:
    """Adds the rows of kcat with which the selected commands are compared."""
    wanted = {BY_NAME[name].baseline: [DEFAULTS.name] for name in selection} | selection
    return {row.name: wanted[row.name] for row in ROWS if row.name in wanted}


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
        part = {
            name: [one for one in names if (one == EQUAL.name or BY_NAME[name].tls) == has_tls]
            for name, names in selection.items()
        }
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
