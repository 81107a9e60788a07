"""Measures what a state machine's helpers cost: a state in SQLite beside one that only counts, and the watchers of a
question beside readers of `commits()`. Each pair runs in alternating rounds, on three processes.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import json
import statistics
import sys
import tempfile
import time
from typing import Any

import aioraft
from aioraft.sqlite import SQLiteStateMachine
from aioraft.testing._cluster import reserved_port
from benches import ROOT
from benches.harness.report import table

IN_FLIGHT, ACCOUNTS, WATCHERS, WATCHED_COMMANDS = 256, 10_000, 1000, 50


class Counting(aioraft.StateMachine[int]):
    count = 0

    def apply(self, entry: aioraft.Entry) -> int:
        self.count += 1
        return self.count

    def query(self, question: bytes) -> int:
        return self.count

    def snapshot(self) -> bytes:
        return b"%d" % self.count

    def restore(self, data: bytes) -> None:
        self.count = int(data)


class Accounts(SQLiteStateMachine[int]):
    schema = {1: "CREATE TABLE account (id INTEGER PRIMARY KEY, balance INTEGER NOT NULL)"}  # noqa: RUF012

    def apply(self, entry: aioraft.Entry) -> int:
        deposit = "INSERT INTO account VALUES (?, 1) ON CONFLICT DO UPDATE SET balance = balance + 1"
        return self.db.execute(deposit, (int(entry.data),)).rowcount


async def commands_per_s(node: aioraft.Node[int], seconds: float) -> float:
    count, end = 0, time.monotonic() + seconds

    async def propose() -> None:
        nonlocal count
        while time.monotonic() < end:
            count += 1
            await node.propose(b"%d" % (count * 7919 % ACCOUNTS))

    await asyncio.gather(*(propose() for _ in range(IN_FLIGHT)))
    return count / seconds


async def cpu_ms_per_command(node: aioraft.Node[int], *, uses_watch: bool) -> float:
    """Each waiter asks for the answer after every change, and all have it before the next command."""
    has_seen = asyncio.Semaphore(0)

    async def wait() -> None:
        if uses_watch:
            async for _ in node.watch(b"", result=int):
                has_seen.release()
        has_seen.release()
        async for _ in node.commits(after=begin):
            await node.query(b"", stale=True, result=int)
            has_seen.release()

    async def all_have_seen() -> None:
        for _ in range(WATCHERS):
            await has_seen.acquire()

    begin = await node.read_barrier()
    waiters = [asyncio.create_task(wait()) for _ in range(WATCHERS)]
    await all_have_seen()
    began = time.process_time()
    for _ in range(WATCHED_COMMANDS):
        await node.propose(b"1")
        await all_have_seen()
    spent_s = time.process_time() - began
    for waiter in waiters:
        waiter.cancel()
    return spent_s * 1000 / WATCHED_COMMANDS


async def run_node(what: str, number: int, members: dict[int, str], folder: str, seconds: float) -> None:
    """The node that becomes the leader measures, and prints its figure."""
    machine = Accounts() if what == "sqlite" else Counting()
    async with aioraft.Node(id=number, members=members, data_dir=f"{folder}/{number}", state_machine=machine) as node:
        async for _ in node.leading():
            if what in ("watch", "commits"):
                print(await cpu_ms_per_command(node, uses_watch=what == "watch"), flush=True)
            else:
                print(await commands_per_s(node, seconds), flush=True)
            await node.wait_stopped()


async def measure(what: str, seconds: float) -> float:
    with contextlib.ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory(dir=ROOT / "target"))
        members = {number: f"127.0.0.1:{stack.enter_context(reserved_port()).getsockname()[1]}" for number in (1, 2, 3)}
        nodes = [
            await asyncio.create_subprocess_exec(
                *(sys.executable, "-m", __spec__.name, "--node", json.dumps([what, number, members, folder, seconds])),
                stdout=asyncio.subprocess.PIPE,
            )
            for number in members
        ]
        try:
            return float(await next(asyncio.as_completed([it.stdout.readline() for it in nodes if it.stdout])))
        finally:
            for node in nodes:
                node.kill()
            await asyncio.gather(*(node.wait() for node in nodes))


async def compare(rounds: int, seconds: float) -> None:
    rows: list[tuple[Any, ...]] = []
    for unit, one, other in ("commands/s", "sqlite", "counting"), ("CPU ms a command", "watch", "commits"):
        pairs = [(await measure(one, seconds), await measure(other, seconds)) for _ in range(rounds)]
        medians = [statistics.median(figures) for figures in zip(*pairs, strict=True)]
        ratios = sorted(first / second for first, second in pairs)
        spread = f"{statistics.median(ratios):.2f} ({ratios[0]:.2f} to {ratios[-1]:.2f})"
        rows.append((f"{one}, {other}", unit, *medians, spread))
    print(table(("pair", "unit", "first", "second", "ratio"), rows))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=4)
    parser.add_argument("--node", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.node is None:
        asyncio.run(compare(options.rounds, options.seconds))
    else:
        what, number, members, folder, seconds = json.loads(options.node)
        asyncio.run(run_node(what, number, {int(id): address for id, address in members.items()}, folder, seconds))


if __name__ == "__main__":
    main()
