"""Compares the binding with openraft, the floor and the limit, in turns (`make bench-openraft`).

It measures on the disk of `--dir`, and again on an ext4 file system with a journal if it may mount one. Each ratio is
the median of the ratios within the rounds, because the machine's speed changes between them.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import pathlib
import sys
from collections.abc import Sequence

from benches.comparisons.headline import headline_seconds, update_readme
from benches.harness.contenders import (
    FLOOR,
    LIMIT,
    OPENRAFT,
    WITHOUT_PYTHON,
    Contender,
    aioraft,
    aioraft_on_uvloop,
    available,
    of_build,
    with_lag_probe,
)
from benches.harness.journal import NotMountedError, journalled_folder
from benches.harness.load import BATCHES, MANY, Load
from benches.harness.report import (
    DETAILS,
    FIGURES,
    LAGS,
    PAGE,
    RESULTS,
    Cell,
    chosen_rows,
    describe_run,
    machine_info,
    medians,
    paired_ratio,
    paired_tables,
    publish,
    remarks,
    table,
    write_json,
)
from benches.harness.rounds import run_rounds

NAME = "beside-openraft"
OURS = aioraft()
UVLOOP = aioraft_on_uvloop()
OTHERS = {"uvloop": UVLOOP, "rust": WITHOUT_PYTHON, "openraft": OPENRAFT, "floor": FLOOR, "limit": LIMIT}
"""The systems that `--others` selects from."""
BOUNDS_TABLES = ["uvloop", "openraft", "floor", "limit"]
"""The `OTHERS` in the tables of benches/README.md. Those of docs/performance.md have only openraft."""
KIB = 1 << 10
SIZES_AND_CALLS = ((64, 1), (64, 16), (64, 256), (16 * KIB, 1), (16 * KIB, 256))
"""For each row of `propose`: the bytes of a value, and the calls in flight."""
JOURNAL_ROWS = ("64 bytes, 1 in flight", "64 bytes, 256 in flight")


def all_rows(seconds: float) -> dict[str, Load]:
    rows = {}
    for size, in_flight in SIZES_AND_CALLS:
        load = Load.lasting(seconds, in_flight=in_flight, what="propose", value_bytes=size)
        rows[f"{size:,} bytes, {in_flight} in flight"] = load
    for batch in BATCHES:
        title = f"`propose_many`, {MANY // batch} x {batch} commands"
        rows[title] = Load.lasting(seconds, in_flight=MANY, what=f"propose_{batch}", batch=batch)
    return rows


def comparison(
    rounds: Sequence[Cell], rows: dict[str, Load], titles: Sequence[str], builds: Sequence[Contender]
) -> str:
    """Return a table for each of these `FIGURES`, with our ratios to the other `builds` and to openraft."""
    ratios = {f"ratio to {build.name}": (OURS.name, build.name) for build in builds if build is not OURS}
    measured = {cell.who for cell in rounds}
    if OPENRAFT.name in measured:
        ratios[f"ratio to {OPENRAFT.name}"] = OURS.name, OPENRAFT.name
        if UVLOOP.name in measured:
            ratios["ratio on uvloop"] = UVLOOP.name, OPENRAFT.name
    return paired_tables(rounds, "proposals", titles, rows, ratios)


def lag_table(rounds: Sequence[Cell], rows: dict[str, Load], build: Contender) -> str:
    """Return the `LAGS` of a build, and the probe's cost: each of `FIGURES` without it, divided by that with it."""
    probed = with_lag_probe(build).name
    cells = medians(cell for cell in rounds if cell.who == probed)
    found = {cell.load: cell.found for cell in cells}
    lines = []
    for label, load in rows.items():
        lags = [found[load].get(key) for key in LAGS.values()]
        ratios = [paired_ratio(rounds, load, build.name, probed, key) for key in FIGURES.values()]
        lines.append([label, *lags, *ratios])
    return table([probed, *LAGS, *(f"{title}, without / with" for title in FIGURES)], lines) + remarks(cells)


def measure(
    systems: Sequence[Contender], rows: dict[str, Load], folder: str, options: argparse.Namespace
) -> list[Cell]:
    loads = list(rows.values())
    return asyncio.run(run_rounds([[(system, loads) for system in systems]], options.rounds, folder))


