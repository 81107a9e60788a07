"""Measures memory over millions of proposals, and the time to open and replay a long log.

    python -m benches.scaling.long_run                     # 5 million proposals, then a log of a million entries

Memory is measured in a cluster of three whose state machine has snapshots, so that the log is compacted. The long log
is that of a single node without snapshots.
"""

from __future__ import annotations

import argparse
import asyncio
import pathlib
import sys
import tempfile
import time
from contextlib import AsyncExitStack

import aioraft
from benches.harness.child import Usage, agreed_leader, reserved_addresses
from benches.harness.contenders import aioraft_nodes
from benches.harness.report import RESULTS, machine_info, table, write_json

STEPS = 10
IN_FLIGHT = 1024
BATCH = 10_000


class ReplayCounter(aioraft.StateMachine[None]):
    """Counts entries, and records when the first entry and the `last`-th entry are applied."""

    def __init__(self, last: int) -> None:
        self.count = 0
        self.began_at = 0.0
        self.ended_at: asyncio.Future[float] = asyncio.get_running_loop().create_future()
        self._last = last

    def apply(self, entry: aioraft.Entry) -> None:
        del entry
        self.began_at = self.began_at or time.perf_counter()
        self.count += 1
        if self.count == self._last:
            self.ended_at.set_result(time.perf_counter())


async def measure_memory(proposals: int, folder: pathlib.Path) -> list[dict[str, float]]:
    """Return the resident memory of all three processes after each tenth of the proposals."""
    samples: list[dict[str, float]] = []
    async with AsyncExitStack() as stack:
        nodes = (await aioraft_nodes(stack, folder, "--snapshots")).children
        leader = nodes[await agreed_leader(nodes.values())]
        for step in range(STEPS):
            usage = Usage(nodes.values())
            leader.send(repeat={"calls": proposals // STEPS, "in_flight": IN_FLIGHT})
            await leader.expect("repeated", timeout_s=600)
            done = (step + 1) * (proposals // STEPS)
            samples.append({"proposals": done, "resident_mib": usage.resident_bytes() / 2**20})
            print(f"{done:,} proposals, {samples[-1]['resident_mib']:,.0f} MiB", file=sys.stderr)
    return samples


async def measure_reopening(entries: int, folder: pathlib.Path) -> dict[str, float]:
    """Return the seconds until a node with a log of `entries` is open, and the entries that it replays per second."""
    with reserved_addresses(1) as members:

        def node(counter: ReplayCounter) -> aioraft.Node[None]:
            return aioraft.Node(id=1, members=members, data_dir=folder, state_machine=counter)

        async with node(ReplayCounter(0)) as writer:
            for _ in range(max(1, entries // BATCH)):
                await writer.propose_many([bytes(64)] * BATCH)
        counter = ReplayCounter(max(1, entries // BATCH) * BATCH)
        start = time.perf_counter()
        async with node(counter):
            opened = time.perf_counter()
            took_s = await counter.ended_at - counter.began_at
    return {"entries": counter.count, "open_s": opened - start, "replayed_per_s": counter.count / took_s}


async def main(options: argparse.Namespace) -> None:
    machine = machine_info()
    with tempfile.TemporaryDirectory(dir=options.dir, prefix=".bench-") as root:
        memory = await measure_memory(options.proposals, pathlib.Path(root) / "memory")
        opened = await measure_reopening(options.entries, pathlib.Path(root) / "reopening")
    rows = [(f"{step['proposals']:,}", step["resident_mib"]) for step in memory]
    print(table(("proposals", "MiB of three processes"), rows))
    print(
        f"A log of {options.entries:,} entries is open after {opened['open_s']:.2f} s, and "
        f"{opened['replayed_per_s']:,.0f} entries per second are replayed."
    )
    write_json("long-run", {"machine": machine, "memory": memory, "reopening": opened}, options.out)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else None)
    parser.add_argument("--proposals", type=int, default=5_000_000)
    parser.add_argument("--entries", type=int, default=1_000_000)
    parser.add_argument("--dir", default=".", help="on the disk to measure")
    parser.add_argument("--out", type=pathlib.Path, default=RESULTS, help="where the JSON goes")
    asyncio.run(main(parser.parse_args()))
