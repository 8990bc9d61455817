"""Checks that the built site's search leads a newcomer to the right page. `scripts/test site` runs it."""

import json
import subprocess
import sys
import tomllib
from pathlib import Path

# A reader looks at this many results. Each is a section, so several can be of one page.
FIRST_RESULTS = 3
# Any edit of the manual shifts the ranking a little, so some searches may miss.
REQUIRED_PERCENT = 90


def search(site: Path, searches: list[str]) -> list[list[str]]:
    """Returns the page of each result of each search, best first."""
    command = ["node", str(Path(__file__).with_suffix(".js")), str(site), *searches]
    results: list[list[str]] = json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout)
    return results


def misses(site: Path, expected: dict[str, str]) -> list[str]:
    """Describes each search whose first results lack its page, which is named as in searches.toml."""
    return [
        f"{text!r} should find {page}, but finds {pages[:FIRST_RESULTS]}"
        for (text, page), pages in zip(expected.items(), search(site, list(expected)), strict=True)
        if f"docs/{page.removesuffix('.md')}.html" not in pages[:FIRST_RESULTS]
    ]


def main() -> None:
    site, searches = map(Path, sys.argv[1:])
    expected = tomllib.loads(searches.read_text("utf-8"))
    missed = misses(site, expected)
    found = len(expected) - len(missed)
    print(*missed, f"{found} of {len(expected)} searches find their page in the first {FIRST_RESULTS} results", sep="\n")
    if found * 100 < len(expected) * REQUIRED_PERCENT:
        sys.exit(f"error: {REQUIRED_PERCENT} % must find it; use the reader's words in the headings of those pages")


if __name__ == "__main__":
    main()
