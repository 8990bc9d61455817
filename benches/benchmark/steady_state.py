"""Detects the two states in which a measurement misrepresents a system.

A JVM whose JIT compiler is busy looks slower than it is. A system whose writes stay in the page cache looks faster,
because the topic is deleted before they reach the disk.
"""

from collections import deque
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from .counters import summed_disk_totals
from .usage import parse_cpu_seconds, read_field

# A JVM is warm if its compiler takes less than this share of its CPU time.
QUIET_COMPILER_SHARE = 0.05
# HotSpot's thread names, as Linux truncates them.
COMPILER_THREADS = ("(C1 CompilerThre)", "(C2 CompilerThre)")
# The kernel writes back in bursts, so shorter windows mislead.
WRITEBACK_WINDOW_S = 2.0
# In a steady state, the disk takes at least this share of the bytes that are written.
WRITTEN_SHARE = 0.75
# A load on a volume stays near its bandwidth, so even a slowly filling page cache would hide the limit.
WRITTEN_SHARE_ON_VOLUMES = 0.97


class Compilers:
    """The CPU time of the JIT compiler threads in some processes, from its creation."""

    def __init__(self, pids: list[int], proc: Path = Path("/proc")) -> None:
        self.tasks = [proc / str(pid) / "task" for pid in pids]
        # By thread id. HotSpot ends surplus compiler threads only after they have been idle.
        self.cpu_seconds: dict[str, float] = {}
        self.sample()
        self.before = sum(self.cpu_seconds.values())

    def sample(self) -> None:
        for stat in (stat for tasks in self.tasks for stat in tasks.glob("*/stat")):
            with suppress(OSError):
                text = stat.read_text()
                if any(name in text for name in COMPILER_THREADS):
                    self.cpu_seconds[stat.parent.name] = parse_cpu_seconds(text)

    def metrics(self, total_cpu_seconds: float) -> dict[str, float]:
        """Empty unless the processes are JVMs."""
        self.sample()
        if not self.cpu_seconds or not total_cpu_seconds:
            return {}
        share = (sum(self.cpu_seconds.values()) - self.before) / total_cpu_seconds
        return {"compiler_share": share, "cold": share >= QUIET_COMPILER_SHARE}


@dataclass
class Writeback:
    """Judges whether a load's bytes reach the disk about as fast as they are written."""

    written_share: float = WRITTEN_SHARE
    # The time, the dirty bytes of the machine, and the bytes that the disk has written.
    samples: deque[tuple[float, float, float]] = field(default_factory=deque)

    def sample(self, now: float, disks: list[Path]) -> bool:
        dirty_bytes = 1024 * read_field("/proc/meminfo", "Dirty")
        return self.add(now, dirty_bytes, summed_disk_totals(disks).get("disk_bytes", 0))

    def add(self, now: float, dirty_bytes: float, disk_bytes: float) -> bool:
        """Returns whether that held for the last WRITEBACK_WINDOW_S."""
        self.samples.append((now, dirty_bytes, disk_bytes))
        while len(self.samples) > 1 and now - self.samples[1][0] >= WRITEBACK_WINDOW_S:
            self.samples.popleft()
        since, dirty_before, disk_before = self.samples[0]
        written, kept = disk_bytes - disk_before, dirty_bytes - dirty_before
        return now - since >= WRITEBACK_WINDOW_S and written >= self.written_share * (written + kept)
