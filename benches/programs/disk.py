"""Measures the disk alone, with append + fdatasync: `disk FOLDER`.

For each call in flight there is a writer with its own file and thread. The program takes commands on standard input and
reports on standard output, in the same format as bench_node.py.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import itertools
import os
import pathlib
import sys
import time

from benches.harness.load import Load, commands, send, summarize


def append_and_fdatasync(folder: pathlib.Path, load: Load) -> dict[str, float]:
    """Repeatedly append a value and fdatasync."""
    with concurrent.futures.ThreadPoolExecutor(load.in_flight) as threads:
        writers = [threads.submit(_append, folder / f"appended-{number}", load) for number in range(load.in_flight)]
        return summarize(itertools.chain(*(writer.result() for writer in writers)), load.seconds)


def _append(path: pathlib.Path, load: Load) -> list[float]:
    value = os.urandom(load.value_bytes)
    latencies_s = []
    file = os.open(path, os.O_CREAT | os.O_WRONLY | os.O_APPEND)
    try:
        end = time.perf_counter() + load.seconds
        while (start := time.perf_counter()) < end:
            os.write(file, value)
            os.fdatasync(file)
            latencies_s.append(time.perf_counter() - start)
    finally:
        os.close(file)
        path.unlink()
    return latencies_s


async def main(folder: pathlib.Path) -> None:
    send({"ready": True})
    async for command in commands():
        send({"found": await asyncio.to_thread(append_and_fdatasync, folder, Load(**command["load"]))})


if __name__ == "__main__":
    asyncio.run(main(pathlib.Path(sys.argv[1])))
