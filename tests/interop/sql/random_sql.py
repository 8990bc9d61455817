"""Generates queries that mean the same to the server and to DuckDB.

In a query, `«ours¦theirs»` marks where the dialects differ. DuckDB computes integers in 128 bits, so a result
that the server wraps around differs from DuckDB's.
"""

import re
from dataclasses import dataclass
from random import Random

from messy import WORDS, Exact, Type

INTEGER, DOUBLE, DECIMAL, STRING, BOOLEAN = "BIGINT", "DOUBLE", "DECIMAL", "STRING", "BOOLEAN"
NUMBERS = [INTEGER, DOUBLE, DECIMAL]
COMPARISONS = ["=", "<>", "<", "<=", ">", ">=", "IS DISTINCT FROM", "IS NOT DISTINCT FROM"]
# The expressions that a query can read, by kind.
Scope = dict[str, list[str]]


@dataclass(frozen=True)
class Query:
    text: str
    is_ordered: bool = False

    def ours(self) -> str:
        return re.sub(r"«([^¦]*)¦[^»]*»", r"\1", self.text)

    def theirs(self) -> str:
        return re.sub(r"«[^¦]*¦([^»]*)»", r"\1", self.text)


def scope_of(path: str, kind: Type, scale: int) -> Scope:
    """DuckDB rounds if it combines 38 digits with another scale, so it gets every DECIMAL with `scale`."""
    if isinstance(kind, dict):
        separator = "«->¦.»" if "." in path else "."
        return merged(*(scope_of(f"{path}{separator}{name}", inner, scale) for name, inner in kind.items()))
    if isinstance(kind, list):
        length = {INTEGER: [f"CAST(«ARRAY_LENGTH¦len»({path}) AS BIGINT)"]}
        return merged(length, *(scope_of(f"{path}[{index}]", kind[0], scale) for index in (1, 2)))
    if isinstance(kind, Exact):
        is_usable = kind.scale == scale or kind.scale < scale <= 6
        return {DECIMAL: [f"{path}«¦::DECIMAL(38, {scale})»"]} if is_usable else {}
    return {kind: [path]}


def scales(kind: Type) -> set[int]:
    if isinstance(kind, dict | list):
        return {scale for inner in (kind.values() if isinstance(kind, dict) else kind) for scale in scales(inner)}
    return {kind.scale} if isinstance(kind, Exact) else set()


def merged(*scopes: Scope) -> Scope:
    kinds = sorted({kind for scope in scopes for kind in scope})
    return {kind: [path for scope in scopes for path in scope.get(kind, [])] for kind in kinds}


