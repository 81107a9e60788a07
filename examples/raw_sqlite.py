"""Three nodes of raft-rs, which send messages through asyncio queues, and keep their logs in SQLite.

python examples/raw_sqlite.py /tmp/logs     # run it again: the nodes continue with their logs
"""

from __future__ import annotations

import asyncio
import pathlib
import sqlite3
import sys
import tempfile
import time
from collections.abc import Callable

from aioraft import raw

MEMBERS = (1, 2, 3)
TICK = 0.01
SCHEMA = """
PRAGMA journal_mode = WAL;
PRAGMA synchronous = FULL;
PRAGMA fullfsync = ON; -- for macOS, where an fsync alone leaves data in the drive's cache
CREATE TABLE IF NOT EXISTS entries (place INTEGER PRIMARY KEY, term INTEGER NOT NULL, entry BLOB NOT NULL);
CREATE TABLE IF NOT EXISTS hard_state (only INTEGER PRIMARY KEY, state BLOB NOT NULL);
"""


class SqliteStorage:
    """A `raw.Storage` whose log is never compacted and whose members never change."""

    def __init__(self, path: pathlib.Path) -> None:
        self.db = sqlite3.connect(path, isolation_level=None)
        self.db.executescript(SCHEMA)

    def store(self, ready: raw.Ready) -> None:
        """Store the entries and the hard state. Return when they are on the disk."""
        self.db.execute("BEGIN")
        if ready.entries:  # they replace all entries from the first one's index on
            self.db.execute("DELETE FROM entries WHERE place >= ?", (ready.entries[0].index,))
            rows = [(entry.index, entry.term, entry.encode()) for entry in ready.entries]
            self.db.executemany("INSERT INTO entries VALUES (?, ?, ?)", rows)
        if ready.hard_state is not None:
            self.db.execute("INSERT OR REPLACE INTO hard_state VALUES (0, ?)", (ready.hard_state.encode(),))
        self.db.execute("COMMIT")

    def store_commit(self, index: int) -> None:
        hard_state, _ = self.initial_state()
        self.db.execute("UPDATE hard_state SET state = ?", (hard_state.replace(commit=index).encode(),))

    def initial_state(self) -> tuple[raw.HardState, raw.ConfState]:
        (encoded,) = self.db.execute("SELECT state FROM hard_state").fetchone() or (b"",)
        return raw.HardState.decode(encoded), raw.ConfState(voters=MEMBERS)

    def entries(self, low: int, high: int, max_size: int | None, context: raw.EntriesContext) -> list[raw.Entry]:
        rows = self.db.execute("SELECT entry FROM entries WHERE place >= ? AND place < ? ORDER BY place", (low, high))
        return [raw.Entry.decode(row) for (row,) in rows]

    def term(self, index: int) -> int:
        row = self.db.execute("SELECT term FROM entries WHERE place = ?", (index,)).fetchone()
        if row is None and index > 0:
            raise raw.UnavailableError(f"there is no entry {index}")
        return row[0] if row else 0

    def first_index(self) -> int:
        return 1

    def last_index(self) -> int:
        return int(self.db.execute("SELECT COALESCE(MAX(place), 0) FROM entries").fetchone()[0])

    def snapshot(self, request_index: int, to: int) -> raw.Snapshot:
        raise raw.SnapshotTemporarilyUnavailableError("all nodes get the whole log here")


class Node:
    """One of the three nodes. `peers` contains all of them."""

    def __init__(self, id: int, storage: SqliteStorage, peers: dict[int, Node]) -> None:
        self.storage, self.peers = storage, peers
        self.raw = raw.RawNode(raw.Config(id=id, pre_vote=True, check_quorum=True, max_size_per_msg=2**16), storage)
        self.inbox: asyncio.Queue[raw.Message] = asyncio.Queue()
        self.applied: list[str] = []
        self.changed = asyncio.Event()

    async def run(self) -> None:
        next_tick = asyncio.get_running_loop().time()
        while True:
            try:
                async with asyncio.timeout_at(next_tick):
                    self.raw.step(await self.inbox.get())
            except raw.ProposalDroppedError:  # an application would propose it again
                pass
            except TimeoutError:
                next_tick += TICK
                self.raw.tick()
            self.work()

    def work(self) -> None:
        while self.raw.has_ready():
            ready = self.raw.ready()
            self.send(ready.messages)
            self.storage.store(ready)
            self.send(ready.persisted_messages)
            self.apply(ready.committed_entries)
            light = self.raw.advance(ready)
            if light.commit_index is not None:
                self.storage.store_commit(light.commit_index)
            self.send(light.messages)
            self.apply(light.committed_entries)
            self.raw.advance_apply()
            self.changed.set()

    def apply(self, entries: tuple[raw.Entry, ...]) -> None:
        self.applied += [entry.data.decode() for entry in entries if entry.data]

    def send(self, messages: tuple[raw.Message, ...]) -> None:
        for message in messages:
            self.peers[message.to].inbox.put_nowait(message)

    async def until(self, condition: Callable[[Node], object]) -> None:
        while not condition(self):
            self.changed.clear()
            await self.changed.wait()


async def main(folder: pathlib.Path) -> None:
    nodes: dict[int, Node] = {}
    for id in MEMBERS:
        nodes[id] = Node(id, SqliteStorage(folder / f"{id}.sqlite"), nodes)
    async with asyncio.TaskGroup() as group:
        running = [group.create_task(node.run()) for node in nodes.values()]
        for node in nodes.values():
            await node.until(lambda node: node.raw.raft.leader_id)
        last = f"written at {time.time()}"
        for command in ("one", "two", last):
            nodes[1].raw.propose(command.encode())  # a follower forwards it to the leader
        nodes[1].work()
        for id, node in nodes.items():
            await node.until(lambda node: last in node.applied)
            print(f"node {id} has applied {len(node.applied)} commands")
        for task in running:
            task.cancel()


if __name__ == "__main__":
    directory = pathlib.Path(sys.argv[1] if len(sys.argv) > 1 else tempfile.mkdtemp())
    directory.mkdir(parents=True, exist_ok=True)
    asyncio.run(main(directory))
