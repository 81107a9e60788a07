"""Measures groups: how fast they are created, what they cost while idle, their backup, and their total rate.

    python -m benches.scaling.groups                       # 10,000 groups; then 1, 16 and 256 of them in use

Three nodes with data directories run in one process, so they share its event loop.
"""

from __future__ import annotations

import argparse
import asyncio
import collections
import itertools
import os
import pathlib
import tempfile
import time

import aioraft
from aioraft import _core
from aioraft.testing import Cluster
from benches.availability.networks import Counter
from benches.harness.report import table

CREATED_AT_ONCE = 100
LOADS = [(1, 64), (16, 1024), (256, 16_384), (1, 256), (256, 256)]
"""Each load is (groups in use, proposals in flight over all of them)."""
VALUE = bytes(64)


class SnapshottingCounter(Counter):
    """Counts entries, with snapshots."""

    def snapshot(self) -> bytes:
        return str(self.count).encode()

    def restore(self, data: bytes) -> None:
        self.count = int(data)


def resident_kib() -> float:
    """Return the resident memory of this process."""
    return int(pathlib.Path("/proc/self/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE") / 1024


async def idle_percent(seconds: float) -> float:
    """Return the share of a core that this process uses while it is idle, in per cent."""
    start, cpu = time.perf_counter(), time.process_time()
    await asyncio.sleep(seconds)
    return 100 * (time.process_time() - cpu) / (time.perf_counter() - start)


async def create(groups: list[aioraft.Groups[SnapshottingCounter]], count: int) -> float:
    """Create `count` groups, and wait until all nodes have them and each has applied a proposal. Return the seconds."""
    start = time.perf_counter()
    for first in range(0, count, CREATED_AT_ONCE):
        names = range(first, min(first + CREATED_AT_ONCE, count))
        opened = await asyncio.gather(*(groups[0].open(str(name), timeout=60) for name in names))
        await asyncio.gather(*(group.propose(VALUE, timeout=60) for group in opened))
    # A node learns of groups in the order of their creation.
    await asyncio.gather(*(node_groups.open(str(count - 1), timeout=60) for node_groups in groups))
    return time.perf_counter() - start


async def rate(groups: list[aioraft.Groups[SnapshottingCounter]], count: int, in_flight: int, seconds: float) -> float:
    """Return the proposals per second to `count` groups together. Each is called on the node that leads it."""
    leaders: dict[str, aioraft.Group[SnapshottingCounter]] = {}
    for name in map(str, range(count)):
        group = next((node[name] for node in groups if node[name].status().role == "leader"), groups[0][name])
        leaders[name] = group
    done = collections.Counter[str]()
    until = time.perf_counter() + seconds

    async def call(name: str) -> None:
        while time.perf_counter() < until:
            await leaders[name].propose(VALUE)
            done[name] += 1

    names = itertools.islice(itertools.cycle(leaders), in_flight)
    await asyncio.gather(*map(call, names))
    return done.total() / seconds


async def back_up(node: aioraft.Node[int], folder: pathlib.Path) -> tuple[list[float], float, int]:
    """Return the seconds of two backups in a row, the seconds of `restore`, and the size of the backup in bytes."""
    file, client = str(folder / "backup"), _core.AdminClient(node.address, cluster=node.cluster)
    backups_s: list[float] = []
    for _ in range(2):
        start = time.perf_counter()
        (_, size, *_), _ = await asyncio.to_thread(client.backup, file, False, True, 60.0)
        backups_s.append(time.perf_counter() - start)
    start = time.perf_counter()
    await asyncio.to_thread(_core.restore, file, str(folder / "restored"), id=1, cluster="restored")
    return backups_s, time.perf_counter() - start, size


def has_moved(groups: aioraft.Groups[SnapshottingCounter], name: str) -> bool:
    """Return whether this node has a replica of the group, and the group's members are nodes 1 to 3, without node 4."""
    try:
        return set(groups[name].members()) == {1, 2, 3}
    except KeyError:
        return False


async def repair(folder: str, count: int) -> float:
    """Return the seconds until `count` groups have three replicas again after the loss of one of four nodes."""
    config = aioraft.Config(absence_timeout=1)
    async with Cluster(4, SnapshottingCounter, config=config, data_dir=folder, check_replicas=False) as cluster:
        await cluster.leader()
        groups = [node.groups("counted", SnapshottingCounter, replicas=3) for node in cluster.nodes]
        names = list(map(str, range(count)))
        for first in range(0, count, CREATED_AT_ONCE):
            await asyncio.gather(*(groups[0].open(name, timeout=60) for name in names[first : first + CREATED_AT_ONCE]))
        await cluster.crash(4)
        start = time.perf_counter()
        for name in names:
            while True:
                if has_moved(groups[0], name):
                    break
                await asyncio.sleep(0.05)
        return time.perf_counter() - start


async def main(options: argparse.Namespace) -> None:
    """Run all measurements."""
    with tempfile.TemporaryDirectory(dir=options.dir) as folder:
        repaired_s = await repair(folder, min(1000, options.groups))
    with tempfile.TemporaryDirectory(dir=options.dir) as folder:
        async with Cluster(
            3, SnapshottingCounter, config=aioraft.Config(), data_dir=folder, check_replicas=False
        ) as cluster:
            await cluster.leader()
            idle_before, memory_before = await idle_percent(5), resident_kib()
            groups = [node.groups("counted", SnapshottingCounter) for node in cluster.nodes]
            created_s = await create(groups, options.groups)
            await asyncio.sleep(15)  # until the leaders are spread, and the idle groups stop their heartbeats
            idle, memory = await idle_percent(10), (resident_kib() - memory_before) / 3 / options.groups
            backups, restored_s, backup_bytes = await back_up(cluster.nodes[0], pathlib.Path(folder))
            rates: dict[tuple[int, int], list[float]] = {load: [] for load in LOADS if load[0] <= options.groups}
            for _ in range(options.rounds):
                for (count, in_flight), samples in rates.items():
                    samples.append(await rate(groups, count, in_flight, options.seconds))
    print(
        table(
            ["what", "found"],
            [
                [f"{options.groups:,} groups are created and have taken a proposal", f"{created_s:.1f} s"],
                ["three nodes, idle, of a core", f"{idle:.1f} % ({idle_before:.1f} % without groups)"],
                ["memory per replica of a group", f"{memory:.0f} KiB"],
                [
                    f"{min(1000, options.groups):,} groups have three copies again after the loss of a node",
                    f"{repaired_s:.1f} s",
                ],
                [
                    "`aioraft backup`, and again without new commands",
                    f"{backups[0]:.1f} s, {backups[1]:.1f} s, {backup_bytes / 2**20:.1f} MiB",
                ],
                ["`aioraft restore`", f"{restored_s:.1f} s"],
                *(
                    [
                        f"proposals per second to {count} groups, {in_flight:,} in flight",
                        f"{sorted(samples)[len(samples) // 2]:,.0f}",
                    ]
                    for (count, in_flight), samples in rates.items()
                ),
            ],
        )
    )


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--groups", type=int, default=10_000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=3, help="of each measurement of a rate")
    parser.add_argument("--dir", help="where the data directories are to be")
    asyncio.run(main(parser.parse_args()))
