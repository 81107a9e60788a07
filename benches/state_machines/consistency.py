"""Measures one pass of the consistency check over a SQLite database: its duration, its CPU time and its longest slice.

Two clusters of three processes run at the same time, and each gets two commands per second. Only one has the check, so
the difference of their CPU times is its cost, including its log entries. The last row differs between the nodes, so
the pass ends when that is reported.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import json
import logging
import pathlib
import sqlite3
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from typing import Any

import aioraft
from aioraft.sqlite import SQLiteStateMachine
from aioraft.testing._cluster import reserved_port
from benches.harness.report import table

NUMBERS = "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT ?)"


class Bank(SQLiteStateMachine[None]):
    schema = {1: "CREATE TABLE account (id INTEGER PRIMARY KEY, cents, rate, note)"}  # noqa: RUF012

    def apply(self, entry: aioraft.Entry) -> None:
        self.db.execute("UPDATE account SET cents = cents + 1 WHERE id = ?", [entry.index % 100])


def fill(folder: pathlib.Path, node_id: int, rows: int, row_bytes: int) -> None:
    """Write the rows directly, so that no pass begins before they are complete."""
    folder.mkdir(parents=True)
    machine = Bank()
    machine.open_folder(folder)
    machine.close_folder()
    with contextlib.closing(sqlite3.connect(folder / "state.sqlite3", isolation_level=None)) as db:
        db.execute("PRAGMA journal_mode = OFF").fetchall()
        values = f"i, i, i / 7.0, printf('%0{row_bytes - 22}d', i)"
        db.execute(f"{NUMBERS} INSERT INTO account SELECT {values} FROM n", [rows])
        db.execute("UPDATE account SET cents = ? WHERE id = ?", [node_id, rows])


def timed(function: Callable[..., Any], durations_ms: list[tuple[float, float]]) -> Callable[..., Any]:
    def call(*arguments: object) -> object:
        began, cpu_before = time.monotonic(), time.thread_time()
        result = function(*arguments)
        durations_ms.append((1000 * (time.monotonic() - began), 1000 * (time.thread_time() - cpu_before)))
        return result

    return call


async def serve(node_id: int, addresses: list[str], data_dir: str, has_checks: bool) -> None:
    """Run until the standard input ends. Print a line when a difference is found, and the figures at the end."""
    logging.disable()
    machine, slices, wal_bytes = Bank(), [(0.0, 0.0)], 0
    config, members = aioraft.Config(consistency_checks=has_checks), dict(enumerate(addresses, start=1))
    async with aioraft.Node(
        id=node_id, members=members, data_dir=data_dir, state_machine=machine, config=config
    ) as node:
        scanner = machine._aioraft_database().scanner
        for method in "begin", "proceed":
            setattr(scanner, method, timed(getattr(scanner, method), slices))
        await node.ready()
        wal = pathlib.Path(data_dir, "state-machine", "state.sqlite3-wal")
        ended = asyncio.ensure_future(asyncio.to_thread(sys.stdin.read))
        began, cpu_before = time.monotonic(), time.process_time()
        while not ended.done():
            if node_id == 1:
                await node.propose(b"", timeout=None)
                if node.status().difference:
                    print("found", flush=True)
            wal_bytes = max(wal_bytes, wal.stat().st_size)  # noqa: ASYNC240
            await asyncio.wait([ended], timeout=0.5)
        seconds = time.monotonic() - began
        figures = {
            "seconds": seconds,
            "percent": 100 * (time.process_time() - cpu_before) / seconds,
            "slice_p99_ms": sorted(slices)[len(slices) * 99 // 100][0],
            "slice_cpu_max_ms": max(cpu_ms for _, cpu_ms in slices),
            "wal_mb": wal_bytes / 1e6,
        }
        print(json.dumps(figures), flush=True)


def measure(megabytes: int, row_bytes: int) -> list[object]:
    with contextlib.ExitStack() as stack:
        top = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()))
        commands: list[list[str]] = []
        for has_checks in True, False:
            addresses = [f"127.0.0.1:{stack.enter_context(reserved_port()).getsockname()[1]}" for _ in range(3)]
            for node_id in 1, 2, 3:
                data_dir, rows = top / f"{has_checks}-{node_id}", megabytes * 10**6 // row_bytes if has_checks else 200
                fill(data_dir / "state-machine", node_id, rows, row_bytes)
                settings = json.dumps([node_id, addresses, str(data_dir), has_checks])
                commands.append([sys.executable, "-m", __spec__.name, "--serve", settings])
        nodes = [
            stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
            for command in commands
        ]
        if nodes[0].stdout is None or nodes[0].stdout.readline() != b"found\n":
            raise RuntimeError("node 1 has ended before it found the difference")
        figures = [json.loads(node.communicate()[0].splitlines()[-1]) for node in nodes]
    checked, unchecked = figures[:3], figures[3:]
    percent = (sum(node["percent"] for node in checked) - sum(node["percent"] for node in unchecked)) / 3
    maxima = [max(node[name] for node in checked) for name in ("slice_p99_ms", "slice_cpu_max_ms", "wal_mb")]
    return [megabytes, row_bytes, round(checked[0]["seconds"]), percent, *maxima]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--megabytes", type=int, nargs="+", default=[10, 100])
    parser.add_argument("--row-bytes", type=int, nargs="+", default=[1000, 100])
    parser.add_argument("--serve", help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if arguments.serve:
        asyncio.run(serve(*json.loads(arguments.serve)))
        return
    rows = [measure(megabytes, row_bytes) for megabytes in arguments.megabytes for row_bytes in arguments.row_bytes]
    titles = "MB", "bytes per row", "found after, s", "% of a core", "slice p99, ms", "slice CPU max, ms", "WAL, MB"
    print(table(titles, rows))


if __name__ == "__main__":
    main()
