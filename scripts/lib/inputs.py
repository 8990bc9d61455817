"""Records the inputs with which each step or test binary last passed. unchanged.sh is the only caller.

A subject is a step or a test binary, and inputs.toml lists what is not its input. Its record has the
digest of each input, and the number of checks that passed in each selection of its tests.

The directory of a run has `context.json` from `start`, and cargo's messages in `artifacts.json`.
"""

import argparse
import fnmatch
import hashlib
import json
import os
import re
import shutil
import subprocess
import sys
import tomllib
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import cache, cached_property
from pathlib import Path
from typing import Any
from urllib.parse import quote

from dependency_file import compiled_sources
from source_copy import digest, git_files, sources

ROOT = Path(__file__).resolve().parents[2]
TABLE = tomllib.loads(Path(__file__).with_name("inputs.toml").read_text())
COMMENT = re.compile(rb"\s*(//|/?\*|#(?!\[))")
# A file name that ends a string or a shell word. Of a computed name only the end matches, such as ".md".
PAGE_NAME = re.compile(rb"""(?:\$\w+)?([\w-]*\.md)(?=["'`\s);|&<>]|$)""")

file_digest = cache(digest)


def text_digest(text: str) -> str:
    return hashlib.sha256(os.fsencode(text)).hexdigest()


def read_json(path: Path) -> dict[str, Any]:
    try:
        return dict(json.loads(path.read_text()))
    except (FileNotFoundError, TypeError, ValueError):
        return {}


def read_record(path: Path) -> dict[str, Any]:
    """A damaged record counts as none, so the next run replaces it."""
    found = read_json(path)
    return found if all(isinstance(found.get(key), dict) for key in ("inputs", "passed")) else {}


def write_json(path: Path, value: object) -> None:
    """Replaces the file atomically, because steps run concurrently."""
    path.parent.mkdir(parents=True, exist_ok=True)
    part = path.with_name(f".{os.getpid()}")
    part.write_text(json.dumps(value))
    part.replace(path)


def expand(patterns: Iterable[str]) -> Iterator[str]:
    for pattern in patterns:
        yield from expand(TABLE["groups"][pattern[1:]]) if pattern.startswith("@") else [pattern]


def ignored_patterns(subject: str) -> tuple[str, ...]:
    if subject in TABLE["steps"]:
        return tuple(expand(TABLE["always"] + TABLE["steps"][subject]))
    entries = (entry for pattern, entry in TABLE["tests"].items() if fnmatch.fnmatchcase(subject, pattern))
    return tuple(expand([*TABLE["always"], *next(entries, []), "@tests"]))


@cache
def select(patterns: tuple[str, ...], names: frozenset[str]) -> frozenset[str]:
    """Returns the names that the patterns do not ignore. The last matching pattern decides."""
    selected = set(names)
    for pattern in patterns:
        if pattern.startswith("!"):
            selected.update(matching(pattern[1:], names))
        else:
            selected.difference_update(matching(pattern, names))
    return frozenset(selected)


@cache
def matching(pattern: str, names: frozenset[str]) -> list[str]:
    return fnmatch.filter(names, pattern)


@cache
def page_names(path: Path) -> frozenset[str]:
    """Returns the names of Markdown files in a file's code."""
    content = path.read_bytes() if path.suffix != ".md" and path.is_file() else b""
    if b".md" not in content or b"\0" in content:
        return frozenset()
    lines = (line for line in content.splitlines() if b".md" in line and not COMMENT.match(line))
    return frozenset(name.decode() for line in lines for name in PAGE_NAME.findall(line))


@cache
def stamp(path: Path) -> str:
    """Changes with each write, even if a later one restores the content."""
    status = path.stat()
    return f"{status.st_ino} {status.st_size} {status.st_mtime_ns}"


