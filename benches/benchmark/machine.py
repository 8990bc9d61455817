"""The machine's limit for each path that records take, without a broker."""

import os
import re
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Generator, Iterator
from contextlib import closing
from functools import partial
from pathlib import Path

from .results import BenchmarkError, Metrics
from .usage import GIB, MIB, read_field

# UDP payload bytes, and the network that carries them.
DATAGRAMS = {1452: "Ethernet", 6500: "loopback only"}
PAGE_BYTES = 4096
DISK_WRITE_PATHS = ("Write to disk, one sync at the end", "Write to disk, a sync after each 1 MiB")
DISK_READ_PATH = "Read from disk"


def describe() -> str:
    model = re.search(r"^model name\s*: (.+)$", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    memory = read_field("/proc/meminfo", "MemTotal") / MIB
    return f"{len(os.sched_getaffinity(0))} cores ({model[1] if model else os.uname().machine}), {memory:.0f} GiB"


def evict(path: Path) -> None:
    """Drops the clean pages of a file from the page cache."""
    with path.open("rb") as file:
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def timed(size: int, transfer: Callable[[], object]) -> Metrics:
    started, cpu = time.monotonic(), time.process_time()
    transfer()
    seconds = time.monotonic() - started
    return {"mib_per_s": size / MIB / seconds, "cpu_s_per_gib": (time.process_time() - cpu) * GIB / size}


def copy_over_tcp(block: bytes, blocks: int) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as sender:

        def receive() -> None:
            buffer = bytearray(len(block))
            with server.accept()[0] as receiver:
                while receiver.recv_into(buffer):
                    pass

        thread = threading.Thread(target=receive, daemon=True)
        thread.start()
        for _ in range(blocks):
            sender.sendall(block)
        sender.shutdown(socket.SHUT_WR)
        thread.join()


def disk_limit(work: Path, mib: int, of_reads: bool) -> float:
    """The MiB/s of one thread that writes `mib` and syncs once, or that reads them back from the disk."""
    wanted = DISK_READ_PATH if of_reads else DISK_WRITE_PATHS[0]
    with closing(limits(work, mib)) as paths:
        return next(metrics["mib_per_s"] for path, metrics in paths if path == wanted)


def limits(work: Path, blocks: int) -> Generator[tuple[str, Metrics]]:
    """Moves `blocks` MiB over each path with one thread per side."""
    path, block, size = work / "limit", os.urandom(MIB), blocks * MIB

    def write(data: bytes, count: int, sync_each: bool = False, sync_last: bool = False) -> None:
        with path.open("xb", buffering=0) as file:
            for index in range(count):
                file.write(data)
                if sync_each or (sync_last and index == count - 1):
                    os.fdatasync(file.fileno())

    def read() -> None:
        buffer = bytearray(MIB)
        with path.open("rb", buffering=0) as file:
            while file.readinto(buffer):
                pass

    os.sync()
    try:
        yield "Write to the page cache", timed(size, lambda: write(block, blocks))
        yield "Read from the page cache", timed(size, read)
        path.unlink()
        yield "Write to disk, one sync at the end", timed(size, lambda: write(block, blocks, sync_last=True))
        evict(path)
        yield DISK_READ_PATH, timed(size, read)
        path.unlink()
        for name, data in (("1 MiB", block), ("4 KiB", block[:PAGE_BYTES])):
            started = time.monotonic()
            metrics = timed(blocks * len(data), partial(write, data, blocks, sync_each=True))
            sync_ms = (time.monotonic() - started) * 1000 / blocks
            yield f"Write to disk, a sync after each {name}", metrics | {"sync_ms": sync_ms}
            path.unlink()
        yield "Loopback TCP", timed(size, lambda: copy_over_tcp(block, blocks))
    finally:
        path.unlink(missing_ok=True)


def parse_cluster_plane(output: str) -> dict[str, Metrics]:
    lines = re.findall(r"^(\S.*?) +([\d.]+) +[\d.]+ +[\d.]+ +([\d.]+)$", output, re.MULTILINE)
    return {name: {"mib_per_s": float(rate), "cpu_s_per_gib": float(cpu)} for name, rate, cpu in lines}


def quic(cluster_plane: str, mib: int, on_ethernet: bool) -> Iterator[tuple[str, Metrics]]:
    for datagram, network in DATAGRAMS.items():
        if on_ethernet and datagram > min(DATAGRAMS):
            continue
        command = [cluster_plane, "--mtu", str(datagram), "--mib", str(mib), "--rounds", "1"]
        output = subprocess.run(command, capture_output=True, text=True, timeout=300, check=False)
        transports = parse_cluster_plane(output.stdout)
        if "QUIC" not in transports:
            raise BenchmarkError(f"cluster_plane printed no result: {output.stderr[-300:]}")
        yield f"Loopback QUIC, {datagram:,}-byte datagrams ({network})", transports["QUIC"]
