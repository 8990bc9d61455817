"""Horizontal bar charts as plain SVG."""

import math
from dataclasses import dataclass
from html import escape

WIDTH, LEFT, RIGHT, TOP, BAR, GROUP = 760, 290, 70, 58, 13, 38
# The background is transparent. These colors have a contrast of at least 3:1 on white and on near-black, so the
# chart needs no media query, which would follow the system's theme instead of the page's.
TEXT, COLORS = "#767d86", {"Kafka": "#c9731a", "Ottla": "#2f7fe0"}


@dataclass
class Group:
    label: str
    # By system: the value, or None if there is none, and the text beside the bar.
    bars: dict[str, tuple[float | None, str]]


def text(x: float, y: float, content: str, attributes: str = "") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}"{attributes}>{escape(content)}</text>'


def bar_chart(title: str, groups: list[Group]) -> str:
    """The axis is logarithmic, because the rows differ by orders of magnitude. Equal ratios look equal."""
    powers = [math.log10(value) for group in groups for value, _ in group.bars.values() if value] or [0.0]
    low, high = math.ceil(min(powers)) - 1, math.ceil(max(powers))
    ticks = [10.0**power for power in range(low, high + 1)]
    bottom = TOP + GROUP * len(groups)

    def position(value: float) -> float:
        return LEFT + (math.log10(value) - low) / (high - low) * (WIDTH - LEFT - RIGHT)

    size = f'width="{WIDTH}" height="{bottom + 24}" viewBox="0 0 {WIDTH} {bottom + 24}"'
    font = f'font-family="sans-serif" font-size="13" fill="{TEXT}"'
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" {size} role="img" {font}>',
        f"<title>{escape(title)}</title>",
        text(0, 16, title, ' font-size="15" font-weight="bold"'),
    ]
    for index, (system, color) in enumerate(COLORS.items()):
        parts.append(f'<rect x="{LEFT + 80 * index}" y="30" width="{BAR}" height="{BAR}" fill="{color}"/>')
        parts.append(text(LEFT + 80 * index + BAR + 6, 41, system))
    for tick in ticks:
        parts.append(f'<path d="M{position(tick):.0f} {TOP - 4}V{bottom}" stroke="{TEXT}" stroke-opacity="0.3"/>')
        parts.append(text(position(tick), bottom + 16, f"{tick:,g}", ' text-anchor="middle"'))
    for number, group in enumerate(groups):
        top = TOP + GROUP * number
        parts.append(text(LEFT - 10, top + BAR + 5, group.label, ' text-anchor="end"'))
        for index, (system, (value, label)) in enumerate(group.bars.items()):
            y, end = top + index * (BAR + 1), position(value) if value else LEFT
            parts.append(f'<rect x="{LEFT}" y="{y}" width="{end - LEFT:.1f}" height="{BAR}" fill="{COLORS[system]}"/>')
            parts.append(text(end + 5, y + BAR - 2, label, ' font-size="12"'))
    return "\n".join([*parts, "</svg>\n"])
