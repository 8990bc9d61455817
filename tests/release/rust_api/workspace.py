"""Joins rustdoc's JSON for several crates, and follows re-exports between them."""

import json
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

Json = Any
# The version of the JSON format that this code was written for.
FORMAT_VERSION = 57
NAMESPACES = {"function": "value", "constant": "value", "static": "value", "macro": "macro"}


def variant_of(value: Json) -> tuple[str, Json]:
    """Splits a serialized Rust enum into its tag and its contents."""
    if isinstance(value, str):
        return value, None
    [(tag, contents)] = value.items()
    return tag, contents


class Item:
    """An entry of a crate's index. There is one object per entry, so items compare by identity."""

    def __init__(self, crate: "Crate", entry: Json) -> None:
        self.crate = crate
        self.name: str = entry["name"]
        self.kind, self.inner = variant_of(entry["inner"])
        self.is_public = entry["visibility"] == "public"
        self.is_exhaustive = "non_exhaustive" not in entry["attrs"]

    def children(self, ids: Iterable[int]) -> list["Item"]:
        return [self.crate.items[key] for key in ids]


# An item of the workspace, or the path at which a dependency defines one.
Target = Item | tuple[str, ...]


class Crate:
    def __init__(self, document: Json, workspace: dict[str, "Crate"]) -> None:
        self.workspace = workspace
        entries = document["index"].values()
        self.items = {entry["id"]: Item(self, entry) for entry in entries if entry["crate_id"] == 0}
        self.root = self.items[document["root"]]
        self.paths = {int(key): (tuple(it["path"]), it["kind"]) for key, it in document["paths"].items()}
        self.definitions = {path: self.items[key] for key, path in self.paths.items() if key in self.items}

    def resolve(self, key: int) -> Target:
        if key in self.items:
            return self.items[key]
        path, kind = self.paths[key]
        return self.workspace[path[0]].definitions[path, kind] if path[0] in self.workspace else path


def parse(file: Path) -> Json:
    """Drops the contents of blanket implementations, which would take most of the memory."""
    return json.loads(file.read_bytes(), object_hook=lambda it: None if it.get("blanket_impl") else it)


def load(documents: dict[str, Json]) -> dict[str, Crate]:
    workspace: dict[str, Crate] = {}
    for name, document in documents.items():
        workspace[name] = Crate(document, workspace)
    return workspace


def exports(module: Target, importers: tuple[Item, ...] = ()) -> list[tuple[str, Target]]:
    """Returns the names that `use module::*` imports. Those of a dependency are unknown."""
    if not isinstance(module, Item):
        return [("*", module)]
    if module.kind == "enum":
        return [(variant.name, variant) for variant in module.children(module.inner["variants"])]
    if module in importers:
        return []
    named, globbed, declared = [], [], set()
    for item in module.children(module.inner["items"]):
        if item.kind != "use":
            declared.add(binding(item.name, item))
            named += [(item.name, item)] if item.is_public else []
        elif item.is_public:
            target = item.crate.resolve(item.inner["id"])
            if item.inner["is_glob"]:
                globbed += exports(target, (*importers, module))
            elif not isinstance(target, Item) or target.is_public or target.kind == "variant":
                declared.add(binding(item.inner["name"], target))
                named.append((item.inner["name"], target))
    return named + [export for export in globbed if binding(*export) not in declared]


def binding(name: str, target: Target) -> tuple[str, str]:
    return name, NAMESPACES.get(target.kind, "type") if isinstance(target, Item) else "type"


def public_paths(path: str, module: Item, parents: tuple[Item, ...] = ()) -> Iterator[tuple[str, Target]]:
    """Yields every path below a module that another crate can import."""
    for name, target in exports(module):
        yield f"{path}::{name}", target
        if isinstance(target, Item) and target.kind == "module" and target not in (*parents, module):
            yield from public_paths(f"{path}::{name}", target, (*parents, module))
