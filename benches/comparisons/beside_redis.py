"""Compares three durable nodes of `Node.from_env` with one durable Redis, in turns (`make bench-redis`).

docs/performance.md describes the method. One table has the calls, and another the footprints: memory and startup.
`--before` adds a column for another build.
"""

from __future__ import annotations

import argparse
import asyncio
import dataclasses
import functools
import itertools
import os
import pathlib
import sys
from collections.abc import Iterator, Sequence
from typing import Any

from benches.comparisons.headline import headline_seconds, update_readme
from benches.harness import footprints
from benches.harness.contenders import Cluster, Contender, aioraft_worker, available, glide, of_build, saq
from benches.harness.key_values import KEYS_IN_A_CALL
from benches.harness.load import MANY, Load
from benches.harness.report import (
    PAGE,
    RESULTS,
    Cell,
    describe_run,
    describe_setup,
    machine_info,
    medians,
    publish,
    remarks,
    table,
    write_json,
)
from benches.harness.rounds import Measure, measure, run_rounds

NAME = "beside-redis"
SECTIONS = {"calls": NAME, "footprints": "redis-footprints"}
"""The section of docs/performance.md for each table."""
KEYS, STEADY_PER_S, ITEMS, RESTARTED_KEYS = 10_000, 500, 60_000, 1_000_000
WORKER, HOST = aioraft_worker(KEYS, runs_node=False), aioraft_worker(KEYS, runs_node=True)
OWN_CLASS = aioraft_worker(KEYS, runs_node=False, has_own_class=True)
GLIDE, SAQ = glide(KEYS), saq()
TITLES = {
    "put_model": "put a model",
    "get_model": "get a model",
    "transfer": "transfer, against Lua",
    "transfer_by_command": "transfer as a custom `@command`, against Lua",
    "queue": "job, against a bare list",
    "submit": "submitted job, against SAQ",
    "locks": "lock",
    "add_key": "key",
    "add_expiring": "key with a `ttl`",
    "add_job": "job, against a bare list",
    "add_submitted": "submitted job, against SAQ",
    "add_message": "message",
}


async def after_warm_up(cluster: Cluster, load: Load) -> dict[str, Any]:
    """The first calls open connections and start consumers, which must not count as CPU time of calls."""
    found = await measure(cluster, Load(in_flight=load.in_flight, calls=load.in_flight, what=load.what))
    return found if "failed" in found else await measure(cluster, load)


_of_build = functools.cache(of_build)


@dataclasses.dataclass(frozen=True)
class Row:
    heading: str
    title: str
    load: Load
    figure: str
    """Its key in `Cell.found`."""
    method: Measure = after_warm_up
    ours: Contender = WORKER
    before: pathlib.Path | None = None
    """The folder of another build of aioraft, which is measured too."""

    @property
    def table(self) -> str:
        """Its key in `SECTIONS`."""
        return "calls" if self.method is after_warm_up else "footprints"

    @property
    def systems(self) -> tuple[Contender, ...]:
        both = self.ours, SAQ if self.load.what in SAQ.kinds else GLIDE
        return both if self.before is None else (*both, _of_build(self.ours, self.before))

    def figures(self, cells: Sequence[Cell]) -> list[float | None]:
        """Return that of each of `systems`, with None for a failure."""
        found = {cell.who: cell.found for cell in cells if cell.load == self.load}
        return [found[system.name].get(self.figure) for system in self.systems]


def all_rows(seconds: float, headline_s: float, scale: float) -> Iterator[Row]:
    def rows(heading: str, figure: str, load: Load, *calls: str, method: Measure = after_warm_up) -> Iterator[Row]:
        for what in calls:
            times = 2 if what == "submit" else 1  # at full load, a job of SAQ takes a good part of a second
            own = dataclasses.replace(load, what=what, seconds=times * load.seconds, warm_up_s=times * load.warm_up_s)
            ours = OWN_CLASS if what == "transfer_by_command" else WORKER
            yield Row(heading, TITLES.get(what, what), own, figure, method, ours)

    full, alone = (Load.lasting(seconds, in_flight=it, what="put_model") for it in (MANY, 1))
    models, others = (
        ("put_model", "get_model"),
        ("transfer", "transfer_by_command", "queue", "submit", "publish", "locks"),
    )
    for row in rows(f"Calls per second, {MANY} in flight", "rate", full, *models, "queue", "submit"):
        yield row
        if row.load.what in models:
            yield dataclasses.replace(row, title=f"{row.title}, in the node's process", ours=HOST)
    yield from rows(heading := f"CPU µs per call, {MANY} in flight", "cpu_us", full, *models, *others)
    yield Row(heading, "put a model, without the caller", full, "server_cpu_us")
    steady = dataclasses.replace(alone, per_s=STEADY_PER_S)
    yield from rows(f"CPU µs per call, at a steady {STEADY_PER_S} per second", "cpu_us", steady, "put", "get")
    headline = Load.lasting(headline_s, in_flight=1, what="put_model")
    yield from rows(heading := "Latency in ms, one in flight", "p50_ms", headline, "put_model")
    yield from rows(heading, "p50_ms", alone, "get_model", *others)
    items = Load(in_flight=MANY, calls=max(MANY, round(ITEMS * scale)))
    additions = (it for it in TITLES if it.startswith("add_"))
    yield from rows("Memory in bytes per replica", "bytes", items, *additions, method=footprints.memory)
    empty = Load(in_flight=4, what="add_keys")
    filled = dataclasses.replace(empty, calls=round(RESTARTED_KEYS * scale / KEYS_IN_A_CALL))
    heading = "CPU ms until the first answer"
    yield Row(heading, "import and start", empty, "application_ms", footprints.restart)
    yield Row(heading, f"restart with {filled.calls * KEYS_IN_A_CALL:,} keys", filled, "replica_ms", footprints.restart)


