"""Counts of disk operations, system calls and context switches, which vary far less between runs than times do."""

import os
import re
import select
import signal
import subprocess
import time
from contextlib import suppress
from pathlib import Path
from typing import Self

from .results import Metrics

SECTOR_BYTES = 512
SYSCALL_EVENT = "raw_syscalls:sys_enter"
PERF_TIMEOUT_S = 10


def parse_diskstats(text: str, device: int) -> Metrics:
    """The totals of one device, or nothing if it is not listed. Linux counts flushes since 5.5."""
    for line in text.splitlines():
        major, minor, _, *fields = line.split()
        if os.makedev(int(major), int(minor)) == device:
            totals = [float(field) for field in fields]
            found = {"disk_reads": totals[0], "disk_writes": totals[4], "disk_bytes": totals[6] * SECTOR_BYTES}
            return found | ({"disk_discards": totals[11], "disk_flushes": totals[15]} if len(totals) > 15 else {})
    return {}


def disk_totals(directory: Path) -> Metrics:
    """Covers the whole device, including the file system's own writes and those of other processes."""
    with suppress(OSError):
        return parse_diskstats(Path("/proc/diskstats").read_text(), directory.stat().st_dev)
    return {}


def await_idle_disk(directory: Path, limit_s: float) -> None:
    """Waits until the device completes no operation for 50 ms, or for `limit_s`. Discards outlast a sync."""
    deadline, before = time.monotonic() + limit_s, None
    while (now := disk_totals(directory)) != before and time.monotonic() < deadline:
        before = now
        time.sleep(0.05)


def context_switches(pids: list[int]) -> dict[str, int]:
    """Voluntary plus involuntary switches, by thread id."""
    found = {}
    for pid in pids:
        for status in Path(f"/proc/{pid}/task").glob("*/status"):
            with suppress(OSError):
                lines = status.read_text().splitlines()
                found[status.parent.name] = sum(int(line.split()[1]) for line in lines if "ctxt_switches:" in line)
    return found


def parse_perf_stat(output: str) -> Metrics:
    """Parses `perf stat -x,`, which prints a remark in place of a count that it could not take."""
    count = re.search(rf"^(\d+),[^,]*,{SYSCALL_EVENT},", output, re.MULTILINE)
    return {"syscalls": int(count[1])} if count else {}


class SyscallCounter:
    """A `perf stat` that attaches ahead of the measurement. Without perf or its privileges, it has no result."""

    def __init__(self, pids: list[int]) -> None:
        self.perf: subprocess.Popen[str] | None = None
        # perf reads commands from its standard input, and acknowledges them on its standard output.
        command = ["perf", "stat", "-x,", "-e", SYSCALL_EVENT, "--delay=-1", "--control=fd:0,1"]
        with suppress(OSError):
            pipe = subprocess.PIPE
            command += ["-p", ",".join(map(str, pids))]
            self.perf = subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe, text=True)

    def control(self, command: str) -> None:
        if self.perf and self.perf.stdin and self.perf.stdout:
            with suppress(BrokenPipeError):
                os.write(self.perf.stdin.fileno(), f"{command}\n".encode())
                if select.select([self.perf.stdout], [], [], PERF_TIMEOUT_S)[0]:
                    os.read(self.perf.stdout.fileno(), 64)

    def totals(self) -> Metrics:
        if not self.perf:
            return {}
        self.perf.send_signal(signal.SIGINT)
        self.perf.wait(PERF_TIMEOUT_S)
        return parse_perf_stat(self.perf.communicate()[1])

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if self.perf:
            with self.perf:
                self.perf.kill()


class Counters:
    """Counts from its creation until `stop`. A source that is unavailable leaves its metrics out."""

    def __init__(self, pids: list[int], directory: Path, syscalls: SyscallCounter | None) -> None:
        self.pids, self.directory, self.syscalls = pids, directory, syscalls
        # Reading every thread's status takes long enough to need a clock of its own.
        self.switches_read, self.switches = time.monotonic(), context_switches(pids)
        if syscalls:
            syscalls.control("enable")
        self.started, self.disk = time.monotonic(), disk_totals(directory)

    def stop(self) -> Metrics:
        """Returns each count per second."""
        counts = {name: total - self.disk[name] for name, total in disk_totals(self.directory).items()}
        if self.syscalls:
            self.syscalls.control("disable")
        ended = time.monotonic()
        switches = [now - self.switches.get(thread, 0) for thread, now in context_switches(self.pids).items()]
        counts |= self.syscalls.totals() if self.syscalls else {}
        rates = {f"{name}_per_s": count / (ended - self.started) for name, count in counts.items()}
        if any(switches):
            rates["context_switches_per_s"] = sum(switches) / (ended - self.switches_read)
        return rates
