"""A failure at any step of the handover to a writer thread skips no entry, and hangs no node (rules C10, C12)."""

import asyncio
import contextlib
import sqlite3
import sys
import threading
import time
from unittest import mock

import pytest

import aioraft
from aioraft._binding._replica import _writer_thread
from aioraft._binding._replica._writer_thread import WriterThread
from aioraft._binding._runtime import _os_abstraction, runtime
from aioraft._binding._runtime._sqlite_fork_gate import ForkGate
from aioraft._binding._system.thread_clock import ThreadClock
from aioraft.sqlite import Database, connect
from aioraft.sqlite._slow_write_offload import SlowWrite
from aioraft.sqlite._store import Store
from aioraft.sqlite._transactions import Transactions
from aioraft.sqlite._wal import Wal
from tests.support.processes import DEADLINE_S

pytestmark = [pytest.mark.asyncio, pytest.mark.filterwarnings("ignore::pytest.PytestUnhandledThreadExceptionWarning")]

STEPS_OF_ANY_THREAD = {
    "start": (runtime, "start_thread"),
    "first tick": (WriterThread, "_schedule_tick"),
    "thread's body": (_os_abstraction, "_run_thread"),
    "clock": (_writer_thread, "ThreadClock"),
    "fork gate": (ForkGate, "_enter"),
    "message to the loop": (WriterThread, "_send"),
    "leaving the fork gate": (ForkGate, "_leave"),
    "end": (WriterThread, "_end"),
}
STEPS_OF_A_WRITE = STEPS_OF_ANY_THREAD | {
    "preparation": (Store, "begin_slow_write"),
    "run": (SlowWrite, "run"),
    "transaction": (Transactions, "_apply_alone"),
    "request to commit": (WriterThread, "call_on_loop"),
    "permission to commit": (SlowWrite, "allow_commit"),
    "outcome": (Store, "finish_slow_write"),
}
STEPS_OF_A_CHECKPOINT = STEPS_OF_ANY_THREAD | {"run": (Store, "checkpoint"), "copy": (Wal, "_copy")}


@contextlib.contextmanager
def failing_once(owner, name, error):
    """Yield a list that gets the error once it was raised."""
    original = getattr(owner, name)
    raised = []

    def fail_first(*arguments):
        if not raised:
            raised.append(error)
            raise error
        return original(*arguments)

    with mock.patch.object(owner, name, fail_first):
        yield raised


class SmallWal(Database):
    def configure(self, db):
        db.execute("PRAGMA wal_autocheckpoint = 20")


def node_in(folder, machine=Database):
    return aioraft.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=folder, state_machine=machine)


async def tables(node):
    return await connect(node).fetch("SELECT name FROM sqlite_master WHERE name GLOB 't[0-9]'")


@pytest.mark.slow
@pytest.mark.parametrize("error", [RuntimeError, MemoryError])
@pytest.mark.parametrize("step", STEPS_OF_A_WRITE)
async def test_a_write_runs_exactly_once_or_stops_the_node(tmp_path, step, error):
    with contextlib.suppress(aioraft.FatalError):
        async with node_in(tmp_path) as node:
            db = connect(node)
            await db.migrate()
            with failing_once(*STEPS_OF_A_WRITE[step], error()) as raised:
                await db.execute("CREATE TABLE t1 (n)", timeout=DEADLINE_S)  # a second run would raise
            assert await tables(node) == [{"name": "t1"}]
    assert raised
    async with node_in(tmp_path) as node:
        assert await tables(node) == [{"name": "t1"}]


async def test_a_thread_that_returns_without_its_write_stops_the_node(tmp_path):
    with mock.patch.object(SlowWrite, "run"), pytest.raises(aioraft.FatalError, match="has ended before"):
        async with node_in(tmp_path) as node:
            await connect(node).execute("CREATE TABLE t1 (n)")
    async with node_in(tmp_path) as node:
        assert await tables(node) == [{"name": "t1"}]


async def test_a_failure_after_the_commit_does_not_advise_skipping_the_entry(tmp_path):
    def apply_and_fail(write, before_commit, apply=SlowWrite._apply):
        apply(write, before_commit)
        raise sqlite3.OperationalError

    with mock.patch.object(SlowWrite, "_apply", apply_and_fail), pytest.raises(aioraft.FatalError) as raised:
        async with node_in(tmp_path) as node:
            await connect(node).execute("CREATE TABLE t1 (n)")
    assert "is applied" in str(raised.value)
    assert "--skip" not in str(raised.value)


@pytest.mark.slow
@pytest.mark.parametrize("error", [RuntimeError, MemoryError])
@pytest.mark.parametrize("step", STEPS_OF_A_CHECKPOINT)
async def test_a_checkpoint_is_retried_or_stops_the_node(tmp_path, step, error):
    acknowledged = 0
    with contextlib.suppress(aioraft.FatalError):
        async with node_in(tmp_path, SmallWal) as node:
            db = connect(node, migrations={"1": "CREATE TABLE t1 (n)"})
            await db.migrate()
            with failing_once(*STEPS_OF_A_CHECKPOINT[step], error()) as raised:
                for _ in range(40):
                    await db.execute("INSERT INTO t1 VALUES (zeroblob(20000))", timeout=DEADLINE_S)
                    acknowledged += 1
            [wal] = tmp_path.rglob("*-wal")
            assert wal.stat().st_size < 40 * 20000 / 2
    assert raised
    async with node_in(tmp_path, SmallWal) as node:
        row = await connect(node).fetch_one("SELECT count(*) AS n FROM t1")
    assert row["n"] in (acknowledged, acknowledged + 1)


@pytest.mark.skipif(sys.platform != "linux", reason="elsewhere the clock stays at zero")
async def test_the_clock_of_a_thread_needs_no_real_thread_id():
    """gevent replaces `get_ident` with the ID of a greenlet."""
    with mock.patch.object(threading, "get_ident", return_value=1):
        clock = ThreadClock()
    before_s = time.thread_time()
    assert before_s <= await asyncio.to_thread(clock.read) <= time.thread_time()
