"""Compares `aioraft.sync` with the asynchronous client that it uses, with one call in flight and with sixteen.

    .venv/bin/python benches/threads.py --rounds 20 --seconds 0.5

The variants take turns. The three nodes are separate processes with their logs on the disk. With `--memory` the logs
are in memory, so that the cost of switching threads dominates. The variant "run_coroutine_threadsafe" calls the
asynchronous client from threads with that function of the standard library.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import functools
import json
import pathlib
import socket
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator

import aioraft
import aioraft.sync
from report import table

IN_FLIGHT = (1, 16)
Propose = Callable[[bytes], object]


class Counter(aioraft.StateMachine[int]):
    """Counts entries."""

    total = 0

    def apply(self, entry: aioraft.Entry) -> int:
        self.total += 1
        return self.total


@contextlib.contextmanager
def cluster(folder: pathlib.Path | None) -> Iterator[list[str]]:
    """Start three nodes, and return their addresses."""
    with contextlib.ExitStack() as stack:
        members = {}
        for number in (1, 2, 3):
            reserved = stack.enter_context(socket.socket())
            reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            reserved.bind(("127.0.0.1", 0))
            members[number] = f"127.0.0.1:{reserved.getsockname()[1]}"
        for number in members:
            settings = {"members": members, "data_dir": folder and str(folder / str(number))}
            command = [sys.executable, __file__, "--serve", str(number), json.dumps(settings)]
            node = stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stderr=subprocess.DEVNULL))
            stack.callback(node.communicate)  # closes its input, which stops the node
        yield list(members.values())


def serve(number: int, settings: str) -> None:
    parsed = json.loads(settings)
    members = {int(key): address for key, address in parsed["members"].items()}
    with aioraft.sync.Node(id=number, members=members, data_dir=parsed["data_dir"], state_machine=Counter()):
        sys.stdin.read()


def measure_tasks(
    loop: asyncio.AbstractEventLoop, client: aioraft.Client, in_flight: int, seconds: float
) -> tuple[float, list[float]]:
    """Return the calls per second, and their latencies in seconds."""
    latencies_s: list[float] = []
    begin = time.perf_counter()

    async def call_repeatedly() -> None:
        while (start := time.perf_counter()) < begin + seconds:
            await client.propose(b"1")
            latencies_s.append(time.perf_counter() - start)

    async def run_tasks() -> None:
        await asyncio.gather(*(call_repeatedly() for _ in range(in_flight)))

    loop.run_until_complete(run_tasks())
    return len(latencies_s) / (time.perf_counter() - begin), latencies_s


def measure_threads(propose: Propose, in_flight: int, seconds: float) -> tuple[float, list[float]]:
    """The same as `measure_tasks`, with threads."""
    latencies_s: list[float] = []
    begin = time.perf_counter()

    def call_repeatedly() -> None:
        while (start := time.perf_counter()) < begin + seconds:
            propose(b"1")
            latencies_s.append(time.perf_counter() - start)

    threads = [threading.Thread(target=call_repeatedly) for _ in range(in_flight)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    return len(latencies_s) / (time.perf_counter() - begin), latencies_s


@contextlib.contextmanager
def threadsafe_propose(addresses: list[str]) -> Iterator[Propose]:
    """Pass calls to a loop's thread with `run_coroutine_threadsafe`."""
    loop, client = asyncio.new_event_loop(), aioraft.connect(addresses)
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    asyncio.run_coroutine_threadsafe(client.start(), loop).result()
    try:
        yield lambda data: asyncio.run_coroutine_threadsafe(client.propose(data), loop).result()
    finally:
        asyncio.run_coroutine_threadsafe(client.aclose(), loop).result()
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()


def measure(addresses: list[str], rounds: int, seconds: float) -> None:
    with (
        aioraft.sync.connect(addresses, timeout=60) as sync_client,
        threadsafe_propose(addresses) as propose,
        contextlib.closing(asyncio.new_event_loop()) as loop,
    ):
        client = aioraft.connect(addresses)
        loop.run_until_complete(client.start())
        variants = {
            "tasks, asynchronous": functools.partial(measure_tasks, loop, client),
            "threads, aioraft.sync": functools.partial(measure_threads, sync_client.propose),
            "threads, run_coroutine_threadsafe": functools.partial(measure_threads, propose),
        }
        results = {
            (in_flight, name): [variant(in_flight, seconds)]
            for in_flight in IN_FLIGHT
            for name, variant in variants.items()
        }
        for turn in range(1, rounds):
            for in_flight, name in list(results)[:: 1 if turn % 2 else -1]:
                results[in_flight, name].append(variants[name](in_flight, seconds))
        loop.run_until_complete(client.aclose())
    rows = []
    for in_flight, name in results:
        # The mean rate and the median latency cover all turns: on a busy machine, medians of short turns are
        # unreliable.
        (rate, p50_ms), (base_rate, base_p50_ms) = (
            (
                statistics.mean(rate for rate, _ in turns),
                statistics.median(s for _, all_s in turns for s in all_s) * 1e3,
            )
            for turns in (results[in_flight, name], results[in_flight, next(iter(variants))])
        )
        ratios = f"{rate / base_rate:.2f}x", f"{p50_ms / base_p50_ms:.2f}x"
        rows.append((in_flight, name, rate, p50_ms, *ratios))
    print(table(("at once", "", "calls/s", "p50 ms", "rate", "latency"), rows))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else None)
    parser.add_argument("--rounds", type=int, default=20)
    parser.add_argument("--seconds", type=float, default=0.5, help="of each measurement")
    parser.add_argument("--memory", action="store_true", help="keep the logs in memory")
    parser.add_argument("--dir", default=".", help="on the disk to use")
    parser.add_argument("--serve", nargs=2, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.serve:
        serve(int(options.serve[0]), options.serve[1])
    else:
        with (
            tempfile.TemporaryDirectory(dir=options.dir, prefix=".bench-") as folder,
            cluster(None if options.memory else pathlib.Path(folder)) as addresses,
        ):
            measure(addresses, options.rounds, options.seconds)
