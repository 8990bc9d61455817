"""The stock clients: their command lines, their processes and the parsing of their output."""

import bisect
import re
import signal
import subprocess
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Self

from .payloads import Payloads
from .results import BenchmarkError
from .rows import Kind, Row
from .tls import Certificates
from .usage import MIB

REPORT_INTERVAL_MS = "100"
STOP_TIMEOUT_S = 30
JAVA_BUFFER_BYTES = 32 * MIB
# Larger records are so few that a sample of their acknowledgements would be empty.
SAMPLED_RECORD_BYTES = 16 << 10


@dataclass(frozen=True)
class Batches:
    """What franz-go's compressing producers have sent."""

    count: int
    records: int
    records_with_codec: int
    plain_bytes: int
    sent_bytes: int


@dataclass
class Progress:
    """What a client has reported so far."""

    # When each report arrived, and the total of acknowledged or consumed records at that time.
    times: list[float] = field(default_factory=list)
    totals: list[int] = field(default_factory=list)
    # The duration that the tool reports. A consumer's starts at its first record.
    elapsed_s: float = 0.0
    latency_lines: list[tuple[float, str]] = field(default_factory=list)
    # How long each of franz-go's bursts took.
    burst_seconds: list[float] = field(default_factory=list)
    batches: Batches | None = None
    error: str | None = None
    last_message: str = ""

    @property
    def records(self) -> int:
        return self.totals[-1] if self.totals else 0

    def add(self, at: float, total: int) -> None:
        self.totals.append(total)
        self.times.append(at)

    def records_at(self, at: float) -> float:
        """Interpolates between two reports."""
        after = bisect.bisect_right(self.times, at)
        if after in (0, len(self.times)):
            return self.totals[after - 1] if after else 0
        share = (at - self.times[after - 1]) / (self.times[after] - self.times[after - 1])
        return self.totals[after - 1] + share * (self.totals[after] - self.totals[after - 1])

    def latencies_us(self, start: float, end: float) -> list[int]:
        return [int(value) for at, line in self.latency_lines if start < at <= end for value in line.split()[1:]]


Parser = Callable[[Progress, float, str], None]


def parse_rdkafka(progress: Progress, at: float, line: str) -> None:
    """Parses the table of `rdkafka_performance -u`. A producer's has 11 or 15 columns, and a consumer's 8."""
    cells = line.replace("|", " ").split()
    if not line.startswith("|") or len(cells) < 8:
        progress.last_message = line
        if "FATAL" in line or "Consume error" in line:
            progress.error = line
    elif cells[0].isdigit():
        records, errors = (cells[4], cells[7]) if len(cells) >= 11 else (cells[1], cells[6])
        progress.elapsed_s = int(cells[0]) / 1000
        progress.add(at, int(records))
        if int(errors):
            progress.error = f"rdkafka_performance reported {errors} failed records"


def parse_java(progress: Progress, at: float, line: str) -> None:
    """Parses ProducerPerformance's reports."""
    if sent := re.match(r"(\d+) records sent, ", line):
        progress.add(at, progress.records + int(sent[1]))
    elif not line.startswith(("SLF4J", "\t")):
        progress.last_message = line
        if "Exception" in line:
            progress.error = progress.error or line


def parse_probe(progress: Progress, at: float, line: str) -> None:
    """Parses the output of a Java tool with LatencyProbe, whose lines replace the tool's own reports."""
    if line.startswith("latency "):
        progress.latency_lines.append((at, line))
        progress.add(at, progress.records + line.count(" "))
    elif " records sent, " not in line:
        parse_java(progress, at, line)


def parse_share(progress: Progress, at: float, line: str) -> None:
    """Parses ToolHost's reports on ShareConsumerPerformance, from the first record."""
    if not (report := re.fullmatch(r"progress (\d+)", line)):
        parse_java(progress, at, line)
    elif int(report[1]):
        progress.add(at, int(report[1]))


