"""Describes a workspace's public items as facts that callers can rely on.

An item is described under one of its paths, and its other paths refer to that one. The lists decide
which path that is, so no fact changes when an item moves behind a `pub use`.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator

from signatures import Printer, foreign_name
from workspace import Crate, Item, Json, public_paths, variant_of

# A path, and a statement about it.
Fact = tuple[str, str]
AUTO_TRAITS = {"Send", "Sync", "Unpin"}
# Derive macros implement these unstable traits.
COMPILER_TRAITS = {"StructuralPartialEq", "TrivialClone"}
# The prefix of a type that appears in a public signature, but that callers cannot import.
UNEXPORTED = "unexported::"


def name_set(items: Iterable[Item]) -> str:
    return "{" + ", ".join(sorted(item.name for item in items)) + "}"


def is_required(member: Item) -> bool:
    default = {"function": "has_body", "assoc_const": "value", "assoc_type": "type"}[member.kind]
    return not member.inner[default]


def mentioned(crate: Crate, value: Json) -> Iterator[Item]:
    """Yields the workspace items that occur in a type."""
    if isinstance(value, dict):
        if "id" in value and isinstance(target := crate.resolve(value["id"]), Item):
            yield target
        value = list(value.values())
    for part in value if isinstance(value, list) else []:
        yield from mentioned(crate, part)


def describe(workspace: dict[str, Crate], roots: list[str], listed: set[Fact]) -> set[Fact]:
    """Describes everything that the crates `roots` export. `listed` holds the recorded facts."""
    unexported = {fact for fact in listed if fact[0].startswith(UNEXPORTED)}
    facts = Surface(workspace, roots, listed - unexported).facts
    paths = {path for path, _ in facts}
    # A type that has been exported since it was listed keeps its listed name.
    gone = {fact for fact in unexported if fact[0] not in paths}
    return Surface(workspace, roots, (listed - unexported) | gone).facts if gone else facts


class Surface:
    def __init__(self, workspace: dict[str, Crate], roots: Iterable[str], listed: set[Fact]) -> None:
        self.facts: set[Fact] = set()
        self.names: dict[Item, str] = {}
        self.pending: list[tuple[str, Item]] = []
        self.name_exports([workspace[root] for root in roots], listed)
        items = (item for crate in workspace.values() for item in crate.items.values())
        impls = (item for item in items if item.kind == "impl" and item.inner)
        waiting = {it: list(mentioned(it.crate, [it.inner["for"], it.inner["trait"]])) for it in impls}
        # A signature can reveal an unexported type, whose members can reveal more.
        while self.pending:
            while self.pending:
                self.facts.update(self.item(*self.pending.pop()))
            for impl, types in list(waiting.items()):
                if types and all(item in self.names for item in types):
                    self.facts.update(self.impl(self.names[types[0]], impl))
                    del waiting[impl]

    def name_exports(self, roots: list[Crate], listed: set[Fact]) -> None:
        paths: dict[Item, set[str]] = defaultdict(set)
        for crate in roots:
            for path, target in public_paths(crate.root.name, crate.root):
                if not isinstance(target, Item):
                    self.facts.add((path, f"use {foreign_name(target)}"))
                elif target.kind == "module":
                    self.facts.add((path, "mod"))
                else:
                    paths[target].add(path)
        described = {path for path, fact in listed if fact != "mod" and not fact.startswith("use ")}
        for item, own in paths.items():
            # Several listed paths lead to one item after duplicates have been merged.
            names = sorted(own & described or {UNEXPORTED + item.name} & described)
            names = names or [min(own, key=lambda path: (path.split("::")[0], len(path), path))]
            self.names[item] = names[0]
            self.pending += [(name, item) for name in names]
            for path in own.difference(names):
                aliases = [(path, f"use {name}") for name in names]
                self.facts.update(listed.intersection(aliases) or aliases[:1])

    def name(self, item: Item) -> str:
        if item not in self.names:
            self.names[item] = UNEXPORTED + item.name
            self.pending.append((self.names[item], item))
        return self.names[item]

    def item(self, path: str, item: Item, self_type: Json = None, suffix: str = "") -> Iterator[Fact]:
        yield path, Printer(item.crate, self.name, self_type).declaration(item) + suffix
        members = []
        if item.kind == "function" and item.inner["header"]["is_const"]:
            yield path, "is const"
        elif item.kind in ("struct", "variant"):
            yield from self.fields(path, item)
        elif item.kind == "enum":
            members = item.children(item.inner["variants"])
            if item.is_exhaustive:
                yield path, f"has only {name_set(members)}"
        elif item.kind == "trait":
            members = item.children(item.inner["items"])
            yield path, f"requires {name_set(filter(is_required, members))}"
            if item.inner["is_dyn_compatible"]:
                yield path, "is dyn compatible"
        for member in members:
            yield from self.item(f"{path}::{member.name}", member)

    def fields(self, path: str, item: Item) -> Iterator[Fact]:
        shape, inner = variant_of(item.inner["kind"])
        fields = item.children(inner["fields"] if isinstance(inner, dict) else inner or [])
        public = [field for field in fields if field.is_public or item.kind == "variant"]
        if item.is_exhaustive and public == fields:
            contents = f"({', '.join('_' * len(fields))})" if shape == "tuple" else name_set(fields)
            yield path, "is unit" if inner is None else f"has only {contents}"
        for field in public:
            yield from self.item(f"{path}.{field.name}", field)

    def impl(self, path: str, impl: Item) -> Iterator[Fact]:
        inner = impl.inner
        printer = Printer(impl.crate, self.name, inner["for"])
        trait = printer.path(inner["trait"]) if inner["trait"] else None
        if inner["is_synthetic"] or inner["is_negative"] or trait in COMPILER_TRAITS:
            if trait in AUTO_TRAITS and not inner["is_negative"]:
                yield path, f"impl {trait}"
            return
        members = [member for member in impl.children(inner["items"]) if trait or member.is_public]
        if not trait and not members:
            return
        scope = "" if printer.self_text == path else f" for {printer.self_text}"
        scope += printer.generics(inner["generics"])[1]
        if trait:
            types = sorted(f", {it.name} = {printer.type(it.inner['type'])}" for it in members if it.kind == "assoc_type")
            yield path, f"impl {trait}{scope}{''.join(types)}"
        else:
            for member in members:
                yield from self.item(f"{path}::{member.name}", member, inner["for"], scope)
