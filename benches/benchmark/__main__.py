"""The command line of scripts/compare."""

import argparse
import datetime
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from . import machine, testbed
from .builds import BuildReport
from .intervals import MIN_ROUNDS
from .page import write_page
from .report import Report
from .results import ETHERNET, LOOPBACK, NETWORKS, BenchmarkError, Run, load
from .rows import (
    BASE,
    BY_NAME,
    COLUMNS,
    CURVE_ROWS,
    DEFAULTS,
    LOAD_KINDS,
    PAGE_ROWS,
    ROWS,
    SYSTEMS,
    VOLUME,
    Kind,
    Row,
    page_cells,
    passes,
    select,
    with_baselines,
)

ROOT = Path(__file__).parents[2]
COLUMN_NAMES = [column.name for column in COLUMNS]
SIZES = "1000,10000,25000,50000"
# SECONDS_PER_RUN and ROUNDS. An interval needs many rounds, and their number and that of the pairs are best even.
DEFAULT_LENGTH, DEFAULT_LENGTH_AGAINST = (5, 2), (4, 12)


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


def setting(text: str) -> str:
    if not re.match(r"[\w.-]+=", text):
        raise argparse.ArgumentTypeError(f"{text!r} is not of the form KEY=VALUE")
    return text


@dataclass
class Base:
    """The argument of --against."""

    binary: str | None = None
    commit: str | None = None


def resolve_commit(checkout: Path, name: str) -> str | None:
    """The hash of the commit with that name, if there is one."""
    command = ["git", "-C", str(checkout), "rev-parse", "--quiet", "--verify", "--end-of-options", f"{name}^{{commit}}"]
    with suppress(OSError, subprocess.CalledProcessError):
        found = subprocess.check_output(command, stderr=subprocess.DEVNULL, text=True).strip()
        # Git also verifies an exclusion, such as ^HEAD.
        return None if found.startswith("^") else found
    return None


def base(text: str) -> Base:
    """A path comes before a commit, and a commit before a program on PATH, where Perl installs a `HEAD`."""
    path = shutil.which(os.path.abspath(text))
    if not path and (commit := resolve_commit(ROOT, text)):
        return Base(commit=commit)
    if not (path := path or shutil.which(text)):
        raise argparse.ArgumentTypeError(f"{text!r} is not an executable, nor a commit of this repository")
    return Base(binary=os.path.abspath(path))


def row_help(row: Row) -> str:
    if row.successor:
        return f"{row.name} (selects {row.successor})"
    return row.name + " (only if named)" * row.opt_in + f" (only if LOADS has `{VOLUME}`)" * row.on_volumes


