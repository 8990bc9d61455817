"""Counts of system calls, context switches, packets and disk operations, which vary less between runs than times do."""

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
# Each count is the sum of its events.
PERF_EVENTS = {
    "syscalls": ["raw_syscalls:sys_enter"],
    "syncs": [f"syscalls:sys_enter_{call}" for call in ("fsync", "fdatasync", "syncfs")],
    "context_switches": ["context-switches"],
}
# Linux adds each segment of a batch to one of these. Its other counters of UDP and of interfaces count a batch once.
PACKET_COUNTERS = ("InNoECTPkts", "InECT0Pkts", "InECT1Pkts", "InCEPkts")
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


def disk_totals(directory: Path, root: Path = Path("/")) -> Metrics:
    """Covers the whole device, including the file system's own writes and those of other processes.

    Leaves out the counts that Linux lists as zero because it does not track them.
    """
    with suppress(OSError):
        device = directory.stat().st_dev
        totals = parse_diskstats((root / "proc/diskstats").read_text(), device)
        disk = (root / f"sys/dev/block/{os.major(device)}:{os.minor(device)}").resolve()
        if (disk / "partition").exists():
            totals.pop("disk_flushes", None)
            disk = disk.parent
        switch = disk / "queue/iostats"
        return {} if switch.exists() and switch.read_text().strip() == "0" else totals
    return {}


def summed_disk_totals(directories: list[Path]) -> Metrics:
    """Each directory must be on another device. Has only the counts that all devices have."""
    first, *others = map(disk_totals, directories)
    shared = [name for name in first if all(name in totals for totals in others)]
    return {name: sum(totals[name] for totals in (first, *others)) for name in shared}


def parse_netstat(text: str) -> Metrics:
    """The IPv4 packets that a network namespace has received, as they would be on a wire."""
    lines = [line.split() for line in text.splitlines() if line.startswith("IpExt:")]
    totals = dict(zip(*lines, strict=True)) if lines else {}
    if not all(name in totals for name in PACKET_COUNTERS):
        return {}
    return {"packets": sum(int(totals[name]) for name in PACKET_COUNTERS)}


def packet_totals() -> Metrics:
    with suppress(OSError):
        return parse_netstat(Path("/proc/net/netstat").read_text())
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
    taken = {event: int(count) for count, event in re.findall(r"^(\d+),[^,]*,([^,]+),", output, re.MULTILINE)}
    complete = {name: events for name, events in PERF_EVENTS.items() if set(events) <= set(taken)}
    return {name: sum(taken[event] for event in events) for name, events in complete.items()}


class PerfCounter:
    """A `perf stat` that attaches ahead of the measurement. Without perf or its privileges, it has no result."""

    def __init__(self, pids: list[int]) -> None:
        self.perf: subprocess.Popen[str] | None = None
        events = ",".join(event for events in PERF_EVENTS.values() for event in events)
        # perf reads commands from its standard input, and acknowledges them on its standard output.
        command = ["perf", "stat", "-x,", "-e", events, "--delay=-1", "--control=fd:0,1"]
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

    def __init__(self, pids: list[int], disks: list[Path], perf: PerfCounter | None) -> None:
        self.pids, self.disks, self.perf = pids, disks, perf
        # Reading every thread's status takes long enough to need a clock of its own.
        self.switches_read, self.switches = time.monotonic(), context_switches(pids)
        if perf:
            perf.control("enable")
        self.started = time.monotonic()
        # The counts of the disk and the network, which other processes use too.
        self.shared: Metrics = {}
        self.resume_shared()

    def shared_totals(self) -> Metrics:
        return summed_disk_totals(self.disks) | packet_totals()

    def resume_shared(self) -> None:
        self.shared_before = self.shared_totals()

    def pause_shared(self) -> None:
        for name, total in self.shared_totals().items():
            if name in self.shared_before:
                self.shared[name] = self.shared.get(name, 0) + total - self.shared_before[name]
        self.shared_before = {}

    def stop(self, seconds: float | None = None) -> Metrics:
        """Returns each count divided by `seconds`, or by default by the time that it covers."""
        self.pause_shared()
        if self.perf:
            self.perf.control("disable")
        ended = time.monotonic()
        switches = sum(now - self.switches.get(thread, 0) for thread, now in context_switches(self.pids).items())
        rates = {"context_switches_per_s": switches / (seconds or ended - self.switches_read)} if switches else {}
        # perf's context switches replace those of /proc, which lack the threads that have exited.
        counts = self.shared | (self.perf.totals() if self.perf else {})
        return rates | {f"{name}_per_s": count / (seconds or ended - self.started) for name, count in counts.items()}
