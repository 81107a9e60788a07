"""Measures how time and memory grow with ten times the keys, waiters, watchers and clients. Needs Linux.

    python -m benches.scaling.growth             # prints the tables
    python -m benches.scaling.growth --publish   # also writes them into benches/README.md
    python -m benches.scaling.growth --only date # only the subjects with this text in their names
    python -m benches.scaling.growth --bursts    # only those of `bursts.py` and `excesses.py`, also with --publish

Each subject and size gets a new process, with its nodes on disk and its clients.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import functools
import gc
import itertools
import multiprocessing
import random
import statistics
import tempfile
import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Iterable
from concurrent.futures import ProcessPoolExecutor
from typing import Any, TypeAlias

from aioraft.objects import Dict, List, Objects, Queue
from aioraft.testing import Cluster
from benches.harness.report import DETAILS, publish, table
from benches.scaling.bursts import CASES, Case
from benches.scaling.excesses import EXCESSES
from benches.scaling.groups import resident_kib
from benches.scaling.strain import Figures, stall_ms

Subject: TypeAlias = Callable[[Cluster[Any], int], Awaitable[Figures]]
Result: TypeAlias = tuple[str, int, Figures, Figures]
"""A name, n, and the figures with n and with 10 n."""

VALUE = "x" * 64
BATCH = 500
CALLS = 200
CALLS_S_MAX = 2.0


def key(number: int) -> str:
    """Return keys in no order, which is the worst case for an index."""
    return f"user/{number * 2654435761 % 2**32:010}"


async def cpu_us(call: Callable[[], Awaitable[object]]) -> float:
    """Return the median CPU time of the process for a call, with one in flight."""
    times, until = list[float](), time.monotonic() + CALLS_S_MAX
    while len(times) < CALLS and time.monotonic() < until:
        began = time.process_time()
        await call()
        times.append(time.process_time() - began)
    return 1e6 * statistics.median(times)


@contextlib.asynccontextmanager
async def waiting(calls: Iterable[Coroutine[Any, Any, None]]) -> AsyncGenerator[float, None]:
    """Run the calls in the background. Yield the KiB that each takes while it waits."""
    before = resident_kib()
    tasks = [asyncio.create_task(call) for call in calls]
    await asyncio.sleep(1)
    try:
        yield (resident_kib() - before) / len(tasks)
    finally:
        for task in tasks:
            task.cancel()
        for task in tasks:
            with contextlib.suppress(asyncio.CancelledError):
                await task


async def fill(keys: Dict[str], count: int, ttl: float | None = None) -> None:
    for start in range(0, count, BATCH):
        await keys.update({key(n): VALUE for n in range(start, min(count, start + BATCH))}, ttl)


async def of_keys(cluster: Cluster[Any], count: int) -> Figures:
    keys, before = Dict[str].on(cluster.nodes[0], "keys"), resident_kib()
    return {
        "stall while they are added, ms": await stall_ms(fill(keys, count)),
        "bytes each": 1024 * (resident_kib() - before) / count,
        "`put`, us": await cpu_us(lambda: keys.put(key(random.randrange(count)), VALUE)),
        "`items` of a prefix with one key, us": await cpu_us(lambda: keys.items(key(random.randrange(count)))),
        "a page of 20 items, backwards, us": await cpu_us(
            lambda: keys.items("user/", after=key(random.randrange(count)), limit=20, reverse=True)
        ),
        "`count` of a quarter of them, us": await cpu_us(lambda: keys.count("user/1")),
        "stall in a snapshot, ms": await stall_ms(cluster.nodes[0].snapshot(timeout=None)),
        "stall in a restart, ms": await stall_ms(cluster.restart(1)),
        "stall in `clear`, ms": await stall_ms(Dict[str].on(cluster.nodes[0], "keys").clear()),
    }


async def of_expiring_keys(cluster: Cluster[Any], count: int) -> Figures:
    keys = Dict[str].on(cluster.nodes[0], "keys")

    async def expire() -> None:
        await fill(keys, count, ttl=1)
        while await keys.size():  # noqa: ASYNC110
            await asyncio.sleep(0.1)

    await fill(keys, count, ttl=600)
    return {
        "stall while all are renewed, ms": await stall_ms(fill(keys, count, ttl=600)),
        "stall while they expire, ms": await stall_ms(expire()),
    }


async def of_items(cluster: Cluster[Any], count: int) -> Figures:
    items = List[str].on(cluster.nodes[0], "items")
    for start in range(0, count, BATCH):
        await items.extend([VALUE] * min(BATCH, count - start))
    return {"`insert` in the middle, us": await cpu_us(lambda: items.insert(count // 2, VALUE))}


async def of_waiters(cluster: Cluster[Any], count: int) -> Figures:
    finished = asyncio.Queue[bool]()

    async def consume(jobs: Queue[str]) -> None:
        while True:
            finished.put_nowait(await jobs.done((await jobs.get()).lease))

    async def one_item() -> None:
        await Queue[str].on(cluster.nodes[0], "jobs").put(VALUE)
        await finished.get()

    async with (
        cluster.connect() as client,
        waiting(consume(Queue[str].on(client, "jobs")) for _ in range(count)) as kib,
    ):
        return {"put, get and done, us": await cpu_us(one_item), "KiB each": kib}


async def of_watchers(cluster: Cluster[Any], count: int) -> Figures:
    async def watch(number: int) -> None:
        async for _ in Dict[str].on(client, "keys").watch(f"other/{number}/"):
            pass

    keys = Dict[str].on(cluster.nodes[0], "keys")
    async with cluster.connect() as client, waiting(map(watch, range(count))) as kib:
        return {"`put` of another key, us": await cpu_us(lambda: keys.put(key(0), VALUE)), "KiB each": kib}


async def of_watchers_of_one_prefix(cluster: Cluster[Any], count: int) -> Figures:
    async def put_and_see_everywhere() -> None:
        all_have_seen.clear()
        await keys.put(key(0), VALUE)
        await all_have_seen.wait()

    async def watch() -> None:
        async for update in Dict[str].on(client, "keys").watch():
            if not update.is_whole and next(seen) % count == 0:
                all_have_seen.set()

    keys, seen, all_have_seen = Dict[str].on(cluster.nodes[0], "keys"), itertools.count(1), asyncio.Event()
    async with cluster.connect() as client, waiting(watch() for _ in range(count)):
        return {"`put`, us for each": await cpu_us(put_and_see_everywhere) / count}


async def of_clients(cluster: Cluster[Any], count: int) -> Figures:
    async with contextlib.AsyncExitStack() as stack:
        before = resident_kib()
        dicts = [Dict[str].on(await stack.enter_async_context(cluster.connect()), "keys") for _ in range(count)]
        await asyncio.gather(*(keys.put(key(0), VALUE) for keys in dicts))
        kib = (resident_kib() - before) / count
        return {"`put`, us": await cpu_us(lambda: random.choice(dicts).put(key(0), VALUE)), "KiB each": kib}


SUBJECTS: list[tuple[int, str, Subject]] = [
    (100_000, "keys", of_keys),
    (30_000, "keys with a `ttl`", of_expiring_keys),
    (30_000, "items of a `List`", of_items),
    (100, "consumers that wait", of_waiters),
    (100, "watchers", of_watchers),
    (100, "watchers of one prefix", of_watchers_of_one_prefix),
    (10, "clients", of_clients),
]


async def on_one_node(subject: Subject, folder: str, count: int) -> Figures:
    def make() -> Objects:
        return Objects({"keys": Dict[str](), "items": List[str](), "jobs": Queue[str]()})

    async with Cluster(1, make, data_dir=folder, check_replicas=False) as cluster:
        gc.freeze()  # collecting among the imported modules would count as a stall
        return await subject(cluster, count)


def measure(case: Case, count: int, parent: str | None) -> Figures:
    with tempfile.TemporaryDirectory(dir=parent) as folder:
        return asyncio.run(case(folder, count))


def shown(figure: float) -> str:
    return f"{figure:,.{1 if figure < 100 else 0}f}"


def by_figure(results: list[Result]) -> str:
    rows = [
        (f"{name}: {what}", f"{count:,}", shown(it), shown(large[what]), f"{large[what] / it:.1f}" if it > 0 else "")
        for name, count, small, large in results
        for what, it in small.items()
    ]
    return table(["what", "n", "with n", "with 10 n", "ratio"], rows)


def by_case(results: list[Result]) -> str:
    figures = dict.fromkeys(what for _, _, small, _ in results for what in small)
    rows = [
        (name, f"{count:,}", *(f"{shown(small[it])} → {shown(large[it])}" if it in small else "" for it in figures))
        for name, count, small, large in results
    ]
    return table(["with n → with 10 n", "n", *figures], rows)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--scale", type=float, default=1.0, help="multiplies all sizes")
    parser.add_argument("--dir", help="where the data directories go")
    choice = parser.add_mutually_exclusive_group()
    choice.add_argument("--only", default="", help="only the subjects with this text in their names")
    parser.add_argument("--bursts", action="store_true", help="only the cases in which much work comes at once")
    choice.add_argument("--publish", action="store_true", help="write the tables into benches/README.md")
    arguments = parser.parse_args()
    steady: list[tuple[int, str, Case]] = [(n, name, functools.partial(on_one_node, it)) for n, name, it in SUBJECTS]
    sections = (
        ("growth", [] if arguments.bursts else steady, by_figure),
        ("bursts", [*CASES, *EXCESSES], by_case),
    )
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn"), max_tasks_per_child=1) as pool:
        for section, cases, tabulate in sections:
            results = list[Result]()
            for size, name, case in (it for it in cases if arguments.only in it[1]):
                count = max(1, round(size * arguments.scale))
                small, large = (pool.submit(measure, case, n, arguments.dir).result() for n in (count, 10 * count))
                results.append((name, count, small, large))
            if results:
                print(text := tabulate(results))
                if arguments.publish:
                    publish(section, text, DETAILS)


if __name__ == "__main__":
    main()