def parse_franz(progress: Progress, at: float, line: str) -> None:
    """Parses the output of the program in franz/, which prints anything else only when it fails."""
    if report := re.match(r"progress (\d+)", line):
        progress.latency_lines.append((at, "latency" + line[report.end() :]))
        progress.add(at, int(report[1]))
    elif burst := re.fullmatch(r"burst (\d+)", line):
        progress.elapsed_s = int(burst[1]) / 1e6
        progress.burst_seconds.append(progress.elapsed_s)
    elif re.fullmatch(r"batches( \d+){5}", line):
        progress.batches = Batches(*map(int, line.split()[1:]))
    else:
        progress.error = progress.error or line


def parse_command(progress: Progress, _: float, line: str) -> None:
    """A command reports no progress, and its exit status shows whether it failed."""
    progress.last_message = f"{progress.last_message} {line}"[-300:]


class Program:
    """A process whose output a thread passes to `on_line`."""

    def __init__(self, command: list[str], on_line: Callable[[str], None]) -> None:
        self.on_line = on_line
        self.started = self.ended = time.monotonic()
        self.process = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, errors="replace"
        )
        self.reader = threading.Thread(target=self.read, daemon=True)
        self.reader.start()

    def read(self) -> None:
        assert self.process.stdout
        with self.process.stdout as lines:
            for line in lines:
                # A killed process may leave half a line.
                if line.endswith("\n"):
                    self.on_line(line.rstrip())
        self.ended = time.monotonic()

    def send(self, line: str) -> None:
        print(line, file=self.process.stdin, flush=True)

    @property
    def finished(self) -> bool:
        """The process has closed its output. It is not reaped yet, so /proc still has its CPU time."""
        return not self.reader.is_alive()

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()
        self.reader.join()


class Client:
    """A running tool. As a context manager, it stops the tool on exit."""

    program: Program

    def __init__(self, name: str, parser: Parser) -> None:
        self.name, self.parser = name, parser
        self.progress = Progress()

    def on_line(self, line: str) -> None:
        self.parser(self.progress, time.monotonic(), line)

    @property
    def pid(self) -> int:
        return self.program.process.pid

    def check(self, may_finish: bool = False) -> None:
        if self.progress.error:
            raise BenchmarkError(f"{self.name} failed: {self.progress.error}")
        if self.program.finished and not may_finish:
            raise BenchmarkError(f"{self.name} exited early: {self.progress.last_message}")

    def reported_seconds(self) -> float:
        """Of a tool that has finished."""
        if not self.progress.elapsed_s:
            raise BenchmarkError(f"{self.name} exited without a result: {self.progress.last_message}")
        return self.progress.elapsed_s

    def interrupt(self) -> None:
        """Lets the tool write its files and exit."""
        self.program.process.send_signal(signal.SIGINT)
        with suppress(subprocess.TimeoutExpired):
            self.program.process.wait(STOP_TIMEOUT_S)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.program.kill()


class ProcessClient(Client):
    """A tool with a process of its own."""

    def __init__(self, name: str, parser: Parser, command: list[str]) -> None:
        super().__init__(name, parser)
        self.program = Program(command, self.on_line)


class JavaClient(Client):
    """A tool in a ToolHost process, which outlives it."""

    def __init__(self, name: str, parser: Parser, host: Program, arguments: list[str]) -> None:
        super().__init__(name, parser)
        self.program, self.stopped = host, threading.Event()
        host.on_line = self.on_line
        host.send("\t".join(arguments))

    def on_line(self, line: str) -> None:
        if line == "tool stopped":
            self.stopped.set()
        elif line == "tool exited":
            self.progress.error = self.progress.error or f"it exited early: {self.progress.last_message}"
        else:
            super().on_line(line)

    def __exit__(self, *_: object) -> None:
        with suppress(BrokenPipeError):
            self.program.send("stop")
        if self.program.finished or not self.stopped.wait(STOP_TIMEOUT_S):
            self.program.kill()


