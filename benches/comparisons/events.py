"""Measures a `Topic` on three durable nodes, beside the streams of one durable Redis.

One process publishes 64 bytes at a time, and has all subscribers as tasks. A message counts once they have it.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import functools
import gc
import importlib
import itertools
import json
import pathlib
import statistics
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple

import aioraft
from aioraft.objects import Topic
from benches.harness import contenders, report
from benches.harness.child import Child, reserved_addresses

VALUE = bytes(64)
KEPT = 10_000


class Case(NamedTuple):
    subjects: int
    subscribers: int
    """Of each subject."""
    in_flight: int
    others: int = 0
    """Subscribers of subjects without messages."""


DELIVERIES = {"one subject": Case(1, 1000, 64), "a subject each": Case(1000, 1, 64)}
PUBLISHES = {"alone": Case(1, 1, 1), "with 10,000": Case(1, 1, 1, 10_000)}


class Bus(NamedTuple):
    publish: Callable[[str], Awaitable[object]]
    subscribe: Callable[[str], Awaitable[Callable[[], Awaitable[object]]]]
    """Returns the function that waits for the next message."""


async def measure(bus: Bus, case: Case, seconds: float) -> float:
    """Return the deliveries per second. Each batch of `in_flight` messages is delivered before the next one begins."""
    subjects, due, delivered = [f"room/{it}" for it in range(case.subjects)], 0, asyncio.Event()
    names = subjects * case.subscribers + [f"other/{it}" for it in range(case.others)]
    turns = itertools.cycle(subjects)

    async def follow(receive: Callable[[], Awaitable[object]]) -> None:
        nonlocal due
        while True:
            await receive()
            if not (due := due - 1):
                delivered.set()

    async def batch(count: int) -> None:
        nonlocal due
        due = count * case.subscribers
        delivered.clear()
        await asyncio.gather(*(bus.publish(next(turns)) for _ in range(count)))
        await delivered.wait()

    async with asyncio.TaskGroup() as tasks:
        following = [tasks.create_task(follow(it)) for it in await asyncio.gather(*map(bus.subscribe, names))]
        await batch(case.in_flight)
        gc.collect()  # what the start and the case before have left
        began, count = time.perf_counter(), 0
        while (elapsed := time.perf_counter() - began) < seconds:
            await batch(case.in_flight)
            count += case.in_flight * case.subscribers
        for task in following:
            task.cancel()
    return count / elapsed


async def on_topic(topic: Topic[bytes], case: Case, seconds: float) -> float:
    async def subscribe(subject: str) -> Callable[[], Awaitable[object]]:
        return (await stack.enter_async_context(topic.subscribe(subject, after=position))).__anext__

    position = await topic.position()
    async with contextlib.AsyncExitStack() as stack:
        return await measure(Bus(functools.partial(topic.publish, VALUE), subscribe), case, seconds)


async def on_shared_stream(address: str, case: Case, seconds: float) -> float:
    """One stream and one XREAD, whose messages the process hands out through unbounded queues."""

    async def hand_out() -> None:
        last = b"0"
        while True:
            entries = (await reader.xread({"all": last}, glide.StreamReadOptions(block_ms=0)))[b"all"]
            last = next(reversed(entries))
            for [(subject, value)] in entries.values():
                for queue in queues[subject]:
                    queue.put_nowait(value)

    async def subscribe(subject: str) -> Callable[[], Awaitable[object]]:
        queues[subject.encode()].append(queue := asyncio.Queue[bytes]())
        return queue.get

    glide, queues = importlib.import_module("glide"), defaultdict[bytes, list[asyncio.Queue[bytes]]](list)
    host, port = address.rsplit(":", 1)
    config = glide.GlideClientConfiguration([glide.NodeAddress(host, int(port))], request_timeout=60_000)
    trim = glide.StreamAddOptions(trim=glide.TrimByMaxLen(exact=False, threshold=KEPT))
    async with contextlib.AsyncExitStack() as stack:
        reader, writer = [await glide.GlideClient.create(config) for _ in range(2)]
        for client in reader, writer:
            stack.push_async_callback(client.close)
        await writer.flushall()
        stack.callback(asyncio.create_task(hand_out()).cancel)
        return await measure(Bus(lambda it: writer.xadd("all", [(it, VALUE)], trim), subscribe), case, seconds)


async def in_child(child: Child, case: Case, seconds: float) -> float:
    child.send(case=case, seconds=seconds)
    return float(await child.expect("rate"))


async def run_node(number: str, folder: str, *addresses: str) -> None:
    topic, members = Topic[bytes](keep=KEPT), dict(enumerate(addresses, 1))
    async with aioraft.Node(id=int(number), members=members, data_dir=f"{folder}/{number}", objects={"it": topic}):
        while line := await asyncio.to_thread(sys.stdin.readline):
            order = json.loads(line)
            print(json.dumps({"rate": await on_topic(topic, Case(*order["case"]), order["seconds"])}), flush=True)


async def run_rounds(folder: pathlib.Path, rounds: int, seconds: float) -> dict[str, dict[str, float]]:
    """Return the median rate of each system in each case."""
    async with contextlib.AsyncExitStack() as stack:
        addresses = [*stack.enter_context(reserved_addresses(3)).values()]
        commands = {
            it: (sys.executable, "-m", __spec__.name, "--node", str(it), str(folder), *addresses) for it in (1, 2, 3)
        }
        nodes = {
            it: await stack.enter_async_context(Child(*command, log=folder / f"node-{it}.log"))
            for it, command in commands.items()
        }
        client = await stack.enter_async_context(aioraft.connect(addresses, timeout=60))
        topic, leader = Topic[bytes].on(client, "it"), nodes[(await client.wait_for_leader()).leader or 1]
        await asyncio.gather(*(topic.publish(VALUE, timeout=60) for _ in range(KEPT)))  # each further one drops one
        systems: list[tuple[str, Callable[[Case, float], Awaitable[float]], dict[str, Case]]] = [
            ("aioraft, on the leader", functools.partial(in_child, leader), DELIVERIES | PUBLISHES),
            ("aioraft, on a client", functools.partial(on_topic, topic), DELIVERIES | PUBLISHES),
        ]
        if (missing := (peer := contenders.glide(0)).missing_dependency()) is not None:
            print(f"{peer.name} is left out: {missing}", file=sys.stderr)
        else:
            _, address = await stack.enter_async_context(contenders.redis_server(folder / "redis"))
            systems.append((f"{peer.name}, one shared XREAD", functools.partial(on_shared_stream, address), DELIVERIES))
        rates: dict[str, dict[str, list[float]]] = {who: {it: [] for it in cases} for who, _, cases in systems}
        for _, (who, measured, cases) in itertools.product(range(rounds), systems):
            for name, case in cases.items():
                rates[who][name].append(await measured(case, seconds))
    return {who: {name: statistics.median(it) for name, it in found.items()} for who, found in rates.items()}


def tables(rates: dict[str, dict[str, float]]) -> str:
    deliveries = [(who, *map(found.get, DELIVERIES)) for who, found in rates.items()]
    publishes = [(who, *(1e3 / found[it] for it in PUBLISHES)) for who, found in rates.items() if "alone" in found]
    return (
        report.table(("deliveries per second to 1,000 subscribers, 64 in flight", *DELIVERIES), deliveries)
        + "\n"
        + report.table(("ms from a publish to its subscriber, with others waiting", *PUBLISHES), publishes)
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=0.4, help="of each measurement")
    parser.add_argument("--dir", default=str(report.RESULTS), help="where the systems keep their data")
    parser.add_argument("--publish", action="store_true", help="write the tables into benches/README.md")
    parser.add_argument("--node", nargs="+", help=argparse.SUPPRESS)
    options, _ = parser.parse_known_args()  # `make bench-calls` passes the options of all its programs
    if options.node:
        return asyncio.run(run_node(*options.node))
    machine: dict[str, Any] = report.machine_info()
    pathlib.Path(options.dir).mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=options.dir) as folder:
        rates = asyncio.run(run_rounds(pathlib.Path(folder), options.rounds, options.seconds))
    run = report.describe_run(machine, options.rounds, options.seconds, "redis-server", "valkey-glide")
    print(text := f"{run}\n\n{tables(rates)}")
    report.write_json("events", {"machine": machine, "rates": rates})
    if options.publish:
        report.publish("events", text, report.DETAILS)


if __name__ == "__main__":
    main()
