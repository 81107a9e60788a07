"""Nodes whose process runs out of threads or file descriptors: `python shortage_programs.py FUNCTION ARGUMENT...`."""

import asyncio
import contextlib
import dataclasses
import encodings.idna  # noqa: F401 - it may be unreadable after `setuid`
import logging
import os
import pathlib
import resource
import socket
import sqlite3
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import pytest

import aioraft
import aioraft.sync
from aioraft._binding._replica._machine_record import MachineRecord
from aioraft.objects import Queue
from aioraft.sqlite import Database, SQLiteStateMachine, connect
from aioraft.sqlite._store import Store
from aioraft.testing import Cluster
from tests.support.leaders import STEADY
from tests.support.rooms import Room
from tests.support.waiting import until

LIMITS = {"threads": resource.RLIMIT_NPROC, "descriptors": resource.RLIMIT_NOFILE}
CONFIG = dataclasses.replace(STEADY, log_bytes=4 << 20, snapshot_trail=0, close_timeout=0.1, propose_timeout=60)

TABLE = "CREATE TABLE note (body BLOB NOT NULL, seen INTEGER NOT NULL DEFAULT 0)"
FILL = "INSERT INTO note (body) VALUES " + ",".join(["(zeroblob(5000))"] * 1000)
UPDATE = "UPDATE note SET seen = seen + 1"
"""Its statement journal needs a temporary file, as does the sort of `SEEN`."""
SEEN = "SELECT sum(total) AS seen FROM (SELECT sum(seen) AS total FROM note GROUP BY body, rowid + 1)"


class Notes(SQLiteStateMachine, query_threads=1):
    schema = {1: TABLE}  # noqa: RUF012

    def apply(self, entry):
        with contextlib.suppress(sqlite3.Error):
            if entry.data != b"blobs":
                return self.db.execute(entry.data.decode()).rowcount
            for rowid in range(1, 101):
                with self.db.blobopen("note", "body", rowid) as blob:
                    assert isinstance(blob, sqlite3.Blob)
                    blob.write(b"x" * len(blob))
            return rowid

    def query(self, question):
        return self.db.execute(question.decode()).fetchone()[0]


class MigratedNotes(Notes):
    schema = {1: TABLE, 2: UPDATE}  # noqa: RUF012


class Counter(aioraft.StateMachine):
    count = 0

    def apply(self, entry):
        self.count += 1
        return self.count


class Messages(logging.Handler):
    text = ""

    def emit(self, record):
        self.text += record.getMessage() + "\n"

    async def wait_for(self, phrase):
        await until(lambda: phrase in self.text, f"{phrase!r} is logged")
        self.text = ""


LOG = Messages()


@contextlib.contextmanager
def without(what):
    limits = resource.getrlimit(LIMITS[what])
    resource.setrlimit(LIMITS[what], (1, limits[1]))
    try:
        yield
    finally:
        resource.setrlimit(LIMITS[what], limits)


async def through_shortage(what, call, phrase):
    """Return the result of a call that has waited, with `phrase` in the log."""
    with without(what):
        task = asyncio.ensure_future(call())
        await LOG.wait_for(phrase)
    return await task


def lone_node(machine=None):
    return aioraft.Node(id=1, members={1: "127.0.0.1:0"}, data_dir="data", state_machine=machine, config=CONFIG)


async def close_while_waiting(node, command, phrase):
    with without("descriptors"):
        write = asyncio.ensure_future(node.propose(command))
        await LOG.wait_for(phrase)
        await node.aclose()
    with pytest.raises(aioraft.NodeClosedError):
        await write


async def log_rotation():
    whole_file = bytes(1 << 20)
    async with lone_node(Counter()) as node:
        await node.propose(b"")

        async def write_twice():
            await node.propose(whole_file)
            return await node.propose(b"")

        assert await through_shortage("descriptors", write_twice, "writes wait") == 3
        with without("descriptors"):
            await node.propose(whole_file)
            await close_while_waiting(node, b"", "writes wait")
    async with lone_node(Counter()) as node:
        assert await node.propose(b"") == 5


async def group_restore():
    """The first group also raises the directory's format."""
    async with lone_node() as node:
        await node.read_barrier()
        room = await through_shortage("descriptors", lambda: node.groups("rooms", Room).open("a"), "writes wait")
        await room.state.say("before")
        await room.snapshot()
        await room.state.say("after")
    async with lone_node() as node:
        await node.read_barrier()
        room = await through_shortage("descriptors", lambda: node.groups("rooms", Room).open("a"), "snapshot waits")
        assert await room.state.read() == ["before", "after"]


async def sqlite_write():
    async with lone_node(Notes()) as node:
        await node.propose(FILL.encode())
        assert await through_shortage("descriptors", lambda: node.propose(UPDATE.encode()), "database waits") == 1000
        assert await through_shortage("descriptors", lambda: node.propose(b"blobs"), "database waits") == 100
        await close_while_waiting(node, UPDATE.encode(), "database waits")
    async with lone_node(Notes()) as node:
        assert await node.query(SEEN.encode()) == 2000


