"""A state machine on SQLite: its table of accounts is durable, so a restarted node applies only new entries to it.

Run `python examples/durable_sqlite.py DIRECTORY`, kill it with any signal, and run it again: each transfer counts once.
The database may be larger than memory. The node keeps no copy of it.

This is the model for other databases. For SQLite itself, `aioraft.sqlite.SQLiteStateMachine` does all of it.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import pathlib
import shutil
import signal
import sqlite3
import sys
import tempfile
from collections.abc import Callable, Generator, Iterable, Iterator

import aioraft

MEMBERS = {1: f"127.0.0.1:{os.environ.get('PORT', '7400')}"}
BRACKETS_MAX = 50  # deep nesting would raise RecursionError, which stops every node, and again at each start
SCHEMA = """
CREATE TABLE IF NOT EXISTS account (name TEXT PRIMARY KEY, balance INTEGER NOT NULL);
CREATE TABLE IF NOT EXISTS position (entry_index INTEGER NOT NULL, entry_term INTEGER NOT NULL);
"""


class Accounts(aioraft.StateMachine[int], faults=sqlite3.Error):
    """The balances. A command is `["name", amount]`, and its result is the new balance.

    No command can violate a constraint here. So every error of the database is a fault of this one replica, which must
    not become the command's result: `faults=` has it stop the node.
    """

    def __init__(self, path: pathlib.Path) -> None:
        self.path = path
        self.scratch = path.with_suffix(".scratch")
        shutil.rmtree(self.scratch, ignore_errors=True)  # copies that a killed process has left
        self.scratch.mkdir()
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
        db.execute("PRAGMA fullfsync=ON")
        return db

    def apply(self, entry: aioraft.Entry) -> int:
        # An invalid command raises an exception here: on every replica, and before anything has changed.
        if entry.data.count(b"[") + entry.data.count(b"{") > BRACKETS_MAX:
            raise ValueError(f'a command is ["name", amount], with at most {BRACKETS_MAX} brackets')
        name, amount = json.loads(entry.data)
        name, amount = str(name), int(amount)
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
        return int(balance)

    def durable_applied(self) -> tuple[int, int] | None:
        found: tuple[int, int] | None = self.db.execute("SELECT entry_index, entry_term FROM position").fetchone()
        return found

    def make_durable(self) -> None:
        # A commit with an fsync makes all earlier ones durable too. The node then removes their entries from its log.
        self.db.execute("PRAGMA synchronous=FULL")
        try:
            (version,) = self.db.execute("PRAGMA user_version").fetchone()
            self.db.execute(f"PRAGMA user_version={version}")  # always writes a page
        except sqlite3.Error:
            self.db.close()  # a failed fsync may have lost data, so the next entry stops the node
            raise
        self.db.execute("PRAGMA synchronous=NORMAL")

    aioraft_snapshot_copies_state = True  # so commands need not wait for the function that `snapshot` returns

    def snapshot(self) -> Callable[[], Iterator[bytes]]:
        """Only for another node, or for a backup."""
        reader = self.connect()
        # This begins the read transaction of the snapshot, which does not see later entries.
        reader.execute("BEGIN")
        reader.execute("SELECT * FROM position").fetchall()

        def chunks() -> Iterator[bytes]:  # in a thread
            with contextlib.closing(reader), self.scratch_file() as copy:
                with contextlib.closing(sqlite3.connect(copy)) as target:
                    target.execute("PRAGMA synchronous=OFF")
                    reader.backup(target)
                reader.rollback()
                with copy.open("rb") as file:
                    while chunk := file.read(1 << 20):
                        yield chunk

        return chunks

    def restore(self, data: bytes | Iterable[bytes]) -> None:
        with self.scratch_file() as received:
            with received.open("wb") as file:
                file.writelines([data] if isinstance(data, bytes) else data)
            with contextlib.closing(sqlite3.connect(received)) as source:
                source.backup(self.db)  # in one transaction: a kill leaves the old state or the new one
        self.db.execute("PRAGMA wal_checkpoint(TRUNCATE)")  # SQLite would read all of that transaction at a start

    @contextlib.contextmanager
    def scratch_file(self) -> Generator[pathlib.Path]:
        with tempfile.TemporaryDirectory(dir=self.scratch) as folder:
            yield pathlib.Path(folder, "copy")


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
