"""Draws results as SVG: panels of bars, and latency over time."""

from __future__ import annotations

import dataclasses
import html
import itertools
import math
from collections.abc import Iterable, Iterator, Mapping, Sequence

COLOURS = ("#1b6ca8", "#7fb2d9", "#c8553d", "#e8a87c", "#5b8c5a", "#a9c5a0", "#8d6a9f", "#999999")
ROUND_COLOURS = ("#1b6ca8", "#c8553d", "#5b8c5a", "#8d6a9f", "#999999")
BAR, GAP, LEFT, TOP, HEIGHT = 34, 24, 76, 56, 250
STRIP_WIDTH, STRIP_HEIGHT, STRIP_GAP = 720, 90, 36

Bars = Sequence[tuple[str, Sequence[float | None]]]
"""The name of each bar, with its value in each group."""


@dataclasses.dataclass(frozen=True)
class Panel:
    """Groups of bars on a logarithmic scale. A value of None has no bar."""

    title: str
    groups: Sequence[str]
    bars: Bars

    @property
    def width(self) -> int:
        """The width in pixels, including the labels of the axis."""
        return LEFT + max(len(self.groups) * (len(self.bars) * BAR + GAP), 7 * len(self.title)) + 20

    def draw(self, left: int, colours: dict[str, str]) -> Iterator[str]:
        """Return the SVG elements of the panel, whose left edge is at `left`."""
        # The scale begins below half of the lowest value, so that every bar is visible.
        values = [value for _, row in self.bars for value in row if value]
        powers = _powers_of_ten([min(values) / 2, *values])
        bottom = TOP + HEIGHT

        def y(value: float) -> float:
            return bottom - HEIGHT * _share_of_scale(value, powers)

        yield _text(left + LEFT, 24, self.title, size=14)
        for power in powers:
            yield from _grid_line(left + LEFT, left + self.width - 20, y(10**power), 10**power)
        for column, group in enumerate(self.groups):
            x = left + LEFT + GAP / 2 + column * (len(self.bars) * BAR + GAP)
            yield _text(x + len(self.bars) * BAR / 2, bottom + 18, group, anchor="middle")
            for position, (name, row) in enumerate(self.bars):
                if value := row[column]:
                    yield (
                        f'<rect x="{x + position * BAR:.1f}" y="{y(value):.1f}" width="{BAR - 2}" '
                        f'height="{bottom - y(value):.1f}" fill="{colours[name]}"/>'
                    )
                    yield _text(
                        x + position * BAR + BAR / 2 - 1, y(value) - 4, _abbreviate(value), anchor="middle", size=9
                    )


def draw(*panels: Panel) -> str:
    """Return an SVG with these panels beside each other, and one legend for the names in all of them."""
    names = list(dict.fromkeys(name for panel in panels for name, _ in panel.bars))
    colours = {name: COLOURS[position % len(COLOURS)] for position, name in enumerate(names)}
    width = sum(panel.width for panel in panels)
    legend = TOP + HEIGHT + 44
    height = legend + 4 + 20 * ((len(names) + 1) // 2)

    def parts() -> Iterator[str]:
        left = 0
        for panel in panels:
            yield from panel.draw(left, colours)
            left += panel.width
        for position, (name, colour) in enumerate(colours.items()):
            x, y = LEFT + (position % 2) * (width - LEFT) / 2, legend + 20 * (position // 2)
            yield from _legend_entry(x, y, name, colour)

    return _svg("; ".join(panel.title for panel in panels), width, height, parts())


def timelines(title: str, systems: Mapping[str, Sequence[Sequence[float]]]) -> str:
    """Return an SVG with a strip for each system, and in it a line for each round, which has one value per second.

    All strips have the same logarithmic scale.
    """
    lines = [line for rounds in systems.values() for line in rounds]
    powers = _powers_of_ten([value for line in lines for value in line])
    seconds = max(map(len, lines))
    round_count = max(map(len, systems.values()))
    bottom = TOP + len(systems) * (STRIP_HEIGHT + STRIP_GAP) - STRIP_GAP

    def x(second: float) -> float:
        return LEFT + STRIP_WIDTH * second / seconds

    def strip(name: str, top: int) -> Iterator[str]:
        def y(value: float) -> float:
            return top + STRIP_HEIGHT * (1 - _share_of_scale(value, powers))

        yield _text(LEFT, top - 7, name)
        for power in powers:
            yield from _grid_line(LEFT, LEFT + STRIP_WIDTH, y(10**power), 10**power)
        for line, colour in zip(systems[name], itertools.cycle(ROUND_COLOURS), strict=False):
            points = " ".join(f"{x(second + 0.5):.1f},{y(value):.1f}" for second, value in enumerate(line))
            yield f'<polyline points="{points}" fill="none" stroke="{colour}" stroke-width="1.3"/>'

    def parts() -> Iterator[str]:
        yield _text(LEFT, 24, title, size=14)
        for position, name in enumerate(systems):
            yield from strip(name, TOP + position * (STRIP_HEIGHT + STRIP_GAP))
        for second in range(0, seconds + 1, math.ceil(seconds / 6)):
            yield _text(x(second), bottom + 18, f"{second} s", anchor="middle")
        for number, colour in zip(range(round_count), itertools.cycle(ROUND_COLOURS), strict=False):
            yield from _legend_entry(LEFT + 100 * number, bottom + 44, f"round {number + 1}", colour)

    return _svg(title, LEFT + STRIP_WIDTH + 30, bottom + 60, parts())


def _powers_of_ten(values: Sequence[float]) -> range:
    """Return the exponents of a logarithmic scale that covers `values`."""
    low = math.floor(math.log10(min(values)))
    high = max(math.ceil(math.log10(max(values))), low + 1)
    return range(low, high + 1)


def _share_of_scale(value: float, powers: range) -> float:
    return (math.log10(value) - powers[0]) / (powers[-1] - powers[0])


def _svg(title: str, width: int, height: int, elements: Iterable[str]) -> str:
    head = (
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" width="{width}" height="{height}" '
        f'font-family="sans-serif" font-size="12" role="img"><title>{html.escape(title)}</title>'
    )
    background = f'<rect width="{width}" height="{height}" fill="#ffffff"/>'
    return "\n".join([head, background, *elements, "</svg>"]) + "\n"


def _grid_line(left: float, right: float, y: float, value: float) -> Iterator[str]:
    yield f'<path d="M{left} {y:.1f}H{right}" stroke="#dddddd"/>'
    yield _text(left - 8, y + 4, f"{value:,}", anchor="end")


def _legend_entry(x: float, y: int, name: str, colour: str) -> Iterator[str]:
    yield f'<rect x="{x:.1f}" y="{y - 10}" width="12" height="12" fill="{colour}"/>'
    yield _text(x + 18, y, name)


def _text(x: float, y: float, text: str, *, anchor: str = "start", size: int = 12) -> str:
    return f'<text x="{x:.1f}" y="{y:.1f}" text-anchor="{anchor}" font-size="{size}">{html.escape(text)}</text>'


def _abbreviate(value: float) -> str:
    if value >= 1000:
        return f"{value / 1000:.1f}k"
    return f"{value:.0f}" if value >= 100 else f"{value:.3g}"