async def sqlite_migration():
    """A voter attempts the migration, and a lagging learner later applies it."""
    builds = iter([Notes, MigratedNotes, MigratedNotes])
    config = dataclasses.replace(CONFIG, log_bytes=256 << 20)
    async with Cluster(1, lambda: next(builds)(), data_dir="data", config=config) as cluster:
        await cluster.nodes[0].propose(FILL.encode())
        await cluster.nodes[0].aclose()
        voter = await cluster.restart(1)
        learner = await cluster.add()
        await learner.read_barrier()
        cluster.isolate(2)
        with shortage_from("migrate", "descriptors"):
            upgrade = asyncio.ensure_future(voter.upgrade_to(2))
            await LOG.wait_for("database waits")
        await upgrade
        with shortage_from("migrate", "descriptors"):
            cluster.heal()
            await LOG.wait_for("database waits")
        for node in voter, learner:
            assert await node.query(SEEN.encode()) == 1000


async def database_calls():
    async with lone_node(Database()) as node:
        db = connect(node, migrations={"notes": TABLE})
        await db.execute(FILL)
        await through_shortage("descriptors", lambda: db.execute(UPDATE), "database waits")
        assert await through_shortage("descriptors", lambda: db.fetch(SEEN), "query waits") == [{"seen": 1000}]
        # This time, the pool has a connection.
        assert await through_shortage("descriptors", lambda: db.fetch(SEEN), "query waits") == [{"seen": 1000}]


@contextlib.contextmanager
def shortage_from(method, what):
    """A shortage that lasts from the first call of this method of `Store` to the end of the block."""
    original = getattr(Store, method)
    with contextlib.ExitStack() as stack:

        def call(*arguments):
            setattr(Store, method, original)
            stack.enter_context(without(what))
            return original(*arguments)

        stack.enter_context(mock.patch.object(Store, method, call))
        yield


async def sqlite_restore(method, what):
    async with Cluster(1, Notes, data_dir="data", config=CONFIG) as cluster:
        await cluster.nodes[0].propose_many([FILL.encode(), UPDATE.encode()])
        await cluster.nodes[0].snapshot()
        with shortage_from(method, what):
            added = asyncio.ensure_future(cluster.add(timeout=60))
            await LOG.wait_for("snapshot waits")
        assert await (await added).query(SEEN.encode()) == 1000
        assert not list(pathlib.Path("data/node-2/state-machine/scratch").iterdir())


async def sqlite_threads():
    async with lone_node(Notes()) as node:
        with without("threads"):
            await node.propose(FILL.encode())
            await LOG.wait_for("checkpoint of the database waits")
            await node.propose(UPDATE.encode())
        endless = b"WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT count(*) FROM n"
        with without("threads"), pytest.raises(aioraft.ReadTimeoutError):
            await node.query(endless, timeout=0.2)
        await through_shortage("threads", node.snapshot, "a snapshot waits")
        await node.propose(UPDATE.encode())
        wal = pathlib.Path("data/state-machine/state.sqlite3-wal")
        await until(lambda: wal.stat().st_size < 5_000_000, "no abandoned query keeps the WAL from being reset")
        assert await node.query(SEEN.encode()) == 2000


async def lookup_threads():
    async with lone_node(Counter()) as node:
        await node.propose(b"")
        with socket.create_server(("127.0.0.1", 0)) as peer:
            peer.setblocking(False)
            address = f"localhost:{peer.getsockname()[1]}"
            await through_shortage("threads", lambda: node.add_learner(2, address), "name lookups")
            connection, _ = await asyncio.get_running_loop().sock_accept(peer)
            connection.close()


async def handler_threads():
    objects = {"jobs": Queue[int]()}
    with aioraft.sync.Node(id=1, members={1: "127.0.0.1:0"}, data_dir="data", objects=objects) as node:
        jobs = node.object(aioraft.sync.Queue[int], "jobs")
        handled = []
        consumer = ThreadPoolExecutor().submit(jobs.consume, handled.append)
        with without("threads"):
            jobs.put(7)
            await LOG.wait_for("aioraft-handler waits")
        await until(lambda: handled == [7], "the job runs")
    consumer.result()


async def worker_restart():
    """The node stops, because its state cannot be rolled back. Its worker starts it again after the shortage."""

    class Opening(Counter):
        def apply(self, entry):
            pathlib.Path(os.devnull).read_bytes()
            return super().apply(entry)

    async with aioraft.Node.from_env(state_machine=Opening, data_dir="data", config=CONFIG) as worker:
        await worker.propose(b"")
        stopped = asyncio.ensure_future(worker.wait_stopped())
        with without("descriptors"):
            write = asyncio.ensure_future(worker.propose(b""))
            await LOG.wait_for("the node has failed")
            with pytest.raises(OSError, match="open files"):
                MachineRecord.read("data")
        assert await write == 2
        assert not stopped.done()


if __name__ == "__main__":
    logging.basicConfig(handlers=[LOG, logging.StreamHandler()])
    if os.getuid() == 0 and sys.argv[-1].endswith("threads"):
        os.setuid(65534)  # the limit does not apply to root
    with tempfile.TemporaryDirectory() as folder:
        os.chdir(folder)
        asyncio.run(globals()[sys.argv[1]](*sys.argv[2:]))
