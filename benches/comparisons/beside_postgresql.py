"""Compares replicated SQLite with replicated PostgreSQL: three durable servers each, in turns (`make bench-sql`).

docs/performance.md describes the method. Only one system runs at a time, and each round starts it with new data.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import dataclasses
import os
import pathlib
import signal
import sqlite3
import sys
from collections.abc import Sequence
from typing import Any

from benches.comparisons.headline import headline_seconds, update_readme
from benches.harness import postgresql
from benches.harness.contenders import Cluster, Contender, of_build, three_processes
from benches.harness.load import Load
from benches.harness.report import (
    FIGURES,
    PAGE,
    RESULTS,
    Cell,
    chosen_rows,
    describe_run,
    machine_info,
    medians,
    paired_tables,
    publish,
    write_json,
)
from benches.harness.rounds import measure, run_rounds
from benches.harness.sql_workload import on_connections

NAME = "beside-postgresql"
MACHINE, DATABASE = (
    three_processes(kind, pathlib.Path(sys.executable), "-m", "benches.programs.sqlite_node", kind)
    for kind in ("SQLiteStateMachine", "Database")
)
ROWS = (("insert", 1), ("insert", 64), ("TPC-B", 1), ("TPC-B", 64), ("point read", 64))
"""For each row: the call, and how many are in flight."""
HEADLINES = (("insert", 64), ("TPC-B", 1))


async def measure_and_verify(cluster: Cluster, load: Load) -> dict[str, Any]:
    """Run a load, and fail it unless all three replicas then have the row counts and balances that it must cause."""
    os.sync()  # or the kernel would write back the pages of earlier work during this load
    found = await measure(cluster, load)
    if "failed" in found:
        return found
    [caller] = cluster.callers
    caller.send(expected=True)
    expected = await caller.expect("expected")
    readers = [child for child in cluster.children if not isinstance(child, postgresql.Server)]
    for reader in readers:
        reader.send(totals=True)
    replicas = [totals for reader in readers for totals in await reader.expect("totals")]
    if replicas != [expected] * 3:
        return {"failed": f"the replicas' totals are {replicas} instead of {expected}"}
    return found


def variants(load: Load, connections: Sequence[int]) -> dict[int, Load]:
    """Return PostgreSQL's loads for one row, by their number of connections."""
    counts = [min(count, load.in_flight) for count in connections]
    return {count: dataclasses.replace(load, what=on_connections(load.what, count)) for count in counts}


def fastest_variant(rounds: Sequence[Cell], title: str, load: Load, connections: Sequence[int]) -> list[Cell]:
    """Return PostgreSQL's rounds for one row, with the number of connections that has the highest median rate."""
    rates = {cell.load: cell.found.get("rate", 0) for cell in medians(rounds)}
    loads = variants(load, connections)
    best = max(loads, key=lambda count: rates[loads[count]])
    note = f'{best} connections for "{title}"' if load.in_flight > 1 else None
    return [Cell(cell.who, load, cell.found, note) for cell in rounds if cell.load == loads[best]]


async def measure_all(ours: Sequence[Contender], loads: Sequence[Load], options: argparse.Namespace) -> list[Cell]:
    # Unlike the other processes, PostgreSQL's servers would outlive this one. So clean up as after Ctrl-C.
    task = asyncio.current_task()
    assert task is not None
    for signal_number in signal.SIGTERM, signal.SIGHUP:
        asyncio.get_running_loop().add_signal_handler(signal_number, task.cancel)
    plan = [(system, loads) for system in ours]
    with contextlib.ExitStack() as stack:
        if not options.without_postgresql:
            counts = {
                variant: count for load in loads for count, variant in variants(load, options.connections).items()
            }
            peer = stack.enter_context(postgresql.replicated(options.dir, max(counts.values())))
            plan.append((peer, list(counts)))
        return await run_rounds([plan], options.rounds, options.dir, measure_and_verify)


def main(options: argparse.Namespace) -> None:
    seconds, headline_s = options.seconds, headline_seconds(options)
    loads = [
        Load.lasting(headline_s if (what, count) in HEADLINES else seconds, in_flight=count, what=what)
        for what, count in ROWS
    ]
    rows = chosen_rows({f"{load.what}, {load.in_flight} in flight": load for load in loads}, options.only)
    if not rows:
        sys.exit('--only selects no row: give a part of a title, such as "insert" or "TPC-B, 64"')
    if options.publish and (options.only or options.beside or options.without_postgresql):
        sys.exit("--publish needs the whole table of one build: use `make bench-sql ARGS=--publish`")

    machine, ours, ratios = machine_info(), [], {}
    if not options.without_postgresql:
        if reason := postgresql.missing_dependency():
            sys.exit(reason)
        machine["versions"] |= {"SQLite": sqlite3.sqlite_version, postgresql.NAME: postgresql.version()}
        ratios[f"{MACHINE.name} / {postgresql.NAME}"] = MACHINE.name, postgresql.NAME
    ratios[f"{DATABASE.name} / {MACHINE.name}"] = DATABASE.name, MACHINE.name
    for system in MACHINE, DATABASE:
        ours.append(system)
        if options.beside:
            ours.append(before := of_build(system, options.beside))
            ratios[f"{system.name} / before"] = system.name, before.name

    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)  # each round would compile aioraft again
    try:
        rounds = asyncio.run(measure_all(ours, list(rows.values()), options))
    except (asyncio.CancelledError, KeyboardInterrupt):
        sys.exit("interrupted")
    shown = [cell for cell in rounds if cell.who != postgresql.NAME]
    if not options.without_postgresql:
        for title, load in rows.items():
            shown += fastest_variant(rounds, title, load, options.connections)
    print(text := paired_tables(shown, "calls", FIGURES, rows, ratios))
    path = write_json(NAME, {"machine": machine, "medians": medians(shown), "rounds": rounds}, options.out)
    if any("failed" in cell.found for cell in rounds):
        sys.exit(f"a measurement has failed: see {path}")
    if options.publish:
        run = describe_run(
            machine, options.rounds, seconds, "SQLite", postgresql.NAME, "asyncpg", headline_s=headline_s
        )
        publish(NAME, f"{run}\n\n{text}", PAGE)
        update_readme()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=1.5, help="of each measurement")
    parser.add_argument("--only", nargs="+", default=[], metavar="PART", help="rows with one of these in their title")
    parser.add_argument("--beside", type=pathlib.Path, help="a folder with another build, such as an unpacked wheel")
    parser.add_argument("--without-postgresql", action="store_true", help="for a quicker comparison of two builds")
    parser.add_argument(
        "--connections", type=int, nargs="+", default=[8, 64], help="to PostgreSQL; each row shows the fastest"
    )
    parser.add_argument("--dir", default=".", help="on the disk to measure")
    parser.add_argument("--out", type=pathlib.Path, default=RESULTS, help="where the JSON goes")
    parser.add_argument("--publish", action="store_true", help="also update docs/performance.md and README")
    main(parser.parse_args())