@dataclass
class Tools:
    """Starts clients. They use their default settings, except as commented here."""

    rdkafka_performance: str
    kafka_lib: str
    franz_load: str
    work: Path
    # Replaces franz-go's default linger.
    go_linger_ms: int | None = None
    # The JVM of each Java tool.
    hosts: dict[str, Program] = field(default_factory=dict)
    # If set, producers and consumers use TLS.
    certificates: Certificates | None = None

    @property
    def payloads(self) -> Payloads:
        return Payloads(self.work)

    @property
    def java_security(self) -> list[str]:
        return self.certificates.java_settings() if self.certificates else []

    def compile(self) -> None:
        sources = map(str, Path(__file__).parent.glob("*.java"))
        command = ["javac", "-proc:none", "-cp", f"{self.kafka_lib}/*", "-d", f"{self.work}/classes", *sources]
        if subprocess.run(command, check=False).returncode:
            raise BenchmarkError("cannot compile the Java classes of the benchmark; check OTTLA_KAFKA_LIB")

    def close(self) -> None:
        for host in self.hosts.values():
            host.kill()

    def java(self, tool: str, *arguments: str) -> list[str]:
        # This collector takes the least CPU from the brokers.
        options = ["-XX:+UseSerialGC", "-Xms1g", "-Xmx1g", "-Duser.language=en"]
        class_path = f"{self.work}/classes:{self.kafka_lib}/*"
        return ["java", *options, "-cp", class_path, f"org.apache.kafka.tools.{tool}", *arguments]

    def hosted(self, name: str, parser: Parser, tool: str, arguments: list[str]) -> Client:
        if tool not in self.hosts or self.hosts[tool].finished:
            self.hosts[tool] = Program(self.java("ToolHost"), lambda _: None)
        return JavaClient(name, parser, self.hosts[tool], [tool, *arguments])

    def rdkafka(self, name: str, bootstrap: str, topic: str, options: list[str], settings: list[str]) -> Client:
        command = ["stdbuf", "-oL", self.rdkafka_performance, "-b", bootstrap, "-t", topic, *options]
        if self.certificates:
            settings = [*settings, *map("=".join, self.certificates.rdkafka_settings().items())]
        # -T 0 disables librdkafka's statistics, whose cost grows with the number of partitions.
        command += ["-u", "-i", REPORT_INTERVAL_MS, "-T", "0", *(f"-X{setting}" for setting in settings)]
        return ProcessClient(name, parse_rdkafka, command)

    def rdkafka_producer(self, bootstrap: str, topic: str, row: Row, *options: str) -> Client:
        # The tool overrides these three; the values are librdkafka's defaults.
        settings = [f"linger.ms={row.linger_ms}", "retries=2147483647", "retry.backoff.ms=100"]
        arguments = ["-P", "-s", str(row.record_bytes), "-z", row.compression, *options]
        if row.keyed:
            # The tool has only one key, so the partitioner supplies the randomness.
            arguments += ["-k", "00000000"]
            settings.append("partitioner=random")
        if row.rate:
            arguments += ["-r", str(row.rate)]
        return self.rdkafka("the librdkafka producer", bootstrap, topic, arguments, settings)

    def rdkafka_consumer(self, bootstrap: str, topic: str, row: Row, *options: str) -> Client:
        arguments = ["-C", "-o", "beginning", *(f"-p{partition}" for partition in range(row.partitions)), *options]
        # The default pause at a full queue, one second, would dominate the result.
        return self.rdkafka("the librdkafka consumer", bootstrap, topic, arguments, ["fetch.queue.backoff.ms=1"])

    def franz(self, load: str, bootstrap: str, topic: str, clients: int, *options: str) -> Client:
        """One process for all the clients."""
        command = [self.franz_load, f"-load={load}", f"-brokers={bootstrap}", f"-topic={topic}", f"-clients={clients}"]
        command += [f"-ca={self.certificates.ca}"] if self.certificates else []
        return ProcessClient(f"the Go load `{load}`", parse_franz, [*command, *options])

    def franz_values(self, row: Row) -> list[str]:
        values = [f"-values={self.payloads.events(row.record_bytes)}"] if row.events else []
        return [f"-record-bytes={row.record_bytes}", *values]

    def franz_producers(self, bootstrap: str, topic: str, row: Row, *flags: str) -> Client:
        options = [*self.franz_values(row), f"-rate={row.rate}", f"-compression={row.compression}"]
        options += [f"-sync-records={row.sync_records}", f"-leader-ack={row.leader_ack}"]
        # A synchronous batch needs the linger to stay whole, and does not wait for its end.
        linger_ms = 0 if not row.linger_ms else None if row.sync_records else self.go_linger_ms
        options += [] if linger_ms is None else [f"-linger-ms={linger_ms}"]
        if row.record_bytes > SAMPLED_RECORD_BYTES or (row.kind is Kind.LATENCY and not row.consumers):
            options.append("-ack-sampling=1")
        return self.franz(row.action, bootstrap, topic, row.producers, *options, *flags)

    def franz_consumers(self, bootstrap: str, topic: str, row: Row, *flags: str) -> Client:
        return self.franz("consume", bootstrap, topic, row.consumers, *flags)

    def java_producer(self, bootstrap: str, topic: str, row: Row) -> Client:
        # With --record-size, the tool spends most of its time on drawing random bytes.
        payloads = self.payloads.fragments(row.record_bytes)
        arguments = ["--bootstrap-server", bootstrap, "--topic", topic, "--payload-file", str(payloads)]
        arguments += ["--num-records", str(10**11), "--throughput", str(row.rate or -1)]
        arguments += ["--reporting-interval", REPORT_INTERVAL_MS]
        if row.keyed:
            arguments += ["--key-distribution", "random", "--record-key-range", str(10**8)]
        settings = [f"linger.ms={row.linger_ms}", f"batch.size={row.batch_bytes}", f"compression.type={row.compression}"]
        if row.partitions * row.batch_bytes > JAVA_BUFFER_BYTES:
            # Without memory for one batch per partition, the producer sends the records one by one.
            settings.append(f"buffer.memory={JAVA_BUFFER_BYTES + row.partitions * row.batch_bytes}")
        if row.rate:
            settings.append("interceptor.classes=LatencyProbe")
        arguments += ["--command-property", *settings, *self.java_security]
        return self.hosted("the Java producer", parse_probe if row.rate else parse_java, "produce", arguments)

    def java_consumer(self, bootstrap: str, topic: str) -> Client:
        arguments = ["--bootstrap-server", bootstrap, "--topic", topic, "--group", f"compare-{time.monotonic_ns()}"]
        arguments += ["--from-latest", "--num-records", str(10**11), "--timeout", "600000"]
        # Unlike the producer's tool, this one takes one setting per flag.
        for setting in ("interceptor.classes=LatencyProbe", *self.java_security):
            arguments += ["--command-property", setting]
        return self.hosted("the Java consumer", parse_probe, "consume", arguments)

    def share_consumers(self, bootstrap: str, topic: str, group: str, count: int) -> Client:
        """One process, with a thread for each consumer."""
        arguments = ["--bootstrap-server", bootstrap, "--topic", topic, "--group", group, "--threads", str(count)]
        arguments += ["--num-records", str(10**11), "--timeout", "600000"]
        return self.hosted("the share consumers", parse_share, "share", arguments)

    def quorum_leader(self, bootstrap: str) -> int:
        command = self.java("MetadataQuorumCommand", "--bootstrap-server", bootstrap, "describe", "--status")
        output = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
        if leader := re.search(r"^LeaderId:\s+(\d+)", output.stdout, re.MULTILINE):
            return int(leader[1])
        raise BenchmarkError(f"cannot find the active controller: {output.stdout[-200:]}{output.stderr[-200:]}")
