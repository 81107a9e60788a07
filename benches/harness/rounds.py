"""Measures systems in turns. Each round restarts all of them, and rotates their order by one."""

from __future__ import annotations

import collections
import dataclasses
import pathlib
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from benches.harness.child import NoAnswerError, Usage
from benches.harness.contenders import Cluster, Contender
from benches.harness.load import Load
from benches.harness.report import Cell

Plan = Sequence[tuple[Contender, Sequence[Load]]]
Measure = Callable[[Cluster, Load], Awaitable[dict[str, Any]]]


async def measure(cluster: Cluster, load: Load) -> dict[str, Any]:
    """Run a load, and return its results with the CPU time and memory of all processes."""
    usage, of_callers = Usage(cluster.children), Usage(cluster.callers)
    share = dataclasses.replace(load, in_flight=load.in_flight // len(cluster.callers))
    for caller in cluster.callers:
        caller.send(load=dataclasses.asdict(share))
    timeout_s = 60 + load.seconds + load.calls / 100
    results: list[dict[str, Any]] = [await caller.expect("found", timeout_s) for caller in cluster.callers]
    if failed := [found for found in results if "failed" in found]:
        return failed[0]
    values_cpu_s = sum(result.pop("values_cpu_s", 0.0) for result in results)
    # Rates and calls are summed over the callers. For each latency, the highest value is used.
    found = {key: (sum if key in ("rate", "calls") else max)(result[key] for result in results) for key in results[0]}
    found["server_cpu_us"] = (usage.cpu_s() - of_callers.cpu_s()) / found["calls"] * 1e6
    cpu_s = usage.cpu_s() - values_cpu_s
    return {"cpu_us": cpu_s / found["calls"] * 1e6, "peak_mib": usage.peak_bytes() / 2**20} | found


async def run_rounds(plans: Sequence[Plan], rounds: int, directory: str, method: Measure = measure) -> list[Cell]:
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
                        cells += await measure_contender(contender, loads, pathlib.Path(folder), method)
    return cells


async def measure_contender(
    contender: Contender, loads: Sequence[Load], folder: pathlib.Path, method: Measure
) -> list[Cell]:
    """Start a contender, and measure one load after the other."""
    cells: list[Cell] = []
    try:
        async with contender.start(folder) as cluster:
            for load in loads:
                found = await method(cluster, load)
                cells.append(Cell(contender.name, load, found))
    except NoAnswerError as error:
        cells += [Cell(contender.name, load, {"failed": str(error)}) for load in loads[len(cells) :]]
    note = alarm_note(contender, folder)
    return [dataclasses.replace(cell, note=note) for cell in cells]


def alarm_note(contender: Contender, folder: pathlib.Path) -> str | None:
    """Return a remark if the contender has logged that its answers may be wrong."""
    if contender.alarm_text is None:
        return None
    times = sum(log.read_text(errors="replace").count(contender.alarm_text) for log in folder.glob("*.log"))
    return f'its nodes logged "{contender.alarm_text}" ({times}x)' if times else None
