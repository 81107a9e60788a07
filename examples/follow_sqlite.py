"""Feeds a SQLite file from `commits()`, so that reports can use SQL. Each command takes effect there exactly once.

python examples/follow_sqlite.py node data/bank       # the cluster, here of one node
python examples/follow_sqlite.py feed reports.db      # in a second terminal
python examples/follow_sqlite.py pay ann 50           # in a third; `pay ann -80` is refused

Kill either process with any signal, and start it again. The node keeps only 100 entries behind a snapshot, so a feed
that stays away for some hundred payments must begin again from the state.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import sqlite3
import sys
import zlib
from typing import Any

import aioraft

ADDRESS = f"127.0.0.1:{os.environ.get('PORT', '7400')}"
SCHEMA = """
CREATE TABLE IF NOT EXISTS account (name TEXT PRIMARY KEY, balance INTEGER NOT NULL);
CREATE TABLE IF NOT EXISTS position (entry_index INTEGER NOT NULL);
INSERT INTO position SELECT 0 WHERE NOT EXISTS (SELECT * FROM position);
"""


class Refused(Exception):
    pass


def parse(command: bytes) -> tuple[str, int]:
    """A command is a name, a space and an amount."""
    try:
        name, amount = command.decode().split(" ")
        return name, int(amount)
    except ValueError:
        raise Refused("a command is a name and an amount") from None


def balance_after(balance: int, amount: int) -> int:
    """The rule of the bank. The feed needs it too, because the log also has the commands that `apply` has refused."""
    if not 0 <= balance + amount < 2**63:
        raise Refused(f"the balance is {balance}")
    return balance + amount


class Bank(aioraft.StateMachine[int], raises=Refused):
    def __init__(self) -> None:
        self.balances: dict[str, int] = {}
        self.index = 0
        """The last entry that has changed a balance. It tells a reader of the state where to go on in the log."""

    def apply(self, entry: aioraft.Entry) -> int:
        name, amount = parse(entry.data)
        self.balances[name] = balance_after(self.balances.get(name, 0), amount)
        self.index = entry.index
        return self.balances[name]

    def query(self, question: bytes) -> dict[str, Any]:
        return {"balances": dict(self.balances), "index": self.index}

    def snapshot(self) -> bytes:
        return json.dumps([self.balances, self.index], sort_keys=True).encode()

    def restore(self, data: bytes) -> None:
        self.balances, self.index = json.loads(data)

    def state_digest(self) -> int:
        return zlib.crc32(json.dumps(vars(self), sort_keys=True).encode())


async def feed(cluster: aioraft.Calls[int], db: sqlite3.Connection) -> None:
    """Follow the log until `cluster` is closed. It may be a node, a client, or a worker of `Node.from_env`."""
    db.executescript(SCHEMA)
    while True:
        [position] = db.execute("SELECT entry_index FROM position").fetchone()
        try:
            async for entries in cluster.commits(after=position).batches():
                with db:  # one transaction has the effects and the position, so a kill keeps both or neither
                    for entry in entries:
                        book(db, entry)
                    db.execute("UPDATE position SET entry_index = ?", [entries[-1].index])
        except aioraft.Compacted as error:
            await begin_from_state(cluster, db, error.restart)
        else:
            return


def book(db: sqlite3.Connection, entry: aioraft.Entry) -> None:
    try:
        name, amount = parse(entry.data)
        [balance] = db.execute("SELECT balance FROM account WHERE name = ?", [name]).fetchone() or [0]
        db.execute("REPLACE INTO account VALUES (?, ?)", [name, balance_after(balance, amount)])
    except Refused as refusal:
        print(f"entry {entry.index} was refused: {refusal}", flush=True)


async def begin_from_state(cluster: aioraft.Calls[int], db: sqlite3.Connection, log_start: int) -> None:
    state = await cluster.query(b"", timeout=None)
    # The state has the entries through its index, also those that the log still has. If no command has come for long,
    # the log may begin even later.
    position = max(state["index"], log_start)
    with db:
        db.execute("DELETE FROM account")
        db.executemany("INSERT INTO account VALUES (?, ?)", state["balances"].items())
        db.execute("UPDATE position SET entry_index = ?", [position])
    print(f"began again from the state, after entry {position}", flush=True)


async def main(arguments: list[str]) -> None:
    match arguments:
        case ["node", data_dir]:
            config = aioraft.Config(snapshot_entries=200, snapshot_trail=100)
            node = aioraft.Node(id=1, members={1: ADDRESS}, data_dir=data_dir, state_machine=Bank(), config=config)
            async with node:
                await node.wait_stopped()
        case ["feed", path]:
            with contextlib.closing(sqlite3.connect(path)) as db:
                async with aioraft.connect(ADDRESS) as client:
                    await feed(client, db)
        case ["pay", name, amount]:
            async with aioraft.connect(ADDRESS, timeout=10) as client:
                try:
                    print(await client.propose(f"{name} {amount}".encode()))
                except aioraft.ApplyError as error:
                    print("refused:", error.__cause__)
        case _:
            print(__doc__)


if __name__ == "__main__":
    with contextlib.suppress(KeyboardInterrupt):
        asyncio.run(main(sys.argv[1:]))
