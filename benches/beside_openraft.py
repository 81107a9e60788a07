"""Compares the binding with openraft and with the floor: three processes each, in turns (`make bench-peers`).

It measures on the disk of `--dir`, and again on an ext4 file system with a journal if it may mount one. Each ratio is
the median of the ratios within the rounds, because the machine's speed changes between them.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import pathlib
import statistics
import sys
from collections.abc import Sequence

from contenders import FLOOR, OPENRAFT, Contender, aioraft, of_build
from journal import NotMountedError, journalled_folder
from load import Load
from report import PAGE, README, RESULTS, Cell, describe_run, machine_info, medians, publish, remarks, table, write_json
from rounds import run_rounds

NAME = "beside-openraft"
OURS = aioraft()
KIB = 1 << 10
SIZES_AND_CALLS = ((64, 1), (64, 16), (64, 256), (16 * KIB, 1), (16 * KIB, 256))
"""For each row: the bytes of a value, and the calls in flight."""
FIGURES = {"a second": "rate", "p99 ms": "p99_ms", "CPU µs each": "cpu_us"}


def paired_ratio(rounds: Sequence[Cell], load: Load, other: str, figure: str) -> float | None:
    """Return the median of our figure divided by that of `other`, over the rounds in which neither has failed."""

    def figures_of(who: str) -> list[float | None]:
        return [cell.found.get(figure) for cell in rounds if (cell.who, cell.load) == (who, load)]

    pairs = zip(figures_of(OURS.name), figures_of(other), strict=True)
    ratios = [ours / theirs for ours, theirs in pairs if ours and theirs]
    return statistics.median(ratios) if ratios else None


def comparison(rounds: Sequence[Cell], titles: Sequence[str]) -> str:
    """Return a table for each of these `FIGURES`, with a row for each load, and our ratio to each other system."""
    cells = medians(rounds)
    found = {(cell.who, cell.load): cell.found for cell in cells}
    systems = list(dict.fromkeys(cell.who for cell in cells))
    others = [who for who in systems if who not in (OURS.name, FLOOR.name)]
    tables = []
    for title in titles:
        rows = []
        for load in dict.fromkeys(cell.load for cell in cells):
            measured = [found[who, load].get(FIGURES[title]) for who in systems]
            figures = ["failed" if figure is None else float(figure) for figure in measured]
            ratios = [paired_ratio(rounds, load, other, FIGURES[title]) for other in others]
            rows.append([f"{load.value_bytes:,} bytes, {load.in_flight} in flight", *figures, *ratios])
        tables.append(table([f"proposals: {title}", *systems, *(f"ratio to {other}" for other in others)], rows))
    return "\n".join(tables) + remarks(cells)


def headline(rounds: Sequence[Cell]) -> str:
    """Return the README's sentences."""
    ours = {(cell.load.value_bytes, cell.load.in_flight): cell for cell in medians(rounds) if cell.who == OURS.name}
    ratios = {row: paired_ratio(rounds, cell.load, OPENRAFT.name, "rate") for row, cell in ours.items()}
    return (
        f"Three durable nodes answer a single proposal from Python in {ours[64, 1].found['p50_ms']:.1f} ms, and "
        f"{round(ours[64, 256].found['rate'], -3):,.0f} a second with 256 in flight.\n"
        f"Beside openraft, called from Rust, that is {ratios[64, 1]:.2f} times its rate with one in flight, "
        f"{ratios[64, 16]:.2f} with 16, and {ratios[64, 256]:.2f} with 256.\n"
    )


def measure(systems: Sequence[Contender], folder: str, options: argparse.Namespace) -> list[Cell]:
    seconds = options.seconds
    loads = [
        Load(in_flight=in_flight, value_bytes=size, seconds=seconds, warm_up_s=seconds / 5)
        for size, in_flight in SIZES_AND_CALLS
    ]
    return asyncio.run(run_rounds([[(system, loads) for system in systems]], options.rounds, folder))


def main(options: argparse.Namespace) -> None:
    systems = [OURS]
    for system in OPENRAFT, FLOOR:
        if reason := system.missing_dependency():
            print(f"{system.name} is left out: {reason}", file=sys.stderr)
        else:
            systems.append(system)
    if options.before:
        systems.append(of_build(OURS, options.before))
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)  # each round would compile aioraft again
    machine = machine_info()
    on_disk, with_journal = measure(systems, options.dir, options), list[Cell]()
    text = comparison(on_disk, list(FIGURES))
    try:
        with journalled_folder(options.dir) as folder:
            with_journal = measure(systems, folder, options)
        text += f"\nOn ext4 with a journal, in a file on the same disk:\n\n{comparison(with_journal, ['a second'])}"
    except NotMountedError as error:
        print(f"a file system with a journal is left out: {error}", file=sys.stderr)
    print(text)
    write_json(NAME, {"machine": machine, "rounds": on_disk, "with_journal": with_journal}, options.out)
    if options.publish:
        if OPENRAFT not in systems or options.before:
            sys.exit("--publish needs openraft, and no --before: use `make bench-peers ARGS=--publish`")
        publish(NAME, f"{describe_run(machine, options.rounds, options.seconds, 'openraft')}\n\n{text}", PAGE)
        publish(NAME, headline(on_disk), README)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=1.5, help="of each measurement")
    parser.add_argument("--before", type=pathlib.Path, help="a folder with another build, such as an unpacked wheel")
    parser.add_argument("--dir", default=".", help="on the disk to measure")
    parser.add_argument("--out", type=pathlib.Path, default=RESULTS, help="where the JSON goes")
    parser.add_argument("--publish", action="store_true", help="also update docs/performance.md and README")
    # `make bench-peers` gives both of its programs the same arguments.
    main(parser.parse_known_args()[0])
