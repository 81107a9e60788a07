"""Measures how responsive a node with a large SQLite database keeps its event loop, and what that costs in throughput.

The leader of three processes measures. With `--beside`, a cluster of another build of aioraft takes turns with it. The
turns are short, because the speed of a shared machine drifts. The slow disk needs Linux and a C compiler.
"""

from __future__ import annotations

import argparse
import asyncio
import collections
import contextlib
import ctypes
import json
import os
import pathlib
import random
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncGenerator, Awaitable, Callable
from typing import Any

import aioraft
import aioraft.sqlite
from aioraft.sqlite import SQLiteStateMachine
from aioraft.testing._cluster import reserved_port
from benches import ROOT
from benches.harness.report import table

ROW_BYTES, ROWS_PER_FILL, SLOW_FSYNC_MS = 300, 10_000, 200

READS, THREADED_READS = "point reads/s, 64 in flight", "point reads/s with query_threads"
UPDATES = {
    "updates/s, 1 in flight": (1, None),
    "updates/s, 256 in flight": (256, None),
    "updates/s of 1,000 hot rows, 256 in flight": (256, 1000),
}
TURNS_PER_ROUND = 8

SLOW_DISK = """
#include <sys/syscall.h>
#include <unistd.h>
int delay_ms, on_main_thread;
static int sync_slowly(long call, int file) {
    if (delay_ms) { on_main_thread += syscall(SYS_gettid) == getpid(); usleep(1000 * delay_ms); }
    return syscall(call, file);
}
int fsync(int file) { return sync_slowly(SYS_fsync, file); }
int fdatasync(int file) { return sync_slowly(SYS_fdatasync, file); }
"""

NUMBERS = "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT ?)"
STATEMENTS = {
    b"fill": f"{NUMBERS} INSERT INTO account (note) SELECT printf('%0{ROW_BYTES - 15}d', i) FROM n",
    b"deposit": "UPDATE account SET cents = cents + 1 WHERE id = ?",
    b"interest": "UPDATE account SET cents = cents + 1 WHERE id BETWEEN ?1 AND ?1 + 2000",
    b"count": "SELECT count(*), ? FROM account",
    b"balance": "SELECT cents FROM account WHERE id = ?",
    b"report": f"{NUMBERS} SELECT sum(cents + instr(note, i)) FROM n CROSS JOIN account",
}
LARGE_WRITES = {
    "UPDATE of all rows": "UPDATE account SET cents = id * 7919 % 100003",
    "CREATE INDEX": "CREATE INDEX by_cents ON account (cents)",
    "date() of 100,000 rows": "UPDATE account SET note = date(cents, 'unixepoch') WHERE id <= 100000",
    "DROP INDEX": "DROP INDEX by_cents",
    "DELETE of all rows": "DELETE FROM account WHERE id > 0",
}
HAS_THREADS = not aioraft.__version__.startswith("0.3.")
KEYWORDS: dict[str, Any] = {"query_threads": 2} if HAS_THREADS else {}

Figures = dict[str, float]


class Bank(SQLiteStateMachine[None]):
    schema = {1: "CREATE TABLE account (id INTEGER PRIMARY KEY, cents DEFAULT 0, note)"}  # noqa: RUF012

    def apply(self, entry: aioraft.Entry) -> None:
        name, number = entry.data.split()
        self.db.execute(STATEMENTS[name], [int(number)])

    def query(self, question: bytes) -> object:
        name, number = question.split()
        return self.db.execute(STATEMENTS[name], [int(number)]).fetchone()


class ThreadedBank(Bank, **KEYWORDS):
    pass


async def calls_per_s(call: Callable[[], Awaitable[object]], in_flight: int, seconds: float = 0.5) -> float:
    count, began = 0, time.monotonic()

    async def repeat() -> None:
        nonlocal count
        while time.monotonic() < began + seconds:
            await call()
            count += 1

    await asyncio.gather(*(repeat() for _ in range(in_flight)))
    return count / (time.monotonic() - began)


async def delays_ms(work: Awaitable[object], call: Callable[[], Awaitable[object]]) -> list[float]:
    """Make a call every 2 ms during `work`. Each counts from when it was due, so a blocked loop delays many."""

    async def timed(due: float) -> float:
        await call()
        return 1000 * (time.monotonic() - due)

    working, due, calls = asyncio.ensure_future(work), time.monotonic(), list[asyncio.Task[float]]()
    while not working.done():
        await asyncio.sleep(0.002)
        while (due + 0.002) <= time.monotonic():
            calls.append(asyncio.create_task(timed(due := due + 0.002)))
    await working
    return await asyncio.gather(*calls)


