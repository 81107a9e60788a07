"""Rule L7: one table of misbehaving handlers, against all four loops, in asyncio and in `aioraft.sync`."""

import asyncio
import contextlib
import contextvars
import dataclasses
import datetime
import signal
import subprocess
import sys
import threading
import time

import anyio
import pytest

import aioraft
import aioraft.sync
from aioraft._binding._background import _supervisor
from aioraft.objects import Counter, Queue
from aioraft.testing import TEST_CONFIG, Cluster
from tests.support.processes import DEADLINE_S
from tests.support.waiting import until

pytestmark = pytest.mark.asyncio

tenant = contextvars.ContextVar("tenant", default="none")

LOOPS = {
    "job": lambda calls, jobs, run, ttl, **more: jobs.consume(run, lease=ttl, retry_after=0.01, **more),
    "tick": lambda calls, jobs, run, ttl, **more: calls.every(0.05, name="a", ttl=ttl).run(run, **more),
    "election": lambda calls, jobs, run, ttl, **more: calls.election("a", ttl).run(run, **more),
    "shard": lambda calls, jobs, run, ttl, **more: calls.share("a", shards=1, run=run, ttl=ttl, **more),
}
each_loop = pytest.mark.parametrize("loop", LOOPS)
both_ways = pytest.mark.parametrize("is_sync", [False, True], ids=["asyncio", "sync"])


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch):
    for name in ("_GRACE_S", "_CLEAN_GRACE_S", "_REPEAT_S"):
        monkeypatch.setattr(_supervisor, name, 0.02)
    for module in ("_binding._background._handler_loops", "_binding._coordination._shards"):
        monkeypatch.setattr(f"aioraft.{module}.retry_delay_s", lambda _: 0.01)


def cluster_of(size):
    return Cluster(size, objects={"jobs": Queue[int](attempts=1), "saved": Counter()})


def blocking_client(cluster, **settings):
    config = dataclasses.replace(TEST_CONFIG, **settings)
    return aioraft.sync.connect(cluster.nodes[0].address, cluster="aioraft.testing", config=config)


@contextlib.asynccontextmanager
async def looping(cluster, loop, handler, is_sync, ttl=30, items=1, **more):
    """Yield the node or client that runs the loop, and the loop's task."""
    calls = node = cluster.nodes[0]
    await asyncio.gather(*map(node.objects["jobs"].put, range(items)))
    if is_sync:
        calls = blocking_client(cluster)
        running = asyncio.to_thread(lambda: LOOPS[loop](calls, calls.object(Queue[int], "jobs"), handler, ttl, **more))
    else:
        running = LOOPS[loop](node, node.objects["jobs"], handler, ttl, **more)
    task = asyncio.create_task(running)
    try:
        yield calls, task
    finally:
        await asyncio.to_thread(calls.close) if is_sync else task.cancel()
        await asyncio.wait_for(asyncio.gather(task, return_exceptions=True), DEADLINE_S)


def throw(error):
    raise error


async def cancel_itself():
    asyncio.current_task().cancel()
    await asyncio.Event().wait()


async def swallow_cancellation():
    for _ in range(3):
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.Event().wait()
    await asyncio.Event().wait()


MISBEHAVIOURS = {  # each fails its own call: what an asynchronous handler does, and a blocking one
    "raises": (lambda: throw(ValueError()),) * 2,
    "exits": (sys.exit,) * 2,
    "raises a BaseException": (lambda: throw(BaseException()),) * 2,
    "raises an error of a closed node": (lambda: throw(aioraft.NodeClosedError("another one")),) * 2,
    "is cancelled from inside": (cancel_itself, lambda: throw(asyncio.CancelledError())),
    "hangs, and swallows its cancellation": (swallow_cancellation, lambda: throw(TimeoutError(time.sleep(0.4)))),
}


@pytest.mark.slow
@each_loop
@both_ways
async def test_l7_a_handler_harms_only_its_own_call(loop, is_sync):
    left, tenants = [it[is_sync] for it in MISBEHAVIOURS.values()], []

    def handler(_):
        tenants.append(tenant.get())
        tenant.set("ann")
        return left.pop()() if left else None

    count = len(left)
    async with cluster_of(1) as cluster:
        async with looping(cluster, loop, handler, is_sync, items=count + 1, time_limit=0.2) as (calls, _):
            await until(lambda: len(tenants) > count, "the loop has gone on")
            metrics = calls.metrics().tasks
        assert (set(tenants), metrics.failures, metrics.hangs > 0) == ({"none"}, count, True)
        assert len(await cluster.nodes[0].objects["jobs"].failed()) == (count if loop == "job" else 0)


