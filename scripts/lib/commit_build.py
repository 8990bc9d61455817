"""Builds the node of a commit or of the checkout, and keeps the binary under a digest of its inputs.

Usage: PYTHONPATH=scripts commit_build.py CHECKOUT BUILD TARGET PROFILE [COMMIT]
       PYTHONPATH=scripts commit_build.py export CHECKOUT COMMIT DIRECTORY

Prints the path of the binary. The caller holds the build cache, and has selected RocksDB (see need_build_tools).
`export` only writes the commit's sources, with the checkout's profiles.

A commit must not replace the checkout's crates in TARGET, nor be mistaken for them. So it has a source copy of its own,
and is compiled through a RUSTC_WORKSPACE_WRAPPER. Cargo adds the wrapper's path to the hashes of the workspace's crates
but not of their dependencies. Unlike a change of the profile, that leaves the compiler's options equal.
"""

import fcntl
import hashlib
import os
import re
import shutil
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from source_copy import SourceCopy, digest, sources

KEPT_BINARIES = 16
# Runs the compiler unchanged.
WRAPPER = "/usr/bin/env"
# An edit of these keeps a binary valid. Each build checks that the compiler read none of them.
NOT_COMPILED = re.compile(r".*\.md|(\.ci|benches|docs|scripts|tests)/.*")
COMPILER_VARIABLES = re.compile(r".*RUSTFLAGS|CARGO_(PROFILE_.*|INCREMENTAL)|(ROCKSDB|JEMALLOC)_.*|CC|CXX|C(XX)?FLAGS")
PROFILES = "\n[profile."


class BuildError(Exception):
    """Its text follows "cannot build NAME:"."""


def with_profiles_of(manifest: str, other: str) -> str:
    """Other profiles would compile the dependencies again, and would be part of the measured difference."""
    merged = manifest.partition(PROFILES)[0] + "".join(other.partition(PROFILES)[1:])
    if tomllib.loads(merged) | {"profile": None} != tomllib.loads(manifest) | {"profile": None}:
        raise BuildError("the profiles are not the last tables of Cargo.toml, in the commit or in the checkout")
    return merged


def export(checkout: Path, commit: str, tree: Path) -> None:
    archive = subprocess.check_output(["git", "-C", str(checkout), "archive", commit])
    subprocess.run(["tar", "--extract", "--touch", "-C", str(tree)], input=archive, check=True)
    manifest = tree / "Cargo.toml"
    manifest.write_text(with_profiles_of(manifest.read_text(), (checkout / "Cargo.toml").read_text()))


def rocksdb_versions(tree: Path) -> list[str]:
    packages = tomllib.loads((tree / "Cargo.lock").read_text())["package"]
    return [package["version"] for package in packages if package["name"] == "librocksdb-sys"]


def compiled_files(tree: Path) -> dict[str, str]:
    found = {name: digest(tree / name) for name in sorted(sources(tree)) if not NOT_COMPILED.fullmatch(name)}
    return {name: content for name, content in found.items() if content}


@contextmanager
def locked(copy: Path) -> Iterator[None]:
    """Takes the lock of source_copy.py, so that no other script changes the sources during a build."""
    copy.mkdir(parents=True, exist_ok=True)
    with copy.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


