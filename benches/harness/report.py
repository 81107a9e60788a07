"""Writes results as tables, as JSON and as a section of docs/performance.md."""

from __future__ import annotations

import dataclasses
import importlib.metadata
import json
import os
import pathlib
import platform
import re
import shutil
import statistics
import subprocess
import tomllib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain
from typing import Any

from benches import ROOT
from benches.harness.load import Load

RESULTS = ROOT / "target" / "bench"
"""Where every run writes its results. Git ignores it."""
TITLES = {
    "propose": "Proposals of {size:,} bytes",
    "propose_many": "Calls of `propose_many`, each of 256 values of {size:,} bytes",
    "read": "Linearizable reads",
}
FIGURES = {"per second": "rate", "p99 ms": "p99_ms", "CPU µs each": "cpu_us"}
"""The figures of `paired_tables`: their titles, and their keys in `Cell.found`."""
LAGS = {
    "loop lag p99 ms": "lag_p99_ms",
    "callback p99.9 ms": "drain_p999_ms",
    "of that, CPU ms": "drain_cpu_p999_ms",
}
"""The same for the figures of a contender `with_lag_probe`. The callback is the one that delivers aioraft's results."""
README = ROOT / "README.md"
PAGE = ROOT / "docs" / "performance.md"
DETAILS = ROOT / "benches" / "README.md"
"""Has the tables that are too specialized for `PAGE`."""


@dataclasses.dataclass(frozen=True)
class Cell:
    """One measurement: the system (`who`), the load, and the results (`found`), or an error in `found["failed"]`."""

    who: str
    load: Load
    found: dict[str, Any]
    note: str | None = None
    """A remark for the tables."""


def medians(cells: Iterable[Cell]) -> list[Cell]:
    """Return the medians of the rounds for each system and load, or `failed` if all rounds have failed."""
    rounds: dict[tuple[str, Load], list[Cell]] = {}
    for cell in cells:
        rounds.setdefault((cell.who, cell.load), []).append(cell)
    return [
        Cell(
            who,
            load,
            _median([cell.found for cell in repeats]),
            next((cell.note for cell in repeats if cell.note), None),
        )
        for (who, load), repeats in rounds.items()
    ]


def _median(all_results: Sequence[dict[str, Any]]) -> dict[str, Any]:
    succeeded = [found for found in all_results if "failed" not in found]
    if not succeeded:
        return all_results[0]
    figures = [key for key, value in succeeded[0].items() if not isinstance(value, list)]  # a series has no median
    result: dict[str, Any] = {key: statistics.median(found[key] for found in succeeded) for key in figures}
    return result | {"rounds": len(succeeded), "rounds_failed": len(all_results) - len(succeeded)}


def chosen_rows(rows: Mapping[str, Load], parts: Sequence[str]) -> dict[str, Load]:
    """Return the rows that have one of `parts` in their title, or all rows if there are no `parts`."""
    if not parts:
        return dict(rows)
    return {title: load for title, load in rows.items() if any(part.lower() in title.lower() for part in parts)}


def paired_ratio(rounds: Sequence[Cell], load: Load, one: str, other: str, figure: str) -> float | None:
    """Return the median of `one`'s figure divided by `other`'s, over the rounds in which neither has failed."""

    def figures_of(who: str) -> list[float | None]:
        return [cell.found.get(figure) for cell in rounds if (cell.who, cell.load) == (who, load)]

    pairs = zip(figures_of(one), figures_of(other), strict=True)
    ratios = [ours / theirs for ours, theirs in pairs if ours and theirs]
    return statistics.median(ratios) if ratios else None


