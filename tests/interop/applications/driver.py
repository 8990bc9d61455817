"""Follows the page docs/applications/$PAGE.md in an empty directory, as a reader would.

A block after "as `PATH`:" is saved there, with the addresses of the cluster under test. Each line of
an `sh` block is run. A `text` block has lines that the last command must print, once each and in any
order. The pages' topics have fixed names, so the cluster must be new.
"""

import json
import os
import re
import signal
import subprocess
import sys
from pathlib import Path

from checks import BOOTSTRAP, expect, expect_true, outcome, report, unique
from support import WORK, spawn, wait_for

PAGE = os.environ["PAGE"]
DRIVER = f"app-{PAGE}"
PROJECT = WORK / DRIVER
REGISTRY = os.environ["REGISTRY_URLS"].split(",")[0]
BLOCK = re.compile(
    r"(?:as\s`(?P<path>[^`\n]+)`:\n\n)?^```(?P<language>\w+)\n(?P<code>.*?)^```\n(?:\n```text\n(?P<output>.*?)^```\n)?",
    re.MULTILINE | re.DOTALL,
)
REPLACEMENTS = {
    "127.0.0.1:9092": BOOTSTRAP.split(",")[0],
    "http://127.0.0.1:8081": REGISTRY,
    # The container's class is then compiled but not used, so the test needs no Docker engine.
    "@TestConfiguration": "",
    "@Bean": "",
}
GROUP = {"spring-boot": "invoicing", "python": "heating", "go": "analytics", "nodejs": "welcome"}[PAGE]
RECORDS = 2


def save(path: Path, code: str) -> None:
    for old, new in REPLACEMENTS.items():
        code = code.replace(old, new)
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(code)


def has_committed() -> bool:
    """Whether the page's group has committed the offsets of the page's records."""
    described = subprocess.run(["ottla", "group", "describe", GROUP, "-o", "json"], stdout=subprocess.PIPE, check=True)
    return sum(row["committed"] or 0 for row in json.loads(described.stdout)[0]["partitions"]) == RECORDS


def run(command: str, wanted: list[str]) -> None:
    """Runs a command to its end, or interrupts a consumer once it has printed and committed its records."""
    log = WORK / unique(DRIVER)
    process = spawn(["bash", "-c", f"exec {command}"], log)

    def printed() -> list[str]:
        return sorted(line for line in log.read_text().splitlines() if line in wanted)

    try:
        if command.endswith("# until Ctrl-C"):
            wait_for("the output", lambda: process.poll() is not None or len(printed()) >= len(wanted), 240)
            expect(process.poll(), None, "the exit status before Ctrl-C")
            wait_for(f"the commits of {GROUP}", has_committed)
            process.send_signal(signal.SIGINT)
            # A JVM reports the signal even after a clean shutdown.
            expect_true(process.wait() in (0, 128 + signal.SIGINT), "a clean exit after Ctrl-C")
        else:
            expect(process.wait(), 0, "the exit status")
        expect(printed(), sorted(wanted), "the output")
    finally:
        process.kill()
        print(log.read_text(), file=sys.stderr)


def main() -> None:
    text = (Path(__file__).parents[3] / f"docs/applications/{PAGE}.md").read_text()
    programs = WORK / f"{DRIVER}-bin"
    programs.mkdir()
    (programs / "ottla").symlink_to(Path(os.environ["OTTLA_BIN"]).resolve())
    os.environ.update(PATH=f"{programs}:{os.environ['PATH']}", OTTLA_BOOTSTRAP=BOOTSTRAP, OTTLA_REGISTRY=REGISTRY)
    # A background job ignores SIGINT, and the commands would inherit that.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    PROJECT.mkdir()
    os.chdir(PROJECT)

    results: list[Exception | None] = []
    for block in BLOCK.finditer(text):
        if block["path"]:
            save(PROJECT / block["path"], block["code"])
            continue
        expect(block["language"], "sh", "the language of a block without a file name")
        commands = block["code"].splitlines()
        for command in commands:
            output = block["output"] if command == commands[-1] else None
            try:
                run(command, (output or "").splitlines())
            except Exception as error:  # noqa: BLE001 - reported; the later commands depend on this one
                report(DRIVER, [*results, outcome(DRIVER, command, error)])
            results.append(outcome(DRIVER, command, None))
    report(DRIVER, results)


if __name__ == "__main__":
    main()
