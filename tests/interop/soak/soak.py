"""Samples the nodes' resources under churn, and compares the last third of the run with the middle one.

The first third is the warm-up, in which caches fill and state starts to expire.
"""

import os
import statistics
import sys
import threading
import time
import urllib.request
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.parse import urljoin

import churn
from checks import expect_true
from support import WORK, run_suite

SECONDS = float(os.environ.get("OTTLA_SOAK_MINUTES", "30")) * 60
SAMPLES = 180
MIB = 1 << 20
# Each kind of client starts a round at most this often, in seconds.
INTERVAL = 1.0
# The allowed growth from the middle third to the last: this share, or the absolute amount below.
SHARE = 0.05
NOISE = {"memory MiB": 2, "descriptors": 10, "threads": 4, "disk MiB": 4, "files": 20, "metric series": 20}


def files_of(node: int) -> list[int]:
    """Returns the allocated bytes of each file and directory of a node."""
    sizes = []
    for parent, directories, files in os.walk(WORK / "ottla" / f"node-{node}"):
        for name in directories + files:
            try:
                sizes.append(Path(parent, name).stat().st_blocks * 512)
            except FileNotFoundError:
                continue
    return sizes


def sample(node: int, pid: str, url: str) -> dict[str, float]:
    status = dict(line.split(":", 1) for line in Path(f"/proc/{pid}/status").read_text().splitlines())
    with urllib.request.urlopen(urljoin(url, "/metrics"), timeout=120) as response:
        series = sum(not line.startswith(b"#") for line in response)
    files = files_of(node)
    return {
        "memory MiB": int(status["RssAnon"].split()[0]) / 1024,
        "descriptors": len(os.listdir(f"/proc/{pid}/fd")),
        "threads": int(status["Threads"]),
        "disk MiB": sum(files) / MIB,
        "files": len(files),
        "metric series": series,
    }


def soak() -> list[list[dict[str, float]]]:
    """Returns the samples of each node. Fails if any client does."""
    nodes = list(enumerate(zip(os.environ["NODE_PIDS"].split(), os.environ["CONSOLE_URLS"].split(","), strict=True), 1))
    samples: list[list[dict[str, float]]] = [[] for _ in nodes]
    rounds: Counter[str] = Counter()
    stop = threading.Event()

    def repeat(work: Callable[[], None]) -> None:
        try:
            while not stop.is_set():
                started = time.monotonic()
                work()
                rounds[work.__name__] += 1
                stop.wait(started + INTERVAL - time.monotonic())
        finally:
            stop.set()

    churn.prepare()
    with ThreadPoolExecutor(len(churn.ROUNDS)) as pool:
        clients = [pool.submit(repeat, work) for work in churn.ROUNDS]
        try:
            while len(samples[0]) < SAMPLES and not stop.wait(SECONDS / SAMPLES):
                for node, (pid, url) in nodes:
                    samples[node - 1].append(sample(node, pid, url))
        finally:
            stop.set()
    for client in clients:
        client.result()
    print("rounds:", ", ".join(f"{count} of {name}" for name, count in sorted(rounds.items())))
    return samples


def stays_flat(resource: str, samples: list[list[dict[str, float]]]) -> Callable[[], None]:
    def check() -> None:
        third, growing = SAMPLES // 3, []
        for node, of_node in enumerate(samples, 1):
            values = [one[resource] for one in of_node]
            first, middle, last = (statistics.median(values[at : at + third]) for at in range(0, SAMPLES, third))
            print(f"     node {node}, {resource}, median of each third: {first:.1f} {middle:.1f} {last:.1f}")
            if last - middle > max(SHARE * middle, NOISE[resource]):
                growing.append(node)
        expect_true(not growing, f"it grows on nodes {growing}")

    check.__doc__ = f"no growth in {resource}"
    return check


if __name__ == "__main__":
    measured = soak()
    sys.exit(run_suite([stays_flat(resource, measured) for resource in NOISE], label="soak"))
