"""Sends the same requests to Ottla and Apache Kafka and compares the responses field by field."""

import argparse
import fnmatch
import importlib
import os
import pprint
import signal
import sys
import traceback
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import brokers
import compare
import verdicts
from brokers import Broker
from codec import Api, field_paths, load_apis
from normalize import NAMESPACE
from session import CASES, Case, Session, prepare

HERE = Path(__file__).parent
DOCS = HERE.parents[1] / "docs" / "compatibility.md"

# Kafka serves these without advertising them, unless it has a plug-in. The `telemetry` case compares them.
UNADVERTISED_BY_KAFKA = ("GetTelemetrySubscriptions", "PushTelemetry")


class Suite:
    def __init__(self, apis: dict[str, Api], known: list[compare.Known], options: argparse.Namespace) -> None:
        self.apis, self.known, self.options = apis, known, options
        self.passed = self.failed = self.runs = self.responses = 0
        self.lines: list[str] = []
        # The versions of each API that Ottla serves in any profile and Kafka serves too.
        self.served: dict[str, range] = {}
        self.coverage: dict[tuple[str, int], set[str]] = defaultdict(set)

    def report(self, name: str, problems: list[str]) -> None:
        print("FAIL" if problems else "ok", name)
        for problem in problems:
            print("   ", problem)
        sys.stdout.flush()
        self.failed += bool(problems)
        self.passed += not problems

    def run_profile(self, cases: list[Case], kafka: Broker, ottla: Broker) -> None:
        common = {}
        for api, ours in ottla.versions.items():
            theirs = kafka.versions.get(api, range(0))
            common[api] = range(max(ours.start, theirs.start), min(ours.stop, theirs.stop))
        for api, shared in common.items():
            # Some APIs are served only in some profiles.
            self.served[api] = self.served.get(api) or shared
        for case in cases:
            versions = [version for version in common.get(case.api, ()) if version >= case.since]
            if not versions:
                self.report(case.name, ["the brokers have no version in common"])
                continue
            if case.once:
                versions = versions[-1:]
            elif self.options.quick:
                versions = sorted({versions[0], versions[-1]})
            self.run_case(case, versions, common, (kafka, ottla))
            kafka.require_running()
            ottla.require_running()

    def run_case(self, case: Case, versions: list[int], common: dict[str, range], pair: tuple[Broker, Broker]) -> None:
        found: dict[str, list[int]] = defaultdict(list)
        for version in versions:
            self.runs += 1
            prefix = f"{NAMESPACE}{self.runs:05}-"
            sessions = [Session(broker, self.apis, common, case.api, version, prefix) for broker in pair]
            with ThreadPoolExecutor() as pool:
                errors = [error for error in pool.map(lambda one: play(case, one), sessions) if error]
            kafka, ottla = sessions
            if self.options.verbose:
                for session in sessions:
                    print(f"{case.name} v{version}, {session.broker.name}:")
                    pprint.pp(session.transcript, width=120)
            if errors:
                self.report(f"{case.name} v{version}", errors)
                return
            self.responses += len(ottla.transcript)
            for key, fields in ottla.coverage.items():
                self.coverage[key] |= fields
            for line in compare.differences(kafka.transcript, ottla.transcript, case.name):
                found[line].append(version)
        self.lines += found
        unknown = compare.unexplained(list(found), self.known)
        self.report(case.name, [f"{line}  (v{','.join(map(str, found[line]))})" for line in unknown])

    def gaps(self) -> list[str]:
        """The oldest and newest versions that have no case, and their request fields that no case sets."""
        gaps = []
        for api, versions in self.served.items():
            if not versions and api not in UNADVERTISED_BY_KAFKA:
                gaps.append(f"Kafka serves no version of {api} that Ottla serves")
            for version in sorted({*versions[:1], *versions[-1:]}):
                if (api, version) not in self.coverage:
                    gaps.append(f"{api} v{version} has no case")
                elif unset := field_paths(self.apis[api].request, version) - self.coverage[api, version]:
                    gaps.append(f"{api} v{version}: no case sets {', '.join(sorted(unset))}")
        return gaps


def play(case: Case, session: Session) -> str | None:
    """Runs a case against one broker. Returns the error if it could not finish."""
    try:
        case.function(session)
        if session.unsettled_api:
            session.settle()
    except (OSError, RuntimeError, ValueError, LookupError, TypeError):
        return f"against {session.broker.name}: {traceback.format_exc()}"
    finally:
        session.close()
    return None if session.transcript else "the case compares no response"


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser("tests/differential/run", description=__doc__)
    parser.add_argument("patterns", nargs="*", metavar="CASE", help="run only these cases, such as 'Fetch.*'")
    parser.add_argument("--quick", action="store_true", help="run only the oldest and newest version of each case")
    parser.add_argument("--verbose", action="store_true", help="print the normalized responses")
    parser.add_argument("--write-docs", action="store_true", help="update docs/compatibility.md from known.toml")
    parser.add_argument("--write-verdicts", action="store_true", help="record Java's verdicts on chains.py")
    return parser.parse_args()


def load_cases(patterns: list[str]) -> list[Case]:
    for path in sorted((HERE / "cases").glob("*.py")):
        importlib.import_module(f"cases.{path.stem}")
    return [case for case in CASES if any(fnmatch.fnmatchcase(case.name, one) for one in patterns or ["*"])]


def main() -> int:
    options = parse_options()
    known = compare.load_known(HERE / "known.toml")
    page = DOCS.read_text()
    if options.write_docs:
        DOCS.write_text(compare.with_table(page, known))
        return 0
    if options.write_verdicts:
        verdicts.write()
        return 0
    cases = load_cases(options.patterns)
    if not cases:
        sys.exit(f"no case matches {options.patterns}; cases are named API.FUNCTION")
    if "OTTLA_BIN" not in os.environ:
        sys.exit("OTTLA_BIN is not set; set it to an ottla binary, or run scripts/test differential")
    lib, binary = Path(os.environ["KAFKA_LIB"]), Path(os.environ["OTTLA_BIN"])
    suite = Suite(load_apis(lib), known, options)
    # Unwinds on SIGTERM, which stops the brokers.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    for profile in dict.fromkeys(case.profile for case in cases):
        with (
            brokers.workspace(profile) as work,
            brokers.kafka(profile, Path(work, "kafka"), lib) as kafka,
            brokers.ottla(profile, Path(work, "ottla"), binary) as ottla,
        ):
            prepare(ottla, suite.apis)
            prepare(kafka, suite.apis)
            suite.run_profile([case for case in cases if case.profile is profile], kafka, ottla)
    if not options.patterns:
        suite.report("every API, version and request field has a case", suite.gaps())
    if not options.patterns and not options.quick:
        suite.report("every known difference still occurs", compare.stale(suite.lines, known))
    is_current = page == compare.with_table(page, known)
    suite.report("the compatibility page lists the known differences", [] if is_current else ["run with --write-docs"])
    print(f"compared {suite.responses} pairs of responses")
    print(f"differential: {suite.passed} passed, {suite.failed} failed, 0 skipped")
    return 1 if suite.failed else 0


if __name__ == "__main__":
    sys.exit(main())
