"""The rows in which a command, or a client of the HTTP API, writes or reads a fixed number of JSON events."""

from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from . import checks
from .clients import ProcessClient, parse_command
from .results import BenchmarkError, Metrics
from .rows import Row
from .usage import GIB, MIB, Meter

if TYPE_CHECKING:
    from .loads import Load

# Debian's librdkafka pauses for a second whenever its queue is full, and has no setting for that pause.
KCAT_QUEUE = ["-X", "queued.min.messages=10000000", "-X", "queued.max.messages.kbytes=2097151"]
# These rows' files have the format of --records.
IMPORT, EXPORT = "cli-import", "cli-export"
# An export has a line that marks its start, and one that marks its end.
EXPORT_MARKERS = 2


def command_line(row: Row, ottla: str, bootstrap: str, topic: str, records: int, source: Path | None) -> list[str]:
    """Writes the lines of `source`, or without one prints the topic's records."""
    if row.tool == "kcat":
        kcat = ["kcat", "-q", "-b", bootstrap, "-t", topic]
        # Like Ottla's, this producer is idempotent. With -e, the consumer would wait for an empty fetch.
        write = ["-P", "-X", "enable.idempotence=true", "-l", str(source)]
        return kcat + (write if source else ["-C", "-o", "beginning", "-c", str(records), *KCAT_QUEUE])
    words = ["produce", topic, "--file", str(source)] if source else ["consume", topic, "--from-beginning", "--until-end"]
    return [ottla, "--bootstrap-server", bootstrap, *words, *["--records"] * (row.name in (IMPORT, EXPORT))]


def check_output(row: Row, output: Path, records: int) -> None:
    with output.open("rb") as file:
        lines = sum(block.count(b"\n") for block in iter(partial(file.read, MIB), b""))
    checks.expect("lines of output", lines, records + EXPORT_MARKERS * (row.name == EXPORT))
    if row.name != EXPORT:
        checks.expect("bytes of output", output.stat().st_size, records * (row.record_bytes + 1))


def run_command(load: Load, command: list[str], output: Path, meter: Meter) -> float:
    """Returns the time from the process's start to its exit."""
    redirected = ["sh", "-c", 'exec "$@" >"$0"', str(output), *command]
    with ProcessClient(load.row.title, parse_command, redirected) as client:
        load.run_to_end(client, 0, [], meter)
        if status := client.program.process.wait():
            raise BenchmarkError(f"{client.name} exited with status {status}: {client.progress.last_message}")
    return client.program.ended - client.program.started


def run_http(load: Load, records: int, meter: Meter) -> float:
    row, cluster = load.row, load.cluster
    options = [*load.tools.franz_values(row), f"-url={cluster.records_url}", f"-records={records}"]
    with load.tools.franz(row.name, cluster.bootstrap, load.topic, row.consumers or row.producers, *options) as client:
        load.run_to_end(client, records, [], meter)
    checks.expect("records over HTTP", client.progress.records, records)
    return client.reported_seconds()


def move_records(load: Load, stack: ExitStack) -> Metrics:
    row, cluster, output = load.row, load.cluster, load.tools.work / "command-output"
    records = load.write_backlog() if row.consumers else load.backlog_records()
    # The first row that uses the events writes their file, which must not be measured.
    load.tools.payloads.events(row.record_bytes)
    if row.tool == "http":
        metrics = load.time_job(records, partial(run_http, load, records))
    else:
        source = None if row.consumers else load.tools.payloads.command_input(row.record_bytes, records, row.name == IMPORT)
        for path in filter(None, (source, output)):
            stack.callback(path.unlink, missing_ok=True)
        command = command_line(row, cluster.binary, cluster.bootstrap, load.topic, records, source)
        metrics = load.time_job(records, partial(run_command, load, command, output))
        if row.consumers:
            check_output(row, output, records)
    checks.stored(cluster, row, load.topic, records)
    client_cost = metrics["client_cores"] * metrics["seconds"] * GIB / (records * row.record_bytes)
    return metrics | {
        "client_cpu_s_per_gib": client_cost,
        "total_cpu_s_per_gib": client_cost + metrics["broker_cpu_s_per_gib"],
    }
