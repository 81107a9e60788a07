"""Measures how long a cluster is unavailable after its leader's process was killed: `make bench-failover`.

Three processes run on one machine with default settings, and each proposes one value after the other. The leader is
killed with SIGKILL and started again, many times. The result is the time from the signal to the next answer, on the
surviving node that gets one first, and on the one that gets one last. Pending calls are not cancelled by the failover.
"""

from __future__ import annotations

import argparse
import asyncio
import pathlib
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from typing import Any

from benches.comparisons.headline import update_readme
from benches.harness.child import Child, agreed_leader, program, reserved_addresses
from benches.harness.contenders import aioraft_node, etcd_member, etcd_missing
from benches.harness.load import percentile_ms
from benches.harness.report import (
    PAGE,
    RESULTS,
    describe_setup,
    machine_info,
    publish,
    table,
    write_json,
)

NAME = "failover"
SETTLE_S = 2.0


class Aioraft:
    """A cluster of aioraft. Each node makes its own proposals."""

    def __init__(self, stack: AsyncExitStack, folder: pathlib.Path, options: argparse.Namespace) -> None:
        self._folder = folder
        self._options = options
        self._members = stack.enter_context(reserved_addresses(options.nodes))
        self.callers: dict[int, Child] = {}
        """The proposing process of each node. Its `first` message has the time of the first answer in a term."""
        stack.push_async_callback(self._kill_all)

    async def start(self, number: int) -> None:
        node = self.callers[number] = aioraft_node(number, self._members, self._folder, "--snapshots")
        await node.__aenter__()
        await node.expect("ready")
        node.send(steady=self._options.in_flight)

    async def start_clients(self, stack: AsyncExitStack) -> list[Child]:
        """Start the process with the clients, if there are any."""
        if not self._options.clients:
            return []
        command = (*program("steady_clients"), str(self._options.clients), *self._members.values())
        clients = await stack.enter_async_context(Child(*command, log=self._folder / "clients.log"))
        await clients.expect("ready")
        return [clients]

    async def kill(self, number: int) -> None:
        await self.callers[number].kill()

    async def _kill_all(self) -> None:
        for node in self.callers.values():
            await node.kill()


class Etcd:
    """A cluster of etcd with a client for each server."""

    def __init__(self, stack: AsyncExitStack, folder: pathlib.Path, options: argparse.Namespace) -> None:
        self._folder = folder
        self._peers = stack.enter_context(reserved_addresses(options.nodes))
        self._clients = stack.enter_context(reserved_addresses(options.nodes))
        self._servers: dict[int, Child] = {}
        self.callers: dict[int, Child] = {}
        stack.push_async_callback(self._kill_all)

    async def start(self, number: int) -> None:
        server = self._servers[number] = etcd_member(number, self._peers, self._clients, self._folder)
        await server.__aenter__()
        if number not in self.callers:
            command = (*program("etcd_steady"), self._clients[number])
            caller = self.callers[number] = Child(*command, log=self._folder / f"client-{number}.log")
            await caller.__aenter__()

    async def kill(self, number: int) -> None:
        self.callers[number].leader = None
        await self._servers[number].kill()

    async def _kill_all(self) -> None:
        for child in (*self.callers.values(), *self._servers.values()):
            await child.kill()


ClusterFactory = Callable[[AsyncExitStack, pathlib.Path, argparse.Namespace], Aioraft | Etcd]


async def unavailable_s(caller: Child, killed_at: float) -> float:
    """Return the seconds until the next answer."""
    while (first := await caller.expect("first"))["done_at"] < killed_at:
        pass
    return float(first["done_at"] - killed_at)


