"""Measures the duration of calls between distant nodes, with three nodes in one process and delayed messages.

    python -m benches.availability.networks                     # the table in benches/README.md
    python -m benches.availability.networks --round-trips 0 80  # in milliseconds

Logs are on the disk. Connections stay up and lose no messages, so the effects of distance and loss on TCP are missing.
"""

from __future__ import annotations

import argparse
import asyncio
import pathlib
import statistics
import tempfile
import time
from collections.abc import Awaitable, Callable

import aioraft
from aioraft.testing import Cluster
from benches.harness.report import table

CALLS = 5
IN_FLIGHT = 1024


class Counter(aioraft.StateMachine[int]):
    """Counts entries."""

    def __init__(self) -> None:
        self.count = 0

    def apply(self, entry: aioraft.Entry) -> int:
        del entry
        self.count += 1
        return self.count


async def median_ms(call: Callable[[], Awaitable[object]]) -> float:
    """Return the median duration of sequential calls."""
    durations_s: list[float] = []
    for _ in range(CALLS):
        start = time.perf_counter()
        await call()
        durations_s.append(time.perf_counter() - start)
    return 1000 * statistics.median(durations_s)


async def acquire_and_release(node: aioraft.Node[int]) -> None:
    async with node.lock("alone"):
        pass


async def per_second(node: aioraft.Node[int], seconds: float) -> float:
    """Return the rate of proposals with many in flight."""
    until, done = time.perf_counter() + seconds, 0

    async def propose() -> None:
        nonlocal done
        while time.perf_counter() < until:
            await node.propose(b"x" * 64, timeout=None)
            done += 1

    await asyncio.gather(*(propose() for _ in range(IN_FLIGHT)))
    return done / seconds


async def failover_s(cluster: Cluster[int], leader: int) -> float:
    """Return the time from the isolation of the leader to the next committed proposal."""
    start = time.perf_counter()
    cluster.isolate(leader)
    other = next(node for node in cluster.nodes if node.id != leader)
    await other.propose(b"x", timeout=None)
    return time.perf_counter() - start


async def measure(round_trip_ms: float, config: aioraft.Config) -> dict[str, str]:
    """Return one row of the table."""
    with tempfile.TemporaryDirectory(dir=pathlib.Path.cwd()) as folder:
        async with Cluster(3, Counter, data_dir=folder, config=config, check_replicas=False) as cluster:
            leader = await cluster.leader()
            follower = next(node for node in cluster.nodes if node is not leader)
            cluster.delay(round_trip_ms / 2000)
            await follower.propose(b"x", timeout=None)
            term = leader.status().term
            row = {
                "round trip ms": f"{round_trip_ms:g}",
                "propose, leader": f"{await median_ms(lambda: leader.propose(b'x', timeout=None)):.0f}",
                "follower": f"{await median_ms(lambda: follower.propose(b'x', timeout=None)):.0f}",
                "read_barrier, leader": f"{await median_ms(lambda: leader.read_barrier(timeout=None)):.0f}",
                "its follower": f"{await median_ms(lambda: follower.read_barrier(timeout=None)):.0f}",
                "lock, leader": f"{await median_ms(lambda: acquire_and_release(leader)):.0f}",
                f"{IN_FLIGHT} in flight, per second": f"{await per_second(leader, 2):,.0f}",
            }
            row["other leaders meanwhile"] = str(leader.status().term - term)
            row["without leader s"] = f"{await failover_s(cluster, (await cluster.leader()).id):.1f}"
            cluster.heal()
            return row


async def main() -> None:
    parser = argparse.ArgumentParser(description="Measures the duration of calls between distant nodes.")
    parser.add_argument("--round-trips", type=float, nargs="+", default=[0, 20, 80, 200], metavar="MS")
    parser.add_argument("--election-timeout", type=float, default=1.0, metavar="S")
    parser.add_argument("--heartbeat-interval", type=float, default=0.1, metavar="S")
    options = parser.parse_args()
    config = aioraft.Config(election_timeout=options.election_timeout, heartbeat_interval=options.heartbeat_interval)
    rows = [await measure(round_trip, config) for round_trip in options.round_trips]
    print(table(list(rows[0]), [list(row.values()) for row in rows]))


if __name__ == "__main__":
    asyncio.run(main())
