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

from benches.comparisons.headline import update_readme
from benches.harness.contenders import Contender, aioraft, aioraft_client, aioraft_worker, etcd, pysyncobj, redis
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
HOT_TASKS = 64


def contenders(keys: int) -> list[Contender]:
    return [
        dataclasses.replace(aioraft(keys=keys), name="aioraft, `Node`"),
        aioraft_worker(keys, runs_node=True),
        aioraft_client(keys),
        redis(keys),
        etcd(connections=1, keys=keys),
        pysyncobj(batch=False, keys=keys),
    ]


def plan(systems: Sequence[Contender], options: argparse.Namespace) -> Plan:
    """Return the loads of each system. A lock has one holder, so it is measured only with one call in flight."""

    def loads(system: Contender) -> list[Load]:
        return [
            Load.lasting(options.seconds, in_flight=in_flight, what=what)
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
    systems = [system for system in contenders(options.keys) if any(part in system.name for part in options.only)]
    left_out = {system.name: reason for system in systems if (reason := system.missing_dependency())}
    for name, reason in left_out.items():
        print(f"{name} is left out: {reason}", file=sys.stderr)
    machine = machine_info()
    planned = plan([system for system in systems if system.name not in left_out], options)
    cells = await run_rounds([planned], options.rounds, options.dir)
    median_cells = medians(cells)
    print(tables(median_cells))
    result = {"machine": machine, "left_out": left_out, "medians": median_cells, "rounds": cells}
    print(f"written: {write_json(NAME, result, options.out)}", file=sys.stderr)
    if options.publish:
        run = describe_run(
            machine, options.rounds, options.seconds, "redis-server", "redis", "hiredis", "etcd", "aetcd", "pysyncobj"
        )
        publish(NAME, f"{run}\n\n{tables(median_cells)}", PAGE)
        update_readme()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else None)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=2.0, help="of each measurement")
    parser.add_argument("--in-flight", type=int, nargs="+", default=[1, 256])
    parser.add_argument("--calls", nargs="+", choices=list(CALLS), default=list(CALLS))
    parser.add_argument("--keys", type=int, default=10_000, help="how many keys the puts go to")
    parser.add_argument(
        "--only", nargs="+", default=[""], metavar="PART", help="measure only systems with this in their name"
    )
    parser.add_argument("--dir", default=".", help="on the disk to measure")
    parser.add_argument("--out", type=pathlib.Path, default=RESULTS, help="where the JSON goes")
    parser.add_argument("--publish", action="store_true", help="also put the tables into docs/performance.md")
    asyncio.run(main(parser.parse_args()))
