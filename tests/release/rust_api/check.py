"""Compares the public Rust items with the lists. Reads the output of `cargo metadata` from stdin.

Usage: check.py JSON_DIRECTORY LIST_DIRECTORY MANUAL_DIRECTORY [--add | --release]
"""

import gc
import json
import sys
from collections.abc import Iterable, Iterator
from itertools import groupby
from pathlib import Path

from facts import Fact, describe
from manual import undocumented, user_pages
from workspace import FORMAT_VERSION, Json, load, parse

UNKNOWN_FORMAT = 3
BROKEN = """\
These changes break callers of a release. Restore each item, for example with a `pub use` or with a
deprecated adapter around a private successor. Do not edit released/."""
UNDOCUMENTED = """\
These public items are new, and the manual does not document them for users. The next release would make
them permanent, even with #[doc(hidden)]. Make each private, or move it to an internal crate. If users
need it, document it as tests/release/README.md describes."""
UNLISTED = "These public items are new. Run `tests/release/rust_api/run --add`, and commit unreleased.txt."
STALE = "These entries of unreleased.txt no longer apply. Run `tests/release/rust_api/run --add`."


def read(files: Iterable[Path]) -> set[Fact]:
    lines = (line.split(": ", 1) for file in files for line in file.read_text().splitlines())
    return {(path, fact) for path, facts in lines for fact in facts.split(" | ")}


def as_text(facts: Iterable[Fact]) -> str:
    """One line per path, with the declaration first."""
    ordered = sorted(facts, key=lambda it: (it[0], it[1].startswith(("has ", "impl ", "is ", "requires ")), it[1]))
    groups = groupby(ordered, key=lambda it: it[0])
    return "".join(f"{path}: {' | '.join(fact for _, fact in group)}\n" for path, group in groups)


def requirements(facts: set[Fact]) -> Iterator[tuple[Fact, set[str]]]:
    for path, fact in facts:
        if fact.startswith("requires "):
            yield (path, fact), set(fact.removeprefix("requires ").strip("{}").replace(",", "").split())


def broken(released: set[Fact], current: set[Fact]) -> set[Fact]:
    """Returns the released facts that no longer hold. A trait may require fewer items than it did."""
    required = {path: names for (path, _), names in requirements(current)}
    relaxed = {fact for fact, names in requirements(released) if required.get(fact[0], names) < names}
    return released - current - relaxed


def libraries(metadata: Json) -> Iterator[tuple[str, bool]]:
    """Yields each library's name, and whether its manifest declares it internal."""
    for package in metadata["packages"]:
        is_internal = (package.get("metadata") or {}).get("ottla", {}).get("internal", False)
        yield from ((target["name"], is_internal) for target in package["targets"] if "lib" in target["kind"])


def record_release(lists: Path, current: set[Fact]) -> None:
    (lists / "released").mkdir(exist_ok=True)
    for crate, facts in groupby(sorted(current), key=lambda fact: fact[0].split("::")[0]):
        (lists / "released" / f"{crate}.txt").write_text(as_text(facts))
    (lists / "unreleased.txt").write_text("")


def main(json_directory: str, list_directory: str, manual_directory: str, mode: str = "") -> int:
    lists, crates = Path(list_directory), dict(libraries(json.load(sys.stdin)))
    released, unreleased = read(lists.glob("released/*.txt")), read(lists.glob("unreleased.txt"))
    documents = {name: parse(Path(json_directory, f"{name}.json")) for name in crates}
    version = max(document["format_version"] for document in documents.values())
    if version != FORMAT_VERSION:
        print(
            f"rustdoc wrote JSON format {version}, and this check was written for format {FORMAT_VERSION}. If it fails, "
            "use the rust-version of Cargo.toml, or adapt tests/release/rust_api and raise FORMAT_VERSION."
        )
    try:
        roots = [name for name, is_internal in crates.items() if not is_internal]
        current = describe(load(documents), roots, released | unreleased)
    except (LookupError, TypeError, ValueError, AttributeError) as error:
        if version == FORMAT_VERSION:
            raise
        print(f"cannot read JSON format {version}: {error!r}")
        return UNKNOWN_FORMAT

    added = current - released
    if lost := broken(released, current):
        paths = {path for path, _ in lost}
        now = as_text(fact for fact in added if fact[0] in paths) or "missing\n"
        print(f"{BROKEN}\n\nReleased:\n{as_text(lost)}\nNow:\n{now}")
        return 1
    # The first release has nothing to add to.
    if released and (rejected := undocumented(user_pages(Path(manual_directory)), released, current)):
        print(f"{UNDOCUMENTED}\n\n{as_text(rejected)}")
        return 1
    if mode == "--release":
        record_release(lists, current)
    elif mode == "--add":
        (lists / "unreleased.txt").write_text(as_text(added))
    elif added != unreleased:
        for message, facts in ((UNLISTED, added - unreleased), (STALE, unreleased - added)):
            if facts:
                print(f"{message}\n\n{as_text(facts)}")
        return 1
    return 0


if __name__ == "__main__":
    # The documents stay in memory until the end, so scanning them for garbage only costs time.
    gc.disable()
    sys.exit(main(*sys.argv[1:]))