async def test_a_task_factory_may_await_after_the_handler():
    async def with_clean_up(coroutine):
        result = await coroutine
        await asyncio.sleep(0)
        return result

    loop, seen = asyncio.get_running_loop(), []
    async with cluster_of(1) as cluster, looping(cluster, "job", seen.append, False, items=2):
        loop.set_task_factory(lambda _, coroutine, **options: asyncio.Task(with_clean_up(coroutine), **options))
        try:
            await until(lambda: len(seen) == 2, "the loop has gone on")
        finally:
            loop.set_task_factory(None)


@pytest.mark.slow
@pytest.mark.once_each("loop")
@each_loop
@both_ways
async def test_l7_lost_work_is_shown_and_cancelled_until_it_ends(loop, is_sync, caplog):
    has_begun, may_end = threading.Event(), threading.Event()

    async def stubborn():
        while not may_end.is_set():
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.Event().wait()

    def handler(_):
        has_begun.set()
        return may_end.wait(DEADLINE_S) if is_sync else stubborn()

    async with cluster_of(2) as cluster, looping(cluster, loop, handler, is_sync, ttl=1) as (calls, _):
        try:
            await until(has_begun.is_set, "the handler runs")
            cluster.isolate(2)
            await until(lambda: calls.metrics().tasks.lost == 1 and "still running" in caplog.text, "it is shown")
            assert is_sync or "still running" in calls._loops.why_not_ready()
        finally:
            may_end.set()
        await until(lambda: calls.metrics().tasks.lost == 0, "it has ended")
        cluster.heal()


@pytest.mark.virtual
async def test_a_shard_that_is_slow_to_end_holds_up_no_other():
    begun, may_end = [], asyncio.Event()

    async def poll(shard):
        begun.append(shard.number)
        while shard.number == 0 and not may_end.is_set():
            with contextlib.suppress(asyncio.CancelledError):
                await may_end.wait()
        await asyncio.Event().wait()

    async with asyncio.TaskGroup() as tasks, cluster_of(1) as cluster:
        [node] = cluster.nodes
        tasks.create_task(node.share("a", shards=3, run=poll))
        try:
            await until(lambda: len(begun) == 3, "all shards run")
            for claim in [*node._log.claims()._claims.values()]:
                claim.mark_lost()
            await until(lambda: sorted(begun) == [0, 1, 1, 2, 2], "the others run again")
        finally:
            may_end.set()


@both_ways
async def test_a_handler_that_does_not_run_ends_its_loop_and_leaves_the_job(is_sync):
    def handler(_):
        return asyncio.sleep(0) if is_sync else (it for it in ())

    async with cluster_of(1) as cluster, looping(cluster, "job", handler, is_sync) as (_, task):
        with pytest.raises(aioraft.ConfigError, match="define it without"):
            await task
        assert (await cluster.nodes[0].objects["jobs"].get(timeout=DEADLINE_S / 2)).item == 0


async def test_a_blocking_job_that_succeeds_after_its_cancellation_is_done():
    has_begun, may_end = threading.Event(), threading.Event()
    async with cluster_of(1) as cluster:
        async with looping(cluster, "job", lambda _: has_begun.set() or may_end.wait(), True) as (client, task):
            await until(has_begun.is_set, "the handler runs")
            client._run(lambda it: [(worker.stop(), worker.cancel("closes")) for worker in it._loops.workers])
            await until(lambda: client.metrics().tasks.hangs, "it is cancelled")
            may_end.set()
            await task
        jobs = cluster.nodes[0].objects["jobs"]
        assert (await jobs.size(), await jobs.failed()) == (0, [])


async def test_jobs_finish_under_a_cancelled_scope_of_anyio():
    async def handler(_):
        scope.cancel()
        await saved.add()
        await saved.add()

    async with Cluster(1, objects={"jobs": Queue[int](), "saved": Counter()}, config=aioraft.Config()) as cluster:
        jobs, saved = cluster.nodes[0].objects.values()
        await jobs.put(1)
        with anyio.CancelScope() as scope:
            await jobs.consume(handler)
        assert (await saved.value(), await jobs.size()) == (2, 0)


async def test_a_blocking_shard_saves_its_position_when_it_is_given_up():
    def follow(shard):
        client._run(lambda it: [worker.stop() for worker in it._loops.workers])
        while not shard.lost:
            time.sleep(0.01)
        client.object(Counter, "saved").add(holding=shard)

    async with cluster_of(1) as cluster, looping(cluster, "shard", follow, True) as (client, task):
        await task
        assert await cluster.nodes[0].objects["saved"].value() == 1