async def kill_leaders(
    contender: ClusterFactory, folder: pathlib.Path, options: argparse.Namespace
) -> list[list[float]]:
    """Return for each kill how long the other nodes were unavailable, in seconds and sorted."""
    pauses_s = []
    async with AsyncExitStack() as stack:
        cluster = contender(stack, folder, options)
        await asyncio.gather(*(cluster.start(number) for number in range(1, options.nodes + 1)))
        clients = await cluster.start_clients(stack) if isinstance(cluster, Aioraft) else []
        for number in range(options.kills):
            await agreed_leader(cluster.callers.values())
            await asyncio.sleep(SETTLE_S)
            leader = await agreed_leader(cluster.callers.values())
            others = [caller for other, caller in cluster.callers.items() if other != leader] + clients
            killed_at = time.monotonic()
            await cluster.kill(leader)
            pauses_s.append(sorted(await asyncio.gather(*(unavailable_s(caller, killed_at) for caller in others))))
            print(f"kill {number + 1} of {options.kills}: {pauses_s[-1][0] * 1000:.0f} ms", file=sys.stderr)
            await cluster.start(leader)
    return pauses_s


def row(who: str, pauses_s: Sequence[float]) -> tuple[object, ...]:
    return (who, *(percentile_ms(pauses_s, quantile) for quantile in (0.5, 0.9, 0.99)), max(pauses_s) * 1000)


def published_text(machine: dict[str, Any], kills: int, figures: Sequence[dict[str, Any]]) -> str:
    """Return the section of docs/performance.md. `figures` has the median and the longest pause of each system."""
    rows = [(system["who"], system["median_ms"], system["longest_ms"]) for system in figures]
    run = f"{kills} kills of each system's leader; {describe_setup(machine, 'etcd', 'aetcd')}."
    return f"{run}\n\n{table(('ms until the next write succeeds', 'median', 'longest'), rows)}"


async def main(options: argparse.Namespace) -> None:
    machine = machine_info()
    contenders: dict[str, ClusterFactory] = {"aioraft": Aioraft}
    is_loaded = options.in_flight > 1 or options.clients > 0
    if reason := "it is measured only without load" if is_loaded else etcd_missing():
        print(f"etcd is left out: {reason}", file=sys.stderr)
    else:
        contenders["etcd"] = Etcd
    if options.publish and ("etcd" not in contenders or options.nodes != 3):
        sys.exit("--publish needs etcd, three nodes and no load: use `make bench-failover ARGS=--publish`")
    results, rows = {}, []
    for who, contender in contenders.items():
        with tempfile.TemporaryDirectory(dir=options.dir, prefix=".bench-") as folder:
            pauses_s = results[who] = await kill_leaders(contender, pathlib.Path(folder), options)
        rows += [
            row(who, [pauses[0] for pauses in pauses_s]),
            row(f"{who}, all others", [pauses[-1] for pauses in pauses_s]),
        ]
    print(f"kill -9 of the leader of {options.nodes} to the next answer, {options.kills} times, in milliseconds:\n")
    print(table(("", "median", "p90", "p99", "longest"), rows))
    result = {"machine": machine, "nodes": options.nodes, "pauses_s": results}
    print(f"written: {write_json(NAME, result, options.out)}", file=sys.stderr)
    if options.publish:
        first_ms = {who: [pauses[0] * 1000 for pauses in kills] for who, kills in results.items()}
        figures = [
            {"who": who, "median_ms": statistics.median(ms), "longest_ms": max(ms)} for who, ms in first_ms.items()
        ]
        publish(NAME, published_text(machine, options.kills, figures), PAGE)
        update_readme()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else None)
    parser.add_argument("--kills", type=int, default=40)
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--in-flight", type=int, default=1, help="proposals of each node")
    parser.add_argument("--clients", type=int, default=0, help='the slowest one counts among "all others"')
    parser.add_argument("--dir", default=".", help="on the disk to measure")
    parser.add_argument("--out", type=pathlib.Path, default=RESULTS, help="where the JSON goes")
    parser.add_argument("--publish", action="store_true", help="also update docs/performance.md and README")
    asyncio.run(main(parser.parse_args()))