def all_tables(
    on_disk: Sequence[Cell], with_journal: Sequence[Cell], rows: dict[str, Load], builds: Sequence[Contender]
) -> str:
    text = comparison(on_disk, rows, list(FIGURES), builds)
    if with_journal:
        journal_loads = {cell.load for cell in with_journal}
        journal_rows = {title: load for title, load in rows.items() if load in journal_loads}
        text += "\nOn ext4 with a journal, in a file on the same disk:\n\n"
        text += comparison(with_journal, journal_rows, ["per second"], builds)
    return text


def beside_openraft_only(rounds: Sequence[Cell]) -> list[Cell]:
    return [cell for cell in rounds if cell.who in (OURS.name, OPENRAFT.name)]


def main(options: argparse.Namespace) -> None:
    seconds = headline_seconds(options)
    rows = chosen_rows(all_rows(seconds), options.only)
    if not rows:
        sys.exit('--only selects no row: give a part of a title, such as "propose_many" or "256 in flight"')
    others = available(system for name, system in OTHERS.items() if name in options.others)
    if options.publish and (OPENRAFT not in others or options.beside or options.only or options.without_journal):
        sys.exit("--publish needs openraft, and all tables of one build: use `make bench-openraft ARGS=--publish`")
    builds = [OURS]
    if options.beside:
        builds.append(of_build(OURS, options.beside))
    probed = [with_lag_probe(build) for build in builds if options.lag]
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)  # each round would compile aioraft again
    machine = machine_info()

    on_disk = measure([*builds, *probed, *others], rows, options.dir, options)
    with_journal: list[Cell] = []
    if not options.without_journal:
        journal_rows = chosen_rows(rows, options.only or JOURNAL_ROWS)
        # The limit uses no disk, and the gain of uvloop does not come from the disk.
        systems = [*builds, *(system for system in others if system not in (UVLOOP, LIMIT))]
        try:
            with journalled_folder(options.dir) as folder:
                with_journal = measure(systems, journal_rows, folder, options)
        except NotMountedError as error:
            print(f"a file system with a journal is left out: {error}", file=sys.stderr)

    probed_names = {system.name for system in probed}
    unprobed = [cell for cell in on_disk if cell.who not in probed_names]
    print(all_tables(unprobed, with_journal, rows, builds))
    if options.lag:
        for build in builds:
            print(lag_table(on_disk, rows, build))
    write_json(NAME, {"machine": machine, "rounds": on_disk, "with_journal": with_journal}, options.out)
    if options.publish:
        if any("failed" in cell.found for cell in medians(on_disk) + medians(with_journal)):
            sys.exit("a measurement has failed in every round, so nothing is published: see below the tables")
        run = describe_run(machine, options.rounds, seconds, "openraft")
        text = all_tables(beside_openraft_only(on_disk), beside_openraft_only(with_journal), rows, builds)
        publish(NAME, f"{run}\n\n{text}", PAGE)
        if all(OTHERS[name] in others for name in BOUNDS_TABLES):
            run = describe_run(machine, options.rounds, seconds, "openraft", "uvloop")
            publish("bounds", f"{run}\n\n{comparison(unprobed, rows, list(FIGURES), builds)}", DETAILS)
        update_readme()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=1.5, help="of each measurement")
    parser.add_argument("--only", nargs="+", default=[], metavar="PART", help="rows with one of these in their title")
    parser.add_argument(
        "--others", nargs="*", choices=list(OTHERS), default=BOUNDS_TABLES, help="what to measure beside aioraft"
    )
    parser.add_argument("--lag", action="store_true", help="also run each build with the lag probe, and show its cost")
    parser.add_argument("--without-journal", action="store_true", help="measure only on the disk of --dir")
    parser.add_argument(
        "--beside", "--before", type=pathlib.Path, help="a folder with another build, such as an unpacked wheel"
    )
    parser.add_argument("--dir", default=".", help="on the disk to measure")
    parser.add_argument("--out", type=pathlib.Path, default=RESULTS, help="where the JSON goes")
    parser.add_argument("--publish", action="store_true", help="also update the pages, with rounds of at least 5 s")
    main(parser.parse_args())
