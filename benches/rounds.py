"""Measures contenders in turns. Each round starts all of them anew, and rotates their order by one."""

from __future__ import annotations

import collections
import dataclasses
import pathlib
import sys
import tempfile
import time
from collections.abc import Sequence
from typing import Any

from child import NoAnswerError, Usage
from contenders import Cluster, Contender
from load import Load
from report import Cell

Plan = Sequence[tuple[Contender, Sequence[Load]]]


async def in_turns(plans: Sequence[Plan], rounds: int, directory: str) -> list[Cell]:
    """Measure all of `plans` in each of `rounds`, on the disk of `directory`. Writes the progress to standard error."""
    cells: list[Cell] = []
    begin = time.monotonic()
    with tempfile.TemporaryDirectory(dir=directory, prefix=".bench-") as root:
        for number in range(rounds):
            for plan in plans:
                queue = collections.deque(plan)
                queue.rotate(-number)
                for contender, loads in queue:
                    step = f"round {number + 1} of {rounds}: {contender.name}, {loads[0].value_bytes} bytes"
                    print(f"[{time.monotonic() - begin:4.0f} s] {step}", file=sys.stderr)
                    with tempfile.TemporaryDirectory(dir=root) as folder:
                        cells += await turn(contender, loads, pathlib.Path(folder))
    return cells


async def turn(contender: Contender, loads: Sequence[Load], folder: pathlib.Path) -> list[Cell]:
    """Start a contender, and measure one load after the other."""
    cells: list[Cell] = []
    try:
        async with contender.start(folder) as cluster:
            for load in loads:
                found = await measure(cluster, load)
                cells.append(Cell(contender.name, load, found))
    except NoAnswerError as error:
        cells += [Cell(contender.name, load, {"failed": str(error)}) for load in loads[len(cells) :]]
    note = alarms(contender, folder)
    return [dataclasses.replace(cell, note=note) for cell in cells]


def alarms(contender: Contender, folder: pathlib.Path) -> str | None:
    """Return a remark if the contender has logged that its answers may be wrong."""
    if contender.alarm is None:
        return None
    times = sum(log.read_text(errors="replace").count(contender.alarm) for log in folder.glob("*.log"))
    return f'its nodes logged "{contender.alarm}" ({times}x)' if times else None


async def measure(cluster: Cluster, load: Load) -> dict[str, Any]:
    """Run a load, and return its results with the CPU time and memory of all processes."""
    usage = Usage(cluster.children)
    share = dataclasses.replace(load, in_flight=load.in_flight // len(cluster.callers))
    for caller in cluster.callers:
        caller.send(load=dataclasses.asdict(share))
    of_callers: list[dict[str, Any]] = [await caller.expect("found", load.seconds + 60) for caller in cluster.callers]
    if failed := [found for found in of_callers if "failed" in found]:
        return failed[0]
    # Rates and calls are summed over the callers. For each latency, the highest value is used.
    found = {key: (sum if key in ("rate", "calls") else max)(it[key] for it in of_callers) for key in of_callers[0]}
    return {"cpu_us": usage.cpu_s() / found["calls"] * 1e6, "peak_mib": usage.peak_bytes() / 2**20} | found