@pytest.mark.parametrize("in_handler", [False, True])
async def test_close_does_not_wait_for_its_own_thread(in_handler):
    def run():
        client = blocking_client(cluster, close_timeout=10 * DEADLINE_S)
        if in_handler:
            return client.election("a", 600).run(lambda _: client.close())
        with pytest.raises(aioraft.LockLostError), client.election("a", 600):
            client.close()

    async with cluster_of(1) as cluster, asyncio.timeout(DEADLINE_S):
        await asyncio.to_thread(run)
        async with cluster.nodes[0].election("a") as grant:
            assert not grant.lost


@pytest.mark.virtual
async def test_a_tick_that_hangs_is_reported(caplog):
    may_end = asyncio.Event()
    async with cluster_of(1) as cluster, looping(cluster, "tick", lambda _: may_end.wait(), False, ttl=1) as (node, _):
        await until(lambda: node.metrics().tasks.hangs and "the timer 'a' has run for" in caplog.text, "a warning")
        may_end.set()


@pytest.mark.parametrize("missed", ["skip", "run"])
@pytest.mark.parametrize(
    ("before", "after"), [("0 3 1 * *", "0 4 1 * *"), ("0 3 1 * *", "0 3,4 1 * *"), (40 * 86_400, 10 * 86_400)]
)
@pytest.mark.virtual
async def test_an_edited_schedule_fires_no_past_ticks(before, after, missed):
    def timer(calls, when):
        return (calls.cron if isinstance(when, str) else calls.every)(when, name="a", missed=missed)

    now, old, new = datetime.datetime.now(datetime.UTC), [], []
    first = (now.replace(day=1) + datetime.timedelta(32)).replace(day=1, hour=3, minute=1)
    async with asyncio.TaskGroup() as tasks, cluster_of(1) as cluster:
        async with cluster.connect() as client:
            tasks.create_task(timer(client, before).run(old.append))
            await cluster.advance((first - now).total_seconds() if isinstance(before, str) else 1)
            await cluster.advance(25 * 86_400)
        tasks.create_task(timer(cluster.nodes[0], after).run(new.append))
        await cluster.advance(1)
        assert (bool(old), new) == (True, [])
        await cluster.advance(10 * 86_400)
        assert new


def exit_once(number, frame):
    signal.signal(number, signal.SIG_DFL)
    sys.exit()


def exit_without_arguments(number, frame):
    del number, frame
    sys.exit()


@pytest.mark.skipif(sys.platform == "win32", reason="needs SIGUSR1")
@pytest.mark.parametrize(
    "on_signal", [lambda *_: sys.exit(), exit_once, lambda *_: exit_once(signal.SIGUSR1, None), exit_without_arguments]
)
async def test_the_exit_of_a_signal_handler_is_no_failure_of_the_code_that_it_interrupts(on_signal):
    before = signal.signal(signal.SIGUSR1, on_signal)
    try:
        with pytest.raises(SystemExit) as raised:
            signal.raise_signal(signal.SIGUSR1)
        assert _supervisor._ends_the_process(raised.value)
    finally:
        signal.signal(signal.SIGUSR1, before)


DJANGO = """
import asyncio, sys, threading, aioraft.objects, aioraft.sync
from asgiref.sync import sync_to_async
from django.conf import settings
from django.db import connection
settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": sys.argv[1]}})

def query_and_lose_connection(_):
    connection.cursor().execute("SELECT 1")
    together.wait(20)  # each call has a thread of its own
    connection.connection.close()

together = threading.Barrier(2)

async def main():
    jobs = aioraft.objects.Queue[int](attempts=1)
    async with aioraft.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=None, objects={"jobs": jobs}) as node:
        client = aioraft.sync.connect(node.address)
        blocking = client.object(aioraft.objects.Queue[int], "jobs")
        for loop in jobs.consume(sync_to_async(query_and_lose_connection), concurrency=2), asyncio.to_thread(blocking.consume, query_and_lose_connection, concurrency=2):
            task = asyncio.create_task(loop)
            await asyncio.gather(*map(jobs.put, range(4)))
            await anext(it async for it in aioraft.objects.watch_query(jobs.size) if not it)
            task.cancel()
            await asyncio.wait([task])
        await asyncio.to_thread(client.close)
        print(await jobs.failed())

asyncio.run(main())
"""


@pytest.mark.slow
async def test_a_lost_database_connection_of_django_fails_no_later_job(tmp_path):
    assert subprocess.check_output([sys.executable, "-c", DJANGO, tmp_path / "db"], timeout=DEADLINE_S).strip() == b"[]"
