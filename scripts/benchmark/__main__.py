"""The command line of scripts/compare."""

import argparse
import datetime
import os
import re
import shlex
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path

from . import machine
from .report import Report, write_page
from .results import BenchmarkError, Run, load
from .rows import BY_NAME, COLUMNS, ROWS, SYSTEMS, Kind, select

ROOT = Path(__file__).parents[2]
COLUMN_NAMES = [column.name for column in COLUMNS]
SIZES = "1000,10000,25000,50000"
WARM_UP_S = 60


def at_least(minimum: int) -> Callable[[str], int]:
    def integer(text: str) -> int:
        if not text.isdecimal() or int(text) < minimum:
            raise argparse.ArgumentTypeError(f"{text!r} is not a whole number of at least {minimum}")
        return int(text)

    return integer


def subset_of(names: Sequence[str]) -> Callable[[str], list[str]]:
    def subset(text: str) -> list[str]:
        chosen = text.replace(",", " ").split()
        if not chosen or not set(chosen) <= set(names):
            raise argparse.ArgumentTypeError(f"{text!r} is not a comma-separated list of {', '.join(names)}")
        return [name for name in names if name in chosen]

    return subset


def sizes(text: str) -> list[int]:
    return sorted(set(map(at_least(3), text.split(","))))


def parse(arguments: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="scripts/compare",
        description="Benchmarks Ottla against Apache Kafka with stock clients. See docs/benchmark-methods.md.",
        epilog="rows: " + ", ".join(row.name + " (only if named)" * row.opt_in for row in ROWS),
    )
    add = parser.add_argument
    add("seconds", metavar="SECONDS_PER_RUN", nargs="?", type=at_least(1), default=5, help="default: 5")
    add("rounds", metavar="ROUNDS", nargs="?", type=at_least(1), default=2, help="default: 2")
    add("nodes", metavar="NODES", nargs="?", type=int, choices=(1, 3), default=3, help="1 or 3; default: 3")
    add("loads", metavar="LOADS", nargs="?", default=".", help="a regular expression that selects rows by name")
    add("--columns", type=subset_of(COLUMN_NAMES), default=COLUMN_NAMES, help=f"any of {','.join(COLUMN_NAMES)}")
    add("--systems", type=subset_of(SYSTEMS), default=list(SYSTEMS), help=f"any of {','.join(SYSTEMS)}")
    add("--warm-up", metavar="SECONDS", type=at_least(0), default=WARM_UP_S, help="for the JVMs; default: %(default)s")
    add("--sizes", type=sizes, default=SIZES, help="the partition counts of the row scale; default: %(default)s")
    add("--perf", metavar="DIRECTORY", type=Path, help="profile Ottla's nodes during each load with perf record")
    add("--output", metavar="FILE", type=Path, help="for the raw results; default: a new file in OTTLA_CACHE/compare")
    add("--render", metavar="FILE", type=Path, nargs="+", help="merge and print saved results instead of measuring")
    add("--write-docs", action="store_true", help="also write the tables and plots of docs/benchmarks.md")
    # Prints what scripts/compare has to install for these arguments.
    add("--needs", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_intermixed_args(arguments)
    try:
        options.selection = select(options.loads, options.columns)
    except re.error as error:
        parser.error(f"LOADS is not a regular expression: {error}")
    if not options.selection:
        parser.error(f"{options.loads!r} selects no row in these columns; --help lists the rows")
    return options


def needs(options: argparse.Namespace) -> list[str]:
    if options.render:
        return []
    kinds = {BY_NAME[name].kind for name in options.selection}
    needed = {
        "clients": True,
        "librdkafka": bool(kinds & {Kind.THROUGHPUT, Kind.BACKLOG, Kind.LATENCY}),
        "cluster-plane": Kind.QUIC in kinds,
        "ottla": "ottla" in options.systems and bool(kinds - {Kind.MACHINE, Kind.QUIC}),
        "perf": bool(options.perf),
    }
    return [name for name, wanted in needed.items() if wanted]


def command_line(options: argparse.Namespace) -> str:
    """The command that repeats the run, without the paths of this machine."""
    words = ["scripts/compare", str(options.seconds), str(options.rounds), str(options.nodes)]
    words += [options.loads] if options.loads != "." else []
    for name, default in (("columns", COLUMN_NAMES), ("systems", list(SYSTEMS)), ("sizes", sizes(SIZES))):
        if getattr(options, name) != default:
            words += [f"--{name}", ",".join(map(str, getattr(options, name)))]
    words += ["--warm-up", str(options.warm_up)] if options.warm_up != WARM_UP_S else []
    words += ["--perf", "profiles"] if options.perf else []
    heap = os.environ.get("KAFKA_HEAP")
    return (f"KAFKA_HEAP={heap} " if heap else "") + shlex.join(words)


def versions() -> str:
    describe = ["git", "-C", str(ROOT), "describe", "--always", "--dirty", "--exclude=*"]
    commit = subprocess.run(describe, capture_output=True, text=True, check=False).stdout.strip()
    found = [f"checkout `{commit or 'unknown'}`", f"Kafka {os.environ['KAFKA_VERSION']}"]
    if tool := os.environ.get("RDKAFKA_PERFORMANCE"):
        found.append(f"librdkafka {tool.rpartition('-')[2]}")
    return ", ".join(found)


def measure(options: argparse.Namespace) -> Run:
    # Imported here, because rendering must work without the Kafka client.
    from .runner import Runner

    now = datetime.datetime.now(datetime.UTC)
    options.output = options.output or Path(os.environ["CACHE"], "compare", f"{now:%Y%m%d-%H%M%S}.json")
    date = f"{now:%Y-%m-%d}"
    run = Run(command_line(options), date, machine.describe(), versions(), options.nodes, options.selection)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with tempfile.TemporaryDirectory(prefix="compare-") as work:
        try:
            Runner(options, run, Path(work)).run_all()
        finally:
            print(f"raw results: {options.output}", file=sys.stderr)
    return run


def main() -> int:
    options = parse(sys.argv[1:])
    if options.needs:
        print("needs:", *needs(options))
        return 0
    try:
        runs = [run for path in options.render for run in load(path)] if options.render else [measure(options)]
        print(Report(runs).text())
        if options.write_docs:
            write_page(runs, ROOT / "docs" / "benchmarks.md")
    except (BenchmarkError, OSError) as error:
        print(f"error: {error}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 130
    return int(not options.render and any(one.error and not one.skipped for one in runs[0].measurements))


if __name__ == "__main__":
    sys.exit(main())
