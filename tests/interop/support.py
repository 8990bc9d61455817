"""Waiting, child processes and reporting for the tests of ottla-connect and ottla-sql."""

import os
import random
import shutil
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from checks import Failed, chosen, outcome, unique

Json = Any
WORK = Path(os.environ["SUITE_DIR"])


class Skipped(Exception):
    """A check needs a server or a tool that this machine cannot run."""


def wait_for[T](what: str, probe: Callable[[], T | None], seconds: float = 90, period_s: float = 0.1) -> T:
    """Polls until `probe` returns a true value. `Failed` from the probe counts as "not yet"."""
    end, last = time.monotonic() + seconds, ""
    while True:
        try:
            if value := probe():
                return value
        except Failed as error:
            last = f"; last: {error}"
        if time.monotonic() > end:
            raise Failed(f"not within {seconds} s: {what}{last}")
        time.sleep(period_s)


def expect_same(found: Sequence[Any], wanted: Sequence[Any], what: str) -> None:
    """Fails unless two long sequences are equal, and reports only the first difference."""
    for index, (left, right) in enumerate(zip(found, wanted, strict=False)):
        if left != right:
            raise Failed(f"{what}: item {index} is {left!r}, expected {right!r}")
    if len(found) != len(wanted):
        raise Failed(f"{what}: found {len(found)} items, expected {len(wanted)}")


def free_port() -> int:
    """Returns an unused port below the ephemeral range, so that it stays free across a restart."""
    first, last = map(int, os.environ.get("OTTLA_TEST_PORTS", "20000-31999").split("-"))
    while True:
        port = random.randint(first, last)
        with socket.socket() as probe:
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue
        return port


def spawn(command: Iterable[str], log: Path, variables: dict[str, str] | None = None) -> subprocess.Popen[bytes]:
    """Starts a process that appends its output to `log`. `run` kills any that outlive the suite."""
    with log.open("ab") as output:
        environment = os.environ | (variables or {})
        return subprocess.Popen(list(command), stdin=subprocess.DEVNULL, stdout=output, stderr=output, env=environment)


def jks_trust_store(certificate: Path, prefix: str = "") -> dict[str, str]:
    """Returns the settings of a new JKS trust store with one certificate."""
    if not shutil.which("keytool"):
        raise Skipped("needs Java's keytool")
    path, password = WORK / f"{unique('trust')}.jks", unique("password")
    options = ["-storetype", "JKS", "-keystore", str(path), "-storepass", password, "-file", str(certificate)]
    subprocess.run(["keytool", "-importcert", "-noprompt", *options], check=True, capture_output=True)
    values = {"type": "JKS", "location": str(path), "password": password}
    return {f"{prefix}ssl.truststore.{key}": value for key, value in values.items()}


def jaas_variables(user: str, password: str) -> dict[str, str]:
    """Returns the variable that names a new JAAS file with a client's SCRAM login."""
    path, module = WORK / f"{unique('jaas')}.conf", "org.apache.kafka.common.security.scram.ScramLoginModule"
    path.write_text(f'KafkaClient {{\n  {module} required\n  username="{user}"\n  password="{password}";\n}};\n')
    return {"KAFKA_OPTS": f"-Djava.security.auth.login.config={path}"}


def run_suite(checks: Sequence[Callable[[], None]], concurrency: int = 1, label: str = "connect") -> int:
    """Runs checks, whose docstrings are their names, prints the counts and returns the exit status."""
    passed = failed = skipped = 0

    def run(check: Callable[[], None]) -> Exception | None:
        started = time.monotonic()
        try:
            check()
        except Skipped as reason:
            print(f"skip {label}: {check.__doc__}: {reason}", flush=True)
            return reason
        except Exception as error:  # noqa: BLE001 - reported, so that the other checks still run
            return outcome(label, check.__doc__, error)
        return outcome(label, f"{check.__doc__} ({time.monotonic() - started:.0f} s)", None)

    with ThreadPoolExecutor(concurrency) as pool:
        for error in pool.map(run, chosen(checks)):
            passed += error is None
            skipped += isinstance(error, Skipped)
            failed += error is not None and not isinstance(error, Skipped)
    print(f"{label}: {passed} passed, {failed} failed, {skipped} skipped", flush=True)
    sys.stderr.flush()
    return 1 if failed else 0