async def turns_ms(work: Awaitable[object]) -> list[float]:
    """Return the length of each turn of the loop in which it was not idle."""
    working, turns = asyncio.ensure_future(work), [0.0]
    while not working.done():
        began = time.monotonic()
        await asyncio.sleep(0)
        if (spent_ms := 1000 * (time.monotonic() - began)) > 1:
            turns.append(spent_ms)
    await working
    return turns


async def measure_writes(node: aioraft.Node[None], rows: int, wal: pathlib.Path) -> Figures:
    async def burst(count: int) -> None:
        await node.propose_many([b"interest %d" % random.randrange(rows) for _ in range(count)], timeout=None)

    async def burst_and_compact() -> None:
        await burst(16)
        await node.snapshot(timeout=None)

    turns = await turns_ms(burst(256))
    figures = {
        "burst of 256 commands: longest turn, ms": max(turns),
        "burst: median turn, weighted by time, ms": statistics.median(it for it in turns for _ in range(int(it))),
        "burst: WAL afterwards, MB": (await asyncio.to_thread(wal.stat)).st_size / 1e6,
    }
    disk = ctypes.CDLL(os.environ["LD_PRELOAD"])
    delay_ms, on_loop = (ctypes.c_int.in_dll(disk, name) for name in ("delay_ms", "on_main_thread"))
    delay_ms.value = SLOW_FSYNC_MS
    figures[f"fsyncs of {SLOW_FSYNC_MS} ms: longest turn, ms"] = max(await turns_ms(burst_and_compact()))
    delay_ms.value = 0
    return {**figures, "fsyncs on the loop meanwhile": on_loop.value}


async def measure_queries(node: aioraft.Node[None], rows: int) -> Figures:
    def read_or_write() -> Awaitable[object]:
        if random.random() < 0.1:
            return node.propose(b"deposit %d" % random.randrange(rows), timeout=None)
        return node.query(b"balance %d" % random.randrange(rows), timeout=None)

    delays = await delays_ms(node.query(b"report 4", timeout=None), read_or_write)
    async with aioraft.connect([node.address]) as client:
        began = time.process_time()
        with contextlib.suppress(aioraft.ReadTimeoutError):
            await client.query(b"report 5", timeout=0.2)
        await asyncio.sleep(1)
        overdue_ms = 1000 * (time.process_time() - began)
    return {
        "point reads and 10 % updates beside a report: p99, ms": statistics.quantiles(delays, n=100)[-1],
        "a client's report with a timeout of 200 ms: CPU ms": overdue_ms,
    }


async def measure_large_writes(node: aioraft.Node[Any], rows: int) -> Figures:
    """`turns_ms` keeps the loop busy, so the durations show what a write's thread loses to the GIL."""
    db = aioraft.sqlite.connect(node)
    figures: Figures = {}

    async def time_write(name: str, write: Awaitable[object]) -> None:
        began = time.monotonic()
        turns = await turns_ms(write)
        figures[f"Database, {name}: seconds"] = time.monotonic() - began
        turns += await turns_ms(db.execute("SELECT 1", timeout=None))  # it waits for the checkpoint
        figures[f"Database, {name}: longest turn, ms"] = max(turns)

    await db.execute(Bank.schema[1], timeout=None)
    await db.execute(STATEMENTS[b"fill"], [rows], recursive=True, timeout=None)
    await db.execute("SELECT 1", timeout=None)
    for name, sql in LARGE_WRITES.items():
        await time_write(name, db.execute(sql, timeout=None))
    inserting = db.executemany("INSERT INTO account (cents) VALUES (?)", [[1]] * 20_000, timeout=None)
    await time_write("executemany of 20,000 rows", inserting)
    await db.execute("DROP TABLE account", timeout=None)
    return figures


