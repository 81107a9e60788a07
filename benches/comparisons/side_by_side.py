"""Compares aioraft with its alternatives: three processes each, on the same disk, in turns (`make bench-peers`).

It prints the medians of the rounds. Each round also measures the disk alone. `make bench-peers ARGS='--also
"NAME=COMMAND"'` measures a program of your own, too, with the interface of bench_node.py.
"""

from __future__ import annotations

import argparse
import asyncio
import dataclasses
import pathlib
import shutil
import sys

from benches.harness import chart
from benches.harness.contenders import DISK, WITHOUT_PYTHON, aioraft, etcd, from_command, pysyncobj
from benches.harness.load import Load
from benches.harness.report import (
    PAGE,
    PUBLISHED,
    RESULTS,
    comparison,
    describe_run,
    load_tables,
    machine_info,
    medians,
    publish,
    publish_medians,
    write_json,
)
from benches.harness.rounds import Plan, run_rounds

NAME = "side-by-side"
OURS = aioraft()
PEERS = (
    aioraft(on_follower=True),
    WITHOUT_PYTHON,
    etcd(connections=1),
    etcd(connections=8),
    pysyncobj(batch=True),
    pysyncobj(batch=False),
)
NEVER_MEASURED = {"raftify": "it is distributed only as source code, which is not built here"}
READS_IN_FLIGHT = 256


def plan(options: argparse.Namespace, value_bytes: int) -> Plan:
    """Return the contenders and their loads, for values of one size."""

    def load(in_flight: int, what: str = "propose") -> Load:
        seconds = options.seconds
        return Load(in_flight=in_flight, value_bytes=value_bytes, seconds=seconds, warm_up_s=seconds / 5, what=what)

    proposals = [load(in_flight) for in_flight in options.in_flight]
    reads = [load(READS_IN_FLIGHT, "read")] if value_bytes == options.value_bytes[0] else []
    contenders = [OURS, *PEERS, *(from_command(text) for text in options.also)]
    selected = [
        system
        for system in contenders
        if not system.missing_dependency() and any(part in system.name for part in options.only)
    ]
    planned = [(system, [*proposals, *reads] if "read" in system.kinds else proposals) for system in selected]
    return [(DISK, [load(1)]), *planned]


async def main(options: argparse.Namespace) -> None:
    left_out = {system.name: reason for system in PEERS if (reason := system.missing_dependency())} | NEVER_MEASURED
    for name, reason in left_out.items():
        print(f"{name} is left out: {reason}", file=sys.stderr)
    machine = machine_info()
    plans = [plan(options, value_bytes) for value_bytes in options.value_bytes]
    cells = await run_rounds(plans, options.rounds, options.dir)
    median_cells = medians(cells)
    guarantees = "".join(f"- {system.name}: an answer means {system.guarantee}.\n" for system, _ in plans[0])
    missing = "".join(f"- {name} is left out: {reason}.\n" for name, reason in left_out.items())
    text = f"{load_tables(median_cells, OURS.name)}\n{guarantees}{missing}"
    print(text)
    given_options = {key: getattr(options, key) for key in ("rounds", "seconds", "in_flight", "value_bytes")}
    result = {
        "machine": machine,
        "options": given_options,
        "left_out": left_out,
        "medians": median_cells,
        "rounds": cells,
    }
    path = write_json(NAME, result, options.out)
    svg = path.with_suffix(".svg")
    cells_drawn = [dataclasses.asdict(cell) for cell in median_cells]
    svg.write_text(chart.side_by_side(cells_drawn, chart.read_failovers(PUBLISHED)))
    print(f"written: {path}, {svg}", file=sys.stderr)
    if options.publish:
        publish_medians(NAME, machine, median_cells)
        run = describe_run(machine, options.rounds, options.seconds, "etcd", "aetcd", "pysyncobj")
        publish(NAME, f"{run}\n\n{comparison(median_cells)}", PAGE)
        shutil.copy(svg, PAGE.with_name(svg.name))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else None)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=4.0, help="of each measurement")
    parser.add_argument("--in-flight", type=int, nargs="+", default=[1, 64, 256, 1024])
    parser.add_argument("--value-bytes", type=int, nargs="+", default=[64, 4096])
    parser.add_argument(
        "--only", nargs="+", default=[""], metavar="PART", help="measure only systems with this in their name"
    )
    parser.add_argument(
        "--also", action="append", default=[], metavar="NAME=COMMAND", help="another program to measure"
    )
    parser.add_argument("--dir", default=".", help="on the disk to measure")
    parser.add_argument("--out", type=pathlib.Path, default=RESULTS, help="where the JSON and the chart go")
    parser.add_argument("--publish", action="store_true", help="also update benches/results and docs/")
    asyncio.run(main(parser.parse_args()))