class Queries:
    def __init__(self, random: Random, tables: dict[str, dict[str, Type]]) -> None:
        self.random, self.tables, self.scale = random, tables, 0

    def next(self) -> Query:
        self.scale = self.random.choice(sorted(scales(self.tables)) or [0])
        forms = [self.projection, self.top, self.grouping, self.grouping, self.join, self.subquery, self.window]
        return self.random.choice([*forms, self.derived, self.set_operation])()

    def table(self, alias: str) -> tuple[str, Scope]:
        name = self.random.choice(sorted(self.tables))
        return f"{name} {alias}", scope_of(alias, self.tables[name], self.scale)

    def kind(self, *scopes: Scope, among: list[str] | None = None) -> str:
        kinds = among or [*NUMBERS, STRING, BOOLEAN]
        return self.random.choice([kind for kind in kinds if all(kind in scope for scope in scopes)])

    def literal(self, kind: str) -> str:
        if kind == STRING:
            return f"'{self.random.choice(WORDS)}'"
        if kind == BOOLEAN:
            return self.random.choice(["TRUE", "FALSE"])
        if kind == DOUBLE:
            return f"({self.random.choice(['0.0', '1.9', '-2.5', '0.1', '4.0'])}«¦::DOUBLE»)"
        large = [2**64 - 1, 2**64, 7**33 - 1] if kind == DECIMAL and self.scale <= 6 else [2**53 + 2]
        number = f"({self.random.choice([0, 1, 2, 3, -4, 7, 12, self.random.choice(large)])})"
        return self.as_decimal(number) if kind == DECIMAL else number

    def as_decimal(self, value: str) -> str:
        return f"{value}«¦::DECIMAL(38, {self.scale})»"

    def value(self, scope: Scope, kind: str, depth: int = 2) -> str:
        """Returns an expression whose value does not depend on the order of evaluation."""
        choice = self.random.choice
        if kind in scope and (depth <= 0 or self.random.random() < 0.4):
            return choice(scope[kind])
        if kind == BOOLEAN:
            return self.condition(scope, depth - 1)

        def inner(kind: str = kind) -> str:
            return self.value(scope, kind, depth - 1)

        def operand() -> str:
            return choice([inner(), self.literal(kind)])

        def other(*kinds: str) -> str:
            return inner(self.kind(scope, among=list(kinds)))

        forms = [
            lambda: f"COALESCE({inner()}, {operand()})",
            lambda: f"NULLIF({inner()}, {operand()})",
            lambda: f"CASE WHEN {self.condition(scope, depth - 1)} THEN {inner()} ELSE {operand()} END",
            lambda: f"{choice(['GREATEST', 'LEAST'])}({inner()}, {operand()})",
        ]
        if kind == INTEGER:
            whole = "«¦CASE WHEN regexp_full_match({0}, '-?[0-9]+') THEN »TRY_CAST({1} AS BIGINT)«¦ END»"
            forms += [
                lambda: f"({inner()}«¦::HUGEINT» {choice('+-+-*')} {operand()})",
                lambda: f"({inner()}«¦::HUGEINT» {choice(['«/¦//»', '%'])} NULLIF({operand()}, 0))",
                lambda: f"{choice(['ABS', '-'])}({inner()}«¦::HUGEINT»)",
                lambda: f"CAST(LENGTH({inner(STRING)}) AS BIGINT)",
                lambda: whole.format(Query(text := inner(STRING)).theirs(), text),
                lambda: f"TRY_CAST(«¦trunc»({other(*NUMBERS)}) AS BIGINT)",
            ]
        elif kind == DOUBLE:
            forms += [
                lambda: f"({inner()} {choice('+-*')} {choice([operand(), inner(INTEGER)])})",
                lambda: f"({inner()} / NULLIF({operand()}, 0))",
                lambda: f"{choice(['ABS', '-', 'FLOOR', 'CEIL'])}({inner()})",
                lambda: f"CAST({inner(INTEGER)} AS DOUBLE)",
            ]
        elif kind == DECIMAL:
            forms += [
                lambda: f"({inner()} {choice('+-')} {choice([operand(), self.as_decimal(f'({inner(INTEGER)})')])})",
                lambda: f"({inner()} {choice('*%')} {choice([2, 3, 7])})",
                lambda: f"{choice(['ABS', '-'])}({inner()})",
            ]
        else:
            forms += [
                lambda: f"({inner()} || {operand()})",
                lambda: f"{choice(['UPPER', 'LOWER', 'REVERSE'])}({inner()})",
                lambda: f"SUBSTR({inner()}, {choice([1, 2])}, {choice([1, 3])})",
                lambda: f"CAST({other(INTEGER, BOOLEAN)} AS STRING)",
            ]
        return choice(forms)()

    def condition(self, scope: Scope, depth: int = 2) -> str:
        choice, kind = self.random.choice, self.kind(scope)
        left, negation = self.value(scope, kind, depth - 1), choice(["", "NOT "])
        # DuckDB and Arrow round a DECIMAL to a DOUBLE differently, so only integers are compared with both.
        comparable = {INTEGER: NUMBERS, DOUBLE: [INTEGER, DOUBLE], DECIMAL: [INTEGER, DECIMAL]}.get(kind, [kind])
        right = self.kind(scope, among=comparable)
        forms = [
            lambda: f"{left} {choice(COMPARISONS)} {self.value(scope, right, depth - 1)}",
            lambda: f"{left} {choice(COMPARISONS)} {self.literal(right)}",
            lambda: f"{left} IS {negation}NULL",
            lambda: f"{left} {negation}BETWEEN {self.literal(kind)} AND {self.literal(kind)}",
            lambda: f"{left} {negation}IN ({', '.join(self.literal(kind) for _ in range(choice([2, 5])))})",
        ]
        if kind == STRING:
            forms.append(lambda: f"{left} {negation}LIKE '{choice(['a%', '%7', '_', '%.%'])}'")
        if depth > 0:
            operator = choice(["AND", "OR", "OR NOT"])
            forms += [lambda: f"{self.condition(scope, depth - 1)} {operator} {self.condition(scope, depth - 1)}"] * 2
        return f"({choice(forms)()})"

    def values(self, scope: Scope, most: int, depth: int = 2) -> list[str]:
        return [self.value(scope, self.kind(scope), depth) for _ in range(self.random.randint(1, most))]

    def where(self, scope: Scope) -> str:
        return f" WHERE {self.condition(scope)}" if self.random.random() < 0.6 else ""

    def summand(self, scope: Scope, kind: str) -> str:
        """If large doubles cancel out, their sum depends on the order of the rows."""
        value = self.value(scope, kind, 1)
        return f"CASE WHEN {value} > -1000 THEN {value} END"

    def aggregate(self, scope: Scope, can_be_distinct: bool = True) -> str:
        choice = self.random.choice
        anything = self.value(scope, self.kind(scope), 1)
        kind = self.kind(scope, among=NUMBERS)
        number = self.summand(scope, kind) if kind == DOUBLE else self.value(scope, kind, 1)
        distinct = choice(["", "DISTINCT "]) if can_be_distinct else ""
        mean = f"AVG({self.summand(scope, self.kind(scope, among=[INTEGER, DOUBLE]))})"
        calls = ["COUNT(*)", f"COUNT({distinct}{anything})", f"{choice(['MIN', 'MAX'])}({anything})", mean]
        call = choice([*calls, f"SUM({distinct}{number})", f"SUM({number})"])
        return f"{call} FILTER (WHERE {self.condition(scope, 0)})" if self.random.random() < 0.15 else call

    def projection(self) -> Query:
        table, scope = self.table("t")
        nested = self.random.choice(["t.o", "t.l", "t.items", "«EXPLODE¦unnest»(t.l)"])
        return Query(f"SELECT t.id, {listed([*self.values(scope, 4), nested])} FROM {table}{self.where(scope)}")

    def top(self) -> Query:
        table, scope = self.table("t")
        values = self.values(scope, 3, 1)
        directions = ["", " DESC", " NULLS FIRST", " DESC NULLS LAST"]
        order = ", ".join(f"c{index}{self.random.choice(directions)}" for index in range(len(values)))
        limit = self.random.choice(["", " LIMIT 20", " LIMIT 7 OFFSET 300"])
        return Query(f"SELECT t.id, {listed(values)} FROM {table}{self.where(scope)} ORDER BY {order}, t.id{limit}", True)

    def grouped(self, source: str, scope: Scope) -> Query:
        keys = list(dict.fromkeys(self.values(scope, 2, 1))) if self.random.random() < 0.75 else []
        aggregates = [self.aggregate(scope) for _ in range(self.random.randint(1, 3))]
        grouping = f" GROUP BY {', '.join(str(at + 1) for at in range(len(keys)))}" if keys else ""
        having = self.random.choice(["", "", " HAVING COUNT(*) > 2"])
        return Query(f"SELECT {listed(keys + aggregates)} FROM {source}{self.where(scope)}{grouping}{having}")

    def grouping(self) -> Query:
        return self.grouped(*self.table("t"))

    def join(self) -> Query:
        (left, first), (right, second) = self.table("t"), self.table("u")
        scope, kind = merged(first, second), self.kind(first, second)
        equality = self.random.choice(["=", "IS NOT DISTINCT FROM"])
        extra = [f" AND ({self.value(first, kind, 0)} {equality} {self.value(second, kind, 0)})", ""]
        on = f"t.k = u.k{self.random.choice([*extra, f' AND {self.condition(scope, 1)}'])}"
        source = f"{left} {self.random.choice(['', 'LEFT', 'RIGHT', 'FULL'])} JOIN {right} ON {on}"
        if self.random.random() < 0.5:
            return self.grouped(source, scope)
        return Query(f"SELECT {listed(['t.id', 'u.id', *self.values(scope, 2)])} FROM {source}{self.where(scope)}")

    def subquery(self) -> Query:
        (outer, first), (inner, second) = self.table("t"), self.table("u")
        choice, kind = self.random.choice, self.kind(first, second)
        left, right, negation = self.value(first, kind, 1), self.value(second, kind, 1), choice(["", "NOT "])
        scalar = choice([f"MIN({right})", f"MAX({right})"])
        condition = choice(
            [
                f"{left} {negation}IN (SELECT {right} FROM {inner}{self.where(second)})",
                f"{negation}EXISTS (SELECT 1 FROM {inner} WHERE u.k = t.k AND {self.condition(second, 1)})",
                f"{left} {choice('<=>')} (SELECT {scalar} FROM {inner}{self.where(second)})",
                f"{left} {choice('<=>')} (SELECT {scalar} FROM {inner} WHERE u.k = t.k)",
                f"(SELECT COUNT(*) FROM {inner} WHERE u.k = t.k) {choice('<=>')} {choice([0, 2])}",
            ]
        )
        extra = choice(["", "", f" {choice(['AND', 'OR'])} {self.condition(first, 0)}"])
        return Query(f"SELECT t.id, {listed(self.values(first, 2, 1))} FROM {outer} WHERE {condition}{extra}")

    def window(self) -> Query:
        table, scope = self.table("t")
        choice = self.random.choice

        def call() -> str:
            partition = choice(["", "PARTITION BY t.g ", f"PARTITION BY {self.values(scope, 1, 0)[0]} "])
            value = self.values(scope, 1, 1)[0]
            rows = choice(["2 PRECEDING AND CURRENT ROW", "1 PRECEDING AND 3 FOLLOWING", "1 FOLLOWING AND 2 FOLLOWING"])
            frame = choice(["", f"ORDER BY {value}", "ORDER BY t.id DESC", *[f"ORDER BY t.id ROWS BETWEEN {rows}"] * 2])
            return choice(
                [
                    f"{choice(['RANK', 'DENSE_RANK', 'CUME_DIST'])}() OVER ({partition}ORDER BY {value})",
                    f"{choice(['ROW_NUMBER()', 'NTILE(3)'])} OVER ({partition}ORDER BY {value} DESC, t.id)",
                    f"{choice(['LAG', 'LEAD', 'FIRST_VALUE'])}({value}) OVER ({partition}ORDER BY t.id)",
                    *[f"{self.aggregate(scope, can_be_distinct=False)} OVER ({partition}{frame})"] * 3,
                ]
            )

        return Query(f"SELECT t.id, {listed([call(), call()])} FROM {table} WHERE t.id IS NOT NULL")

    def derived(self) -> Query:
        table, scope = self.table("t")
        kinds = [INTEGER, STRING, self.kind(scope), self.kind(scope)]
        values = listed([self.value(scope, kind) for kind in kinds])
        inner = f"SELECT {self.random.choice(['', 'DISTINCT '])}{values} FROM {table}{self.where(scope)}"
        return self.grouped(f"({inner}) d", merged(*({kind: [f"d.c{index}"]} for index, kind in enumerate(kinds))))

    def set_operation(self) -> Query:
        sides = [self.table("t"), self.table("u")]
        kinds = [self.kind(sides[0][1], sides[1][1]) for _ in range(2)]
        selects = [
            f"SELECT {listed([self.value(scope, kind, 1) for kind in kinds])} FROM {table}{self.where(scope)}"
            for table, scope in sides
        ]
        return Query(f" {self.random.choice(['UNION', 'UNION ALL', 'INTERSECT', 'EXCEPT'])} ".join(selects))


def listed(values: list[str]) -> str:
    return ", ".join(f"{value} AS c{index}" for index, value in enumerate(values))
