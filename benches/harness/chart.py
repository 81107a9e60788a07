"""Draws the results of `make bench-peers` and `make bench-failover`.

python -m benches.harness.chart benches/results OUT.svg
"""

from __future__ import annotations

import dataclasses
import html
import json
import math
import pathlib
import sys
from collections.abc import Iterator, Sequence
from typing import Any

COLOURS = ("#1b6ca8", "#7fb2d9", "#c8553d", "#e8a87c", "#5b8c5a", "#a9c5a0", "#8d6a9f", "#999999")
BAR, GAP, LEFT, TOP, HEIGHT = 28, 24, 76, 56, 250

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
        values = [value for _, row in self.bars for value in row if value]
        low = math.floor(math.log10(min(values)))
        high = math.ceil(math.log10(max(values)))
        bottom = TOP + HEIGHT

        def y(value: float) -> float:
            return bottom - HEIGHT * (math.log10(value) - low) / max(high - low, 1)

        yield _text(left + LEFT, 24, self.title, size=14)
        for power in range(low, high + 1):
            yield f'<path d="M{left + LEFT} {y(10**power):.1f}H{left + self.width - 20}" stroke="#dddddd"/>'
            yield _text(left + LEFT - 8, y(10**power) + 4, f"{10**power:,}", anchor="end")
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
        yield (
            f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" width="{width}" height="{height}" '
            f'font-family="sans-serif" font-size="12" role="img">'
            f"<title>{html.escape('; '.join(panel.title for panel in panels))}</title>"
        )
        yield f'<rect width="{width}" height="{height}" fill="#ffffff"/>'
        left = 0
        for panel in panels:
            yield from panel.draw(left, colours)
            left += panel.width
        for position, (name, colour) in enumerate(colours.items()):
            x, y = LEFT + (position % 2) * (width - LEFT) / 2, legend + 20 * (position // 2)
            yield f'<rect x="{x:.1f}" y="{y - 10}" width="12" height="12" fill="{colour}"/>'
            yield _text(x + 18, y, name)
        yield "</svg>"

    return "\n".join(parts()) + "\n"


def _text(x: float, y: float, text: str, *, anchor: str = "start", size: int = 12) -> str:
    return f'<text x="{x:.1f}" y="{y:.1f}" text-anchor="{anchor}" font-size="{size}">{html.escape(text)}</text>'


def _abbreviate(value: float) -> str:
    return f"{value / 1000:.0f}k" if value >= 10_000 else f"{value / 1000:.1f}k" if value >= 1000 else f"{value:.0f}"


def side_by_side(cells: Sequence[dict[str, Any]], kills: Sequence[dict[str, Any]]) -> str:
    """Return a chart of proposals per second with the smallest values, and of the time until the next answer after the
    leader was killed.

    `kills` has for each system the median and the longest pause, from `make bench-failover`.
    """
    size = min(cell["load"]["value_bytes"] for cell in cells)
    shown = [cell for cell in cells if (cell["load"]["value_bytes"], cell["load"]["what"]) == (size, "propose")]
    in_flight = sorted({cell["load"]["in_flight"] for cell in shown})
    rates: dict[tuple[str, int], float] = {}
    for cell in shown:
        # A name such as "etcd, 8 connections" is a system and a setting. Each system is shown with its fastest setting.
        measured = (cell["who"].partition(",")[0], cell["load"]["in_flight"])
        rates[measured] = max(rates.get(measured, 0), cell["found"].get("rate", 0))
    # This leaves out the baseline "append + fdatasync", which is measured only with one writer.
    names = [
        who for who in dict.fromkeys(who for who, _ in rates) if all((who, number) in rates for number in in_flight)
    ]
    panels = [
        Panel(
            f"Proposals of {size} bytes per second",
            [f"{number} in flight" for number in in_flight],
            [(who, [rates[who, number] for number in in_flight]) for who in names],
        )
    ]
    failovers = []
    for kill in kills:
        name = next((who for who in names if who.startswith(kill["who"])), kill["who"])
        failovers.append((name, [kill["median_ms"], kill["longest_ms"]]))
    if failovers:
        panels.append(Panel("ms to the next answer after kill -9", ["median", "longest"], failovers))
    return draw(*panels)


def redraw(results: pathlib.Path, out: pathlib.Path) -> None:
    """Draw from the published results in this folder."""
    cells = json.loads((results / "side-by-side.json").read_text())["medians"]
    out.write_text(side_by_side(cells, read_failovers(results)))


def read_failovers(results: pathlib.Path) -> list[dict[str, Any]]:
    """Return the figures that `make bench-failover ARGS=--publish` has written to this folder."""
    medians: list[dict[str, Any]] = json.loads((results / "failover.json").read_text())["medians"]
    return medians


if __name__ == "__main__":
    redraw(*map(pathlib.Path, sys.argv[1:]))
