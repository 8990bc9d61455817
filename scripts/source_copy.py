"""Maintains the copy of a checkout in which the scripts run cargo.

Usage: source_copy.py update|collect CHECKOUT COPY

Cargo identifies a workspace crate by its relative path and judges freshness by modification time,
so clones that share a target directory get each other's binaries. A file in the copy is rewritten
only if its content differs, so its time follows its content. The checkout's times are never used
or changed.

  update    makes COPY equal to CHECKOUT
  collect   copies back the files that a command wrote in COPY, such as Cargo.lock
"""

import fcntl
import hashlib
import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

NOT_SOURCES = {".git", "node_modules", "__pycache__"}
# Without git, only these top-level directories and those of crates are copied.
SOURCE_DIRECTORIES = {".cargo", ".ci", ".config", "benches", "config", "docs", "scripts", "src", "tests"}
# Cargo and nextest write here, at the top level.
OUTPUT = "target"


def digest(path: Path) -> str | None:
    """Identifies a file's content and whether it is executable. None if there is no such file."""
    if not path.is_file():
        return None
    return hashlib.sha256(path.read_bytes()).hexdigest() + ("x" if path.stat().st_mode & 0o100 else "")


def walk(root: Path, directories: set[str]) -> Iterator[str]:
    """Yields the top-level files, and all files in the given top-level directories."""
    for parent, children, files in os.walk(root):
        is_top = Path(parent) == root
        children[:] = (set(children) & directories if is_top else set(children)) - NOT_SOURCES
        yield from (str(Path(parent, name).relative_to(root)) for name in set(files) - NOT_SOURCES)


def git_files(checkout: Path, *options: str) -> set[str]:
    command = ["git", "-C", str(checkout), "ls-files", "-z", *options]
    return set(os.fsdecode(subprocess.check_output(command)).split("\0")) - {""}


def top_directories(names: set[str]) -> set[str]:
    return {name.partition("/")[0] for name in names if "/" in name}


def sources(checkout: Path) -> set[str]:
    """Lists the files to copy. An untracked top-level directory holds data, unless it is a crate."""
    crates = {path.name for path in checkout.iterdir() if os.path.exists(path / "Cargo.toml")}
    if not (checkout / ".git").exists():
        return set(walk(checkout, SOURCE_DIRECTORIES | crates))
    tracked = git_files(checkout, "--cached")
    untracked = git_files(checkout, "--others", "--exclude-standard")
    data = top_directories(untracked) - top_directories(tracked) - crates
    return tracked | {name for name in untracked if name.partition("/")[0] not in data}


def copy_file(source: Path, target: Path) -> None:
    """Copies the content and the mode. The target gets the current time."""
    if target.is_dir():
        shutil.rmtree(target)
    target.parent.mkdir(parents=True, exist_ok=True)
    # Before the content, which may be private. The owner must be able to write it again.
    target.touch(0o600)
    target.chmod(source.stat().st_mode & 0o777 | 0o200)
    shutil.copyfile(source, target)


def remove_file(root: Path, name: str) -> None:
    (root / name).unlink()
    for parent in Path(name).parents[:-1]:
        if not any((root / parent).iterdir()):
            (root / parent).rmdir()


class SourceCopy:
    """A copy, and the digests that its files had when they last equalled the checkout's."""

    def __init__(self, checkout: Path, copy: Path) -> None:
        self.checkout, self.copy = checkout, copy
        self.state = copy.with_suffix(".json")
        try:
            self.digests: dict[str, str | None] = json.loads(self.state.read_text())[str(checkout)]
        except (FileNotFoundError, KeyError, ValueError):
            # The copy is new, belongs to another checkout, or its update was interrupted.
            self.digests = {}

    def save(self) -> None:
        self.state.write_text(json.dumps({str(self.checkout): self.digests}))

    def update(self) -> None:
        wanted = {name: found for name in sources(self.checkout) if (found := digest(self.checkout / name))}
        # A command of the same checkout may still be using the other directories.
        directories = top_directories({*self.digests, *wanted}) if self.digests else set(os.listdir(self.copy))
        self.state.unlink(missing_ok=True)
        for name in set(walk(self.copy, directories)) - set(wanted):
            remove_file(self.copy, name)
        self.digests = dict(wanted)
        for name, expected in wanted.items():
            if digest(self.copy / name) != expected:
                copy_file(self.checkout / name, self.copy / name)
                self.digests[name] = digest(self.copy / name)
        self.save()

    def collect(self) -> bool:
        """Returns False if a file has changed on both sides. The checkout's version then stays."""
        if not self.digests:
            return True
        is_complete = True
        for name in walk(self.copy, top_directories(set(self.digests))):
            written, before = digest(self.copy / name), self.digests.get(name)
            if written == before:
                continue
            if before is None or digest(self.checkout / name) in (before, written):
                copy_file(self.copy / name, self.checkout / name)
            else:
                print(f"error: {name} was edited while cargo rewrote it; run the command again", file=sys.stderr)
                is_complete = False
            self.digests[name] = written
        self.save()
        return is_complete

    def report_other_output(self) -> None:
        known = top_directories(set(self.digests)) | {OUTPUT}
        for path in self.copy.iterdir():
            if path.is_dir() and path.name not in known:
                print(f"note: {path} stays in the build cache until another checkout uses it", file=sys.stderr)


def main() -> None:
    action, checkout, directory = sys.argv[1:]
    Path(directory).mkdir(parents=True, exist_ok=True)
    with Path(directory).with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        copy = SourceCopy(Path(checkout), Path(directory))
        # Also before an update, which would overwrite the output of a concurrent command.
        if not copy.collect():
            sys.exit(1)
        if action == "update":
            copy.update()
        else:
            copy.report_other_output()


if __name__ == "__main__":
    try:
        main()
    except (OSError, subprocess.CalledProcessError) as error:
        sys.exit(f"error: cannot copy between the checkout and the build cache: {error}")
