"""Prints rustdoc's types and signatures as text that does not depend on the defining module."""

from collections.abc import Callable, Iterable

from workspace import Crate, Item, Json, variant_of

# One crate often has several types with these names.
AMBIGUOUS = {"Error", "Result", "Write", "Sender", "Receiver", "Iter", "IntoIter"}


def foreign_name(path: tuple[str, ...]) -> str:
    """Omits most modules, because dependencies and the standard library rearrange their private ones."""
    crate, name = path[0], path[-1]
    if crate in ("std", "core", "alloc"):
        return f"{path[1]}::{name}" if name in AMBIGUOUS else name
    return "::".join(path if name in AMBIGUOUS or len(path) == 1 else (crate, name))


def angled(parts: Iterable[str]) -> str:
    text = ", ".join(parts)
    return f"<{text}>" if text else ""


class Printer:
    """`name` gives the name of a workspace item. `self_type` is the type to print as `Self`."""

    def __init__(self, crate: Crate, name: Callable[[Item], str], self_type: Json = None) -> None:
        self.crate, self.name, self.self_text = crate, name, ""
        if self_type:
            self.self_text = self.type(self_type)

    def path(self, path: Json) -> str:
        target = self.crate.resolve(path["id"])
        name = self.name(target) if isinstance(target, Item) else foreign_name(target)
        text = name + self.arguments(path["args"])
        return "Self" if text == self.self_text else text

    def arguments(self, arguments: Json) -> str:
        if not arguments:
            return ""
        kind, inner = variant_of(arguments)
        if kind == "parenthesized":
            return self.call(inner["inputs"], inner["output"])
        parts = [self.term(argument) for argument in inner["args"]]
        for constraint in inner["constraints"]:
            kind, value = variant_of(constraint["binding"])
            text = f" = {self.term(value)}" if kind == "equality" else f": {self.bounds(value)}"
            parts.append(constraint["name"] + text)
        return angled(part for part in parts if part != "'_")

    def term(self, term: Json) -> str:
        kind, inner = variant_of(term)
        if kind == "type":
            return self.type(inner)
        return inner if kind == "lifetime" else inner["expr"]

    def call(self, inputs: Iterable[Json], output: Json) -> str:
        return f"({', '.join(map(self.type, inputs))})" + (f" -> {self.type(output)}" if output else "")

    def type(self, value: Json) -> str:
        kind, inner = variant_of(value)
        match kind:
            case "generic" | "primitive":
                return inner
            case "resolved_path":
                return self.path(inner)
            case "tuple":
                return self.call(inner, None)
            case "slice":
                return f"[{self.type(inner)}]"
            case "array":
                return f"[{self.type(inner['type'])}; {inner['len']}]"
            case "borrowed_ref":
                lifetime = "" if inner["lifetime"] in (None, "'_") else f"{inner['lifetime']} "
                return f"&{lifetime}{'mut ' * inner['is_mutable']}{self.type(inner['type'])}"
            case "raw_pointer":
                return f"*{'mut' if inner['is_mutable'] else 'const'} {self.type(inner['type'])}"
            case "impl_trait":
                return f"impl {self.bounds(inner)}"
            case "dyn_trait":
                traits = sorted(self.path(bound["trait"]) for bound in inner["traits"])
                return "dyn " + " + ".join(filter(None, [*traits, inner["lifetime"]]))
            case "function_pointer":
                return self.function(inner)
            case "qualified_path":
                return f"{self.type(inner['self_type'])}::{inner['name']}{self.arguments(inner['args'])}"
        raise ValueError(f"unknown kind of type: {kind}")

    def bound(self, bound: Json) -> str:
        kind, inner = variant_of(bound)
        if kind == "trait_bound":
            return "?" * (inner["modifier"] == "maybe") + self.path(inner["trait"])
        return inner if kind == "outlives" else f"use<{', '.join(variant_of(it)[1] for it in inner)}>"

    def bounds(self, bounds: list[Json]) -> str:
        return " + ".join(sorted(map(self.bound, bounds)))

    def generics(self, generics: Json) -> tuple[str, str]:
        """Returns the parameter list, and a `where` clause with all bounds."""
        parameters, bounds = [], []
        for parameter in generics["params"] if generics else []:
            name, (kind, inner) = parameter["name"], variant_of(parameter["kind"])
            if kind == "lifetime":
                parameters.append(name)
                bounds += [f"{name}: {it}" for it in inner["outlives"]]
            elif kind == "const":
                parameters.append(f"const {name}: {self.type(inner['type'])}")
            elif not inner["is_synthetic"]:
                parameters.append(f"{name} = {self.type(inner['default'])}" if inner["default"] else name)
                bounds += [f"{name}: {self.bound(it)}" for it in inner["bounds"]]
        for kind, inner in map(variant_of, generics["where_predicates"] if generics else []):
            if kind == "lifetime_predicate":
                bounds += [f"{inner['lifetime']}: {it}" for it in inner["outlives"]]
            else:
                bounds += [f"{self.type(inner['type'])}: {self.bound(it)}" for it in inner["bounds"]]
        return angled(parameters), f" where {', '.join(sorted(set(bounds)))}" if bounds else ""

    def function(self, function: Json) -> str:
        parameters, where = self.generics(function.get("generics"))
        header, inputs = function["header"], function["sig"]["inputs"]
        call = self.call((value for _, value in inputs), function["sig"]["output"])
        if inputs and inputs[0][0] == "self":
            call = call.replace("Self", "self", 1)
        return f"{'async ' * header['is_async']}{'unsafe ' * header['is_unsafe']}fn{parameters}{call}{where}"

    def declaration(self, item: Item) -> str:
        """Returns an item's declaration without its name and its members."""
        inner = item.inner
        match item.kind:
            case "function":
                return self.function(inner)
            case "struct_field":
                return f"field {self.type(inner)}"
            case "constant" | "assoc_const":
                return f"const {self.type(inner['type'])}"
            case "static":
                return f"static {self.type(inner['type'])}"
            case "macro" | "variant":
                return item.kind
            case "struct" | "enum" | "trait" | "type_alias" | "assoc_type":
                parameters, where = self.generics(inner["generics"])
                bounds = f": {self.bounds(inner['bounds'])}" if inner.get("bounds") else ""
                value = f" = {self.type(inner['type'])}" if inner.get("type") else ""
                keyword = "type" if "type" in item.kind else item.kind
                return f"{'unsafe ' * inner.get('is_unsafe', False)}{keyword}{parameters}{bounds}{value}{where}"
        raise ValueError(f"unknown kind of item: {item.kind}")
