"""The numbers, marks and Markdown tables that all reports share."""

from collections.abc import Iterator

from .results import Measurement, Rounds

MISSING = "–"
# The flags of a measurement, with their marks and explanations.
MARKS = {
    "client_limited": ("†", "The client was the limit."),
    "behind": ("‡", "The system fell behind the offered rate, or the consumers behind the producer."),
    "cached": ("§", "Less than half of the backlog came from disk."),
    "cold": ("¶", "The JIT compiler was still busy."),
    "unwritten": ("‖", "The writes stayed in the page cache."),
}


def number(value: float | None) -> str:
    if value is None:
        return MISSING
    return f"{value:,.{0 if value >= 99.95 else 1 if value >= 9.995 else 2}f}"


def figure(rounds: Rounds, metric: str, marked: bool = False) -> str:
    """The median. With `marked`, adds the marks that apply to at least half of the rounds."""
    value = rounds.median(metric)
    if value is None and marked and rounds.errors:
        return "skipped" if all(one.skipped for one in rounds.errors) else "failed"
    return number(value) + (marks(rounds) if marked else "")


def marks(rounds: Rounds) -> str:
    return "".join(mark for flag, (mark, _) in MARKS.items() if rounds.median(flag))


def legend(text: str) -> list[str]:
    """A paragraph that explains the marks in `text`, if it has any."""
    meanings = [f"{mark} {meaning}" for mark, meaning in MARKS.values() if mark in text]
    return [" ".join(meanings)] if meanings else []


def table(header: list[str], lines: list[list[str]]) -> str:
    """A Markdown table, padded so that it also reads well in a terminal."""
    widths = [max(4, *map(len, cells)) for cells in zip(header, *lines, strict=True)]
    rule = ["-" * widths[0], *("-" * (width - 1) + ":" for width in widths[1:])]

    def padded(cells: list[str]) -> str:
        first, *others = zip(cells, widths, strict=True)
        return "| " + " | ".join([first[0].ljust(first[1]), *(cell.rjust(width) for cell, width in others)]) + " |"

    return "\n".join(map(padded, [header, rule, *lines]))


def failures(label: str, measurements: list[Measurement]) -> Iterator[str]:
    """One list item per distinct error. What was skipped because of a failure is implied by that failure."""
    errors = [one for one in measurements if one.error]
    for one in [one for one in errors if not one.skipped] or errors:
        yield f"- {label} {'was skipped' if one.skipped else f'failed in round {one.round}'}: {one.error}"
