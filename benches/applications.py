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

from contenders import Contender, aioraft, aioraft_client, aioraft_worker, etcd, glide, pysyncobj, redis
from load import Load
from report import PAGE, README, RESULTS, Cell, describe_run, machine_info, medians, publish, remarks, table, write_json
from rounds import Plan, run_rounds

NAME = "applications"
CALLS = {
    "put": "put",
    "get": "get",
    "put_model": "put a model",
    "get_model": "get a model",
    "add": "`Counter.add`",
    "queue": "job",
    "lock": "lock, release",
    "transfer": "transfer",
    "hot": "hot key",
}
HOT_TASKS = 64
NODE, WORKER = "aioraft, `Node`", aioraft_worker(0, runs_node=True).name
RATIOS = {
    "the node's process to valkey-glide": (WORKER, glide(0).name),
    "another worker to valkey-glide": (aioraft_worker(0, runs_node=False).name, glide(0).name),
    "the node's process to `Node`": (WORKER, NODE),
    "a client to redis-py": (aioraft_client(0).name, redis(0).name),
}


def contenders(keys: int) -> list[Contender]:
    return [
        dataclasses.replace(aioraft(keys=keys), name=NODE),
        aioraft_worker(keys, runs_node=True),
        aioraft_worker(keys, runs_node=False),
        aioraft_client(keys),
        glide(keys),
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
    """Return the median latencies for one call in flight. For more, return the rates, their ratios and their costs."""
    parts, hot = list[str](), [cell for cell in cells if cell.load.what == "hot"]
    others = [cell for cell in cells if cell.load.what != "hot"]
    for in_flight in sorted({cell.load.in_flight for cell in others}, reverse=True):
        found = {(cell.who, cell.load.what): cell.found for cell in others if cell.load.in_flight == in_flight}
        if in_flight == 1:
            parts.append(
                by_call("median ms, 1 in flight", {at: it.get("p50_ms", "failed") for at, it in found.items()})
            )
            continue
        rates = {at: it["rate"] for at, it in found.items() if "rate" in it}
        ratios = {
            (title, what): rates[ours, what] / rates[theirs, what]
            for title, (ours, theirs) in RATIOS.items()
            for what in CALLS
            if (ours, what) in rates and (theirs, what) in rates
        }
        costs = {at: "{caller_cpu_us:.0f} of {cpu_us:.0f}".format_map(found[at]) for at in rates}
        parts.append(by_call(f"per second, {in_flight} in flight", dict.fromkeys(found, "failed") | rates))
        parts += [by_call("ratio of these rates", ratios)] if ratios else []
        parts.append(by_call("CPU us each: the caller's, of all", costs))
    if hot:
        figures = [(cell.who, *(cell.found.get(it, "failed") for it in ("rate", "slowest_ms"))) for cell in hot]
        parts.append(table((f"one hot key, {HOT_TASKS} in flight", "per second", "slowest, ms"), figures))
    return "\n".join(parts) + remarks(cells)


def by_call(title: str, figures: Mapping[tuple[str, str], Any]) -> str:
    """Return a table of figures, which are given by their row and their call."""
    calls = [what for what in CALLS if any(what == measured for _, measured in figures)]
    rows = [(row, *(figures.get((row, what)) for what in calls)) for row in dict.fromkeys(row for row, _ in figures)]
    return table((title, *(CALLS[what] for what in calls)), rows)


def headline(cells: Sequence[Cell]) -> str | None:
    """Return the README's sentence, if its calls were measured."""
    rates = {(it.who, it.load.what): it.found.get("rate") for it in cells if it.load.in_flight == 256}
    found = [rates.get((who, what)) for who in (WORKER, glide(0).name) for what in ("put_model", "get_model")]
    if None in found:
        return None
    return (
        "Through `from_env`, with three durable nodes and 256 calls in flight, the leader's process stores {:,.0f} "
        "pydantic models a second, and reads {:,.0f}.\nOne durable Redis through valkey-glide stores {:,.0f}, and "
        "reads {:,.0f}. With one write at a time, Redis is faster.\n"
    ).format(*(round(it, -2) for it in found if it))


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
        publish(NAME, f"{describe_run(machine, options.rounds, options.seconds)}\n\n{tables(median_cells)}", PAGE)
        if (sentence := headline(median_cells)) is not None:
            publish(NAME, sentence, README)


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
