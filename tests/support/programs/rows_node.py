"""A node of 512 MiB whose `SQLiteStateMachine` stores a row for each command: `python rows_node.py FOLDER ADDRESS SEED`.

It prints the longest stall of its event loop, in seconds, for each line of its input.
"""

import asyncio
import pathlib
import resource
import sys
import time

import aioraft
from aioraft.sqlite import SQLiteStateMachine

MEMORY_BYTES = 512 << 20


class Rows(SQLiteStateMachine[None]):
    """It has no unique key, so a command that is applied twice has two rows."""

    schema = {1: "CREATE TABLE row (number INTEGER, data BLOB); CREATE INDEX numbers ON row (number)"}  # noqa: RUF012

    def apply(self, entry):
        self.db.execute("INSERT INTO row VALUES (?, ?)", (int.from_bytes(entry.data[:8]), entry.data))

    def query(self, question):
        return [number for (number,) in self.db.execute("SELECT number FROM row ORDER BY number")]


async def main(folder, address, seed):
    longest_s = 0.0

    async def measure_stalls():
        nonlocal longest_s
        while True:
            began = time.monotonic()
            await asyncio.sleep(0.01)
            longest_s = max(longest_s, time.monotonic() - began)

    measuring = asyncio.create_task(measure_stalls())
    place = {"name": pathlib.Path(folder).name, "advertise": address, "data_dir": folder, "seeds": [seed]}
    config = aioraft.Config(log_retention=3600, snapshot_bytes=16 << 20, snapshot_trail=10)
    async with aioraft.Node.join(**place, bootstrap_expect=1, state_machine=Rows(), config=config) as node:
        while await asyncio.to_thread(sys.stdin.readline):
            await node.ready()
            print(longest_s, flush=True)  # noqa: T201
    measuring.cancel()


if __name__ == "__main__":
    resource.setrlimit(resource.RLIMIT_DATA, (MEMORY_BYTES, MEMORY_BYTES))
    asyncio.run(main(*sys.argv[1:]))
