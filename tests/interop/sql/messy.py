"""Generates messy JSON records, and derives their columns from the rules in docs/sql/ad-hoc.md."""

import json
import math
from collections.abc import Callable
from dataclasses import dataclass
from decimal import Decimal
from random import Random
from typing import Any

# The records at each end of a partition that the server samples.
SAMPLED = 250
WORDS = ["", "a", "A7", "ab", "b c", "é", "naïve", 'q"\\', "7", "-12", "1.5", "true", "null"]


@dataclass(frozen=True)
class Number:
    """A number as it is written."""

    text: str


@dataclass(frozen=True)
class Exact:
    """DECIMAL(38, scale)."""

    scale: int


# A type is the name of a scalar, an Exact, a list with the element's type, or a dict of fields.
Type = Any
Generator = Callable[[Random], Any]
MISSING = object()
NOT_JSON = object()

SCALARS: dict[str, Generator] = {
    "small": lambda random: Number(str(random.randint(-9, 20))),
    "large": lambda random: Number(str(random.choice([2**53 + 1, -(2**53) - 3, 10**14]) + random.randint(0, 3))),
    "edge": lambda random: Number(str(random.choice([2**63 - 1, 2**63 - 2, -(2**63)]))),
    "huge": lambda random: Number(str(random.choice([2**64, -(2**63) - 9, 7**33]) - random.randint(0, 3))),
    "fraction": lambda random: Number(random.choice([f"{random.randint(-40, 90) / 10}", "1.9", "2.50", "-0.0", "3e0"])),
    "double": lambda random: Number(repr(random.uniform(-1, 9) * 10 ** random.randint(-3, 3))),
    "vast": lambda random: Number(f"{random.randint(1, 9)}.5e{random.choice([20, 60, 100])}"),
    "precise": lambda random: Number(f"{random.randint(10**12, 10**12 + 2)}.00000{random.randint(1, 3)}"),
    "excessive": lambda random: Number(random.choice(["1e400", str(7**50), str(7**50 + 1)])),
    "word": lambda random: random.choice(WORDS),
    "flag": lambda random: random.random() < 0.5,
    "null": lambda _: None,
    "missing": lambda _: MISSING,
}
USUAL = ["small"] * 5 + ["fraction", "fraction", "double", "word", "word", "flag", "large", "huge", "null", "missing"]
RARE = [*SCALARS, "small", "fraction", "fraction", "huge"]


def field(random: Random) -> Callable[[Random, bool], Any]:
    """Returns a generator of values, which differ from the usual ones only outside the sample."""
    usual = SCALARS[random.choice(USUAL)]
    nested: list[Generator] = [lambda it: {"z": [usual(it)]}, lambda it: [usual(it), "x"]]
    rare = random.choice([usual] * 3 + [SCALARS[name] for name in RARE] + nested)
    share = random.choice([0.02, 0.4])

    def generate(random: Random, is_sampled: bool) -> Any:
        if random.random() < 0.1:
            return random.choice([None, MISSING])
        return rare(random) if not is_sampled and random.random() < share else usual(random)

    return generate


def records(random: Random, partitions: int) -> list[list[Any]]:
    """Returns each partition's values. NOT_JSON stands for a truncated one."""
    fields = {f"f{index}": field(random) for index in range(8)}
    inner = [field(random) for _ in range(6)]
    strays = random.choice([[], [], [Number("7"), "text", [], None], [NOT_JSON]])
    size = 2 * SAMPLED + 120

    def record(number: int, is_sampled: bool) -> Any:
        if strays and not is_sampled and random.random() < 0.03:
            return random.choice(strays)
        x, y, z, element, sku, count = (lambda it=it: it(random, is_sampled) for it in inner)
        optional = {
            "k": Number(str(random.randint(0, 300))),
            "g": random.choice(WORDS[:5]),
            "o": {"x": x(), "p": {"y": y(), "z": z()}},
            "l": [element() for _ in range(random.randint(0, 3))],
            "items": [{"sku": sku(), "n": count()} for _ in range(random.randint(0, 2))],
        }
        members = [(name, value) for name, value in optional.items() if random.random() < 0.9]
        members += [(name, generate(random, is_sampled)) for name, generate in fields.items()]
        if random.random() < 0.2:
            random.shuffle(members)
        return present({"id": Number(str(number)), **dict(members)})

    return [
        [record(partition * size + at, not SAMPLED <= at < size - SAMPLED) for at in range(size)]
        for partition in range(partitions)
    ]


def present(value: Any) -> Any:
    if isinstance(value, dict):
        return {name: present(member) for name, member in value.items() if member is not MISSING}
    return [present(item) for item in value if item is not MISSING] if isinstance(value, list) else value


def text(value: Any, space: str = "") -> str:
    if isinstance(value, dict):
        return "{" + f",{space}".join(f'"{name}":{space}{text(it, space)}' for name, it in value.items()) + "}"
    if isinstance(value, list):
        return "[" + f",{space}".join(text(item, space) for item in value) + "]"
    if value is NOT_JSON:
        return '{"id": 1, "k"'
    return value.text if isinstance(value, Number) else json.dumps(value, ensure_ascii=False)


def type_of(values: list[Any]) -> Type:
    values = [value for value in values if value is not None]
    kinds = {type(value) for value in values}
    if kinds == {bool}:
        return "BOOLEAN"
    if kinds == {Number}:
        return number_type({value.text for value in values})
    if kinds == {list}:
        return [type_of([item for value in values for item in value])]
    if kinds == {dict} and (names := sorted({name for value in values for name in value})):
        return {name: type_of([value.get(name) for value in values]) for name in names}
    return "STRING"


def number_type(texts: set[str]) -> Type:
    def is_integer(text: str) -> bool:
        return text.lstrip("-").isdigit()

    def digits(text: str) -> int:
        return len("".join(map(str, Decimal(text).as_tuple().digits)).strip("0"))

    def is_double(text: str) -> bool:
        is_short = abs(int(text)) <= 2**53 or digits(text) <= 15 if is_integer(text) else digits(text) <= 17
        return is_short and math.isfinite(float(text))

    parts = [f"{Decimal(text):f}".lstrip("-").partition(".") for text in texts]
    scale = max(len(fraction.rstrip("0")) for _, _, fraction in parts)
    is_decimal = max(len(whole.lstrip("0")) for whole, _, _ in parts) + scale <= 38
    if all(map(is_integer, texts)) and is_decimal:
        return "BIGINT" if all(-(2**63) <= int(text) < 2**63 for text in texts) else Exact(0)
    if all(map(is_double, texts)):
        return "DOUBLE"
    return Exact(scale) if is_decimal else "STRING"


def converted(value: Any, kind: Type) -> Any:
    """Returns the value as JSON for DuckDB, with each number in a string."""
    if value is None or kind == "BOOLEAN":
        return value
    if isinstance(kind, dict):
        return {name: converted(value.get(name), inner) for name, inner in kind.items()}
    if isinstance(kind, list):
        return [converted(item, kind[0]) for item in value]
    if isinstance(kind, Exact):
        return f"{Decimal(value.text):f}"
    return value if isinstance(value, str) else text(value)


def duckdb_type(kind: Type) -> str:
    if isinstance(kind, dict):
        return f"STRUCT({', '.join(f'{name} {duckdb_type(inner)}' for name, inner in kind.items())})"
    if isinstance(kind, list):
        return f"{duckdb_type(kind[0])}[]"
    return f"DECIMAL(38, {kind.scale})" if isinstance(kind, Exact) else kind