def parse(arguments: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="scripts/compare",
        description="Benchmarks Ottla against Apache Kafka with stock clients. See docs/benchmarks/methods.md.",
        epilog="rows: " + ", ".join(map(row_help, ROWS)),
    )
    add = parser.add_argument
    add("seconds", metavar="SECONDS_PER_RUN", nargs="?", type=at_least(1), help="default: 5, or 4 with --against")
    add("rounds", metavar="ROUNDS", nargs="?", type=at_least(1), help="default: 2, or 12 with --against")
    add("nodes", metavar="NODES", nargs="?", type=int, choices=(1, 3), default=3, help="1 or 3; default: 3")
    add("loads", metavar="LOADS", nargs="?", help="a regular expression that selects rows by name")
    add("--page", action="store_true", help="measure only the rows and columns that docs/benchmarks/results.md shows")
    add("--columns", type=subset_of(COLUMN_NAMES), help=f"any of {','.join(COLUMN_NAMES)}")
    add("--systems", type=subset_of(SYSTEMS), help=f"any of {','.join(SYSTEMS)}")
    add("--against", metavar="COMMIT|BINARY", type=base, help="compare the checkout or OTTLA_BIN (new) with this (base)")
    add("--pairs", metavar="N", type=at_least(1), help="bursts per build and round of --against; default: SECONDS")
    add("--alone", action="store_true", help="like --against, but measure only OTTLA_BIN")
    for flag, nodes in (("--set", "all Ottla nodes"), ("--set-new", "OTTLA_BIN only"), ("--set-base", "--against only")):
        add(flag, metavar="KEY=VALUE", type=setting, action="append", default=[], help=f"a node setting for {nodes}")
    add("--network", choices=NETWORKS, help="default: ethernet, a network namespace with an MTU of 1,500, if permitted")
    add("--xfs", action="store_true", help="put the data on XFS, on a loop device in TMPDIR; needs root")
    add("--volume-percent", metavar="N", type=at_least(1), default=100, help="scales both limits of the volumes")
    add("--second-volume", metavar="KEY", help="gives each Ottla node a second volume, and sets KEY to its directory")
    add("--backlog", metavar="MIB", type=at_least(1), help="what a row reads, moves or recovers; default: by row")
    add("--go-linger", metavar="MS", type=at_least(0), help="replaces franz-go's default linger of 10 ms")
    add("--lead-in", metavar="SECONDS", type=at_least(0), help="the load before each measurement; default: by row")
    add("--warm-up", metavar="SECONDS", type=at_least(0), help="for the JVMs; default: until Kafka's compiler is quiet")
    add("--sizes", type=sizes, default=SIZES, help="the partition counts of the row scale; default: %(default)s")
    add("--perf", metavar="DIRECTORY", type=Path, help="profile Ottla's nodes during each load with perf record")
    add("--output", metavar="FILE", type=Path, help="for the raw results; default: a new file in OTTLA_CACHE/compare")
    add("--render", metavar="FILE", type=Path, nargs="+", help="merge and print saved results instead of measuring")
    add("--worst-first", action="store_true", help="also list all loads, from the worst ratio to Kafka to the best")
    add("--write-docs", action="store_true", help="also write the tables of docs/benchmarks/results.md")
    # Prints what scripts/compare has to install for these arguments.
    add("--needs", action="store_true", help=argparse.SUPPRESS)
    # The network that this process is already in.
    add("--inside", choices=NETWORKS, help=argparse.SUPPRESS)
    options = parser.parse_intermixed_args(arguments)
    seconds, rounds = DEFAULT_LENGTH_AGAINST if options.against else DEFAULT_LENGTH
    options.seconds, options.rounds = options.seconds or seconds, options.rounds or rounds
    options.compares_builds = bool(options.against or options.alone)
    if options.compares_builds:
        if options.systems or options.write_docs or (options.against and options.alone):
            parser.error("--against and --alone exclude each other, --systems and --write-docs")
        if options.worst_first:
            parser.error("--worst-first ranks the ratios to Kafka; leave out --against and --alone")
        options.systems = [BASE, "ottla"] if options.against else ["ottla"]
    if options.set_base and not options.against:
        parser.error("--set-base needs --against")
    options.systems = options.systems or list(SYSTEMS)
    options.columns = options.columns or ([DEFAULTS.name] if options.compares_builds else COLUMN_NAMES)
    if options.loads is None:
        options.loads = "^go-" if options.compares_builds else "."
    try:
        whole_page = options.page and options.loads == "."
        options.selection = select("|".join(PAGE_ROWS + CURVE_ROWS) if whole_page else options.loads, options.columns)
    except re.error as error:
        parser.error(f"LOADS is not a regular expression: {error}")
    if options.page:
        options.selection = page_cells(options.selection)
    if not options.selection:
        rows = "row of the page" if options.page else "row"
        parser.error(f"{options.loads!r} selects no {rows} in these columns; --help lists the rows")
    if not options.compares_builds:
        options.selection = with_baselines(options.selection)
    options.on_volumes = any(BY_NAME[name].on_volumes for name in options.selection)
    if (options.second_volume or options.volume_percent != 100) and not options.on_volumes:
        parser.error("--second-volume and --volume-percent need a row on volumes, such as volume-100")
    others = [name for name in options.selection if BY_NAME[name].kind not in LOAD_KINDS]
    if options.compares_builds and others:
        parser.error(f"--against and --alone run only the rows with a load; leave out {', '.join(others)}")
    if options.against and options.needs and options.rounds < MIN_ROUNDS:
        print(f"warning: there will be no verdict; set ROUNDS to at least {MIN_ROUNDS}", file=sys.stderr)
    if options.pairs and not options.against:
        parser.error("--pairs needs --against")
    if options.pairs and options.pairs > 1:
        if options.perf:
            parser.error("--perf profiles a continuous load; leave out --pairs")
        if continuous := [name for name in options.selection if not BY_NAME[name].runs_in_bursts]:
            parser.error(f"these rows cannot run in bursts: {', '.join(continuous)}; leave out them or --pairs")
    options.pairs = options.pairs or default_pairs(options)
    options.tools = needs(options)
    return options


