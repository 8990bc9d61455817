"""Finds the new public items that the manual does not document for users."""

import re
from collections import defaultdict
from pathlib import Path

from facts import AUTO_TRAITS, Fact

# These pages and folders address Ottla's own developers.
FOR_DEVELOPERS = {"contributing", "internals", "testing"}
TYPE_DECLARATION = re.compile(r"(unsafe )?(struct|enum|trait)\b")
IMPLEMENTED_TRAIT = re.compile(r"impl (?:\w+::)*(\w+)")
# If such a fact is new for a released item, callers may do more with it, but no item was added.
RELAXATIONS = ("has only ", "is ", "requires ")


def user_pages(directory: Path) -> list[str]:
    """Returns the text that users see, so without comments."""
    pages = (page for page in directory.rglob("*.md") if topic(page.relative_to(directory)) not in FOR_DEVELOPERS)
    return [re.sub(r"<!--.*?-->", "", page.read_text(), flags=re.DOTALL) for page in pages]


def topic(page: Path) -> str:
    return page.parts[0].removesuffix(".md")


def mentions(page: str, name: str) -> bool:
    return name in page and re.search(rf"\b{re.escape(name)}\b", page) is not None


def undocumented(pages: list[str], released: set[Fact], current: set[Fact]) -> set[Fact]:
    """Returns the new facts whose item no page names. README.md has the rules."""
    released_paths = {path for path, _ in released}
    new_paths = {path for path, _ in current} - released_paths
    types = {path for path, fact in current if TYPE_DECLARATION.match(fact)}
    aliases: dict[str, set[str]] = defaultdict(set)
    for path, fact in current:
        if fact.startswith("use "):
            aliases[fact.removeprefix("use ")].add(path)

    def pages_about(item: str) -> list[str]:
        return [page for page in pages if any(mentions(page, path) for path in (item, *aliases.get(item, ())))]

    def is_documented(path: str, fact: str) -> bool:
        if fact.startswith("use "):
            # A re-export of a new item shares its documentation. Any other needs its own.
            item = fact.removeprefix("use ")
            return bool(pages_about(item if item in new_paths else path))
        if path in released_paths and fact.startswith(RELAXATIONS):
            return True
        if path in released_paths and (trait := IMPLEMENTED_TRAIT.match(fact)):
            return trait[1] in AUTO_TRAITS or any(mentions(page, f"impl {trait[1]}") for page in pages_about(path))
        # A tuple's fields have no names.
        path = re.sub(r"\.\d+$", "", path)
        prefixes = (path[: separator.start()] for separator in re.finditer(r"::|\.", path))
        owner = next((prefix for prefix in prefixes if prefix in types), path)
        member = owner.rpartition("::")[2] + path.removeprefix(owner)
        return any(owner == path or mentions(page, member) for page in pages_about(owner))

    added = current - released
    accepted = {(path, fact) for path, fact in added if fact != "mod" and is_documented(path, fact)}
    modules = {path for path, fact in added if fact == "mod"}
    accepted |= {(module, "mod") for module in modules if any(path.startswith(f"{module}::") for path, _ in accepted)}
    return added - accepted
