"""Compares the binding with openraft, the floor and the limit, in turns (`make bench-openraft`).

It measures on the disk of `--dir`, and again on an ext4 file system with a journal if it may mount one. Each ratio is
the median of the ratios within the rounds, because the machine's speed changes between them.
"""

from __future__ import annotations

import argparse
import asyncio
import functools
import os
import pathlib
import sys
from collections.abc import Sequence

from benches.comparisons.headline import update_readme
from benches.harness.contenders import (
    FLOOR,
    LIMIT,
    OPENRAFT,
    Contender,
    aioraft,
    aioraft_on_uvloop,
    of_build,
    with_lag_probe,
)
from benches.harness.journal import NotMountedError, journalled_folder
from benches.harness.load import BATCHES, MANY, Load
from benches.harness.report import (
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
OTHERS = {"uvloop": UVLOOP, "openraft": OPENRAFT, "floor": FLOOR, "limit": LIMIT}
"""The systems that `--others` selects from."""
KIB = 1 << 10
SIZES_AND_CALLS = ((64, 1), (64, 16), (64, 256), (16 * KIB, 1), (16 * KIB, 256))
"""For each row of `propose`: the bytes of a value, and the calls in flight."""


def all_rows(seconds: float) -> dict[str, Load]:
    load = functools.partial(Load, seconds=seconds, warm_up_s=seconds / 5)
    rows = {
        f"{size:,} bytes, {in_flight} in flight": load(in_flight=in_flight, value_bytes=size)
        for size, in_flight in SIZES_AND_CALLS
    }
    for batch in BATCHES:
        title = f"`propose_many`, {MANY // batch} x {batch} commands"
        rows[title] = load(in_flight=MANY, batch=batch, what=f"propose_{batch}")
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


def available(systems: Sequence[Contender]) -> list[Contender]:
    """Return the systems that are installed, and report the others."""
    installed = []
    for system in systems:
        if reason := system.missing_dependency():
            print(f"{system.name} is left out: {reason}", file=sys.stderr)
        else:
            installed.append(system)
    return installed


def measure(
    systems: Sequence[Contender], rows: dict[str, Load], folder: str, options: argparse.Namespace
) -> list[Cell]:
    loads = list(rows.values())
    return asyncio.run(run_rounds([[(system, loads) for system in systems]], options.rounds, folder))


def main(options: argparse.Namespace) -> None:
    rows = chosen_rows(all_rows(options.seconds), options.only)
    if not rows:  # not an error: in `make bench-peers`, the words may be meant for side_by_side.py
        print("the comparison with openraft is left out: --only selects none of its rows", file=sys.stderr)
        return
    others = available([system for name, system in OTHERS.items() if name in options.others])
    is_complete = UVLOOP in others and OPENRAFT in others and LIMIT in others
    if options.publish and (not is_complete or options.beside or options.only or options.without_journal):
        sys.exit(
            "--publish needs openraft, uvloop, the limit, and all tables of one build: "
            "use `make bench-openraft ARGS=--publish`"
        )
    builds = [OURS]
    if options.beside:
        builds.append(of_build(OURS, options.beside))
    probed = [with_lag_probe(build) for build in builds if options.lag]
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)  # each round would compile aioraft again
    machine = machine_info()

    on_disk = measure([*builds, *probed, *others], rows, options.dir, options)
    probed_names = {system.name for system in probed}
    text = comparison([cell for cell in on_disk if cell.who not in probed_names], rows, list(FIGURES), builds)
    with_journal: list[Cell] = []
    if not options.without_journal:
        # The limit uses no disk, and the gain of uvloop does not come from the disk.
        systems = [*builds, *(system for system in others if system not in (UVLOOP, LIMIT))]
        try:
            with journalled_folder(options.dir) as folder:
                with_journal = measure(systems, rows, folder, options)
            text += "\nOn ext4 with a journal, in a file on the same disk:\n\n"
            text += comparison(with_journal, rows, ["per second"], builds)
        except NotMountedError as error:
            print(f"a file system with a journal is left out: {error}", file=sys.stderr)

    print(text)
    if options.lag:
        for build in builds:
            print(lag_table(on_disk, rows, build))
    write_json(NAME, {"machine": machine, "rounds": on_disk, "with_journal": with_journal}, options.out)
    if options.publish:
        if any("failed" in cell.found for cell in medians(on_disk) + medians(with_journal)):
            sys.exit("a measurement has failed in every round, so nothing is published: see below the tables")
        publish(NAME, f"{describe_run(machine, options.rounds, options.seconds, 'openraft', 'uvloop')}\n\n{text}", PAGE)
        update_readme()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=1.5, help="of each measurement")
    parser.add_argument("--only", nargs="+", default=[], metavar="PART", help="rows with one of these in their title")
    parser.add_argument(
        "--others", nargs="*", choices=list(OTHERS), default=list(OTHERS), help="what to measure beside aioraft"
    )
    parser.add_argument("--lag", action="store_true", help="also run each build with the lag probe, and show its cost")
    parser.add_argument("--without-journal", action="store_true", help="measure only on the disk of --dir")
    parser.add_argument(
        "--beside", "--before", type=pathlib.Path, help="a folder with another build, such as an unpacked wheel"
    )
    parser.add_argument("--dir", default=".", help="on the disk to measure")
    parser.add_argument("--out", type=pathlib.Path, default=RESULTS, help="where the JSON goes")
    parser.add_argument("--publish", action="store_true", help="also update docs/performance.md and README")
    # `make bench-peers` gives both of its programs the same arguments.
    main(parser.parse_known_args()[0])
