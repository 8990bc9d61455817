"""Draws the end-to-end latency of both systems against the offered load, as an SVG image with logarithmic axes."""

import math
from collections.abc import Iterator
from dataclasses import dataclass

from .results import Run, find_cell
from .rows import BY_NAME, CURVE_ROWS, DEFAULTS

WIDTH, HEIGHT = 640, 360
# The edges of the plotting area.
LEFT, RIGHT, TOP, BOTTOM = 64, 610, 44, 310
# These two stay distinct for colour-blind readers.
COLOURS = {"Ottla": "#0072b2", "Kafka": "#d55e00"}
DASHES = {"p50": "none", "p99": "5 4"}


@dataclass(frozen=True)
class Point:
    records_per_s: int
    latency_ms: float
    # The system delivered clearly less than was offered, so its latency grows with the length of a run.
    is_behind: bool


# The points of each system and percentile.
Curves = dict[tuple[str, str], list[Point]]


def curves(runs: list[Run]) -> Curves:
    """Leaves out a curve of a single point."""
    found: Curves = {(system, percentile): [] for system in COLOURS for percentile in DASHES}
    for name in CURVE_ROWS:
        cell = find_cell(runs, name, DEFAULTS)
        for system, rounds in cell.sides() if cell else ():
            for percentile in DASHES:
                if latency_ms := rounds.median(f"{percentile}_ms"):
                    point = Point(BY_NAME[name].rate, latency_ms, bool(rounds.median("behind")))
                    found[system, percentile].append(point)
    return {key: points for key, points in found.items() if len(points) > 1}


def position(value: float, values: tuple[float, float], pixels: tuple[int, int]) -> float:
    share = math.log(value / values[0]) / math.log(values[1] / values[0])
    return round(pixels[0] + share * (pixels[1] - pixels[0]), 1)


def text(x: float, y: float, anchor: str, content: str) -> str:
    return f'<text x="{x}" y="{y}" text-anchor="{anchor}">{content}</text>'


def line(points: list[tuple[float, float]], colour: str, dashes: str = "none", width: int = 1) -> str:
    path = " ".join(f"{x},{y}" for x, y in points)
    return f'<polyline points="{path}" fill="none" stroke="{colour}" stroke-dasharray="{dashes}" stroke-width="{width}"/>'


def elements(plotted: Curves) -> Iterator[str]:
    rates = sorted({point.records_per_s for points in plotted.values() for point in points})
    decades = [math.floor(math.log10(point.latency_ms)) for points in plotted.values() for point in points]
    latencies_ms = [10.0**decade for decade in range(min(decades), max(decades) + 2)]

    def x_of(rate: int) -> float:
        return position(rate, (rates[0], rates[-1]), (LEFT, RIGHT))

    def y_of(latency_ms: float) -> float:
        return position(latency_ms, (latencies_ms[0], latencies_ms[-1]), (BOTTOM, TOP))

    # The page may have a dark theme.
    yield f'<rect width="{WIDTH}" height="{HEIGHT}" fill="white"/>'
    for rate in rates:
        yield line([(x_of(rate), TOP), (x_of(rate), BOTTOM)], "#ddd")
        yield text(x_of(rate), BOTTOM + 18, "middle", f"{rate:,}")
    for latency_ms in latencies_ms:
        yield line([(LEFT, y_of(latency_ms)), (RIGHT, y_of(latency_ms))], "#ddd")
        yield text(LEFT - 8, y_of(latency_ms) + 4, "end", f"{latency_ms:,g}")
    yield text((LEFT + RIGHT) / 2, HEIGHT - 10, "middle", "Offered load, records/s")
    yield text(LEFT - 8, TOP - 20, "end", "ms")
    for index, ((system, percentile), points) in enumerate(plotted.items()):
        colour, dashes, legend_x = COLOURS[system], DASHES[percentile], LEFT + 24 + 130 * index
        yield line([(legend_x, TOP - 24), (legend_x + 32, TOP - 24)], colour, dashes, 2)
        yield text(legend_x + 38, TOP - 20, "start", f"{system} {percentile}")
        centres = [(x_of(point.records_per_s), y_of(point.latency_ms)) for point in points]
        yield line(centres, colour, dashes, 2)
        for point, (x, y) in zip(points, centres, strict=True):
            yield f'<circle cx="{x}" cy="{y}" r="4" stroke="{colour}" fill="{"white" if point.is_behind else colour}"/>'


def draw(plotted: Curves) -> str:
    size = f'width="{WIDTH}" height="{HEIGHT}" viewBox="0 0 {WIDTH} {HEIGHT}"'
    start = f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="13">'
    return "\n".join([start, *elements(plotted), "</svg>", ""])
