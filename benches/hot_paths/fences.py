"""Compares the CPU time of writes in the body of a lock with the same writes outside of it (`make bench-fences`).

One process runs a single node on a temporary directory, and its callers, so the time includes the replica's work.
Rounds with and without the lock alternate, and the table has the median of their ratios.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import statistics
import tempfile
import time
from collections.abc import Callable
from typing import Any

import aioraft
import aioraft.sqlite
import aioraft.sync
from aioraft.objects import Dict
from benches.harness.load import MANY, Call, repeat
from benches.harness.report import table

Row = tuple[str, float, str]
MIGRATIONS = {"1": "CREATE TABLE item (value); INSERT INTO item VALUES (0)"}


class Sink(aioraft.StateMachine[None]):
    def apply(self, entry: aioraft.Entry) -> None: ...

    def snapshot(self) -> bytes:
        return b""

    def restore(self, data: bytes) -> None: ...


def node_settings(folder: str, machine: Any) -> dict[str, Any]:
    members = {1: "127.0.0.1:0"}
    return {"id": 1, "members": members, "data_dir": folder, "state_machine": machine}


def summary(name: str, calls: int, rounds: list[list[float]]) -> Row:
    """`rounds` has the CPU seconds without and with the lock."""
    plain_us = statistics.median(plain_s for plain_s, _ in rounds) / calls * 1e6
    return name, plain_us, f"{statistics.median(fenced_s / plain_s for plain_s, fenced_s in rounds):.2f}x"


async def compare(name: str, home: aioraft.Calls[Any], call: Call, round_count: int) -> list[Row]:
    rows = []
    for in_flight, calls in (1, MANY), (MANY, 8 * MANY):
        await repeat(call, calls, in_flight)
        rounds: list[list[float]] = [[] for _ in range(round_count)]
        for seconds in rounds:
            for block in contextlib.nullcontext(), home.lock("bench"):
                async with block:
                    began = time.process_time()
                    await repeat(call, calls, in_flight)
                    seconds.append(time.process_time() - began)
        rows.append(summary(f"{name}, {in_flight} in flight", calls, rounds))
    return rows


async def compare_objects(name: str, home: aioraft.Calls[Any], round_count: int) -> list[Row]:
    values = Dict[bytes].on(home, "values")
    calls: dict[str, Call] = {
        "propose": home.propose,
        "put": lambda value: values.put("key", value),
        "transact": lambda value: home.transact(lambda t: t.on(values).put("key", value)),
    }
    return [row for what, call in calls.items() for row in await compare(f"{what} on {name}", home, call, round_count)]


async def compare_asynchronous(folder: str, round_count: int) -> list[Row]:
    async with (
        aioraft.Node(**node_settings(f"{folder}/objects", Sink()), objects={"values": Dict[bytes]()}) as node,
        aioraft.connect(node.address) as client,
    ):
        rows = await compare_objects("a node", node, round_count)
        rows += await compare_objects("a client", client, round_count)
    async with aioraft.Node(**node_settings(f"{folder}/sql", aioraft.sqlite.Database)) as node:
        db = aioraft.sqlite.connect(node, migrations=MIGRATIONS)
        rows += await compare("SQL", node, lambda value: db.execute("UPDATE item SET value = ?", [value]), round_count)
    return rows


def compare_blocking(folder: str, round_count: int) -> list[Row]:
    rows = []
    with aioraft.sync.Node(**node_settings(f"{folder}/sync", Sink()), objects={"values": Dict[bytes]()}) as node:
        values = node.object(Dict[bytes], "values")
        calls: dict[str, Callable[[], object]] = {
            "propose": lambda: node.propose(b"value"),
            "put": lambda: values.put("key", b"value"),
        }
        for what, call in calls.items():
            rounds: list[list[float]] = [[] for _ in range(round_count)]
            for seconds in rounds:
                for block in contextlib.nullcontext(), node.lock("bench"):
                    with block:
                        began = time.process_time()
                        for _ in range(MANY):
                            call()
                        seconds.append(time.process_time() - began)
            rows.append(summary(f"{what} in aioraft.sync", MANY, rounds))
    return rows


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=15)
    round_count = parser.parse_args().rounds
    with tempfile.TemporaryDirectory() as folder:
        rows = asyncio.run(compare_asynchronous(folder, round_count)) + compare_blocking(folder, round_count)
    print(table(("write", "CPU µs without a lock", "under a lock"), rows))


if __name__ == "__main__":
    main()
