"""A state machine on SQLite: its table of accounts is durable, so a restarted node applies only new entries to it.

Run `python examples/durable_sqlite.py DIRECTORY`, kill it with any signal, and run it again: each transfer counts once.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import pathlib
import signal
import sqlite3
import sys
from collections.abc import Callable

import aioraft

MEMBERS = {1: f"127.0.0.1:{os.environ.get('PORT', '7400')}"}
SCHEMA = """
CREATE TABLE IF NOT EXISTS account (name TEXT PRIMARY KEY, balance INTEGER NOT NULL);
CREATE TABLE IF NOT EXISTS position (entry_index INTEGER NOT NULL, entry_term INTEGER NOT NULL);
"""


class Accounts(aioraft.StateMachine[int]):
    """The balances. A command is `["name", amount]`, and its result is the new balance."""

    def __init__(self, path: pathlib.Path) -> None:
        self.path = path
        self.db = self.connect()
        self.db.executescript(SCHEMA)

    def connect(self) -> sqlite3.Connection:
        # `snapshot` makes a connection on the event loop, and a thread uses it.
        db = sqlite3.connect(self.path, isolation_level=None, check_same_thread=False)
        # In this mode a read transaction sees the state in which it began, whatever is written meanwhile.
        db.execute("PRAGMA journal_mode=WAL")
        # No fsync for each entry: if a power failure removes the last ones, the node applies them again from its log.
        db.execute("PRAGMA synchronous=NORMAL")
        # On macOS, an fsync alone leaves data in the drive's cache.
        db.execute("PRAGMA checkpoint_fullfsync=ON")
        return db

    def apply(self, entry: aioraft.Entry) -> int:
        # An invalid command raises an exception here: on every replica, and before anything has changed.
        name, amount = json.loads(entry.data)
        name, amount = str(name), int(amount)
        try:
            # One transaction stores the new balance and the position in the log.
            self.db.execute("BEGIN IMMEDIATE")
            try:
                self.db.execute(
                    "INSERT INTO account VALUES (?, ?) ON CONFLICT DO UPDATE SET balance = balance + excluded.balance",
                    (name, amount),
                )
                self.db.execute("DELETE FROM position")
                self.db.execute("INSERT INTO position VALUES (?, ?)", (entry.index, entry.term))
                (balance,) = self.db.execute("SELECT balance FROM account WHERE name = ?", (name,)).fetchone()
                self.db.execute("COMMIT")
            except BaseException:
                self.db.rollback()
                raise
        except sqlite3.Error as error:
            # Only this replica's disk has failed, so the error must not become the command's result. Raise OSError,
            # which stops the node instead.
            raise OSError(f"{self.path}: {error}") from error
        return int(balance)

    def durable_applied(self) -> tuple[int, int] | None:
        found: tuple[int, int] | None = self.db.execute("SELECT entry_index, entry_term FROM position").fetchone()
        return found

    def snapshot(self) -> Callable[[], bytes]:
        reader = self.connect()
        # This begins the read transaction of the snapshot, which does not see later entries.
        reader.execute("BEGIN")
        reader.execute("SELECT * FROM position").fetchall()

        def serialise() -> bytes:  # in a thread
            with contextlib.closing(reader):
                return reader.serialize()

        return serialise

    def restore(self, data: bytes) -> None:
        received = self.path.with_suffix(".received")
        received.write_bytes(data)
        with contextlib.closing(sqlite3.connect(received)) as source:
            source.backup(self.db)  # in one transaction: a kill leaves the old state or the new one
        received.unlink()


async def main(directory: pathlib.Path) -> None:
    accounts = Accounts(directory / "accounts.sqlite3")
    node = aioraft.Node(id=1, members=MEMBERS, data_dir=directory / "raft", state_machine=accounts)
    async with node:
        print("the database stands at", accounts.durable_applied(), flush=True)
        while True:
            print("alice has", await node.propose(b'["alice", 1]', timeout=None), flush=True)
            await asyncio.sleep(1)


if __name__ == "__main__":
    folder = pathlib.Path(sys.argv[1])
    folder.mkdir(parents=True, exist_ok=True)
    # SIGTERM ends it like Ctrl-C. Without a handler, process 1 of a container would ignore it.
    signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))
    with contextlib.suppress(KeyboardInterrupt):
        asyncio.run(main(folder))