@dataclass
class Tree:
    """The inputs that exist now."""

    run: Path
    records: Path

    @cached_property
    def context(self) -> dict[str, str]:
        return dict(json.loads((self.run / "context.json").read_text()))

    @cached_property
    def sources(self) -> set[str]:
        return sources(ROOT)

    @cached_property
    def paths(self) -> dict[str, Path]:
        untracked = git_files(ROOT, "--others", "--exclude-standard") if (ROOT / ".git").exists() else set()
        return {name: ROOT / name for name in self.sources | untracked}

    @cached_property
    def files(self) -> dict[str, Path]:
        return {name: path for name, path in self.paths.items() if path.is_file()}

    @cached_property
    def binaries(self) -> dict[str, Path]:
        found = {}
        for line in (self.run / "artifacts.json").read_text().splitlines():
            # A macro may print other lines.
            if line.startswith('{"reason":"compiler-artifact"') and (artifact := json.loads(line))["executable"]:
                found[binary_name(artifact)] = Path(artifact["executable"])
        return found

    @cached_property
    def without_binaries(self) -> dict[str, Path | str]:
        pages = {f"named:{name}": path for name, path in self.files.items() if name.endswith(".md")}
        # A dangling link, or one to a directory, has no content. Any step may come across it.
        others = (path for name, path in sorted(self.paths.items()) if name not in self.files and path.is_symlink())
        links = text_digest("\0".join(f"{path.relative_to(ROOT)}\0{path.readlink()}" for path in others))
        names = text_digest("\0".join(sorted(self.files)))
        return {**self.files, **pages, **self.context, "file-names": names, "symbolic-links": links}

    def inputs(self, subject: str) -> dict[str, Path | str]:
        """Returns the file or the value of each input."""
        binaries = self.binaries if uses_binaries(subject) else {}
        candidates = self.without_binaries | binaries
        selected = select(ignored_patterns(subject), frozenset(candidates)) | (binaries.keys() & {subject})
        # This mechanism names pages without reading them.
        code = [self.files[name] for name in self.files.keys() & selected if not name.startswith("scripts/lib/inputs.")]
        for name in binaries.keys() & selected:
            if not name.startswith("program:"):
                code += [ROOT / source for source in compiled_sources(binaries[name].with_suffix(".d"))]
        named = tuple({name for path in code for name in page_names(path)})
        return {name: candidates[name] for name in selected if not name.startswith("named:") or name.endswith(named)}

    @cached_property
    def binary_digests(self) -> dict[str, str]:
        """Reads only the binaries that cargo has written since the last call, because they take gigabytes."""
        known, digests = read_json(self.records / "binaries"), {}
        for path in self.binaries.values():
            version = stamp(path)
            if version not in known:
                with path.open("rb") as file:
                    known[version] = hashlib.file_digest(file, "sha256").hexdigest()
            digests[version] = known[version]
        write_json(self.records / "binaries", digests)
        return digests

    def digest(self, name: str, value: Path | str) -> str | None:
        if isinstance(value, str):
            return value
        if name.removeprefix("named:") in self.sources:
            return file_digest(value)
        # An untracked top-level directory may hold a node's data, which is too large to read.
        return stamp(value) if name.removeprefix("named:") in self.files else self.binary_digests[stamp(value)]

    def record_path(self, subject: str) -> Path:
        return self.records / f"{quote(subject, safe='')}.json"


@cache
def package_name(manifest: str) -> str:
    return str(tomllib.loads(Path(manifest).read_text())["package"]["name"])


def binary_name(artifact: dict[str, Any]) -> str:
    kind, target = artifact["target"]["kind"][0], artifact["target"]["name"]
    if not artifact["profile"]["test"]:
        return f"program:{target}"
    package = package_name(artifact["manifest_path"])
    names = {"bin": f"unit:{package}::bin/{target}", "test": f"integration:{package}::{target}"}
    names |= {other: f"integration:{package}::{other}/{target}" for other in ("bench", "example")}
    return names.get(kind, f"unit:{package}")


def uses_binaries(subject: str) -> bool:
    return "@binaries" not in TABLE["steps"].get(subject, [])


def stamps(inputs: dict[str, Path | str]) -> dict[str, str]:
    return {name: value if isinstance(value, str) else stamp(value) for name, value in inputs.items()}


