"""A node of 512 MiB that stores each command in the database of `examples/durable_sqlite.py`.

Usage: `python sqlite_node.py FOLDER ADDRESS SEED LOG_BYTES`. Each line of its input is "checksum", or a number of MiB
to propose. It answers once it has caught up: with the number of commands, and how often this run has written or
restored its whole state.
"""

from __future__ import annotations

import asyncio
import collections
import contextlib
import json
import os
import pathlib
import resource
import sys
import zlib
from collections.abc import AsyncIterator, Callable, Iterable, Iterator

import aioraft
from examples.durable_sqlite import Accounts
from tests import python_path

MEMORY_BYTES = 512 << 20


class Blobs(Accounts):
    def __init__(self, path: pathlib.Path) -> None:
        super().__init__(path)
        self.db.execute("CREATE TABLE IF NOT EXISTS blob (data BLOB)")
        self.calls = collections.Counter(snapshot=0, restore=0)

    def apply(self, entry: aioraft.Entry) -> int:
        self.db.execute("BEGIN")
        self.db.execute("INSERT INTO blob VALUES (?)", (entry.data,))
        self.db.execute(
            "REPLACE INTO position (rowid, entry_index, entry_term) VALUES (1, ?, ?)", (entry.index, entry.term)
        )
        self.db.execute("COMMIT")
        return 0

    def query(self, question: bytes) -> dict[str, int]:
        (count,) = self.db.execute("SELECT coalesce(max(rowid), 0) FROM blob").fetchone()
        checksum = sum(zlib.crc32(data) for (data,) in self.db.execute("SELECT data FROM blob")) if question else 0
        return {"count": count, "checksum": checksum, **self.calls}

    aioraft_snapshot_copies_state = True

    def snapshot(self) -> Callable[[], Iterator[bytes]]:
        self.calls["snapshot"] += 1
        return super().snapshot()

    def restore(self, data: bytes | Iterable[bytes]) -> None:
        self.calls["restore"] += 1
        super().restore(data)


class Running:
    def __init__(self, process: asyncio.subprocess.Process) -> None:
        self.process = process

    async def ask(self, line: str) -> dict[str, int]:
        assert self.process.stdin is not None
        assert self.process.stdout is not None
        self.process.stdin.write(f"{line}\n".encode())
        answer = await self.process.stdout.readline()
        if not answer:
            raise EOFError("the node has ended")
        return dict(json.loads(answer))


@contextlib.asynccontextmanager
async def running(
    folder: pathlib.Path, address: str, seed: str, log_bytes: int, package: str | None = None
) -> AsyncIterator[Running]:
    """Run this program, perhaps with the aioraft in the folder `package`, and kill it afterwards."""
    path = python_path(package) if package else python_path()
    command = [sys.executable, __file__, str(folder), address, seed, str(log_bytes)]
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(
        *command, stdin=pipe, stdout=pipe, env=os.environ | {"PYTHONPATH": path}
    )
    try:
        yield Running(process)
    finally:
        with contextlib.suppress(ProcessLookupError):
            process.kill()
        await process.communicate()


async def main(folder: pathlib.Path, address: str, seed: str, log_bytes: int) -> None:
    blobs = Blobs(folder.with_suffix(".sqlite3"))
    config = aioraft.Config(snapshot_bytes=log_bytes, log_bytes=log_bytes, propose_timeout=None)
    async with aioraft.Node.join(
        name=folder.name,
        seeds=[seed],
        bootstrap_expect=1,
        advertise=address,
        data_dir=folder,
        state_machine=blobs,
        config=config,
    ) as node:
        while line := (await asyncio.to_thread(sys.stdin.readline)).strip():
            for _ in range(int(line) if line.isdigit() else 0):
                await node.propose_many([os.urandom(1 << 18) for _ in range(4)])
            await node.read_barrier(timeout=None)
            sys.stdout.write(f"{json.dumps(blobs.query(b'all' if line == 'checksum' else b''))}\n")
            sys.stdout.flush()


if __name__ == "__main__":
    resource.setrlimit(resource.RLIMIT_DATA, (MEMORY_BYTES, MEMORY_BYTES))
    asyncio.run(main(pathlib.Path(sys.argv[1]), sys.argv[2], sys.argv[3], int(sys.argv[4])))
