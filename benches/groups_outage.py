"""Measures what the loss and the return of a node cost a cluster with many idle groups.

    python benches/groups_outage.py                # 10,000 groups on three processes

A client opens and watches all groups. Then node 3 is killed, started again, frozen and thawed. Meanwhile node 1 calls
the first group, and groups chosen at random.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import pathlib
import random
import signal
import sys
import tempfile
import time
from collections.abc import AsyncGenerator, Awaitable, Callable

import aioraft
from aioraft._binding._replica._checks import _replay_check
from aioraft.objects import Dict
from child import Child, Usage
from contenders import reserved_addresses
from load import commands, send
from report import table

IN_FLIGHT = 100
CALL_EVERY_S = 0.02
IDLE_MEASUREMENTS_MAX = 20
SETTLED_PERCENT = 4
"""Above this, the nodes may still finish the work of the last step."""
RESTART_S = 40
"""Calls go on for so long after a restart, while the node replays its logs and takes its groups back."""
TIMEOUT_S = 600
"""For one step of a node."""


async def put_into_all(
    groups: aioraft.Groups[Dict[int]] | aioraft.ClientGroups[Dict[int]], count: int, ttl: float | None
) -> None:
    names = map(str, range(count))

    async def work() -> None:
        for name in names:
            await (await groups.open(name, timeout=60)).state.put("key", 1, ttl, timeout=60)

    await asyncio.gather(*(work() for _ in range(IN_FLIGHT)))


@contextlib.asynccontextmanager
async def watching_all(groups: aioraft.ClientGroups[Dict[int]], count: int) -> AsyncGenerator[None]:
    async def watch(name: str) -> None:
        async for _ in (await groups.open(name)).state.watch():
            pass

    async with asyncio.TaskGroup() as tasks:
        watches = [tasks.create_task(watch(str(number))) for number in range(count)]
        yield
        for task in watches:
            task.cancel()


async def slowest_s(call: Callable[[], Awaitable[object]], seconds: float) -> float:
    """Begin a call at regular intervals. Return the time of the slowest."""

    async def timed() -> float:
        start = time.perf_counter()
        await call()
        return time.perf_counter() - start

    calls: list[asyncio.Task[float]] = []
    until = time.perf_counter() + seconds
    while time.perf_counter() < until:
        calls.append(asyncio.create_task(timed()))
        await asyncio.sleep(CALL_EVERY_S)
    return max(await asyncio.gather(*calls))


async def run_node(options: argparse.Namespace) -> None:
    # The snapshots of small states would go on for many minutes, and hide what resting groups cost.
    vars(_replay_check)["_CHECKPOINT_PAUSE_S"] = 3600.0
    members, own = dict(enumerate(options.members, 1)), Dict[int]()
    async with aioraft.Node(id=options.node, members=members, data_dir=options.dir, objects={"own": own}) as node:
        groups = node.groups("kind", Dict[int])

        def call_any_group() -> Awaitable[object]:
            return groups[str(random.randrange(options.groups))].state.put("other", 1, timeout=60)

        await node.ready(timeout=TIMEOUT_S)
        send({"ready": True})
        async for command in commands():
            match command:
                case {"put": ttl}:
                    await put_into_all(groups, options.groups, ttl)
                    send({"done": True})
                case {"call": seconds}:
                    calls = (lambda: own.put("key", 1, timeout=60), call_any_group)
                    send({"slowest": await asyncio.gather(*(slowest_s(call, seconds) for call in calls))})
                case _:
                    counts = node.status().groups
                    send({"leaderless": counts and counts.leaderless})


async def idle_percent(nodes: list[Child], seconds: float) -> float:
    """Wait until the nodes' work no longer falls. Return the share of a core that they use then, in per cent."""
    before = float("inf")
    for _ in range(IDLE_MEASUREMENTS_MAX):
        usage = Usage(nodes)
        await asyncio.sleep(seconds)
        percent = 100 * usage.cpu_s() / seconds
        if before * 0.8 <= percent <= SETTLED_PERCENT:
            return min(before, percent)
        before = percent
    return before


async def measure(options: argparse.Namespace, folder: pathlib.Path, addresses: list[str]) -> list[list[str]]:
    rows: list[list[str]] = []

    async def start(number: int) -> Child:
        arguments = ["--node", str(number), "--groups", str(options.groups), "--dir", str(folder / str(number))]
        child = Child(sys.executable, __file__, *arguments, "--members", *addresses, log=folder / f"{number}.log")
        return await stack.enter_async_context(child)

    async def record(what: str, running: list[Child], slowest: list[float] | None = None) -> None:
        percent = await idle_percent(running, options.seconds)
        nodes[0].send(count=True)
        times = ["", ""] if slowest is None else [f"{seconds:.2f}" for seconds in slowest]
        rows.append([what, *times, f"{percent:.1f}", str(await nodes[0].expect("leaderless"))])
        print(*rows[-1], sep="  ", file=sys.stderr, flush=True)

    async def call(seconds: float = 2 * options.seconds) -> list[float]:
        nodes[0].send(call=seconds)
        slowest: list[float] = await nodes[0].expect("slowest", TIMEOUT_S)
        return slowest

    async with contextlib.AsyncExitStack() as stack:
        nodes = [await start(number) for number in (1, 2, 3)]
        await asyncio.gather(*(node.expect("ready") for node in nodes))
        for what, ttl in (("all nodes run", None), ("each group has a `ttl` of an hour", 3600.0)):
            nodes[0].send(put=ttl)
            await nodes[0].expect("done", TIMEOUT_S)
            await record(what, nodes)
        groups = (await stack.enter_async_context(aioraft.connect(addresses))).groups("kind", Dict[int])
        await put_into_all(groups, options.groups, 3600.0)
        await record("a client has written to each, and keeps them open", nodes)
        await stack.enter_async_context(watching_all(groups, options.groups))
        await record("it watches each", nodes)
        await nodes[2].kill()
        await record("a node is killed", nodes[:2], await call())
        nodes[2] = await start(3)
        await record("it starts again", nodes, await call(RESTART_S))
        nodes[2].process.send_signal(signal.SIGSTOP)
        await record("it is frozen", nodes[:2], await call())
        nodes[2].process.send_signal(signal.SIGCONT)
        await record("it is thawed", nodes, await call())
    return rows


async def main(options: argparse.Namespace) -> None:
    with tempfile.TemporaryDirectory(dir=options.dir) as folder, reserved_addresses(3) as addresses:
        rows = await measure(options, pathlib.Path(folder), list(addresses.values()))
    columns = [
        "slowest call of the first group, s",
        "of another group, s",
        "then idle, % of a core",
        "without a leader",
    ]
    print(table([f"{options.groups:,} groups", *columns], rows))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--groups", type=int, default=10_000)
    parser.add_argument("--seconds", type=float, default=5, help="of each measurement of idle nodes")
    parser.add_argument("--dir", help="where the data directories are to be")
    parser.add_argument("--node", type=int, help=argparse.SUPPRESS)
    parser.add_argument("--members", nargs=3, help=argparse.SUPPRESS)
    parsed = parser.parse_args()
    asyncio.run(run_node(parsed) if parsed.node else main(parsed))