def paired_tables(
    rounds: Sequence[Cell],
    subject: str,
    titles: Iterable[str],
    rows: Mapping[str, Load],
    ratios: Mapping[str, tuple[str, str]],
) -> str:
    """Return a table for each of these `FIGURES`, with a column for each system.

    `ratios` maps the title of each further column to the two systems of its `paired_ratio`.
    """
    cells = medians(rounds)
    found = {(cell.who, cell.load): cell.found for cell in cells}
    systems = list(dict.fromkeys(cell.who for cell in cells))
    tables = []
    for title in titles:
        lines = []
        for label, load in rows.items():
            measured = [found[who, load].get(FIGURES[title]) for who in systems]
            figures = ["failed" if figure is None else float(figure) for figure in measured]
            quotients = [paired_ratio(rounds, load, one, other, FIGURES[title]) for one, other in ratios.values()]
            lines.append([label, *figures, *quotients])
        tables.append(table([f"{subject}: {title}", *systems, *ratios], lines))
    return "\n".join(tables) + remarks(cells)


def load_tables(cells: Iterable[Cell], ours: str) -> str:
    """Return a table for each kind of load and size of values.

    The last column is the rate of the system `ours` divided by the rate of the row.
    """
    parts: dict[str, list[Cell]] = {}
    for cell in cells:
        kind = TITLES[cell.load.what].format(size=cell.load.value_bytes)
        parts.setdefault(kind, []).append(cell)
    titles = ("in flight", "", "per second", "p50 ms", "p99 ms", "CPU us each", "peak MiB", f"{ours} is")
    text = ""
    for kind, part in parts.items():
        rates = {cell.load.in_flight: cell.found.get("rate") for cell in part if cell.who == ours}
        part.sort(key=lambda cell: cell.load.in_flight)
        text += f"{kind}:\n\n{table(titles, [_row(cell, rates.get(cell.load.in_flight), ours) for cell in part])}\n"
    return text + "".join(f"{line}\n" for line in dict.fromkeys(chain(*(map(_remarks, chain(*parts.values()))))))


def remarks(cells: Iterable[Cell]) -> str:
    """Return the list of failures and notes that follows a table."""
    lines = "".join(f"{line}\n" for line in dict.fromkeys(chain(*map(_remarks, cells))))
    return lines and f"\n{lines}"


def _remarks(cell: Cell) -> Iterator[str]:
    if cell.note:
        yield f"- {cell.who}: {cell.note}."
    if "failed" in cell.found:
        yield f"- {cell.who} failed: {cell.found['failed']}."
    elif failed := cell.found["rounds_failed"]:
        load = cell.load
        calls = f"{load.per_s:,} calls per second" if load.per_s else f"{load.in_flight} in flight"
        load_text = f"with {calls} of {load.value_bytes:,} bytes"
        yield f"- {cell.who} failed in {failed} of {failed + cell.found['rounds']} rounds {load_text}."


def _row(cell: Cell, our_rate: float | None, ours: str) -> list[object]:
    if "failed" in cell.found:
        return [cell.load.in_flight, cell.who, "failed", *[None] * 5]
    ratio = our_rate / cell.found["rate"] if our_rate and cell.who != ours else None
    figures = [float(cell.found[key]) for key in ("rate", "p50_ms", "p99_ms", "cpu_us", "peak_mib")]
    shown = f"{ratio:.2g}x" if ratio and ratio < 10 else f"{ratio:,.0f}x" if ratio else None
    return [cell.load.in_flight, cell.who, *figures, shown]


def table(titles: Sequence[str], rows: Iterable[Sequence[object]]) -> str:
    """Return an aligned Markdown table. Columns of numbers are right-aligned."""
    texts = [titles, *([_format_value(cell) for cell in row] for row in rows)]
    widths = [max(len(row[column]) for row in texts) for column in range(len(titles))]
    is_number = [
        all(re.match(r"([\d.,-]*x?|[\d.,]+ → [\d.,]+|failed)$", row[column]) for row in texts[1:])
        for column in range(len(titles))
    ]
    lines = [
        " | ".join(
            text.rjust(width) if right else text.ljust(width)
            for text, width, right in zip(row, widths, is_number, strict=True)
        )
        for row in texts
    ]
    rule = " | ".join(
        "-" * (width - 1) + (":" if right else "-") for width, right in zip(widths, is_number, strict=True)
    )
    return "".join(f"| {line} |\n" for line in (lines[0], rule, *lines[1:]))


