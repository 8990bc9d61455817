"""Measures tiered storage. scripts/bench-tiered starts the store and runs this module."""

import argparse
import json
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

from .cluster import RETENTION_SETTING, Build, Cluster
from .results import BenchmarkError, Metrics
from .tables import number, table
from .usage import GIB, MIB, resident_mib

RECORD_BYTES = 1024
SMALL_OBJECT_BYTES = 16 * 1024
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))
# Apart from the first, these shorten the pauses between measurements.
SETTINGS = ["ottla.balancer.enable=false", "remote.log.manager.task.interval.ms=1000", RETENTION_SETTING]


def output(*command: str) -> str:
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    if done.returncode:
        raise BenchmarkError(f"{' '.join(command)[:200]} failed: {done.stderr[-500:]}")
    return done.stdout


def s3_curl(*arguments: str) -> str:
    return output("bash", "-c", 's3_curl "$@"', "-", *arguments)


def chunks(prefix: str) -> dict[str, int]:
    """The URL and size of each object with records."""
    bucket, after, found = f"{os.environ['OTTLA_TEST_S3']}/test", "", {}
    while True:
        query = f"list-type=2&prefix={prefix}/topics/&start-after={after}".replace("/", "%2F")
        listing = ElementTree.fromstring(s3_curl(f"{bucket}?{query}"))
        for item in listing.iterfind("{*}Contents"):
            after = item.findtext("{*}Key", "")
            if "/chunks/" in after:
                found[f"{bucket}/{after}"] = int(item.findtext("{*}Size", ""))
        if listing.findtext("{*}IsTruncated") != "true":
            return found


def download(objects: dict[str, int], connections: int) -> float:
    """MiB/s for whole objects."""
    targets = [word for url in objects for word in (url, "-o", os.devnull)]
    started = time.monotonic()
    s3_curl("--fail-early", "--parallel", "--parallel-immediate", "--parallel-max", str(connections), *targets)
    return sum(objects.values()) / MIB / (time.monotonic() - started)


def medians(rounds: list[Metrics]) -> Metrics:
    return {name: statistics.median(one[name] for one in rounds) for name in rounds[0]}


def progress(text: str) -> None:
    print(time.strftime("%T"), text, file=sys.stderr, flush=True)


class TieredCluster(Cluster):
    """Three nodes with a prefix of their own in the store."""

    def __init__(self, prefix: str, settings: list[str]) -> None:
        store = [
            f"ottla.remote.url=s3://test/{prefix}?endpoint={os.environ['OTTLA_TEST_S3']}",
            f"ottla.remote.access.key.id={os.environ['OTTLA_TEST_S3_KEY']}",
            f"ottla.remote.access.key={os.environ['OTTLA_TEST_S3_SECRET']}",
            "ottla.remote.encryption.key=a-key-that-protects-nothing-outside-this-run",
        ]
        build = Build(os.environ["OTTLA_BIN"], store + SETTINGS + settings)
        super().__init__("ottla", 3, Path(tempfile.gettempdir()), build)

    def ottla(self, command: str) -> Any:
        printed = output(os.environ["OTTLA_BIN"], "-b", self.bootstrap, "-o", "json", *command.split())
        return json.JSONDecoder().raw_decode(printed or "null")[0]

    def get(self, node: int, path: str) -> str:
        """The body of a successful response, or nothing."""
        url = self.metrics_urls[node - 1].replace("/metrics", path)
        with suppress(OSError), HTTP.open(url, timeout=30) as response:
            return str(response.read().decode())
        return ""

    def metric(self, node: int, prefix: str) -> float:
        lines = self.get(node, "/metrics").splitlines()
        return sum(float(line.split()[-1]) for line in lines if line.startswith(prefix))

    def local_bytes(self, topic: str) -> int:
        return sum(self.segments(topic).values())

    def produce(self, topic: str, total_bytes: int, load: str, local_limit: float = float("inf")) -> int:
        """Writes in bursts until the topic has `total_bytes` of values, and returns what it has.

        `load` has options of `ottla bench produce`. Each burst waits until the disks have at most `local_limit` bytes.
        """
        seconds, written = 0.02, self.records(topic) * RECORD_BYTES
        while written < total_bytes:
            self.until("eviction", lambda: self.local_bytes(topic) <= local_limit)
            window = f"--warm-up 0s --duration {seconds * 1000:.0f}ms"
            self.ottla(f"bench produce -t {topic} --record-size {RECORD_BYTES} {load} {window}")
            before, written = written, self.records(topic) * RECORD_BYTES
            seconds = max(0.02, min(2, 10 * seconds, seconds * (total_bytes - written) / max(written - before, 1)))
        return written


@contextmanager
def running(prefix: str, *settings: str) -> Iterator[TieredCluster]:
    cluster = TieredCluster(prefix, list(settings))
    try:
        cluster.start()
        ready = 'ottla_remote_store_state{state="ready"'
        cluster.until("the store", lambda: all(cluster.metric(node, ready) for node in cluster.processes))
        yield cluster
    finally:
        cluster.destroy()


