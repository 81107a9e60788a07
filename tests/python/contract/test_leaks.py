"""No kind of call leaves Python objects behind, whether it succeeds, fails, is slow or is cancelled."""

import asyncio
import contextlib
import gc
import itertools
import logging
import sqlite3
import sys
import sysconfig

import pytest

import aioraft
from aioraft.objects import Counter, Dict, Queue
from aioraft.sqlite import Database, connect
from aioraft.testing import Cluster

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual(always=True)]

CALLS = 400
TASKS = 20
ROUNDS_MAX = 5


class Tally(aioraft.StateMachine[int], raises=ValueError):
    count = 0

    def apply(self, entry):
        self.count += int(entry.data)
        return self.count

    def query(self, question):
        return self.count


async def cancelled(call, turns):
    task = asyncio.ensure_future(call)
    for _ in range(turns):
        await asyncio.sleep(0)
    task.cancel()
    await asyncio.wait([task])


async def failing(call, error):
    with pytest.raises(error):
        await call


async def entered(context):
    async with context:
        pass


def calls_of_a_state_machine(calls):
    """Each function takes a number that no other call gets."""

    async def commit(_):
        next_entry = asyncio.ensure_future(anext(calls.commits()))
        while not next_entry.done():
            await calls.propose(b"1")

    found = {
        "propose": lambda _: calls.propose(b"1"),
        "propose_many": lambda _: calls.propose_many([b"1", b"2"]),
        "rejected proposal": lambda _: failing(calls.propose(b"x"), aioraft.ApplyError),
        "cancelled proposal": lambda n: cancelled(calls.propose(b"1"), n % 3),
        "query": lambda _: calls.query(b""),
        "stale query": lambda _: calls.query(b"", stale=True),
        "cancelled query": lambda n: cancelled(calls.query(b""), n % 3),
        "watch": lambda n: anext(calls.watch(b"%d" % n)),
        "cancelled watch": lambda n: cancelled(anext(calls.watch(b"%d" % n)), n % 3),
        "lock": lambda n: entered(calls.lock(f"lock {n}")),
        "contended lock": lambda _: entered(calls.lock("lock")),
        "cancelled lock": lambda n: cancelled(entered(calls.lock(f"lock {n}")), n % 3),
    }
    if isinstance(calls, aioraft.Node):
        found |= {"commits": commit, "cancelled commits": lambda n: cancelled(anext(calls.commits()), n % 3)}
    return found


def new_objects():
    return {"counter": Counter(), "names": Dict[int](), "jobs": Queue[int]()}


def calls_of_objects(calls):
    counter, names, jobs = calls.objects["counter"], calls.objects["names"], calls.objects["jobs"]

    async def add(transaction, number):
        await transaction.on(names).put(f"{number % TASKS}", 1)

    async def work(number):
        await jobs.put(number)
        await jobs.done((await jobs.take())[0])

    return {
        "command": lambda _: counter.add(1),
        "cancelled command": lambda n: cancelled(counter.add(1), n % 3),
        "read": lambda n: names.get(f"{n}"),
        "watch": lambda n: anext(names.watch(f"{n}")),
        "transaction": lambda n: calls.transact(add, n),
        "job": work,
        "cancelled wait for a job": lambda n: cancelled(jobs.get(), n % 3),
    }


def calls_of_a_database(calls):
    """In virtual time, about half of the reads and the larger writes count as slow, and run in a simulated thread."""
    db = connect(calls, migrations={"1": f"CREATE TABLE t (n); INSERT INTO t VALUES {', '.join(['(1)'] * 100)}"})
    return {
        "read": lambda _: db.fetch("SELECT n FROM t LIMIT 1"),
        "failed read": lambda _: failing(db.fetch("SELECT nothing_here"), sqlite3.OperationalError),
        "cancelled read": lambda n: cancelled(db.fetch("SELECT n FROM t LIMIT 1"), n % 4),
        "write": lambda _: db.execute("UPDATE t SET n = n + 1 WHERE rowid = 1"),
        "slow write": lambda _: db.execute("UPDATE t SET n = n + 1"),
        "failed write": lambda _: failing(db.execute("UPDATE t SET n = 0 WHERE 0", expect=1), sqlite3.IntegrityError),
        "cancelled write": lambda n: cancelled(db.execute("UPDATE t SET n = 0 WHERE rowid = 1"), n % 3),
        "watch": lambda n: anext(db.watch("SELECT ?", [n])),
    }


SUBJECTS = {
    "state machine": (Tally, calls_of_a_state_machine),
    "objects": (None, calls_of_objects),
    "database": (Database, calls_of_a_database),
}


@pytest.fixture
def cheap_collections():
    """Keep the objects of earlier tests out of the collections, and the log records out of pytest's lists."""
    gc.freeze()
    logging.disable()
    yield
    logging.disable(logging.NOTSET)
    gc.unfreeze()


def allocated_blocks():
    # Unlike asyncio's loop, the simulated one can keep any number of cancelled timers until they are due.
    timers = asyncio.get_running_loop()._timers
    timers[:] = sorted(timer for timer in timers if not timer[-1].cancelled())
    gc.collect()
    return sys.getallocatedblocks()


async def leaks(call):
    """A cache stops growing, so one round with little growth is enough. A leak shows in every round."""
    numbers = itertools.count()
    for _ in range(ROUNDS_MAX):
        before = allocated_blocks()
        for _ in range(CALLS // TASKS):
            await asyncio.gather(*(call(next(numbers)) for _ in range(TASKS)))
        await asyncio.sleep(2)  # a watched query outlives its last watcher by a second
        if allocated_blocks() - before < CALLS / 4:
            return False
    return True


@pytest.mark.mostly_slow("state machine-node", "objects-node")
@pytest.mark.skipif(not sys.getallocatedblocks(), reason="needs Python's own allocator")
@pytest.mark.skipif(bool(sysconfig.get_config_var("Py_GIL_DISABLED")), reason="its count of blocks includes freed ones")
@pytest.mark.usefixtures("cheap_collections")
@pytest.mark.parametrize("caller", ["node", "client"])
@pytest.mark.parametrize("subject", SUBJECTS)
async def test_calls_leave_no_objects_behind(subject, caller, monkeypatch):
    monkeypatch.setattr("aioraft.objects._watching._waiting._KEPT", 50)  # the changes from which a watch can resume
    machine, calls_of = SUBJECTS[subject]
    objects = None if machine else new_objects()
    async with Cluster(1, machine, objects=objects) as cluster, contextlib.AsyncExitStack() as stack:
        calls = cluster.nodes[0]
        if caller == "client":
            calls = await stack.enter_async_context(cluster.connect(objects=objects))
        assert [name for name, call in calls_of(calls).items() if await leaks(call)] == []
