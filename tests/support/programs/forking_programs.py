"""Programs that fork while aioraft's threads use SQLite. The arguments are a function's name and a directory."""

import asyncio
import os
import signal
import sqlite3
import sys
import threading
import warnings
from unittest import mock

import aioraft
from aioraft._binding._runtime._sqlite_fork_gate import fork_gate
from aioraft.sqlite import Database, connect
from aioraft.sqlite._readers import PinnedRead
from aioraft.sqlite._slow_write_offload import SlowWrite
from tests.support.waiting import until

WORDS = {
    "1": """CREATE TABLE word (text); CREATE TABLE result (value);
    /* allow recursion */ WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 1500) INSERT INTO word SELECT i FROM n"""
}
ALLOCATING = "SELECT count(*) AS n FROM word a, word b WHERE upper(a.text || printf('%0200d', b.text)) != ''"
"""Holds the lock of SQLite's allocator for much of its time."""


def fork_and_use_sqlite(exit_child=os._exit):
    if (child := os.fork()) == 0:
        signal.alarm(20)
        sqlite3.connect(":memory:").execute("SELECT 1")
        exit_child(0)
    assert os.waitpid(child, 0)[1] == 0, "a child has hung"


async def fork_during(call):
    running = asyncio.ensure_future(call)
    while not (await asyncio.wait([running], timeout=0.002))[0]:
        fork_and_use_sqlite()
    return running.result()


def counting_runs(kind):
    return mock.patch.object(kind, "run", autospec=True, side_effect=kind.run)


async def query(db):
    with counting_runs(PinnedRead) as run:
        assert await fork_during(db.fetch(ALLOCATING, timeout=None)) == [{"n": 1500**2}]
    assert run.call_count < 5, "each fork has restarted the query"


async def write(db):
    counting_pauses = mock.patch.object(fork_gate, "_wait_for_forks", wraps=fork_gate._wait_for_forks)
    with counting_runs(SlowWrite) as run, counting_pauses as pause:
        result = await fork_during(db.execute(f"INSERT INTO result {ALLOCATING} RETURNING value", timeout=None))
    assert (result.rows, run.call_count) == ([{"value": 1500**2}], 1)
    assert pause.call_count > 3, "the children were only lucky"


async def loop_in_another_thread(db):
    def fork_repeatedly():
        for _ in range(100):
            fork_and_use_sqlite()

    forking = asyncio.ensure_future(asyncio.to_thread(fork_repeatedly))
    while not forking.done():
        await asyncio.gather(*(db.execute(f"INSERT INTO result {ALLOCATING} AND a.rowid < 3") for _ in range(20)))
    await forking


def new_node(folder):
    return aioraft.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=folder, state_machine=Database)


def child_that_finalizes(folder):
    """If the child closed the inherited writer, its rollback would change the WAL's index, which is shared."""

    async def begin():
        await node.start()
        await db.migrate()
        writing = asyncio.ensure_future(db.execute("CREATE TABLE large AS SELECT zeroblob(10000) AS data FROM word"))
        await until(executed.is_set, "the write")
        return writing

    async def finish(writing):
        await writing
        assert await db.fetch("SELECT sum(length(data)) AS n FROM large") == [{"n": 15_000_000}]
        assert await db.fetch("PRAGMA integrity_check") == [{"integrity_check": "ok"}]
        await node.aclose()

    def hold_large_write(write, allow_commit=SlowWrite.allow_commit):
        if b"large" in write._entry.data:
            held.append(write)
            executed.set()
        else:
            allow_commit(write)

    node, executed, held = new_node(folder), threading.Event(), []
    db = connect(node, migrations=WORDS)
    loop = asyncio.new_event_loop()
    with mock.patch.object(SlowWrite, "allow_commit", hold_large_write):
        writing = loop.run_until_complete(begin())
    fork_and_use_sqlite(sys.exit)
    held[0].allow_commit()
    loop.run_until_complete(finish(writing))


async def run_with_database(program, folder):
    async with new_node(folder) as node:
        db = connect(node, migrations=WORDS)
        await db.migrate()
        await program(db)


if __name__ == "__main__":
    warnings.simplefilter("ignore", DeprecationWarning)  # about a fork in a process with threads
    name, folder = sys.argv[1:]
    if name == "child_that_finalizes":
        child_that_finalizes(folder)
    else:
        asyncio.run(run_with_database(globals()[name], folder))
