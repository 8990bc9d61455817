"""The cgroup whose rules limit the benchmark's loop devices, including the kernel's write-back to them.

With cgroups version 1, the kernel's threads write from the root group, and each group has a budget of its own. So
the nodes must be in the root group too, and the rules go there. With version 2, the root takes no rules, but
write-back is charged to the group that dirtied the file. So this process moves to a new group, which the nodes inherit.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from .results import BenchmarkError


@dataclass(frozen=True)
class Limits:
    """Per second, for reads and for writes each."""

    bytes: int
    operations: int

    def scaled(self, percent: int) -> Limits:
        return Limits(self.bytes * percent // 100, self.operations * percent // 100)


# Removes a device's rules.
UNLIMITED = Limits(0, 0)


@dataclass(frozen=True)
class Throttle:
    # The cgroup of this process, and the one with the rules. They are the same in version 1.
    home: Path
    group: Path

    @staticmethod
    def find(root: Path = Path("/")) -> Throttle:
        mounts = root / "sys/fs/cgroup"
        lines = (line.split(":", 2) for line in (root / "proc/self/cgroup").read_text().splitlines())
        paths = {controllers: path.lstrip("/") for _, controllers, path in lines}
        if "blkio" in paths:
            if paths["blkio"]:
                raise BenchmarkError("this process is not in the root group of the blkio controller")
            return Throttle(mounts / "blkio", mounts / "blkio")
        home = mounts / paths.get("", "")
        # In version 2, only the root may have both processes and children with a controller.
        parent = home if home == mounts else home.parent
        enabled = parent / "cgroup.subtree_control"
        if not enabled.exists() or "io" not in enabled.read_text().split():
            raise BenchmarkError("this process has neither the blkio nor the io controller of cgroups")
        return Throttle(home, parent / f"ottla-compare-{os.getpid()}")

    @contextmanager
    def entered(self) -> Iterator[None]:
        """The rules apply to the processes that start inside. They must exit inside, too."""
        if self.group == self.home:
            yield
            return
        self.group.mkdir()
        try:
            (self.group / "cgroup.procs").write_text(str(os.getpid()))
            yield
        finally:
            # This includes the JVMs of clients, which outlive a row.
            for pid in (self.group / "cgroup.procs").read_text().split():
                with suppress(ProcessLookupError):
                    (self.home / "cgroup.procs").write_text(pid)
            self.group.rmdir()

    def rules(self, device: str, limits: Limits) -> dict[Path, str]:
        """What to write to each control file, for the device MAJOR:MINOR."""
        if self.group == self.home:
            return {
                self.group / f"blkio.throttle.{direction}_{unit}_device": f"{device} {limit}"
                for direction in ("read", "write")
                for unit, limit in (("bps", limits.bytes), ("iops", limits.operations))
            }
        size, count = limits.bytes or "max", limits.operations or "max"
        return {self.group / "io.max": f"{device} rbps={size} wbps={size} riops={count} wiops={count}"}