def cpu_per_gib(cluster: TieredCluster, options: argparse.Namespace, tiered: bool) -> float:
    """Counts until the records have left all disks, by eviction or else by retention."""
    topic = cluster.create_topic(6, {"remote.storage.enable": str(tiered).lower()})
    os.sync()
    cluster.settle(2)
    before = cluster.cpu_seconds()
    written = cluster.produce(topic, options.cpu_mib * MIB, f"--batch-bytes {options.batch_kib * 1024}")
    cluster.ottla(f"config set --topic {topic} {'local.' if tiered else ''}retention.ms=1")
    cluster.until("the removal of all segments", lambda: cluster.local_bytes(topic) == 0, 0.1)
    cluster.settle(2)
    return (cluster.cpu_seconds() - before) * GIB / written


def cpu(options: argparse.Namespace) -> Iterator[str]:
    rounds = []
    with running("cpu") as cluster:
        for index in range(options.rounds):
            order = [False, True][:: -1 if index % 2 else 1]
            costs = {tiered: cpu_per_gib(cluster, options, tiered) for tiered in order}
            rounds.append({"Without": costs[False], "With tiering": costs[True], "Ratio": costs[True] / costs[False]})
            progress(f"cpu: {rounds[-1]}")
    named = [*((f"Round {index}", one) for index, one in enumerate(rounds, 1)), ("Median", medians(rounds))]
    yield table(["Broker CPU s/GiB", *rounds[0]], [[name, *map(number, one.values())] for name, one in named])


