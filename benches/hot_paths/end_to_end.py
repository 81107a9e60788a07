"""Measures calls from `await` to result: without Raft, on one node, on three; then failover and idle nodes.

make bench ARGS="--rounds 3 --seconds 3 --failovers 5"
"""

from __future__ import annotations

import argparse
import asyncio
import pathlib
import statistics
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import AsyncExitStack

from benches.harness.child import Usage, agreed_leader
from benches.harness.contenders import (
    ASYNC_RUNTIMES,
    BARE_BRIDGE,
    DISK,
    PLAIN_FUTURES,
    aioraft,
    aioraft_nodes,
    one_node,
    with_lag_probe,
)
from benches.harness.load import Load
from benches.harness.report import LAGS, RESULTS, Cell, load_tables, machine_info, medians, remarks, table, write_json
from benches.harness.rounds import Plan, run_rounds

NAME = "end-to-end"
BARE = BARE_BRIDGE.name
MIB = 1 << 20
SETTLE_S = 2.0


def plans(seconds: float, in_flights: Sequence[int]) -> list[Plan]:
    """Return the loads: small values with one and three processes; large ones, also written directly to the disk."""

    def load(in_flight: int, what: str = "propose", value_bytes: int = 64) -> Load:
        return Load(in_flight=in_flight, value_bytes=value_bytes, seconds=seconds, what=what)

    small = [load(in_flight) for in_flight in in_flights]
    other_calls = [load(1, "propose_many"), load(4, "propose_many"), load(256, "read")]
    large = [load(in_flight, value_bytes=MIB) for in_flight in (3, 16)]
    return [
        [
            (PLAIN_FUTURES, small),
            (BARE_BRIDGE, small),
            (ASYNC_RUNTIMES, small),
            (one_node(durable=False), small),
            (one_node(durable=True), small),
            (aioraft(), [*small, *other_calls]),
            (aioraft(on_follower=True), [*small, *other_calls]),
            (DISK, [load(1)]),
        ],
        [(aioraft(), large), (DISK, [load(3, value_bytes=MIB)])],
    ]


def lag_plan(throughput: Plan) -> Plan:
    """Return the proposals of a plan, for a separate run with the lag probe."""
    return [
        (with_lag_probe(contender), [load for load in loads if load.what == "propose"])
        for contender, loads in throughput
        if contender is not DISK
    ]


async def measure_failover(folder: pathlib.Path) -> float:
    """Kill the leader; return the milliseconds until a proposal of another node is committed in a new term."""
    async with AsyncExitStack() as stack:
        nodes = (await aioraft_nodes(stack, folder)).children
        leader = nodes.pop(await agreed_leader(nodes.values()))
        other = next(iter(nodes.values()))
        other.send(steady=1)
        before = await other.expect("first")
        killed_at = time.monotonic()
        await leader.kill()
        while (after := await other.expect("first"))["term"] <= before["term"]:
            pass
        return float(after["done_at"] - killed_at) * 1000


async def measure_idle(folder: pathlib.Path, seconds: float) -> float:
    """Return the CPU use of an idle node in a cluster of three, in per cent of a core."""
    async with AsyncExitStack() as stack:
        nodes = (await aioraft_nodes(stack, folder)).children
        await agreed_leader(nodes.values())
        await asyncio.sleep(SETTLE_S)
        usage = Usage(nodes.values())
        await asyncio.sleep(seconds)
        return usage.cpu_s() / seconds / len(nodes) * 100


def lag_table(cells: Sequence[Cell]) -> str:
    """Return a table of the delays for other tasks of the application."""
    rows = [(cell.who, cell.load.in_flight, *(cell.found.get(key) for key in LAGS.values())) for cell in cells]
    return table(("", "in flight", *LAGS), rows) + remarks(cells)


async def main(options: argparse.Namespace) -> None:
    machine = machine_info()
    small, large = plans(options.seconds, options.in_flight)
    cells = await run_rounds([small, large], options.rounds, options.dir)
    median_cells = medians(cells)
    print(load_tables(median_cells, BARE))
    lag_cells = medians(await run_rounds([lag_plan(small)], 1, options.dir))
    print(f"Duration of one iteration of the loop, and of the bridge's callback in it:\n\n{lag_table(lag_cells)}")
    with tempfile.TemporaryDirectory(dir=options.dir, prefix=".bench-") as root:
        failovers_ms = [await measure_failover(pathlib.Path(root) / str(number)) for number in range(options.failovers)]
        idle_percent = await measure_idle(pathlib.Path(root) / "idle", options.idle_seconds)
    if failovers_ms:
        print(
            f"Failover, kill -9 of the leader to the next committed proposal, {len(failovers_ms)} times: "
            f"median {statistics.median(failovers_ms):,.0f} ms, "
            f"{min(failovers_ms):,.0f} to {max(failovers_ms):,.0f} ms."
        )
    print(f"An idle node of three takes {idle_percent:.2f} % of a core.")
    result = {
        "machine": machine,
        "medians": median_cells,
        "rounds": cells,
        "lag": lag_cells,
        "failover_ms": failovers_ms,
        "idle_percent": idle_percent,
    }
    print(f"written: {write_json(NAME, result, options.out)}", file=sys.stderr)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else None)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=3.0, help="of each measurement")
    parser.add_argument("--in-flight", type=int, nargs="+", default=[1, 64, 256, 1024])
    parser.add_argument("--failovers", type=int, default=5, help="how many leaders to kill")
    parser.add_argument("--idle-seconds", type=float, default=20.0, help="how long to measure idle nodes")
    parser.add_argument("--dir", default=".", help="on the disk to measure")
    parser.add_argument("--out", type=pathlib.Path, default=RESULTS, help="where the JSON goes")
    asyncio.run(main(parser.parse_args()))
