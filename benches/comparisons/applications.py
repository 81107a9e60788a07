"""Measures the calls that applications make most, on aioraft and on its alternatives (`make bench-calls`).

aioraft, etcd and PySyncObj have three processes each, Redis has one. The systems are measured in turns.
"""

from __future__ import annotations

import argparse
import asyncio
import dataclasses
import pathlib
import sys
from collections.abc import Mapping, Sequence
from typing import Any

from benches.comparisons.headline import CHARTED, NODE, headline_seconds, update_readme
from benches.harness.contenders import (
    Contender,
    aioraft,
    aioraft_client,
    aioraft_worker,
    available,
    etcd,
    pysyncobj,
    redis,
)
from benches.harness.load import Load
from benches.harness.report import (
    PAGE,
    RESULTS,
    Cell,
    describe_run,
    machine_info,
    medians,
    publish,
    remarks,
    table,
    write_json,
)
from benches.harness.rounds import Plan, run_rounds

NAME = "applications"
CALLS = {
    "put": "put",
    "get": "get",
    "add": "`Counter.add`",
    "queue": "job",
    "lock": "lock, release",
    "transfer": "transfer",
    "hot": "hot key",
}
IN_FLIGHT = [1, 256]
HOT_TASKS = 64


def contenders(keys: int) -> list[Contender]:
    return [
        dataclasses.replace(aioraft(keys=keys), name=NODE),
        aioraft_worker(keys, runs_node=True),
        aioraft_client(keys),
        redis(keys),
        etcd(keys),
        pysyncobj(keys),
    ]


def plan(systems: Sequence[Contender], options: argparse.Namespace) -> Plan:
    """Return the loads of each system. A lock has one holder, so it is measured only with one call in flight."""

    def seconds(system: Contender, what: str) -> float:
        is_in_readme = what == "put" and system.name in CHARTED
        return headline_seconds(options) if is_in_readme else float(options.seconds)

    def loads(system: Contender) -> list[Load]:
        return [
            Load.lasting(seconds(system, what), in_flight=in_flight, what=what)
            for what in options.calls
            for in_flight in ([HOT_TASKS] if what == "hot" else options.in_flight)
            if what in system.kinds and (what != "lock" or in_flight == 1)
        ]

    return [(system, loads(system)) for system in systems if loads(system)]


def tables(cells: Sequence[Cell]) -> str:
    """Return the median latencies for one call in flight, and the rates for more."""
    parts, hot = list[str](), [cell for cell in cells if cell.load.what == "hot"]
    others = [cell for cell in cells if cell.load.what != "hot"]
    for in_flight in sorted({cell.load.in_flight for cell in others}, reverse=True):
        found = {(cell.who, cell.load.what): cell.found for cell in others if cell.load.in_flight == in_flight}
        title, figure = ("median ms", "p50_ms") if in_flight == 1 else ("per second", "rate")
        shown = {at: it.get(figure, "failed") for at, it in found.items()}
        parts.append(by_call(f"{title}, {in_flight} in flight", shown))
    if hot:
        figures = [(cell.who, *(cell.found.get(it, "failed") for it in ("rate", "slowest_ms"))) for cell in hot]
        parts.append(table((f"one hot key, {HOT_TASKS} in flight", "per second", "slowest, ms"), figures))
    return "\n".join(parts) + remarks(cells)


def by_call(title: str, figures: Mapping[tuple[str, str], Any]) -> str:
    """Return a table of figures, which are given by their row and their call."""
    calls = [what for what in CALLS if any(what == measured for _, measured in figures)]
    rows = [(row, *(figures.get((row, what)) for what in calls)) for row in dict.fromkeys(row for row, _ in figures)]
    return table((title, *(CALLS[what] for what in calls)), rows)


async def main(options: argparse.Namespace) -> None:
    all_systems = contenders(options.keys)
    systems = available(system for system in all_systems if any(part in system.name for part in options.only))
    is_complete = systems == all_systems and options.calls == list(CALLS) and options.in_flight == IN_FLIGHT
    if options.publish and not is_complete:
        sys.exit("--publish needs all systems and calls: use `make bench-calls ARGS=--publish`")
    machine = machine_info()
    cells = await run_rounds([plan(systems, options)], options.rounds, options.dir)
    median_cells = medians(cells)
    print(tables(median_cells))
    result = {"machine": machine, "medians": median_cells, "rounds": cells}
    print(f"written: {write_json(NAME, result, options.out)}", file=sys.stderr)
    if options.publish:
        if any("failed" in cell.found for cell in median_cells if cell.load.what == "put"):
            sys.exit("a system's puts have failed in every round, so nothing is published: see below the tables")
        used = "redis-server", "redis", "hiredis", "etcd", "aetcd", "pysyncobj"
        run = describe_run(machine, options.rounds, options.seconds, *used, headline_s=headline_seconds(options))
        publish(NAME, f"{run}\n\n{tables(median_cells)}", PAGE)
        update_readme()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else None)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=2.0, help="of each measurement")
    parser.add_argument("--in-flight", type=int, nargs="+", default=IN_FLIGHT)
    parser.add_argument("--calls", nargs="+", choices=list(CALLS), default=list(CALLS))
    parser.add_argument("--keys", type=int, default=10_000, help="how many keys the puts go to")
    parser.add_argument(
        "--only", nargs="+", default=[""], metavar="PART", help="measure only systems with this in their name"
    )
    parser.add_argument("--dir", default=".", help="on the disk to measure")
    parser.add_argument("--out", type=pathlib.Path, default=RESULTS, help="where the JSON goes")
    parser.add_argument("--publish", action="store_true", help="also update docs/performance.md and README")
    asyncio.run(main(parser.parse_args()))