def _format_value(value: object) -> str:
    """Format a number with three significant digits."""
    if not isinstance(value, float):
        return "" if value is None else str(value)
    return f"{value:,.0f}" if value >= 100 else f"{value:.1f}" if value >= 10 else f"{value:.2f}"


def machine_info() -> dict[str, Any]:
    """Return the hardware and the versions of the software."""
    import aioraft  # not at the top, so that the README's table can be rebuilt without the extension module

    model = re.search(r"model name\s*: (.*)", pathlib.Path("/proc/cpuinfo").read_text())
    packages = "pydantic", "aetcd", "pysyncobj", "redis", "hiredis", "valkey-glide", "saq", "asyncpg", "uvloop"
    openraft = tomllib.loads((ROOT / "benches" / "openraft" / "Cargo.toml").read_text())
    # With PYTHONPATH, the measured package may differ from the installed one, whose metadata `_version` would read.
    versions = {"aioraft": aioraft.__version__} | {package: _version(package) for package in packages}
    return {
        "cpu": model[1] if model else platform.machine(),
        "cores": os.cpu_count(),
        "kernel": platform.release(),
        "python": platform.python_version(),
        "load_average_before": os.getloadavg()[0],
        "commit": _first_line("git", "rev-parse", "--short", "HEAD"),
        "versions": versions
        | {"etcd": _first_line("etcd", "--version"), "redis-server": _first_line("redis-cli", "--version")}
        | {"openraft": openraft["dependencies"]["openraft"]["version"].removeprefix("=")},
    }


def describe_run(
    machine: dict[str, Any], rounds: int, seconds: float, *used: str, headline_s: float | None = None
) -> str:
    """Return the sentence that goes with published tables, with the versions of `used`, from `machine_info`.

    `headline_s` is the length of a round for the figures that the README shows.
    """
    lengths = f"{seconds:g} s"
    if headline_s not in (None, seconds):
        lengths += f", or of {headline_s:g} s for the README's figures"
    return f"Medians of {rounds} rounds of {lengths}; {describe_setup(machine, *used)}."


def describe_setup(machine: dict[str, Any], *used: str) -> str:
    """Return the machine, and the versions of aioraft and of `used`. headline.py reads this text from the page."""
    setup = f"{machine['cpu']}, {machine['cores']} cores, Linux {machine['kernel']}, Python {machine['python']}"
    setup += "".join(f", {name} {version}" for name in ("aioraft", *used) if (version := machine["versions"][name]))
    return setup


def _first_line(*command: str) -> str | None:
    if shutil.which(command[0]) is None:
        return None
    output = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False).stdout
    return output.partition("\n")[0].partition(" (")[0].rpartition(" ")[2]


def _version(package: str) -> str | None:
    try:
        return importlib.metadata.version(package)
    except importlib.metadata.PackageNotFoundError:
        return None


def write_json(name: str, result: dict[str, Any], folder: pathlib.Path = RESULTS) -> pathlib.Path:
    """Write the results to a file, which replaces an earlier one."""
    folder.mkdir(parents=True, exist_ok=True)
    path = folder / f"{name}.json"
    path.write_text(json.dumps(result, indent=1, default=_to_json) + "\n")
    return path


def _to_json(value: object) -> object:
    return dataclasses.asdict(value) if dataclasses.is_dataclass(value) and not isinstance(value, type) else str(value)


def published(name: str, page_text: str) -> str:
    """Return the section `name` of a page, or an empty text if there is none."""
    begin, end = _markers(name)
    return page_text.partition(begin)[2].partition(end)[0]


def _markers(name: str) -> tuple[str, str]:
    return f"<!-- {name}: begin -->\n", f"<!-- {name}: end -->\n"


def publish(name: str, text: str, page: pathlib.Path) -> None:
    """Replace the section `name` of a page."""
    begin, end = _markers(name)
    before, _, rest = page.read_text().partition(begin)
    _, found, after = rest.partition(end)
    if not found:
        raise SystemExit(f"{page} has no place for {name}: it needs the lines {begin.strip()} and {end.strip()}")
    page.write_text(f"{before}{begin}\n{text}\n{end}{after}")
