"""Measures a whole aiohttp service (`make bench-service`).

The table `redis` has two workers, on aioraft's objects and on Redis. The table `node` has one worker, on a plain `Node`
and without Raft.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import dataclasses
import json
import pathlib
import sys
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack

from benches.harness.child import Child, agreed_leader, program, reserved_addresses
from benches.harness.contenders import Cluster, Contender, glide, redis, redis_server
from benches.harness.load import Load
from benches.harness.report import (
    PAGE,
    RESULTS,
    Cell,
    describe_run,
    machine_info,
    medians,
    paired_tables,
    publish,
    remarks,
    table,
    write_json,
)
from benches.harness.rounds import run_rounds

NAME, NODE_NAME = "service", "service-on-node"
OURS = "aioraft, three nodes"
CONNECTIONS = 128
METHODS = ("PUT", "GET")
FIGURES = {"per second": "rate", "median ms": "p50_ms", "p99 ms": "p99_ms"}


async def start(stack: AsyncExitStack, folder: pathlib.Path, name: str, *arguments: object) -> Child:
    command = *program(name), *map(str, arguments)
    return await stack.enter_async_context(Child(*command, log=folder / f"{name}.log"))


async def start_client(stack: AsyncExitStack, folder: pathlib.Path, workers: Sequence[Child]) -> Child:
    ports = [await worker.expect("ready") for worker in workers]
    client = await start(stack, folder, "service_client", CONNECTIONS, *ports)
    await client.expect("ready")
    return client


async def start_nodes(stack: AsyncExitStack, folder: pathlib.Path, kind: str) -> tuple[list[Child], Child]:
    """Start three workers with a node each. Return them, and the one that runs the leader."""
    members = stack.enter_context(reserved_addresses(3))
    nodes = {
        number: await start(stack, folder, "service_worker", kind, number, json.dumps(members), folder / str(number))
        for number in members
    }
    return list(nodes.values()), nodes[await agreed_leader(nodes.values())]


@contextlib.asynccontextmanager
async def on_aioraft(folder: pathlib.Path) -> AsyncIterator[Cluster]:
    """Each of three nodes runs in a worker. The requests go to the leader's, and to a second worker of that node."""
    async with AsyncExitStack() as stack:
        nodes, leader = await start_nodes(stack, folder, "aioraft")
        second = await stack.enter_async_context(Child(*leader.command, log=folder / "second.log"))
        client = await start_client(stack, folder, [leader, second])
        yield Cluster([client], [*nodes, second, client])


@contextlib.asynccontextmanager
async def on_plain_node(folder: pathlib.Path) -> AsyncIterator[Cluster]:
    async with AsyncExitStack() as stack:
        nodes, leader = await start_nodes(stack, folder, "node")
        client = await start_client(stack, folder, [leader])
        yield Cluster([client], [*nodes, client])


@contextlib.asynccontextmanager
async def without_raft(folder: pathlib.Path) -> AsyncIterator[Cluster]:
    async with AsyncExitStack() as stack:
        worker = await start(stack, folder, "service_worker", "dict")
        client = await start_client(stack, folder, [worker])
        yield Cluster([client], [worker, client])


def on_redis(system: Contender, library: str) -> Contender:
    @contextlib.asynccontextmanager
    async def run(folder: pathlib.Path) -> AsyncIterator[Cluster]:
        async with redis_server(folder) as (server, address), AsyncExitStack() as stack:
            workers = [await start(stack, folder, "service_worker", library, address) for _ in range(2)]
            client = await start_client(stack, folder, workers)
            yield Cluster([client], [server, *workers, client])

    return dataclasses.replace(system, start=run)


def results(cells: Sequence[Cell]) -> str:
    rows: dict[str, list[object]] = {}
    for cell in cells:
        rows.setdefault(cell.who, [cell.who]).extend(cell.found.get(key, "failed") for key in FIGURES.values())
    titles = [f"{method}: {title}" for method in METHODS for title in FIGURES]
    return table([f"{CONNECTIONS} connections", *titles], rows.values()) + remarks(cells)


async def compare_with_redis(loads: Sequence[Load], options: argparse.Namespace) -> None:
    ours = Contender(OURS, on_aioraft)
    plan, machine = [], machine_info()
    for system in (ours, on_redis(redis(0), "redis-py"), on_redis(glide(0), "valkey-glide")):
        if reason := system.missing_dependency():
            print(f"{system.name} is left out: {reason}", file=sys.stderr)
        else:
            plan.append((system, loads))
    cells = await run_rounds([plan], options.rounds, options.dir)
    print(text := results(medians(cells)))
    write_json(NAME, {"machine": machine, "medians": medians(cells), "rounds": cells}, options.out)
    if options.publish:
        run = describe_run(
            machine, options.rounds, options.seconds, "redis-server", "redis", "hiredis", "valkey-glide", "pydantic"
        )
        publish(NAME, f"{run}\n\n{text}", PAGE)


async def compare_without_raft(loads: Sequence[Load], options: argparse.Namespace) -> None:
    ours = Contender("on a `Node`", on_plain_node)
    bare = Contender("without Raft", without_raft)
    machine = machine_info()
    cells = await run_rounds([[(ours, loads), (bare, loads)]], options.rounds, options.dir)
    rows = {f"{load.what}, {load.in_flight} connections": load for load in loads}
    print(text := paired_tables(cells, "requests", ["per second", "p99 ms"], rows, {"ratio": (ours.name, bare.name)}))
    write_json(NODE_NAME, {"machine": machine, "medians": medians(cells), "rounds": cells}, options.out)
    if options.publish:
        publish(NODE_NAME, f"{describe_run(machine, options.rounds, options.seconds, 'pydantic')}\n\n{text}", PAGE)


TABLES = {"redis": compare_with_redis, "node": compare_without_raft}


async def main(options: argparse.Namespace) -> None:
    loads = [Load.lasting(options.seconds, in_flight=CONNECTIONS, what=method) for method in METHODS]
    for name in options.only:
        await TABLES[name](loads, options)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=2.0, help="of each measurement")
    parser.add_argument("--only", nargs="+", choices=TABLES, default=list(TABLES), help="the tables to measure")
    parser.add_argument("--dir", default=".", help="on the disk to measure")
    parser.add_argument("--out", type=pathlib.Path, default=RESULTS, help="where the JSON goes")
    parser.add_argument("--publish", action="store_true", help="also update docs/performance.md")
    asyncio.run(main(parser.parse_args()))
