"""Writes `keys-10`: stamped entries, and the outcomes of keyed proposals and SQL writes.

    python -m tests.formats.keys_archive

`data/machine` has outcomes in a snapshot and in the log after it. `data/database` has them in its `key-outcomes`, and
`backup` is of that database.
"""

import asyncio
import pathlib
import sqlite3

import aioraft
from aioraft import _cli
from aioraft.sqlite import Database, connect
from tests.formats.sqlite_archive import write_archive

ARCHIVE = pathlib.Path(__file__).with_name("keys-10.tar.gz")
PLACES = "snapshot", "log"
MIGRATIONS = {"account": "CREATE TABLE account (total CHECK (total < 100)); INSERT INTO account VALUES (0)"}


class Account(aioraft.StateMachine[int], raises=ValueError, keeps_results=True):
    total = 0

    def apply(self, entry):
        if self.total + int(entry.data) >= 100:
            raise ValueError("over the limit")
        self.total += int(entry.data)
        return self.total

    def snapshot(self):
        return b"%d" % self.total

    def restore(self, data):
        self.total = int(data)


MACHINES = {"machine": Account, "database": Database}


def node(kind, data_dir):
    # Without time to close, a node takes no last snapshot, so the next run has entries to replay.
    config = aioraft.Config(snapshot_trail=0, close_timeout=0)
    return aioraft.Node(
        id=1, members={1: "127.0.0.1:0"}, data_dir=data_dir, state_machine=MACHINES[kind], config=config
    )


async def deposit(kind, running, amount, **options):
    """Return the new total, or the reason for the rejection."""
    try:
        if kind == "machine":
            return await running.propose(b"%d" % amount, **options)
        db = connect(running, migrations=MIGRATIONS)
        result = await db.execute("UPDATE account SET total = total + ? RETURNING total", [amount], **options)
        return result.rows[0]["total"]
    except aioraft.ApplyError as error:
        return str(error.__cause__)
    except sqlite3.IntegrityError as error:
        return str(error)


async def outcomes(kind, running, place):
    """Make the calls of one place, or retry them."""
    return [
        await deposit(kind, running, 1, key=f"accepted, {place}"),
        await deposit(kind, running, 100, key=f"rejected, {place}"),
        await deposit(kind, running, 10, key=f"with a fingerprint, {place}", fingerprint="body"),
    ]


async def fill(home):
    expected = {}
    for kind in MACHINES:
        async with node(kind, home / "data" / kind) as running:
            expected[kind] = {"snapshot": await outcomes(kind, running, "snapshot")}
            await running.snapshot()
            expected[kind]["log"] = await outcomes(kind, running, "log")
            if kind == "database":
                arguments = ["backup", str(home / "backup"), "--node", running.address]
                assert await asyncio.to_thread(_cli.main, arguments) == 0
    return expected


if __name__ == "__main__":
    write_archive("keys-10", fill)
