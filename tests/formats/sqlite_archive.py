"""Writes `sqlite-8-VERSION`: the directories of three members with a `SQLiteStateMachine`, and a backup.

    PYTHONPATH=THAT_RELEASE python -m tests.formats.sqlite_archive

The cluster has had a failed and a successful schema migration, and has a queue in a group. Node 3 stops first, and so
lacks the last row.
"""

import asyncio
import contextlib
import json
import pathlib
import tarfile
import tempfile

import aioraft
from aioraft import _cli
from aioraft.objects import Queue
from aioraft.sqlite import SQLiteStateMachine
from tests.formats.cluster_archive import anonymous

# The logs keep these addresses, and a later run may dial them. No test listens there.
_FIRST_ADDRESSES = {number: f"127.94.1.{number}:17400" for number in (1, 2, 3)}


class Notes(SQLiteStateMachine[int]):
    schema = {1: "CREATE TABLE note (id INTEGER PRIMARY KEY AUTOINCREMENT, text, at DEFAULT CURRENT_TIMESTAMP)"}  # noqa: RUF012

    def apply(self, entry):
        return self.db.execute(entry.data.decode()).rowcount

    def query(self, question):
        return [list(row) for row in self.db.execute("SELECT * FROM note ORDER BY id")]


class UniqueNotes(Notes):
    schema = Notes.schema | {2: "ALTER TABLE note ADD stars DEFAULT 0; CREATE UNIQUE INDEX by_text ON note (text)"}


def insert(text):
    return f"INSERT INTO note (text) VALUES ('{text}')".encode()


@contextlib.asynccontextmanager
async def running(folder, addresses, kind=UniqueNotes):
    """Yield the nodes, and the queue on the first of them."""
    nodes = [
        aioraft.Node(id=number, members=addresses, data_dir=folder / str(number), state_machine=kind())
        for number in addresses
    ]
    queues = [node.groups("queues", Queue[str]) for node in nodes]
    async with contextlib.AsyncExitStack() as stack:
        for node in nodes:
            await stack.enter_async_context(node)
        await asyncio.gather(*(node.ready() for node in nodes))
        yield nodes, (await queues[0].open("mail")).state


async def fill(home):
    async with running(home / "data", _FIRST_ADDRESSES, Notes) as (nodes, jobs):
        await nodes[0].propose_many([insert("twice"), insert("twice")])
        await jobs.put("welcome")
    async with running(home / "data", _FIRST_ADDRESSES) as ((first, _, third), _):
        with contextlib.suppress(aioraft.UpgradeError):
            await first.query(b"", needs=2)
        assert first.status().machine_version == 1
        await first.propose(b"DELETE FROM note WHERE id = 2")
        await first.propose(insert("after the migration"), needs=2)
        await third.read_barrier()
        await third.aclose()
        await first.propose(insert("without node 3"))
        assert await asyncio.to_thread(_cli.main, ["backup", str(home / "backup"), "--node", first.address]) == 0
        return {"format": 8, "rows": await first.query(b"")}


def write_archive(stem, fill):
    archive = pathlib.Path(__file__).with_name(f"{stem}.tar.gz")
    with tempfile.TemporaryDirectory() as name:
        home = pathlib.Path(name)
        (home / "expected.json").write_text(json.dumps(asyncio.run(fill(home)), indent=2) + "\n")
        with tarfile.open(archive, "x:gz", format=tarfile.GNU_FORMAT) as tar:
            for content in ("data", "backup", "expected.json"):
                tar.add(home / content, content, filter=anonymous)


if __name__ == "__main__":
    write_archive(f"sqlite-8-{aioraft.__version__}", fill)
