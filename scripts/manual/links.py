"""Completes and checks the links of the built site."""

import html
import shutil
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import quote, unquote, urlsplit

IMAGES = {".png", ".svg"}


class Page(HTMLParser):
    """The anchors of an HTML file, its relative links, and what it loads from other hosts."""

    def __init__(self, path: Path) -> None:
        super().__init__()
        self.path = path
        self.anchors: set[str] = set()
        self.links: set[str] = set()
        self.remote_resources: set[str] = set()
        self.feed(path.read_text("utf-8"))

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        for name, value in attrs:
            if value and name == "id":
                self.anchors.add(value)
            elif value and name in ("href", "src"):
                url = urlsplit(value)
                if not url.scheme and not url.netloc:
                    self.links.add(value)
                elif tag != "a":
                    self.remote_resources.add(value)

    def target(self, link: str) -> Path:
        return (self.path.parent / (unquote(urlsplit(link).path) or self.path.name)).resolve()


def publish(source: Path, target: Path) -> str:
    """Copies a file or directory in a form that browsers display. Returns the suffix that its address gains."""
    target.parent.mkdir(parents=True, exist_ok=True)
    if source.is_file():
        suffix = "" if source.suffix in IMAGES else ".txt"
        shutil.copyfile(source, f"{target}{suffix}")
        return suffix
    target.mkdir(exist_ok=True)
    title = html.escape(source.name)
    lines = [f'<!DOCTYPE html><meta charset="utf-8"><title>{title}</title><h1>{title}</h1><ul>']
    for entry in sorted(source.iterdir()):
        link = quote(entry.name) + publish(entry, target / entry.name)
        lines.append(f'<li><a href="{link}">{html.escape(entry.name)}</a></li>')
    (target / "index.html").write_text("\n".join([*lines, "</ul>"]), "utf-8")
    return "/index.html"


def add_repository_files(root: Path, site: Path) -> None:
    """Adds the files outside the manual that pages link to, such as the alert rules."""
    for page in map(Page, sorted(site.rglob("*.html"))):
        text = page.path.read_text("utf-8")
        for link in page.links:
            target = page.target(link)
            if target.is_file() or site not in target.parents:
                continue
            source = root / target.relative_to(site)
            if source.exists():
                address = urlsplit(link).path.rstrip("/") + publish(source, target)
                text = text.replace(f'<a href="{link}"', f'<a href="{address}"')
        page.path.write_text(text, "utf-8")


def broken_links(site: Path) -> list[str]:
    pages = {path: Page(path) for path in sorted(site.rglob("*.html"))}
    problems = []
    for path, page in pages.items():
        name = path.relative_to(site)
        problems += [f"{name}: loads {url} from another host" for url in sorted(page.remote_resources)]
        for link in sorted(page.links):
            target, anchor = page.target(link), unquote(urlsplit(link).fragment)
            if not target.is_file() or site not in target.parents:
                problems.append(f"{name}: {link} is not in the site")
            elif anchor and target in pages and anchor not in pages[target].anchors:
                problems.append(f"{name}: {link} names no heading")
    return problems
