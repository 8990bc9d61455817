"""Writes src/features/Cargo.toml, so that `cargo test -p CRATE` reuses the workspace's dependencies.

Usage: python3 scripts/pin_features.py [--check]

With --check, it changes nothing, and fails if a crate alone gives a dependency other features.
"""

import json
import re
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parent.parent
MANIFEST = ROOT / "src/features/Cargo.toml"
PACKAGE = "ottla-features"
HEADER = f"""\
# Generated; do not edit. Run: python3 scripts/pin_features.py
[package]
name = "{PACKAGE}"
description = "Gives each crate's tests the features of the workspace's dependencies"
version.workspace = true
edition.workspace = true
rust-version.workspace = true
license.workspace = true
publish.workspace = true

[lib]
path = "lib.rs"
test = false
doctest = false

[lints.cargo]
unused_dependencies = "allow"
"""
# The node's tests must not build these, so only the crates that use them can pin them.
NOT_IN_NODE = re.compile(r"arrow|parquet|datafusion")
# One platform for every machine, so that they all write the same file.
PLATFORM = "x86_64-unknown-linux-gnu"
LINE = re.compile(r"([|` -]*)(?:\[(\S+)\]|(\S+) v(\S+)(.*)\|(\S*))")


class Dependency(NamedTuple):
    # Cargo resolves the dependencies of build scripts and macros apart from the others.
    is_for_build: bool
    name: str
    version: str


Features = dict[Dependency, set[str]]


def cargo(*arguments: str) -> str:
    return subprocess.check_output(["cargo", *arguments], cwd=ROOT, text=True)


def features_of(*selection: str) -> Features:
    """Returns the features of the registry's crates in a build of the selection and its tests."""
    tree = cargo("tree", "--quiet", "--charset=ascii", f"--target={PLATFORM}", "--format={p}|{f}", *selection)
    found: Features = {}
    # For each level above a line, whether its children are built for the build.
    for_build = [False]
    parents = [False]
    for match in filter(None, map(LINE.match, tree.splitlines())):
        indent, section, name, version, remarks, features = match.groups()
        depth = len(indent) // 4
        if section:
            for_build[depth + 1] = parents[depth + 1] or section == "build-dependencies"
            continue
        is_for_build = for_build[depth] or "(proc-macro)" in remarks
        for_build[depth + 1 :] = parents[depth + 1 :] = [is_for_build]
        if "(/" not in remarks:
            found[Dependency(is_for_build, name, version)] = set(features.split(",")) - {""}
    return found


def differences(*options: str) -> dict[str, Features]:
    """Returns, for each crate, the workspace's features of the dependencies that lack some."""
    packages = json.loads(cargo("metadata", "--no-deps", "--format-version=1"))["packages"]
    workspace = features_of("--workspace", *options)
    found = {}
    for crate in sorted({package["name"] for package in packages} - {PACKAGE}):
        alone = features_of("--package", crate, *options)
        found[crate] = {key: workspace[key] for key, features in alone.items() if features != workspace[key]}
    return found


def entry(dependency: Dependency, features: set[str], has_other_versions: bool) -> str:
    name, version = dependency.name, dependency.version.partition("+")[0]
    # Only the part that decides compatibility, so that most updates of Cargo.lock need no new file.
    compatible = re.sub(r"^((?:0\.)*\d+)[\d.]*$", r"\1", version)
    key, package = name, ""
    if has_other_versions:
        key, package = f"{name}-{compatible.replace('.', '-')}", f'package = "{name}", '
    listed = json.dumps(sorted(features))
    return f'{key} = {{ {package}version = "{compatible}", default-features = false, features = {listed} }}\n'


def write_manifest(pins: Features) -> None:
    text = HEADER
    for section, is_for_build in (("dependencies", False), ("build-dependencies", True)):
        text += f"\n[{section}]\n"
        for pin in sorted(pin for pin in pins if pin.is_for_build == is_for_build):
            has_other_versions = any(other.name == pin.name and other.version != pin.version for other in pins)
            text += entry(pin, pins[pin], has_other_versions)
    MANIFEST.write_text(text)


def pin_all() -> dict[str, Features]:
    """Returns the differences that remain. A pin can bring in further dependencies, hence the loop."""
    pins: Features = {}
    while True:
        write_manifest(pins)
        found = differences()
        wanted = {key: value for crate in found.values() for key, value in crate.items()}
        new = {key: value for key, value in wanted.items() if key not in pins and not NOT_IN_NODE.match(key.name)}
        if not new:
            return found
        pins |= new


def main() -> None:
    if sys.argv[1:] not in ([], ["--check"]):
        sys.exit(__doc__)
    is_check = bool(sys.argv[1:])
    found = differences("--locked") if is_check else pin_all()
    for crate, dependencies in found.items():
        for dependency, features in dependencies.items():
            print(f"{crate} alone lacks features of {entry(dependency, features, False)}", end="", file=sys.stderr)
    if any(found.values()):
        by_hand = f"add these lines and {PACKAGE} to the dev-dependencies of their crates"
        sys.exit(f"error: {'run python3 scripts/pin_features.py' if is_check else by_hand}")


if __name__ == "__main__":
    main()
