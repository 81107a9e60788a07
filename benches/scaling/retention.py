"""Measures what `Config.log_retention` costs a node: disk, memory and the time of a restart.

    python -m benches.scaling.retention 1000000 10000000

One process writes commands of 64 random bytes to a single node, whose state is one number. Another process then starts
that node again. Each size is measured with and without a retention.
"""

from __future__ import annotations

import argparse
import asyncio
import concurrent.futures
import multiprocessing
import os
import pathlib
import tempfile
import time
from collections.abc import Callable
from typing import Any

import aioraft

MIB = 1 << 20


class Count(aioraft.StateMachine[None]):
    def __init__(self) -> None:
        self.count = 0

    def apply(self, entry: aioraft.Entry) -> None:
        self.count += 1

    def snapshot(self) -> bytes:
        return b"%d" % self.count

    def restore(self, data: bytes) -> None:
        self.count = int(data)


def make_node(folder: str, is_retaining: bool) -> aioraft.Node[None]:
    config = aioraft.Config(log_retention=86_400 if is_retaining else None, log_retention_bytes=8192 * MIB)
    return aioraft.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=folder, state_machine=Count(), config=config)


async def fill(folder: str, is_retaining: bool, entries: int, at_once: int) -> None:
    async with make_node(folder, is_retaining) as node:
        for done in range(0, entries, at_once):
            await node.propose_many([os.urandom(64) for _ in range(min(at_once, entries - done))])
        await node.snapshot()


async def restart(folder: str, is_retaining: bool) -> tuple[float, float]:
    """Return the CPU seconds until the first read, and the resident MiB then."""
    began = time.process_time()
    async with make_node(folder, is_retaining) as node:
        await node.read_barrier()
        seconds, memory = time.process_time() - began, resident_bytes()
        if is_retaining:
            await anext(aiter(node.commits(after=100)))  # raises `Compacted` if a limit has cut the history short
        return seconds, memory / MIB


def resident_bytes() -> int:
    return int(pathlib.Path("/proc/self/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")


def run(function: Callable[..., Any], *arguments: object) -> Any:
    return asyncio.run(function(*arguments))


def in_new_process(function: Callable[..., Any], *arguments: object) -> Any:
    with concurrent.futures.ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        return pool.submit(run, function, *arguments).result()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("entries", type=int, nargs="+")
    parser.add_argument("--at-once", type=int, default=1000, help="entries in one write to the log")
    arguments = parser.parse_args()
    print("| entries | retained | log, MiB | memory, MiB | restart, CPU s |\n|--:|---|--:|--:|--:|")
    for entries in arguments.entries:
        for is_retaining in (False, True):
            with tempfile.TemporaryDirectory() as folder:
                in_new_process(fill, folder, is_retaining, entries, arguments.at_once)
                log_mib = sum(file.stat().st_size for file in pathlib.Path(folder, "log").iterdir()) / MIB
                seconds, memory_mib = in_new_process(restart, folder, is_retaining)
            retained = "yes" if is_retaining else "no"
            print(f"| {entries:,} | {retained} | {log_mib:,.1f} | {memory_mib:,.0f} | {seconds:.1f} |", flush=True)


if __name__ == "__main__":
    main()