class Binaries:
    def __init__(self, checkout: Path, build: Path, target: Path, profile: str) -> None:
        self.checkout, self.build, self.target, self.profile = checkout, build, target, profile
        self.kept = build / "binaries"
        self.environment = os.environ | {"CARGO_BUILD_BUILD_DIR": str(target)}
        # `rustup override` applies by directory.
        with suppress(OSError, subprocess.CalledProcessError):
            command = ["rustup", "show", "active-toolchain"]
            toolchain = subprocess.check_output(command, cwd=checkout, stderr=subprocess.DEVNULL, text=True)
            self.environment["RUSTUP_TOOLCHAIN"] = toolchain.split()[0]
        compiler = subprocess.check_output([os.environ.get("RUSTC", "rustc"), "-vV"], env=self.environment, text=True)
        variables = sorted(variable for variable in os.environ.items() if COMPILER_VARIABLES.fullmatch(variable[0]))
        self.settings = (profile, compiler, variables)

    def path_for(self, files: dict[str, str]) -> Path:
        return self.kept / hashlib.sha256(repr((self.settings, files)).encode()).hexdigest()[:16] / "ottla"

    def of_checkout(self) -> Path:
        copy = self.build / "source"
        with locked(copy):
            synchronizer = SourceCopy(self.checkout, copy)
            if not synchronizer.collect():
                raise BuildError("the checkout and the build cache have conflicting edits")
            synchronizer.update()
            return self.keep("the checkout", copy, self.target)

    def of_commit(self, commit: str) -> Path:
        name, copy, shared_copy = f"commit {commit[:8]}", self.build / "commit-source", self.build / "source"
        with tempfile.TemporaryDirectory(dir=self.build) as directory:
            tree = Path(directory)
            export(self.checkout, commit, tree)
            if rocksdb_versions(tree) != rocksdb_versions(self.checkout):
                raise BuildError("the commit needs another version of RocksDB than the checkout")
            files = compiled_files(tree)
            if self.path_for(files).exists():
                return self.keep(name, tree, self.target)
            with locked(shared_copy):
                # After an edit, the checkout's copy has the previous sources until the next build.
                if compiled_files(shared_copy) == files:
                    return self.keep(name, shared_copy, self.target)
            if files == compiled_files(self.checkout):
                return self.of_checkout()
            with locked(copy):
                SourceCopy(tree, copy).update()
                return self.keep(name, copy, self.build / "commit-target", RUSTC_WORKSPACE_WRAPPER=WRAPPER)

    def keep(self, name: str, copy: Path, target: Path, **variables: str) -> Path:
        """Returns the binary of the sources in `copy`, and builds it unless it is kept."""
        files = compiled_files(copy)
        binary = self.path_for(files)
        is_kept = binary.exists()
        action = "reusing the build of" if is_kept else "building"
        print(f"\n== {action} {name} with the profile {self.profile}", file=sys.stderr)
        if not is_kept:
            # The same selection as in build_binaries, which gives the dependencies the same features.
            command = ["cargo", "build", "--profile", self.profile, "--locked", "--bins", "--package=ottla"]
            environment = self.environment | variables | {"CARGO_TARGET_DIR": str(target)}
            if subprocess.run(command, cwd=copy, env=environment, stdout=sys.stderr, check=False).returncode:
                raise BuildError("cargo failed with the errors above")
            built = target / ("debug" if self.profile == "dev" else self.profile) / "ottla"
            check_inputs(built.with_suffix(".d").read_text(), copy, set(files))
            binary.parent.mkdir(parents=True, exist_ok=True)
            Path(shutil.copy(built, binary.with_suffix(".part"))).replace(binary)
        os.utime(binary.parent)
        for unused in sorted(self.kept.iterdir(), key=lambda path: path.stat().st_mtime_ns)[:-KEPT_BINARIES]:
            shutil.rmtree(unused)
        return binary


def check_inputs(rule: str, copy: Path, files: set[str]) -> None:
    """Fails if cargo's Makefile rule for the binary has a source that its digest does not cover."""
    for word in re.split(r"(?<!\\)\s+", rule.partition(": ")[2]):
        path = (copy / word.replace("\\ ", " ")).resolve()
        if path.is_file() and path.is_relative_to(copy.resolve()):
            name = str(path.relative_to(copy.resolve()))
            if name not in files:
                raise BuildError(f"the node is compiled from {name}, which {Path(__file__).name} does not track")


def main() -> None:
    if sys.argv[1] == "export":
        export(Path(sys.argv[2]), sys.argv[3], Path(sys.argv[4]))
        return
    checkout, build, target, profile, *commit = sys.argv[1:]
    try:
        binaries = Binaries(Path(checkout), Path(build), Path(target), profile)
        print(binaries.of_commit(*commit) if commit else binaries.of_checkout())
    except (BuildError, OSError, subprocess.CalledProcessError) as error:
        name = f"commit {commit[0][:8]}" if commit else "the checkout"
        remedy = "pass a binary to --against" if commit else "set OTTLA_BIN"
        sys.exit(f"error: cannot build {name}: {error}\nCorrect that, or {remedy}.")


if __name__ == "__main__":
    main()
