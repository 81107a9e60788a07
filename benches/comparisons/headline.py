"""Builds the README's table of headline figures, and its chart, from the tables of docs/performance.md.

The benchmarks update both when they publish. `--measure` runs all of them (`make bench-headline`). This program fails
if the tables come from different machines or releases, which the README then states too.
"""

from __future__ import annotations

import argparse
import dataclasses
import re
import shlex
import subprocess
import sys
import time

from benches.harness import chart
from benches.harness.report import PAGE, README, publish, published


@dataclasses.dataclass(frozen=True)
class Source:
    """A section of docs/performance.md from which the README takes figures."""

    section: str
    other_system: str
    command: str
    """The module of `benches` that publishes the section, with the arguments that `--measure` gives it."""


# `--seconds` applies to the rows that the README does not show: see `headline_seconds`. Such a round must still outlast
# several of the slowest calls. With 256 in flight, etcd's transfers take a third of a second.
SOURCES = (
    Source("beside-openraft", "openraft", "comparisons.beside_openraft --rounds 3 --others openraft"),
    Source("applications", "etcd's puts", "comparisons.applications --rounds 3 --seconds 1"),
    Source("failover", "etcd's failover", "availability.failover --kills 10"),
    Source("beside-postgresql", "PostgreSQL", "comparisons.beside_postgresql --rounds 3 --seconds 1"),
    Source("beside-redis", "Redis", "comparisons.beside_redis --rounds 3 --seconds 1 --table calls"),
    Source("steady", "etcd's tail latency", "comparisons.steady --rounds 3"),
)
HEADLINE_MIN_S = 5.0
CHART = PAGE.with_name("side-by-side.svg")
SETUP = re.compile(r"; (.+, Python [^,]+, aioraft [^,\s]+)(?:,|\.$)", re.MULTILINE)
"""Finds the machine and the release in the text of `report.describe_setup`."""


@dataclasses.dataclass(frozen=True)
class Headline:
    """A row of the README's table. `ours` and `theirs` locate a figure in `section` of the page: see `figure`."""

    workload: str
    other_system: str
    section: str
    ours: tuple[str, str, str]
    theirs: tuple[str, str, str]
    is_cost: bool = False
    """Whether the lower figure wins."""


def _against_postgresql(workload: str, row: str) -> Headline:
    table = "calls: per second"
    other_system = "PostgreSQL with two standbys"
    return Headline(workload, other_system, "beside-postgresql", (table, row, "Database"), (table, row, "PostgreSQL"))


# The titles of the tables of applications.py and failover.py.
RATES = "per second, 256 in flight"
LATENCIES = "median ms, 1 in flight"
FAILOVERS = "ms until the next write"
# The names of rows in applications.py.
NODE = "aioraft, `Node`"
CLIENT = "aioraft, a client through TCP"
ETCD = "etcd + aetcd"
CHARTED = (NODE, CLIENT, ETCD, "PySyncObj")
"""The rows of applications.py whose puts the chart shows."""
HEADLINES = (
    Headline(
        "Proposals per second, 256 in flight",
        "openraft, called from Rust",
        "beside-openraft",
        ("proposals: per second", "64 bytes, 256 in flight", "aioraft"),
        ("proposals: per second", "64 bytes, 256 in flight", "openraft"),
    ),
    Headline(
        "Puts per second from a client, 256 in flight",
        "etcd, through aetcd",
        "applications",
        (RATES, CLIENT, "put"),
        (RATES, ETCD, "put"),
    ),
    # Of the pairs in steady.py, only these two do the same work: both store keys, serve a client and compact their log.
    Headline(
        "p99.9 latency of puts at a fixed rate for a minute, ms",
        "etcd, through aetcd",
        "steady",
        ("latency in ms", "aioraft, `Dict` from a client", "p99.9"),
        ("latency in ms", ETCD, "p99.9"),
        is_cost=True,
    ),
    Headline(
        "Failover after `kill -9` of the leader, ms",
        "etcd",
        "failover",
        (FAILOVERS, "aioraft", "median"),
        (FAILOVERS, "etcd", "median"),
        is_cost=True,
    ),
    _against_postgresql("SQL inserts per second, 64 in flight", "insert, 64 in flight"),
    _against_postgresql("TPC-B transactions per second, one at a time", "TPC-B, 1 in flight"),
    Headline(
        "Latency of one write, ms",
        "one Redis, with fsync",
        "beside-redis",
        ("**Latency", "put a model", "aioraft"),
        ("**Latency", "put a model", "Redis"),
        is_cost=True,
    ),
)


def headline_seconds(options: argparse.Namespace) -> float:
    """Return the length of a round for a figure of the README. `--publish` extends a shorter `--seconds`."""
    seconds: float = options.seconds
    return max(seconds, HEADLINE_MIN_S) if options.publish else seconds