class History:
    """One tiered partition with one replica, and a local tail of a fixed size."""

    def __init__(self, cluster: TieredCluster, prefix: str, tail_bytes: int, load: str) -> None:
        self.cluster, self.prefix, self.topic, self.load = cluster, prefix, "history", load
        # Eviction leaves between `local.retention.bytes` and one segment more.
        segment_bytes = max(MIB, tail_bytes // 4)
        self.tail_limit = tail_bytes + segment_bytes
        sizes = f"-c segment.bytes={segment_bytes} -c local.retention.bytes={tail_bytes}"
        cluster.ottla(f"topic create {self.topic} -r 1 -c min.insync.replicas=1 -c remote.storage.enable=true {sizes}")
        cluster.await_logs(self.topic, range(1))
        self.leader = int(cluster.partitions(self.topic)[0].leader)

    def grow(self, total_bytes: int) -> None:
        self.cluster.produce(self.topic, total_bytes, self.load, self.tail_limit + GIB)
        self.cluster.until("eviction", lambda: self.cluster.local_bytes(self.topic) <= self.tail_limit, 0.1, 600)
        self.cluster.settle(5)
        progress(f"{self.prefix}: the partition has {self.cluster.records(self.topic) * RECORD_BYTES / MIB:.0f} MiB")

    def memory_mib(self) -> float:
        return resident_mib([self.cluster.processes[self.leader].pid])

    def restart(self) -> Metrics:
        """Restarts the partition's node, which also empties its cache."""
        self.cluster.stop_node(self.leader)
        started = time.monotonic()
        self.cluster.start_node(self.leader)
        self.cluster.until("the node's start", lambda: self.cluster.get(self.leader, "/readyz"), 0.005)
        ready_s = time.monotonic() - started
        self.cluster.ottla(f"bench consume -t {self.topic} -n 1 --partition-max-bytes 1")
        return {
            "Start until ready, ms": ready_s * 1000,
            "Start until the oldest record is read, ms": (time.monotonic() - started) * 1000,
            "Memory after that read, MiB": self.memory_mib(),
        }

    def footprint(self, rounds: int) -> Metrics:
        objects = chunks(self.prefix)
        sizes = {"Remote history, MiB": sum(objects.values()) / MIB, "Objects": len(objects)}
        sizes["Memory after the uploads, MiB"] = self.memory_mib()
        return sizes | medians([self.restart() for _ in range(rounds)])

    def read_rates(self) -> Metrics:
        self.restart()
        evicted = min(int(path.stem) for path in self.cluster.segments(self.topic))
        rates = {"Consumer": self.cluster.ottla(f"bench consume -t {self.topic} -n {evicted}")["mib_per_second"]}
        objects = chunks(self.prefix)
        rates |= {"Plain download": download(objects, 1), "Four plain downloads at a time": download(objects, 4)}
        progress(f"{self.prefix}: {rates}")
        return rates

    def add_replica(self, node: int) -> Metrics:
        """Measures from the command's start until metadata shows the replica in sync, and removes it again."""
        cluster, received = self.cluster, "ottla_replication_received_bytes_total"
        os.sync()
        before, started = cluster.metric(node, received), time.monotonic()
        cluster.ottla(f"topic reassign {self.topic}:0 --execute --replicas {self.leader},{node}")
        cluster.until("the new replica", lambda: node in cluster.partitions(self.topic)[0].isrs)
        result = {"Time until it is in the ISR, s": time.monotonic() - started}
        result["Copied, MiB"] = (cluster.metric(node, received) - before) / MIB
        cluster.ottla(f"topic reassign {self.topic}:0 --execute --replicas {self.leader}")
        cluster.until("the replica's removal", lambda: cluster.local_bytes(self.topic) <= self.tail_limit)
        return result


def footprints(title: str, small: Metrics, large: Metrics) -> str:
    lines = [[name, *map(number, (small[name], large[name], large[name] / small[name]))] for name in small]
    return table([title, "1×", "10×", "Ratio"], lines)


def history(options: argparse.Namespace) -> Iterator[str]:
    with running("history") as cluster:
        partition = History(cluster, "history", options.tail_mib * MIB, f"--batch-bytes {options.batch_kib * 1024}")
        partition.grow(options.history_mib * MIB // 10)
        small = partition.footprint(options.rounds)
        rates = medians([partition.read_rates() for _ in range(options.rounds)])
        lines = [[name, number(rate), number(rates["Consumer"] / rate)] for name, rate in rates.items()]
        yield table(["Sequential read", "MiB/s", "Consumer's share"], lines)
        # The reads have filled the cache, which must not count as memory of the uploads.
        partition.restart()
        partition.grow(options.history_mib * MIB)
        yield footprints("Large objects", small, partition.footprint(options.rounds))
        others = [node for node in cluster.processes if node != partition.leader]
        joins = medians([partition.add_replica(others[index % 2]) for index in range(options.rounds)])
        sizes = {"Partition, MiB": cluster.records(partition.topic) * RECORD_BYTES / MIB}
        sizes["Local tail, MiB"] = cluster.local_bytes(partition.topic) / MIB
        yield table(["New replica", "Result"], [[name, number(value)] for name, value in (sizes | joins).items()])


def objects(options: argparse.Namespace) -> Iterator[str]:
    # Each batch becomes about one object. Without the rate limit, the shortest burst would write too many.
    load = f"--batch-bytes {SMALL_OBJECT_BYTES} --rate 16000 --linger 10ms"
    with running("objects", f"ottla.remote.upload.bytes={SMALL_OBJECT_BYTES}") as cluster:
        partition, results = History(cluster, "objects", MIB, load), []
        for count in (options.objects // 10, options.objects):
            partition.grow(count * SMALL_OBJECT_BYTES)
            results.append(partition.footprint(options.rounds))
        yield footprints("Small objects", *results)


PARTS = {"cpu": cpu, "history": history, "objects": objects}


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser("scripts/bench-tiered", formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("parts", nargs="*", default=list(PARTS), metavar="PART", help="what to measure")
    sizes = {
        "--rounds": (3, "repetitions of each measurement"),
        "--cpu-mib": (1024, "what each round of cpu writes, with and without tiering"),
        "--batch-kib": (256, "the size of the producer's batches"),
        "--history-mib": (10240, "the final size of the partition in history"),
        "--tail-mib": (100, "its local retention"),
        "--objects": (3000, "the final number of objects in objects"),
    }
    for name, (default, meaning) in sizes.items():
        parser.add_argument(name, type=int, default=default, metavar="N", help=meaning)
    parser.add_argument("--check", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if not set(options.parts) <= set(PARTS):
        parser.error(f"the parts are {', '.join(PARTS)}")
    if min(getattr(options, name[2:].replace("-", "_")) for name in sizes) < 1:
        parser.error("sizes and rounds must be at least 1")
    if options.history_mib < 30 * options.tail_mib:
        parser.error("--history-mib must be at least 30 times --tail-mib, so that a tenth of it has evicted records")
    return options


def check_space(options: argparse.Namespace) -> None:
    """The store keeps the objects of all parts."""
    mib = {
        "cpu": options.cpu_mib * options.rounds,
        "history": options.history_mib,
        "objects": options.objects * SMALL_OBJECT_BYTES // MIB,
    }
    needed = 1.1 * sum(mib[part] for part in options.parts)
    if (free := shutil.disk_usage(os.environ["STORE_DIR"]).free / MIB) < needed:
        raise BenchmarkError(f"the store needs {needed:.0f} MiB and has {free:.0f}; set STORE_TMPDIR or lower sizes")


def main(options: argparse.Namespace) -> None:
    check_space(options)
    for part in options.parts:
        for result in PARTS[part](options):
            print(f"\n{result}\n", flush=True)
    # Less than the objects' size if the store compresses them, which slows its uploads and downloads.
    files = Path(os.environ["STORE_DIR"], "data").rglob("*")
    stored = sum(path.stat().st_size for path in files if path.suffix == ".dat" or path.stem == "part")
    uploaded = sum(sum(chunks(part).values()) for part in options.parts)
    print(f"The store keeps {uploaded / MIB:,.0f} MiB of objects in {stored / MIB:,.0f} MiB.")


if __name__ == "__main__":
    parsed = parse_options()
    try:
        if not parsed.check:
            main(parsed)
    except BenchmarkError as error:
        sys.exit(f"error: {error}")