def differences(old: dict[str, Any], new: dict[str, Any]) -> str:
    names = sorted(name for name in old.keys() | new.keys() if old.get(name) != new.get(name))
    return ", ".join(names[:3]) + (f" and {len(names) - 3} more" if len(names) > 3 else "")


def start(tree: Tree) -> None:
    """Saves the environment before any step adds to it."""
    # Equal clones share their records.
    context = {f"env:{name}": value.replace(f"{ROOT}/", "./") for name, value in os.environ.items()}
    context["machine:rust"] = subprocess.check_output(["rustc", "-vV"], cwd=ROOT, text=True)
    context["machine:python"] = sys.version
    context["machine:user"] = str(os.getuid())
    # Without it, some steps use other servers.
    context["machine:micromamba"] = str(shutil.which("micromamba"))
    write_json(tree.run / "context.json", {name: text_digest(value) for name, value in context.items()})


def check(tree: Tree, subjects: list[str], selection: str, pending_file: Path, force: bool) -> None:
    """Prints each unchanged subject with its number of checks, and saves the others' inputs for `record`."""
    pending, unchanged = {}, []
    for subject in subjects:
        inputs = tree.inputs(subject)
        before = stamps(inputs)
        digests = {name: tree.digest(name, value) for name, value in inputs.items()}
        last = read_record(tree.record_path(subject))
        passed = last["passed"] if last.get("inputs") == digests else {}
        if selection in passed and not force:
            unchanged.append(f"{subject} {passed[selection]}\n")
            continue
        if last and last["inputs"] != digests:
            print(f"changed for {subject}: {differences(last['inputs'], digests)}", file=sys.stderr)
        # If this run fails, an earlier success must not hide it.
        passed.pop(selection, None)
        write_json(tree.record_path(subject), {"inputs": digests, "passed": passed})
        pending[subject] = {"stamps": before, "inputs": digests}
    if pending:
        write_json(pending_file, {"selection": selection, "subjects": pending})
    sys.stdout.writelines(unchanged)


def record(tree: Tree, pending_file: Path, results: list[list[str]]) -> None:
    """Records the pending subjects, except those that failed. A result is a name and "ok" or "failed"."""
    pending = json.loads(pending_file.read_text())
    for subject, before in pending["subjects"].items():
        outcomes = [outcome for name, outcome in results if name == subject.split(":", 1)[-1]]
        last = read_record(tree.record_path(subject))
        if changes := differences(before["stamps"], stamps(tree.inputs(subject))):
            print(f"changed while {subject} ran, so it will run again: {changes}", file=sys.stderr)
        elif set(outcomes) <= {"ok"} and last.get("inputs") == before["inputs"]:
            last["passed"][pending["selection"]] = len(outcomes)
            write_json(tree.record_path(subject), last)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("run", type=Path)
    parser.add_argument("records", type=Path)
    parser.add_argument("action", choices=["start", "needs", "check", "record"])
    parser.add_argument("--step", help="without it, the subjects are the test binaries")
    parser.add_argument("--selection", default="")
    parser.add_argument("--pending", type=Path)
    parser.add_argument("--force", choices=["true", "false"])
    arguments = parser.parse_args()
    tree, step = Tree(arguments.run, arguments.records), arguments.step
    if arguments.action == "start":
        start(tree)
    elif arguments.action == "needs":
        print("always" if step not in TABLE["steps"] else "binaries" if uses_binaries(step) else "files")
    elif arguments.action == "check":
        subjects = [step] if step else sorted(name for name in tree.binaries if not name.startswith("program:"))
        check(tree, subjects, arguments.selection, arguments.pending, arguments.force == "true")
    else:
        record(tree, arguments.pending, [line.split()[:2] for line in sys.stdin])


if __name__ == "__main__":
    try:
        main()
    except (OSError, subprocess.CalledProcessError) as error:
        sys.exit(f"warning: cannot compare the inputs, so the checks run and are not recorded: {error}")
