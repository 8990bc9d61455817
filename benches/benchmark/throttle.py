"""Limits the disk operations of the benchmark's own nodes, with a temporary cgroup."""

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from .results import BenchmarkError


def whole_disk(directory: Path, root: Path) -> str:
    """The MAJOR:MINOR of the disk that stores `directory`. The kernel does not throttle partitions."""
    number = directory.stat().st_dev
    device = (root / f"sys/dev/block/{os.major(number)}:{os.minor(number)}").resolve()
    if not device.exists():
        raise BenchmarkError("TMPDIR is not on a block device")
    return ((device.parent if (device / "partition").exists() else device) / "dev").read_text().strip()


@dataclass
class Throttle:
    # The cgroup of this process, and the one to create for the nodes.
    home: Path
    group: Path
    # The content of each of the new cgroup's control files.
    limits: dict[str, str]

    @staticmethod
    def plan(directory: Path, operations: int, root: Path = Path("/")) -> Throttle:
        """Limits reads and writes to `operations` per second each. It changes no existing cgroup."""
        disk, name, mounts = whole_disk(directory, root), f"ottla-compare-{os.getpid()}", root / "sys/fs/cgroup"
        lines = (line.split(":", 2) for line in (root / "proc/self/cgroup").read_text().splitlines())
        paths = {controllers: path.lstrip("/") for _, controllers, path in lines}
        if "blkio" in paths:
            home = mounts / "blkio" / paths["blkio"]
            files = (f"blkio.throttle.{kind}_iops_device" for kind in ("read", "write"))
            return Throttle(home, home / name, dict.fromkeys(files, f"{disk} {operations}"))
        home = mounts / paths.get("", "")
        # In version 2, only the root may have both processes and children with a controller.
        parent = home if home == mounts else home.parent
        enabled = parent / "cgroup.subtree_control"
        if not enabled.exists() or "io" not in enabled.read_text().split():
            raise BenchmarkError("this process has neither the blkio nor the io controller of cgroups")
        return Throttle(home, parent / name, {"io.max": f"{disk} riops={operations} wiops={operations}"})

    @contextmanager
    def applied(self, pids: list[int]) -> Iterator[None]:
        self.group.mkdir()
        try:
            for name, limit in self.limits.items():
                (self.group / name).write_text(limit)
            for pid in pids:
                (self.group / "cgroup.procs").write_text(str(pid))
            yield
        finally:
            for pid in pids:
                with suppress(ProcessLookupError):
                    (self.home / "cgroup.procs").write_text(str(pid))
            self.group.rmdir()


def obstacle(directory: Path, operations: int) -> str | None:
    """Why this machine cannot limit the disk, if it cannot."""
    try:
        with Throttle.plan(directory, operations).applied([]):
            return None
    except (BenchmarkError, OSError) as error:
        return f"cannot limit the disk: {error}; it needs root and a cgroup controller for I/O"
