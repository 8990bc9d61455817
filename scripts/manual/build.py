"""Runs mdBook on a copy of the pages. The copy has the repository's layout, so relative links hold."""

import posixpath
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from .links import add_repository_files, broken_links

ENTRY = re.compile(r"^( *)- \[(.+?)\]\(([^)]+)\)", re.MULTILINE)
# These sections of the index are for contributors. In the search, their pages would displace the guides.
UNSEARCHED_SECTIONS = {"Internals", "Contribute"}


def write_contents(source: Path) -> dict[str, str]:
    """Derives mdBook's SUMMARY.md, and a page for each section, from the index. Returns each listed page's section."""
    pages = {"README.md": ""}
    summary = ["[Ottla](README.md)", "[All pages](docs/README.md)", ""]
    (source / "contents").mkdir()
    for section in (source / "docs/README.md").read_text("utf-8").split("\n## ")[1:]:
        heading = section.partition("\n")[0]
        page = f"contents/{heading.lower().replace(' ', '-')}.md"
        (source / page).write_text("# " + section.replace("](", "](../docs/"), "utf-8")
        summary.append(f"- [{heading}]({page})")
        for indent, title, target in ENTRY.findall(section):
            listed = posixpath.normpath(f"docs/{target}")
            pages[listed] = heading
            summary.append(f"  {indent}- [{title}]({listed})")
    (source / "SUMMARY.md").write_text("\n".join(summary) + "\n", "utf-8")
    return pages


def stage(root: Path, mermaid: Path, book: Path) -> None:
    source = book / "src"
    shutil.copytree(root / "docs", source / "docs")
    pages = write_contents(source)
    for page in pages:
        # Some pages are outside docs. mdBook reports those that do not exist.
        if (root / page).is_file() and not (source / page).exists():
            (source / page).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(root / page, source / page)
    for name in ("book.toml", "site.css", "diagrams.js"):
        shutil.copy(Path(__file__).with_name(name), book)
    with (book / "book.toml").open("a", encoding="utf-8") as settings:
        for page, section in pages.items():
            if section in UNSEARCHED_SECTIONS:
                settings.write(f'[output.html.search.chapter."{page}"]\nenable = false\n')
    (source / "mermaid").mkdir()
    for name in ("dist/mermaid.tiny.js", "LICENSE", "THIRD_PARTY_NOTICES"):
        shutil.copy(mermaid / name, source / "mermaid")


def build(root: Path, mermaid: Path, site: Path) -> list[str]:
    """Replaces the contents of `site`, and returns the problems."""
    with tempfile.TemporaryDirectory() as book:
        stage(root, mermaid, Path(book))
        command = ["env", "MDBOOK_LOG=warn", "mdbook", "build", book, "--dest-dir", str(site)]
        result = subprocess.run(command, check=False, stderr=subprocess.PIPE, text=True)
    # A warning usually means lost text, such as a <placeholder> that was read as a tag.
    problems = result.stderr.splitlines()
    if result.returncode != 0:
        return [*problems, f"mdbook exited with status {result.returncode}"]
    add_repository_files(root, site)
    return problems + broken_links(site)


def main() -> None:
    root, mermaid = map(Path, sys.argv[1:])
    site = (root / "target/site").resolve()
    if problems := build(root, mermaid, site):
        sys.exit("\n".join([*problems, "error: fix these pages, or their entries in docs/README.md"]))
    print(f"built the site: {(site / 'index.html').as_uri()}")


if __name__ == "__main__":
    main()