async def measure_rows(rows: Sequence[Row], rounds: int, directory: str) -> list[Cell]:
    """Calls are timed in rounds. Each footprint is measured once, on new processes."""
    timed = dict[Contender, dict[Load, None]]()
    # Jobs come last, because their consumer goes on running.
    for row in sorted(rows, key=lambda it: it.load.what in ("queue", "submit")):
        if row.method is after_warm_up:
            for system in row.systems:
                timed.setdefault(system, {})[row.load] = None
    plan = [(system, list(loads)) for system, loads in timed.items()]
    cells = await run_rounds([plan], rounds, directory, after_warm_up)
    for row in rows:
        if row.method is not after_warm_up:
            cells += await run_rounds([[(system, [row.load]) for system in row.systems]], 1, directory, row.method)
    return cells


def comparison(rows: Sequence[Row], cells: Sequence[Cell]) -> str:
    titles = ["", "aioraft", "Redis", "ratio", *(["before", "its ratio"] if rows[0].before else [])]
    lines = list[Sequence[object]]()
    for heading, part in itertools.groupby(rows, lambda it: it.heading):
        lines.append((f"**{heading}**", *[None] * (len(titles) - 1)))
        for row in part:
            ours, theirs, *before = row.figures(cells)
            line = [row.title, _or_failed(ours), _or_failed(theirs), _ratio(ours, theirs)]
            for figure in before:
                line += _or_failed(figure), _ratio(figure, theirs)
            lines.append(line)
    loads = {row.load for row in rows}
    return table(titles, lines) + remarks(cell for cell in cells if cell.load in loads)


def _or_failed(figure: float | None) -> float | str:
    return "failed" if figure is None else figure


def _ratio(ours: float | None, theirs: float | None) -> float | None:
    return ours / theirs if ours and theirs else None


def publish_tables(
    rows: Sequence[Row], cells: Sequence[Cell], machine: dict[str, Any], options: argparse.Namespace
) -> None:
    used = "redis-server", "valkey-glide", "saq", "pydantic"
    runs = {
        "calls": describe_run(machine, options.rounds, options.seconds, *used, headline_s=headline_seconds(options)),
        "footprints": f"One round; {describe_setup(machine, *used)}.",
    }
    for name, part in itertools.groupby(rows, lambda row: row.table):
        publish(SECTIONS[name], f"{runs[name]}\n\n{comparison(list(part), cells)}", PAGE)
    update_readme()


def main(options: argparse.Namespace) -> None:
    rows = [
        dataclasses.replace(row, before=options.before)
        for row in all_rows(options.seconds, headline_seconds(options), options.scale)
        if options.table in (None, row.table)
        and any(part.lower() in f"{row.heading}: {row.title}".lower() for part in options.only)
    ]
    if not rows:
        sys.exit("--only selects no row: give a part of a title or heading from docs/performance.md")
    systems = list(dict.fromkeys(system for row in rows for system in row.systems))
    if available(systems) != systems:
        sys.exit("the comparison needs all of its systems")
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)  # compiling would count as importing
    machine, rounds = machine_info(), asyncio.run(measure_rows(rows, options.rounds, options.dir))
    cells = medians(rounds)
    print(comparison(rows, cells))
    write_json(NAME, {"machine": machine, "medians": cells, "rounds": rounds}, options.out)
    if any("failed" in cell.found for cell in cells):
        sys.exit("a measurement has failed: see below the table")
    if options.publish:
        # The page has only today's figures.
        publish_tables([dataclasses.replace(row, before=None) for row in rows], cells, machine, options)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=4)
    parser.add_argument("--seconds", type=float, default=0.8, help="of each measurement")
    parser.add_argument("--table", choices=list(SECTIONS), help="measure only this table")
    parser.add_argument("--scale", type=float, default=1.0, help="multiplies the items for memory and restart")
    parser.add_argument("--dir", default=".", help="on the disk to measure")
    parser.add_argument("--out", type=pathlib.Path, default=RESULTS, help="where the JSON goes")
    parser.add_argument("--before", type=pathlib.Path, help="a folder with another build, such as an unpacked wheel")
    choice = parser.add_mutually_exclusive_group()
    choice.add_argument("--only", nargs="+", default=[""], metavar="PART", help='rows with this in "heading: title"')
    choice.add_argument("--publish", action="store_true", help="also update docs/performance.md and README")
    main(parser.parse_args())
