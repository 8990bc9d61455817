"""Samples the nodes' resources under churn, and compares the last third of the run with the middle one.

The first third is the warm-up, in which caches fill and state starts to expire. Each cache is small enough
to fill in that time, or is subtracted (see src/broker/limits/README.md), so later growth is a leak.
"""

import os
import re
import statistics
import sys
import threading
import time
import urllib.request
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import churn
import readers
from checks import expect_true
from support import WORK, run_suite

SECONDS = float(os.environ.get("OTTLA_SOAK_MINUTES", "30")) * 60
# A loaded machine takes fewer.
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


def metrics_url(node: int) -> str:
    log = (WORK / "ottla" / f"node-{node}.log").read_text()
    address = re.findall(r"serving health.*?(127\.0\.0\.1:\d+)", log)[0]
    return f"http://{address}/metrics"


def sample(node: int, pid: str, url: str) -> dict[str, float]:
    status = dict(line.split(":", 1) for line in Path(f"/proc/{pid}/status").read_text().splitlines())
    with urllib.request.urlopen(url, timeout=120) as response:
        series = dict(line.decode().rsplit(" ", 1) for line in response if line.strip() and line[:1] != b"#")
    # This cache is part of the replicated metadata, so a node cannot shrink it.
    cached = float(series["ottla_metadata_response_cache_bytes"])
    files = files_of(node)
    return {
        "memory MiB": int(status["RssAnon"].split()[0]) / 1024 - cached / MIB,
        "descriptors": len(os.listdir(f"/proc/{pid}/fd")),
        "threads": int(status["Threads"]),
        "disk MiB": sum(files) / MIB,
        "files": len(files),
        "metric series": len(series),
    }


def soak(groups: list[readers.Group]) -> list[list[dict[str, float]]]:
    """Returns the samples of each node. Fails if any client does."""
    nodes = [(node, pid, metrics_url(node)) for node, pid in enumerate(os.environ["NODE_PIDS"].split(), 1)]
    samples: list[list[dict[str, float]]] = [[] for _ in nodes]
    rounds: Counter[str] = Counter()
    stop = threading.Event()

    def repeat(work: Callable[[], None]) -> None:
        while not stop.is_set():
            started = time.monotonic()
            work()
            rounds[work.__name__] += 1
            stop.wait(started + INTERVAL - time.monotonic())

    streams: list[Callable[[threading.Event], None]] = [readers.write, *(group.read for group in groups)]
    with ThreadPoolExecutor(len(churn.ROUNDS) + len(streams)) as pool:
        clients = [pool.submit(repeat, work) for work in churn.ROUNDS] + [pool.submit(run, stop) for run in streams]
        for client in clients:
            client.add_done_callback(lambda _: stop.set())
        try:
            end = time.monotonic() + SECONDS
            while (left := end - time.monotonic()) > 0 and not stop.wait(min(left, SECONDS / SAMPLES)):
                for node, pid, url in nodes:
                    samples[node - 1].append(sample(node, pid, url))
                if len(samples[0]) % 10 == 0:
                    memory = " ".join(f"{of_node[-1]['memory MiB']:.1f}" for of_node in samples)
                    print(f"     {time.strftime('%T')} memory MiB: {memory}", flush=True)
        finally:
            stop.set()
    for client in clients:
        client.result()
    print("rounds:", ", ".join(f"{count} of {name}" for name, count in sorted(rounds.items())))
    return samples


def stays_flat(resource: str, samples: list[list[dict[str, float]]]) -> Callable[[], None]:
    def check() -> None:
        third, growing = len(samples[0]) // 3, []
        for node, of_node in enumerate(samples, 1):
            values = [one[resource] for one in of_node]
            first, middle, last = (statistics.median(values[at : at + third]) for at in (0, third, 2 * third))
            print(f"     node {node}, {resource}, median of each third: {first:.1f} {middle:.1f} {last:.1f}")
            if last - middle > max(SHARE * middle, NOISE[resource]):
                growing.append(node)
        expect_true(not growing, f"it grows on nodes {growing}")

    check.__doc__ = f"no growth in {resource}"
    return check


if __name__ == "__main__":
    churn.prepare()
    readers.prepare()
    lasting = [readers.Group(protocol) for protocol in readers.PROTOCOLS]
    measured = soak(lasting)
    checks = [stays_flat(resource, measured) for resource in NOISE]
    checks += [check for group in lasting for check in (group.check_progress, group.check_order)]
    sys.exit(run_suite(checks, label="soak"))