def figure(page: str, table: str, row: str, column: str) -> str:
    """Return one cell of `page`. `table` is how the first cell of a table's header or subheading begins."""
    for paragraph in page.split("\n\n"):
        lines = [[cell.strip() for cell in line.strip("|").split("|")] for line in paragraph.splitlines()]
        is_below_title = False
        for cells in lines:
            is_below_title = is_below_title or cells[0].startswith(table)
            if is_below_title and cells[0] == row:
                return cells[lines[0].index(column)]
    raise SystemExit(f"{PAGE} has no row {row!r} below {table!r}")


def _number(cell: str) -> float:
    return float(cell.replace(",", ""))


def _is_empty(section: str, page: str) -> bool:
    """Whether a section has no figures yet. The other benchmarks must be able to publish before it does."""
    return not published(section, page).strip()


def headline_table(page: str) -> str:
    """Return the README's table. The better figure of each row is bold."""
    text = "| workload | aioraft | other | other system |\n|---|--:|--:|---|\n"
    for headline in HEADLINES:
        if _is_empty(headline.section, page):
            continue
        section = published(headline.section, page)
        figures = figure(section, *headline.ours), figure(section, *headline.theirs)
        choose = min if headline.is_cost else max
        best = choose(figures, key=_number)
        ours, theirs = (f"**{cell}**" if cell == best else cell for cell in figures)
        text += f"| {headline.workload} | {ours} | {theirs} | {headline.other_system} |\n"
    return text


def readme_chart(page: str) -> str:
    """Return the README's chart. Its figures come from `SOURCES` too, so `require_one_setup` covers it."""

    def puts(table: str) -> chart.Bars:
        return [(row.replace("`", ""), [_number(figure(page, table, row, "put"))]) for row in CHARTED]

    def failovers(row: str) -> list[float]:
        return [_number(figure(page, FAILOVERS, row, column)) for column in ("median", "longest")]

    failover_bars = [(NODE.replace("`", ""), failovers("aioraft")), (ETCD, failovers("etcd"))]
    return chart.draw(
        chart.Panel("Puts per second", ["256 in flight"], puts(RATES)),
        chart.Panel("Median ms for a put", ["1 in flight"], puts(LATENCIES)),
        chart.Panel("Failover after kill -9, ms", ["median", "longest"], failover_bars),
    )


def sources_by_setup(page: str) -> dict[str, list[Source]]:
    """Return the published `SOURCES` by the machine and the release with which they were measured."""
    setups: dict[str, list[Source]] = {}
    for source in SOURCES:
        if _is_empty(source.section, page):
            continue
        setup = SETUP.search(published(source.section, page))
        if setup is None:
            raise SystemExit(f"{PAGE} names no machine and release in {source.section}: publish that section again")
        setups.setdefault(setup[1], []).append(source)
    return setups


def provenance(page: str) -> str:
    """Return the README's statement of the machine and the release."""
    setups = sources_by_setup(page)
    if len(setups) == 1:
        [setup] = setups
        return f"All rows, and the chart: {setup}.\n"
    text = "The rows come from different machines or releases, so compare only within a row:\n\n"
    for setup, sources in setups.items():
        text += f"- Against {', '.join(source.other_system for source in sources)}: {setup}.\n"
    return text


def require_one_setup(page: str) -> None:
    """Exit with an error unless all `SOURCES` come from one machine and one release."""
    setups = sources_by_setup(page)
    if len(setups) == 1:
        return
    lines = ["The README's figures come from different machines or releases. `make bench-headline` measures them all."]
    for setup, sources in setups.items():
        lines.append(f"{', '.join(source.section for source in sources)}: {setup}")
    raise SystemExit("\n".join(lines))


def readme_section(page: str) -> str:
    return f"{headline_table(page)}\n{provenance(page)}"


def update_readme() -> None:
    page = PAGE.read_text(encoding="utf-8")
    publish("headline", readme_section(page), README)
    CHART.write_text(readme_chart(page), encoding="utf-8")


def measure_sources(directory: str) -> None:
    """Measure and publish all `SOURCES`. One that fails does not stop the others, and can be repeated alone."""
    failed = []
    for source in SOURCES:
        program, *arguments = source.command.split()
        command = [sys.executable, "-m", f"benches.{program}", *arguments, "--dir", directory, "--publish"]
        began = time.monotonic()
        if subprocess.run(command, check=False).returncode != 0:
            failed.append(shlex.join(command))
        print(f"{program} took {time.monotonic() - began:.0f} s", file=sys.stderr)
    if failed:
        raise SystemExit("\n".join(["These measurements have failed. Fix the cause, and repeat them:", *failed]))


def main(options: argparse.Namespace) -> None:
    if options.measure:
        measure_sources(options.dir)
    update_readme()
    require_one_setup(PAGE.read_text(encoding="utf-8"))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--measure", action="store_true", help="first measure and publish the tables that it reads")
    parser.add_argument("--dir", default=".", help="on the disk to measure")
    main(parser.parse_args())
