"""Prints the license files of every crate in Cargo.lock and of the console's npm packages.

They are distributed with the binaries.
Reads cargo's download cache, so run `cargo fetch --locked` first. Crates that only tests or other
platforms use are included, which makes the output the same on every machine.
"""

import json
import os
import re
import sys
import tarfile
import tomllib
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
LOCK_FILE = ROOT / "Cargo.lock"
WEB = ROOT / "src/console/web"
CARGO_HOME = Path(os.environ.get("CARGO_HOME") or Path.home() / ".cargo")
# At any depth, because some crates bundle a C or C++ library.
LICENSE_FILE = re.compile(r"(licen[cs]e|copying|copyright|notice)(?!.*\.(rs|c|h|py|sh)$)", re.IGNORECASE)
HEADER = """\
The binaries ottla, ottla-connect and ottla-sql include code from the crates below, and from the
libraries that they bundle. Some of these crates are used only by tests or on other platforms. If a crate offers a
choice of licenses, all of them are reproduced. Each crate's source is published under its name and
version. The web console in ottla also includes the packages that are marked with (npm).
"""


def find_archive(crate: str) -> Path:
    for archive in CARGO_HOME.glob(f"registry/cache/*/{crate}.crate"):
        return archive
    sys.exit(f"the crate {crate} is not downloaded; run `cargo fetch --locked`")


def notices(crate: str) -> Iterator[str]:
    """Yields the license that a crate declares, and the text of each of its license files."""
    with tarfile.open(find_archive(crate)) as archive:
        for member in archive:
            is_manifest = member.name == f"{crate}/Cargo.toml"
            if not is_manifest and not LICENSE_FILE.match(Path(member.name).name):
                continue
            file = archive.extractfile(member) if member.isfile() else None
            if file is None:
                continue
            text = file.read().decode(errors="replace").replace("\r\n", "\n").strip("\n")
            if not is_manifest:
                yield text
            elif declared := tomllib.loads(text)["package"].get("license"):
                yield f"Declared license: {declared}"


def console_notices() -> Iterator[tuple[str, str]]:
    """Yields each npm package in the console's bundle, with its committed license text."""
    for name, version in json.loads((WEB / "package.json").read_text())["dependencies"].items():
        file = WEB / "licenses" / f"{name}.txt"
        if not file.is_file():
            sys.exit(f"the npm package {name} has no license text; copy its LICENSE file to {file}")
        yield f"{name}-{version} (npm)", file.read_text().strip("\n")


def main() -> None:
    packages = tomllib.loads(LOCK_FILE.read_text())["package"]
    crates_by_notice: defaultdict[str, set[str]] = defaultdict(set)
    for package in packages:
        # The workspace's own crates have no source.
        if "source" in package:
            crate = f"{package['name']}-{package['version']}"
            for notice in notices(crate):
                crates_by_notice[notice].add(crate)
    for name, notice in console_notices():
        crates_by_notice[notice].add(name)
    sections = [
        "\n".join(["=" * 79, *sorted(crates), "-" * 79, notice, ""])
        for notice, crates in crates_by_notice.items()
    ]
    sys.stdout.buffer.write("\n".join([HEADER, *sections]).encode())


if __name__ == "__main__":
    main()