async def measure(what: str, node: aioraft.Node[Any], rows: int, data_dir: pathlib.Path) -> Figures:
    if what == "large writes":
        return await measure_large_writes(node, rows)
    if what in UPDATES:
        in_flight, hot_rows = UPDATES[what]
        return {
            what: await calls_per_s(lambda: node.propose(b"deposit %d" % random.randrange(hot_rows or rows)), in_flight)
        }
    if what in (READS, THREADED_READS):
        await node.query(b"count 0", timeout=None)  # the kernel may have evicted the pages of an idle cluster
        return {what: await calls_per_s(lambda: node.query(b"balance %d" % random.randrange(rows)), 64)}
    if what == "queries":
        return await measure_queries(node, rows)
    if what == "writes":
        return await measure_writes(node, rows, data_dir / "state-machine/state.sqlite3-wal")
    for _ in range(rows // ROWS_PER_FILL):
        await node.propose(b"fill %d" % ROWS_PER_FILL, timeout=None)
    return {}


async def run_node(number: int, kind: str, members: list[str], folder: str, rows: int) -> None:
    """Answer each line of the input. A follower, or an empty line, only waits until the node has caught up."""
    data_dir, config = pathlib.Path(folder, str(number)), aioraft.Config(election_timeout=3)
    machine: aioraft.StateMachine[Any]
    if kind == "Database":
        data_dir = data_dir.with_suffix(".statements")
        machine = aioraft.sqlite.Database()
    else:
        machine = ThreadedBank() if kind == "ThreadedBank" else Bank()
    async with aioraft.Node(
        id=number, members=dict(enumerate(members, 1)), data_dir=data_dir, state_machine=machine, config=config
    ) as node:
        while line := await asyncio.to_thread(sys.stdin.readline):
            await node.read_barrier(timeout=None)
            what = line.strip() if node.status().leader == number else ""
            print(json.dumps(await measure(what, node, rows, data_dir) if what else {}), flush=True)


@contextlib.asynccontextmanager
async def cluster(
    environment: dict[str, str], *arguments: object
) -> AsyncGenerator[Callable[[str], Awaitable[Figures]]]:
    """Yield a function that takes one measurement, and leaves all nodes idle."""

    async def ask(node: Any, what: str) -> Figures:
        node.stdin.write(f"{what}\n".encode())
        figures: Figures = json.loads(await node.stdout.readline())
        return figures

    async def take(what: str) -> Figures:
        figures = max(await asyncio.gather(*(ask(node, what) for node in nodes)), key=len)
        await asyncio.gather(*(ask(node, "") for node in nodes))
        return figures

    nodes = [
        await asyncio.create_subprocess_exec(
            *(sys.executable, "-m", __spec__.name, "--node", json.dumps([number, *arguments])),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            env=os.environ | environment,
        )
        for number in (1, 2, 3)
    ]
    try:
        await take("")
        yield take
    finally:
        for node in nodes:
            with contextlib.suppress(ProcessLookupError):
                node.kill()
        await asyncio.gather(*(node.wait() for node in nodes))


async def compare(builds: list[dict[str, str]], folder: str, rounds: int, rows: int, only: str | None) -> None:
    plans = {
        "Bank": ["fill", *(it for it in (READS, *UPDATES) for _ in range(TURNS_PER_ROUND * rounds))],
        "ThreadedBank": [THREADED_READS] * TURNS_PER_ROUND * rounds + ["queries", "writes"] * rounds,
    }
    if only == "Database":
        plans.clear()
    if only != "SQLiteStateMachine":
        plans["Database"] = ["large writes"] * rounds
    results = collections.defaultdict[str, list[list[float]]](lambda: [[] for _ in builds])
    with contextlib.ExitStack() as ports:
        members = [
            [f"127.0.0.1:{ports.enter_context(reserved_port()).getsockname()[1]}" for _ in range(3)] for _ in builds
        ]
        for kind, plan in plans.items():
            async with contextlib.AsyncExitStack() as stack:
                clusters = [
                    await stack.enter_async_context(cluster(build, kind, members[at], f"{folder}/{at}", rows))
                    for at, build in enumerate(builds)
                ]
                for what in plan:
                    for at, take in enumerate(clusters):
                        for name, figure in (await take(what)).items():
                            results[name][at].append(figure)
    lines = [[name, *map(statistics.median, by_build), *describe_ratio(by_build)] for name, by_build in results.items()]
    print(table(("median", "this build", "other build", "ratio (quartiles)")[: len(lines[0])], lines))


def describe_ratio(by_build: list[list[float]]) -> list[str]:
    if len(by_build) == 1:
        return []
    ratios = sorted(ours / theirs for ours, theirs in zip(*by_build, strict=True) if theirs)
    quarter = len(ratios) // 4
    return [f"{statistics.median(ratios):.2f} ({ratios[quarter]:.2f} to {ratios[-1 - quarter]:.2f})" if ratios else ""]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--mb", type=int, default=300, help="the size of the database")
    parser.add_argument("--beside", metavar="FOLDER", help="a folder into which another build is installed")
    parser.add_argument("--only", choices=["Database", "SQLiteStateMachine"], help="0.3.0 has only the latter")
    parser.add_argument("--node", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.node is not None:
        asyncio.run(run_node(*json.loads(options.node)))
        return
    with tempfile.TemporaryDirectory(dir=ROOT / "target") as folder:
        own = {"LD_PRELOAD": f"{folder}/slow_disk.so"}
        subprocess.run(
            ["cc", "-shared", "-fPIC", "-xc", "-", "-o", own["LD_PRELOAD"]], input=SLOW_DISK.encode(), check=True
        )
        builds = [own] if options.beside is None else [own, own | {"PYTHONPATH": options.beside}]
        asyncio.run(compare(builds, folder, options.rounds, options.mb * 10**6 // ROW_BYTES, options.only))


if __name__ == "__main__":
    main()
