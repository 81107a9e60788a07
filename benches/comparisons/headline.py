"""Builds the README's table of headline figures from the tables of docs/performance.md.

The benchmarks update it when they publish. `--measure` runs all of them with short rounds (`make bench-headline`). This
program fails if the tables come from different machines or releases, which the README then states too.
"""

from __future__ import annotations

import argparse
import dataclasses
import re
import shlex
import subprocess
import sys
import time

from benches.harness.report import PAGE, README, publish, published


@dataclasses.dataclass(frozen=True)
class Source:
    """A section of docs/performance.md from which the README takes figures."""

    section: str
    other_system: str
    command: str
    """The module of `benches` that publishes the section, with the arguments that `--measure` gives it."""


# A round must outlast several of the slowest calls. With 256 in flight, etcd's transfers take a quarter of a second.
SOURCES = (
    Source("beside-openraft", "openraft", "comparisons.beside_openraft --rounds 3 --seconds 0.6"),
    Source("applications", "etcd's puts", "comparisons.applications --rounds 3 --seconds 0.7"),
    Source("failover", "etcd's failover", "availability.failover --kills 10"),
    Source("beside-postgresql", "PostgreSQL", "comparisons.beside_postgresql --rounds 3 --seconds 0.8"),
    Source("beside-redis", "Redis", "comparisons.beside_redis --rounds 3 --seconds 0.8"),
)
SETUP = re.compile(r"; (.+, Python [^,]+, aioraft [^,\s]+)(?:,|\.$)", re.MULTILINE)
"""Finds the machine and the release in the text of `report.describe_setup`."""


@dataclasses.dataclass(frozen=True)
class Headline:
    """A row of the README's table. `ours` and `theirs` locate a figure in docs/performance.md: see `figure`."""

    workload: str
    other_system: str
    ours: tuple[str, str, str]
    theirs: tuple[str, str, str]
    is_cost: bool = False
    """Whether the lower figure wins."""


def _against_openraft(workload: str, row: str) -> Headline:
    table = "proposals: per second"
    return Headline(workload, "openraft, called from Rust", (table, row, "aioraft"), (table, row, "openraft"))


def _against_postgresql(workload: str, row: str) -> Headline:
    table = "calls: per second"
    return Headline(workload, "PostgreSQL with two standbys", (table, row, "Database"), (table, row, "PostgreSQL"))


def _against_redis(workload: str, table: str, row: str, *, is_cost: bool = False) -> Headline:
    return Headline(workload, "one Redis, with fsync", (table, row, "aioraft"), (table, row, "Redis"), is_cost)


HEADLINES = (
    _against_openraft("Proposals per second, one at a time", "64 bytes, 1 in flight"),
    _against_openraft("Proposals per second, 256 in flight", "64 bytes, 256 in flight"),
    Headline(
        "Puts per second from a client, 256 in flight",
        "etcd, through aetcd",
        ("per second, 256 in flight", "aioraft, a client through TCP", "put"),
        ("per second, 256 in flight", "etcd + aetcd, 1 connection", "put"),
    ),
    Headline(
        "Failover after `kill -9` of the leader, ms",
        "etcd",
        ("ms until the next write", "aioraft", "median"),
        ("ms until the next write", "etcd", "median"),
        is_cost=True,
    ),
    _against_postgresql("SQL inserts per second, 64 in flight", "insert, 64 in flight"),
    _against_postgresql("TPC-B transactions per second, one at a time", "TPC-B, 1 in flight"),
    _against_redis("pydantic models stored per second, 256 in flight", "**Calls per second", "put a model"),
    _against_redis("Latency of one write, ms", "**Latency", "put a model", is_cost=True),
    _against_redis("CPU time of a transaction, µs", "**CPU µs", "transfer, against Lua", is_cost=True),
)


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


def headline_table(page: str) -> str:
    """Return the README's table. The better figure of each row is bold."""
    text = "| workload | aioraft | other | other system |\n|---|--:|--:|---|\n"
    for headline in HEADLINES:
        figures = figure(page, *headline.ours), figure(page, *headline.theirs)
        choose = min if headline.is_cost else max
        best = choose(figures, key=lambda cell: float(cell.replace(",", "")))
        ours, theirs = (f"**{cell}**" if cell == best else cell for cell in figures)
        text += f"| {headline.workload} | {ours} | {theirs} | {headline.other_system} |\n"
    return text


def sources_by_setup(page: str) -> dict[str, list[Source]]:
    """Return the `SOURCES` by the machine and the release with which they were measured."""
    setups: dict[str, list[Source]] = {}
    for source in SOURCES:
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
        return f"All rows: {setup}.\n"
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
    publish("headline", readme_section(PAGE.read_text(encoding="utf-8")), README)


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
