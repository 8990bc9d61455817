"""A model of a cloud volume: a file system on a loop device of its own, with limits on bytes and operations.

It limits only loop devices that it has attached. A loop device keeps its rules and queue settings after it is
detached, and its next user would inherit them. So a separate process restores them and unmounts the volume, even
if the benchmark is killed.
"""

import os
import shlex
import shutil
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

from .results import BenchmarkError
from .testbed import image_bytes, mount_image, output_of
from .throttle import UNLIMITED, Limits, Throttle
from .usage import MIB

# The baseline of Amazon's gp3.
GP3 = Limits(125 * MIB, 3000)
# A larger transfer counts as several operations. Without a volatile cache, a sync needs no flush request.
# The read-ahead is Linux's default. That of a loop device can be megabytes, which Kafka would fill for every index.
QUEUE_SETTINGS = {"max_sectors_kb": "256", "write_cache": "write through", "read_ahead_kb": "128"}
LOOP_MAJOR = 7
# The check of the limits writes for about half a second, to the smallest volume that XFS accepts.
PROBE_LIMITS, PROBE_BYTES, PROBE_VOLUME_BYTES = Limits(8 * MIB, 3000), 4 * MIB, 320 * MIB
NEEDS = "a volume needs root, loop devices, direct I/O in TMPDIR and a cgroup controller for I/O"


def write_all(settings: dict[Path, str]) -> None:
    for path, value in settings.items():
        path.write_text(value)


@contextmanager
def guaranteed(commands: list[str]) -> Iterator[None]:
    """Runs all the shell commands on exit, or when this process dies."""
    script = "\n".join(["read -r _", "status=0", *(f"{command} || status=1" for command in commands), 'exit "$status"'])
    # In a session of its own, an interrupt from the terminal does not reach it.
    cleaner = subprocess.Popen(["sh", "-c", script], stdin=subprocess.PIPE, start_new_session=True)
    try:
        yield
    finally:
        cleaner.communicate()
    if cleaner.returncode:
        raise BenchmarkError(f"cannot remove a volume; run these commands: {'; '.join(commands)}")


@dataclass(frozen=True)
class Volume:
    directory: Path
    throttle: Throttle
    limits: Limits

    @property
    def device(self) -> str:
        """MAJOR:MINOR. Fails unless the directory is the mount point of a loop device."""
        number = self.directory.stat().st_dev
        if os.major(number) != LOOP_MAJOR or not self.directory.is_mount():
            raise BenchmarkError(f"{self.directory} is not on a loop device of its own, so it is not limited")
        return f"{LOOP_MAJOR}:{os.minor(number)}"

    @contextmanager
    def limited(self) -> Iterator[None]:
        """Between measurements, topics are created and deleted at the disk's own speed."""
        try:
            write_all(self.throttle.rules(self.device, self.limits))
            yield
        finally:
            write_all(self.throttle.rules(self.device, UNLIMITED))

    def trim(self) -> None:
        """Returns the space of deleted files to the disk."""
        output_of("fstrim", str(self.directory))


@dataclass(frozen=True)
class Volumes:
    """Creates volumes of one kind."""

    throttle: Throttle
    limits: Limits
    file_system: str
    size: int
    # If set, each Ottla node has a second volume, and this setting names its directory.
    second_setting: str = ""

    @contextmanager
    def mounted(self, directory: Path) -> Iterator[Volume]:
        """The directory's contents move to the volume, and are lost with it."""
        contents = directory.with_name(f"{directory.name}.contents")
        directory.mkdir(exist_ok=True)
        directory.rename(contents)
        directory.mkdir()
        volume = Volume(directory, self.throttle, self.limits)
        mount_image(directory, self.file_system, self.size)
        queue = Path("/sys/dev/block", volume.device, "queue")
        restored = {queue / name: (queue / name).read_text().strip() for name in QUEUE_SETTINGS}
        restored |= self.throttle.rules(volume.device, UNLIMITED)
        # The mount is last, because it keeps the device from being attached to another image.
        commands = [f"echo {shlex.quote(value)} >{shlex.quote(str(path))}" for path, value in restored.items()]
        with guaranteed([*commands, shlex.join(["umount", "--lazy", str(directory)])]):
            write_all({queue / name: value for name, value in QUEUE_SETTINGS.items()})
            # Kafka rejects any directory that is not a partition's.
            shutil.rmtree(directory / "lost+found", ignore_errors=True)
            shutil.copytree(contents, directory, dirs_exist_ok=True)
            shutil.rmtree(contents)
            yield volume

    def check(self, work: Path) -> None:
        """Fails unless the limit holds for pages that the kernel's own threads write, as they do for syncfs."""
        probe = replace(self, limits=PROBE_LIMITS, size=PROBE_VOLUME_BYTES)
        with probe.mounted(work / "volume-probe") as volume, volume.limited():
            started = time.monotonic()
            (volume.directory / "probe").write_bytes(os.urandom(PROBE_BYTES))
            output_of("sync", "--file-system", str(volume.directory))
            check_rate(PROBE_BYTES / (time.monotonic() - started), PROBE_LIMITS)


@contextmanager
def provided(work: Path, limits: Limits, file_system: str, nodes: int, second_setting: str) -> Iterator[Volumes]:
    """Fails if this machine cannot enforce the limits. All nodes on the volumes must start and exit inside."""
    with ExitStack() as stack:
        try:
            throttle = Throttle.find()
            stack.enter_context(throttle.entered())
            # Only one cluster has records at a time.
            volumes = Volumes(throttle, limits, file_system, image_bytes(nodes), second_setting)
            volumes.check(work)
        except (BenchmarkError, OSError) as error:
            raise BenchmarkError(f"{NEEDS}: {error}") from error
        yield volumes


def check_rate(bytes_per_s: float, limits: Limits) -> None:
    """The kernel grants each time slice's bytes at its start, so a short write can be somewhat faster than the limit."""
    if bytes_per_s > 1.5 * limits.bytes:
        raise BenchmarkError(f"write-back reached {bytes_per_s / MIB:.0f} MiB/s at a limit of {limits.bytes / MIB:.0f}")
