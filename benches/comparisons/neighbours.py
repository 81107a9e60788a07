"""Measures what the worker that runs a machine's node costs an idle sibling, beside one durable Redis.

Three durable nodes run under `Node.from_env`. The sibling begins 50 gets per second, without waiting for earlier ones,
while another machine writes 300 keys per second. A second table shows what the node's thread costs its own process.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import ctypes
import importlib
import itertools
import json
import pathlib
import statistics
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import TypeAlias

import aioraft
from aioraft.objects import Dict
from benches.harness import contenders, report
from benches.harness.child import Child, reserved_addresses

Call: TypeAlias = Callable[[], Awaitable[object]]

THREAD, SHARED, REDIS = "the node on its thread", "on the worker's loop", "one Redis + valkey-glide"


class OwnDict(Dict[bytes]):
    """A class of the application keeps the node on the worker's loop."""


async def serve_eight(seconds: float) -> None:
    async def handle() -> None:
        while (began := time.monotonic()) < end:
            while time.monotonic() < began + 0.02:
                pass
            await asyncio.sleep(0)

    end = time.monotonic() + seconds
    await asyncio.gather(*(handle() for _ in range(8)))


async def block(seconds: float) -> None:
    time.sleep(seconds)  # noqa: ASYNC251


async def hold_gil(seconds: float) -> None:
    ctypes.PyDLL(None).usleep(int(seconds * 1e6))


NEIGHBOURS: dict[str, Callable[[float], Awaitable[None]]] = {
    "is idle": asyncio.sleep,
    "runs eight handlers of 20 ms": serve_eight,
    "blocks its loop": block,
    "holds the GIL": hold_gil,
}


async def median_ms(call: Call, per_s: int, seconds: float) -> float:
    async def timed(delay_s: float) -> float:
        await asyncio.sleep(delay_s)
        began = time.monotonic()
        await call()
        return 1e3 * (time.monotonic() - began)

    return statistics.median(await asyncio.gather(*(timed(it / per_s) for it in range(int(per_s * seconds)))))


async def rate(call: Call, in_flight: int, seconds: float) -> float:
    async def repeat() -> int:
        count = 0
        while time.monotonic() < end:
            await call()
            count += 1
        return count

    end = time.monotonic() + seconds
    return sum(await asyncio.gather(*(repeat() for _ in range(in_flight)))) / seconds


async def open_store(system: str, number: str, folder: str, *addresses: str) -> dict[str, Call]:
    if system == REDIS:
        glide, (host, port) = importlib.import_module("glide"), addresses[0].rsplit(":", 1)
        config = glide.GlideClientConfiguration([glide.NodeAddress(host, int(port))], request_timeout=60_000)
        client = await glide.GlideClient.create(config)
        return {"get": lambda: client.get("key"), "put": lambda: client.set("key", bytes(64))}
    keys, members = Dict[bytes]() if system == THREAD else OwnDict(), dict(enumerate(addresses, 1))
    worker = aioraft.Node.from_env(id=int(number), members=members, data_dir=f"{folder}/{number}", objects={"it": keys})
    await worker.start()
    await worker.ready()
    if number == "1":
        await worker.transfer_leader(1)
    return {"get": lambda: keys.get("key"), "put": lambda: keys.put("key", bytes(64))}


async def run_worker(*arguments: str) -> None:
    calls = await open_store(*arguments)
    result = await calls["put"]()
    while True:
        print(json.dumps({"result": result}), flush=True)
        match json.loads(await asyncio.to_thread(sys.stdin.readline)):
            case {"call": name, "per_s": per_s, "seconds": seconds}:
                result = await median_ms(calls[name], per_s, seconds)
            case {"call": name, "in_flight": in_flight, "seconds": seconds}:
                result = await rate(calls[name], in_flight, seconds)
            case order:
                await NEIGHBOURS[order["be"]](order["seconds"])


@contextlib.asynccontextmanager
async def workers(system: str, folder: pathlib.Path) -> AsyncIterator[tuple[Child, Child, Child]]:
    """Yield the worker that runs the leader, its sibling, and a worker of another machine."""

    async def start(number: int) -> Child:
        command = sys.executable, "-m", __spec__.name, "--worker", system, str(number), str(folder), *addresses
        child = await stack.enter_async_context(Child(*command, log=folder / f"worker-{number}.log"))
        await child.expect("result")
        return child

    async with contextlib.AsyncExitStack() as stack:
        if system == REDIS:
            addresses = [(await stack.enter_async_context(contenders.redis_server(folder)))[1]]
        else:
            addresses = [*stack.enter_context(reserved_addresses(3)).values()]
        host, writer, _ = await asyncio.gather(*map(start, (1, 2, 3)))
        yield host, await start(1), writer


async def measure(systems: list[str], where: str, rounds: int, seconds: float) -> str:
    latencies = defaultdict[str, defaultdict[str, list[float]]](lambda: defaultdict(list))
    rates = latencies.copy()
    for _, system in itertools.product(range(rounds), systems):
        with tempfile.TemporaryDirectory(dir=where) as folder:
            async with workers(system, pathlib.Path(folder)) as (host, sibling, writer):
                for call, in_flight in itertools.product(("put", "get"), (1, 256)):
                    host.send(call=call, in_flight=in_flight, seconds=seconds / 2)
                    rates[f"{call}, {in_flight} in flight"][system].append(await host.expect("result"))
                for neighbour in NEIGHBOURS:
                    host.send(be=neighbour, seconds=seconds)
                    writer.send(call="put", per_s=300, seconds=seconds)
                    sibling.send(call="get", per_s=50, seconds=seconds)
                    latency_ms, *_ = [await it.expect("result") for it in (sibling, host, writer)]
                    latencies[neighbour][system].append(latency_ms)
    tables = {"ms for a sibling's get, while the node's worker": latencies, "calls per second of that worker": rates}
    return "\n".join(
        report.table((title, *systems), [(row, *map(statistics.median, it.values())) for row, it in rows.items()])
        for title, rows in tables.items()
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=2, help="of each neighbour's work")
    parser.add_argument("--dir", default=str(report.RESULTS), help="where the systems keep their data")
    parser.add_argument("--publish", action="store_true", help="write the first table into benches/README.md")
    parser.add_argument("--worker", nargs="+", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.worker:
        return asyncio.run(run_worker(*options.worker))
    if (missing := contenders.glide(0).missing_dependency()) is not None:
        print(f"{REDIS} is left out: {missing}", file=sys.stderr)
    pathlib.Path(options.dir).mkdir(parents=True, exist_ok=True)
    run = report.describe_run(report.machine_info(), options.rounds, options.seconds, "redis-server", "valkey-glide")
    systems = [THREAD, SHARED] if missing else [THREAD, SHARED, REDIS]
    print(text := f"{run}\n\n{asyncio.run(measure(systems, options.dir, options.rounds, options.seconds))}")
    if options.publish:
        report.publish("neighbours", text.rpartition("\n\n")[0] + "\n", report.DETAILS)  # other tables have rates


if __name__ == "__main__":
    main()
