"""The network and the file system of a run. Both exist only in its own namespaces, so a killed run leaves neither."""

import os
import re
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from .results import ETHERNET, LOOPBACK, BenchmarkError
from .usage import GIB

# Ottla skips MTU discovery for a peer at a loopback address. This one is reserved for documentation (RFC 5737).
PEER_HOST = "192.0.2.1"
SYSTEM_PATH = "/usr/sbin:/sbin"
NETWORK_SETUP = f"PATH=$PATH:{SYSTEM_PATH}; ip link set lo mtu 1500 up && ip address add {PEER_HOST}/32 dev lo"
IMAGE_MAX_BYTES = 64 * GIB
# By default, ext4 initializes itself in the background, which would use a volume's bandwidth.
MKFS_OPTIONS = {"xfs": ["-K"], "ext4": ["-b", "4096", "-m", "0", "-E", "lazy_itable_init=0,lazy_journal_init=0"]}
XFS_NEEDS = "--xfs needs root, a kernel with XFS and loop devices, and direct I/O in TMPDIR"


def output_of(*command: str) -> str:
    environment = os.environ | {"PATH": f"{os.environ.get('PATH', os.defpath)}:{SYSTEM_PATH}"}
    try:
        done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    except OSError as error:
        raise BenchmarkError(f"cannot run {command[0]}: {error.strerror}") from error
    if done.returncode:
        raise BenchmarkError(" ".join(done.stderr.split()) or f"{command[0]} exited with status {done.returncode}")
    return done.stdout.strip()


def launcher(network: str | None, xfs: bool, volumes: bool = False) -> tuple[list[str], str | None]:
    """Returns the words that run a command in new namespaces.

    If the user chose no network and the machine allows only loopback, also returns the reason.
    """
    words = ["unshare", "--mount"] if xfs or volumes else []
    if words:
        try:
            output_of(*words, "true")
        except BenchmarkError as error:
            if xfs:
                raise BenchmarkError(f"{XFS_NEEDS}: {error}") from error
            # The rows on volumes then report why they are skipped, and the others run.
            words = []
    if network == LOOPBACK:
        return words, None
    rights = ["--map-root-user"] if os.geteuid() else []
    isolated = ["unshare", "--net", *rights, "sh", "-c", f'({NETWORK_SETUP}) && exec "$@"', "sh"]
    try:
        output_of(*isolated, "true")
    except BenchmarkError as error:
        reason = f"an MTU of 1,500 needs iproute2, and root or user namespaces: {error}"
        if network == ETHERNET:
            raise BenchmarkError(f"{reason}; --network loopback needs neither") from error
        return words, reason
    return words + isolated, None


def with_peer_host(config: str, host: str) -> str:
    """Moves the inter-node addresses in a config file of `ottla dev` to `host`. TCP has the same MTU at any address."""
    for key in ("ottla.cluster.listener", "ottla.seeds"):
        line = re.search(rf'^"{re.escape(key)}" = "127\.0\.0\.1:.*', config, re.MULTILINE)
        if not line:
            raise BenchmarkError(f"`ottla dev` wrote no loopback address for {key}; use --network loopback")
        config = config.replace(line[0], line[0].replace("127.0.0.1", host))
    return config


def file_system(directory: Path) -> str:
    device = directory.stat().st_dev
    for line in Path("/proc/self/mountinfo").read_text().splitlines():
        if line.split()[2] == f"{os.major(device)}:{os.minor(device)}":
            return line.partition(" - ")[2].split()[0]
    # A Btrfs subvolume has a device number of its own.
    return output_of("stat", "--file-system", "--format=%T", str(directory))


def mount_image(directory: Path, kind: str, size: int) -> None:
    """Mounts a new file system from a sparse image in TMPDIR. Unmounting it frees the loop device and the image."""
    with tempfile.NamedTemporaryFile(prefix=f"compare-{kind}-") as image:
        image.truncate(size)
        device = output_of("losetup", "--find", "--show", "--direct-io=on", image.name)
    try:
        # Otherwise the page cache would hold each byte twice.
        if output_of("losetup", "--noheadings", "--output=DIO", device) != "1":
            raise BenchmarkError("the loop device has no direct I/O")
        output_of(f"mkfs.{kind}", "-q", *MKFS_OPTIONS[kind], device)
        output_of("mount", "-t", kind, device, str(directory))
    finally:
        # The kernel defers this until the device is unmounted.
        output_of("losetup", "--detach", device)


def image_bytes(count: int) -> int:
    """The size at which `count` images cannot outgrow the disk."""
    return min(int(0.8 * shutil.disk_usage(tempfile.gettempdir()).free / count), IMAGE_MAX_BYTES) // GIB * GIB


@contextmanager
def work_directory(xfs: bool) -> Iterator[tuple[Path, str]]:
    """Yields an empty directory in TMPDIR, and a description of its file system."""
    with tempfile.TemporaryDirectory(prefix="compare-") as name:
        directory = Path(name)
        if not xfs:
            yield directory, file_system(directory)
            return
        try:
            mount_image(directory, "xfs", image_bytes(1))
        except BenchmarkError as error:
            raise BenchmarkError(f"{XFS_NEEDS}: {error}") from error
        try:
            yield directory, f"{file_system(directory)} on a loop device"
        finally:
            output_of("umount", "--lazy", name)