def default_pairs(options: argparse.Namespace) -> int:
    return int(options.seconds) if options.against and not options.perf else 1


def needs(options: argparse.Namespace) -> list[str]:
    if options.render:
        return []
    rows = [BY_NAME[name] for name in options.selection]
    kinds, loads = {row.kind for row in rows}, [row for row in rows if row.kind in LOAD_KINDS]
    # A Java tool finds the controller in these rows.
    kills = bool(kinds & {Kind.FAILOVER, Kind.SCALE})
    tools = {row.tool for row in rows}
    needed = {
        "confluent-kafka": True,
        "java": "kafka" in options.systems or kills or any(row.java for row in loads),
        "librdkafka": any(not row.go for row in loads),
        "franz-go": any(row.go for row in loads),
        "cluster-plane": Kind.QUIC in kinds,
        "ottla": "cli" in tools or ("ottla" in options.systems and bool(kinds - {Kind.MACHINE, Kind.QUIC})),
        "kcat": "kcat" in tools,
        "openssl": any(has_tls for has_tls, _ in passes(options.selection)),
        "perf": bool(options.perf),
        "xfs": options.xfs,
    }
    # This comes first, because it also builds the checkout.
    builds = [f"commit={options.against.commit}"] if options.against and options.against.commit else []
    return builds + [name for name, wanted in needed.items() if wanted]


def command_line(options: argparse.Namespace) -> str:
    """The command that repeats the run, without the paths of this machine."""
    words = ["scripts/compare", str(options.seconds), str(options.rounds), str(options.nodes)]
    words += [options.loads] if options.loads != "." else []
    words += ["--page"] if options.page else []
    words += ["--against", options.against.commit or "BINARY"] if options.against else []
    words += ["--alone"] if options.alone else []
    words += ["--pairs", str(options.pairs)] if options.pairs != default_pairs(options) else []
    columns, systems = ([DEFAULTS.name], options.systems) if options.compares_builds else (COLUMN_NAMES, list(SYSTEMS))
    for name, default in (("columns", columns), ("systems", systems), ("sizes", sizes(SIZES))):
        if getattr(options, name) != default:
            words += [f"--{name}", ",".join(map(str, getattr(options, name)))]
    words += [] if options.warm_up is None else ["--warm-up", str(options.warm_up)]
    for flag, values in (("--set", options.set), ("--set-new", options.set_new), ("--set-base", options.set_base)):
        words += [word for value in values for word in (flag, value)]
    for name in ("go_linger", "lead_in", "backlog", "second_volume"):
        value = getattr(options, name)
        words += [] if value is None else [f"--{name.replace('_', '-')}", str(value)]
    words += ["--volume-percent", str(options.volume_percent)] if options.volume_percent != 100 else []
    words += ["--network", LOOPBACK] if LOOPBACK in (options.network, options.inside) else []
    words += ["--xfs"] if options.xfs else []
    words += ["--perf", "profiles"] if options.perf else []
    heap = os.environ.get("KAFKA_HEAP")
    return (f"KAFKA_HEAP={heap} " if heap else "") + shlex.join(words)


