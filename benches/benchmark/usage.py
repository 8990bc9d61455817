"""CPU time, memory and disk traffic of processes, as Linux counts them in /proc."""

import os
from collections.abc import Iterable
from contextlib import suppress
from itertools import accumulate
from pathlib import Path

from .results import Metrics

MIB, GIB = 1 << 20, 1 << 30
TICKS = os.sysconf("SC_CLK_TCK")
# The share from which a thread, or the whole machine, counts as saturated.
SATURATED = 0.85


def parse_cpu_seconds(stat: str) -> float:
    """User plus system time. The command name before these fields may contain spaces and parentheses."""
    user, system = stat.rpartition(")")[2].split()[11:13]
    return (int(user) + int(system)) / TICKS


def cpu_seconds(pid: int) -> float:
    return parse_cpu_seconds(Path(f"/proc/{pid}/stat").read_text())


def read_field(path: str, name: str) -> int:
    """The number after `name:` in a file such as /proc/PID/status, or 0 if there is none."""
    with suppress(OSError):
        for line in Path(path).read_text().splitlines():
            if line.startswith(name + ":"):
                return int(line.split()[1])
    return 0


def resident_mib(pids: Iterable[int]) -> float:
    return sum(read_field(f"/proc/{pid}/status", "VmRSS") for pid in pids) / 1024


def machine_ticks() -> tuple[int, int]:
    """The busy ticks and all ticks of the machine."""
    ticks = [int(field) for field in Path("/proc/stat").read_text().split()[1:9]]
    return sum(ticks) - ticks[3] - ticks[4], sum(ticks)


def is_client_limited(metrics: Metrics) -> bool:
    """A client thread is saturated, or the machine is and the clients use more of it than the brokers."""
    crowded = metrics["machine_busy"] >= SATURATED and metrics["client_cores"] > metrics["broker_cores"]
    return crowded or metrics["client_thread_cores"] >= SATURATED


def largest_fall(values: list[int]) -> int:
    """The largest drop from any value to a later one."""
    return max((peak - value for peak, value in zip(accumulate(values, max), values, strict=True)), default=0)


class Meter:
    """Counts the resources that brokers and clients use from its creation."""

    def __init__(self, brokers: list[int], clients: Iterable[int]) -> None:
        self.brokers = brokers
        self.peak_mib = 0.0
        self.dirty_kib: list[int] = []
        # CPU seconds by process id and thread id; thread 0 is the whole process.
        self.client_cpu: dict[tuple[int, int], float] = {}
        self.sample(clients)
        self.client_cpu_before = dict(self.client_cpu)
        self.before = self.totals()

    def totals(self) -> tuple[float, int, int, int]:
        read = sum(read_field(f"/proc/{pid}/io", "read_bytes") for pid in self.brokers)
        return sum(map(cpu_seconds, self.brokers)), read, *machine_ticks()

    def sample(self, clients: Iterable[int]) -> None:
        """Records what is lost when a thread or process exits, the brokers' memory, and the dirty pages."""
        self.dirty_kib.append(read_field("/proc/meminfo", "Dirty"))
        self.peak_mib = max(self.peak_mib, resident_mib(self.brokers))
        for pid in clients:
            with suppress(OSError):
                self.client_cpu[pid, 0] = cpu_seconds(pid)
                for task in Path(f"/proc/{pid}/task").iterdir():
                    self.client_cpu[pid, int(task.name)] = parse_cpu_seconds((task / "stat").read_text())

    def metrics(self, seconds: float, payload_bytes: float) -> Metrics:
        """`payload_bytes` is what the clients wrote plus what they read."""
        cpu, read, busy, ticks = (now - before for now, before in zip(self.totals(), self.before, strict=True))
        used = {task: now - self.client_cpu_before.get(task, 0.0) for task, now in self.client_cpu.items()}
        return {
            "seconds": seconds,
            "broker_cpu_s_per_gib": cpu * GIB / payload_bytes,
            "broker_cores": cpu / seconds,
            "broker_rss_mib": self.peak_mib,
            "broker_disk_read_mib_per_s": read / MIB / seconds,
            "client_cores": sum(spent for (_, thread), spent in used.items() if not thread) / seconds,
            "client_thread_cores": max((spent for (_, thread), spent in used.items() if thread), default=0) / seconds,
            "writeback_mib": largest_fall(self.dirty_kib) / 1024,
            "machine_busy": busy / max(ticks, 1),
        }