def versions(with_ottla: bool) -> str:
    describe = ["git", "-C", str(ROOT), "describe", "--always", "--dirty", "--exclude=*"]
    commit = subprocess.run(describe, capture_output=True, text=True, check=False).stdout.strip()
    found = [f"checkout `{commit or 'unknown'}`", f"Kafka {os.environ['KAFKA_VERSION']}"]
    if with_ottla:
        found.insert(0, testbed.output_of(os.environ["OTTLA_BIN"], "--version").replace("ottla", "Ottla", 1))
    if tool := os.environ.get("RDKAFKA_PERFORMANCE"):
        found.append(f"librdkafka {tool.rpartition('-')[2]}")
    if os.environ.get("FRANZ_LOAD"):
        module = (Path(__file__).parent / "franz" / "go.mod").read_text()
        found += [f"franz-go {version}" for version in re.findall(r"twmb/franz-go v(\S+)", module)]
    return ", ".join(found)


def enter_testbed(options: argparse.Namespace) -> None:
    """Replaces this process with the same command in the run's namespaces."""
    words, obstacle = testbed.launcher(options.network, options.xfs, options.on_volumes)
    if obstacle:
        print(f"warning: using plain loopback, which favours Ottla, because {obstacle}", file=sys.stderr, flush=True)
    network = LOOPBACK if obstacle else options.network or ETHERNET
    words += [sys.executable, "-m", "benchmark", "--inside", network, *sys.argv[1:]]
    os.execvp(words[0], words)


def measure(options: argparse.Namespace) -> Run:
    if not options.inside:
        enter_testbed(options)
    # Imported here, because rendering must work without the Kafka client.
    from .cluster import Build
    from .runner import Runner

    now = datetime.datetime.now(datetime.UTC)
    options.output = options.output or Path(os.environ["CACHE"], "compare", f"{now:%Y%m%d-%H%M%S}.json")
    date, software = f"{now:%Y-%m-%d}", versions("ottla" in options.tools)
    run = Run(command_line(options), date, machine.describe(), software, options.nodes, options.selection)
    builds = {}
    if options.against:
        builds[BASE] = Build(options.against.binary or os.environ["COMMIT_BIN"], options.set + options.set_base)
    builds["ottla"] = Build(os.environ.get("OTTLA_BIN", ""), options.set + options.set_new)
    if options.compares_builds:
        run.builds = {name: str(build) for name, build in builds.items()}
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with testbed.work_directory(options.xfs) as (work, file_system):
        run.network, run.file_system = options.inside, file_system
        try:
            Runner(options, run, work, builds).run_all()
        finally:
            print(f"raw results: {options.output}", file=sys.stderr)
    return run


def main() -> int:
    options = parse(sys.argv[1:])
    if options.against and options.against.commit and not options.needs and not options.render:
        # A branch may have moved during the build.
        options.against.commit = os.environ["COMMIT"]
    if options.needs:
        print("needs:", *options.tools)
        return 0
    try:
        runs = [run for path in options.render for run in load(path)] if options.render else [measure(options)]
        if options.write_docs and any(run.builds for run in runs):
            raise BenchmarkError("the page takes no results of --against or --alone; leave those files out")
        reports = [BuildReport(run).text() for run in runs if run.builds]
        if with_kafka := [run for run in runs if not run.builds]:
            reports.append(Report(with_kafka, options.worst_first).text())
        print("\n\n".join(reports))
        if options.write_docs:
            write_page(runs, ROOT / "docs" / "benchmarks" / "results.md")
    except (BenchmarkError, OSError) as error:
        print(f"error: {error}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 130
    return int(not options.render and any(one.error and not one.skipped for one in runs[0].measurements))


if __name__ == "__main__":
    sys.exit(main())
