"""Rules J3 to J5, and L7: retries, a full store, ids, transactions on one job, and the end of lost work."""

import asyncio
import contextlib
import functools
import inspect
import itertools
import logging
import random
import time

import pydantic
import pytest

import aioraft
from aioraft.objects import Dict, Queue, current_job, wait_until
from aioraft.testing import World
from tests.support.previous_logs import keep_gates_closed

FULL = aioraft.Config(max_state_bytes=200_000)


class Mail(pydantic.BaseModel):
    number: int
    text: str = ""


class OwnQueue(Queue[Mail]):
    @aioraft.command
    def touch(self) -> None:
        """Keeps the queue out of the catalog."""


def objects():
    return {
        "jobs": Queue[Mail](attempts=2),
        "endless": Queue[int](),
        "own": OwnQueue(attempts=2),
        "later": Queue[Mail](),
        "narrow": Queue[int](maxsize=2, attempts=2),
        "rows": Dict[str](),
    }


def play(script, config=None, seed=1):
    """Return what `script(worker)` returns in a process from `from_env`."""
    workers, results = [], []

    async def main(_):
        async with aioraft.Node.from_env(objects=objects(), config=config) as worker:
            workers.append(worker)
            await worker.wait_stopped()

    async def run():
        await asyncio.sleep(3)
        async with asyncio.timeout(100):
            results.append(await world.machines[0].processes[0].call(script, workers[0]))

    (world := World(seed, processes=1, main=main)).play(run)
    return results[0]


def in_a_worker(config=None):
    """Run a test by `play`. It gets the worker and its objects as keyword-only arguments."""

    def decorate(test):
        parameters = inspect.signature(test).parameters.values()
        wanted = [it.name for it in parameters if it.kind is it.KEYWORD_ONLY]

        def run(**given):
            play(lambda worker: test(**given, **{it: worker.objects.get(it, worker) for it in wanted}), config)

        run.__signature__ = inspect.Signature([it for it in parameters if it.name not in wanted])
        return run

    return decorate


@contextlib.asynccontextmanager
async def consumed(queue, handler, **options):
    task = asyncio.create_task(queue.consume(handler, **options))
    try:
        yield
    finally:
        task.cancel()
        await asyncio.wait([task])


async def until_empty(queue):
    async for size in aioraft.objects.watch_query(queue.size):
        if not size:
            return


async def fill(queue, rows, text_bytes):
    """Fill the store with jobs, and the rest with rows. Return the number of jobs."""
    with contextlib.suppress(aioraft.MemoryLimitError):
        for number in range(20):
            await queue.put(Mail(number=number, text="x" * text_bytes))
    for size in 5000, 0:
        with contextlib.suppress(aioraft.MemoryLimitError):
            for number in itertools.count():
                await rows.put(f"filler {size} {number}", "x" * size)
    return await queue.size()


@pytest.fixture(autouse=True)
def no_tracebacks(caplog):
    caplog.set_level(logging.CRITICAL, "aioraft.tasks")


# Retries


@pytest.mark.slow
@in_a_worker()
async def test_j3_a_retry_goes_behind_the_jobs_that_were_ready_before_it(*, endless):
    order = []

    async def work(item):
        order.append(item)
        await asyncio.sleep(1)
        if item == 4:
            await endless.put(6)
        if current_job().attempt <= {0: 1, 1: 2, 3: 1}.get(item, 0):
            raise ConnectionError

    for item in range(6):
        await endless.put(item, priority=int(item == 0))
    async with consumed(endless, work, retry_after=0.1):
        await until_empty(endless)
    assert order == [0, 1, 0, 2, 3, 4, 5, 1, 3, 6, 1]


@pytest.mark.slow
@pytest.mark.parametrize("name", ["jobs", "own"])
@in_a_worker()
async def test_j3_a_good_retry_gets_through_a_run_of_bad_jobs(name, *, worker):
    async def work(mail):
        if mail.number < 100 or current_job().attempt == 1:
            raise LookupError
        done.set()

    jobs, done = worker.objects[name], asyncio.Event()
    for number in range(101):
        await jobs.put(Mail(number=number))
    async with consumed(jobs, work):
        await asyncio.wait_for(done.wait(), 15)


@pytest.mark.slow
@in_a_worker()
async def test_retries_spread_within_their_bounds(*, endless):
    times = [[] for _ in range(4)]

    async def work(item):
        times[item].append(time.monotonic())
        if current_job().attempt < 3:
            raise ConnectionError

    await asyncio.gather(*map(endless.put, range(4)))
    async with consumed(endless, work, retry_after=10, concurrency=4):
        await until_empty(endless)
    assert all(second - first > 9.9 for first, second, _ in times)
    pauses = sorted(third - second for _, second, third in times)
    assert 14.9 < pauses[0] < pauses[-1] - 0.5 < 19.7


@pytest.mark.slow
@in_a_worker()
async def test_the_age_of_a_backlog_counts_from_before_its_ordering_key(*, endless):
    for id in "abc":
        await endless.submit(0, id=id, ordering_key="shop")
        await asyncio.sleep(3)
    job, ages = await endless.take(), []
    for step in endless.size(), endless.done(job.lease), endless.take(), endless.cancel("c"):
        await step
        ages.append(round((await endless.counts()).oldest_s))
    assert ages == [6, 6, 3, 0]


# A lack of room


@pytest.mark.slow
@pytest.mark.parametrize("name", ["jobs", "own"])
@in_a_worker(FULL)
async def test_j4_a_backlog_moves_through_two_queues_of_a_full_store(name, *, worker, later, rows):
    jobs = worker.objects[name]
    count = await fill(jobs, rows, 12_000)
    async with consumed(jobs, aioraft.transactional(lambda t, mail: t.on(later).put(mail)), concurrency=2):
        await until_empty(jobs)
    async with consumed(later, aioraft.transactional(lambda t, mail: t.on(rows).put(f"sent {mail.number}", ""))):
        await until_empty(later)
    assert await rows.count("sent") == count > 10


@pytest.mark.slow
@pytest.mark.parametrize("way", ["transactional", "plain", "wrapped", "in a task group", "beside a former release"])
def test_j4_a_job_waits_for_memory_without_an_attempt(way, monkeypatch):
    async def script(worker):
        jobs, rows, calls = worker.objects["jobs"], worker.objects["rows"], []

        async def store(rows, mail):
            calls.append(current_job())
            await rows.put(f"sent {mail.number}", "x" * 8000)

        async def work(mail):
            if way == "transactional":
                await aioraft.transactional(lambda t: store(t.on(rows), mail))()
            elif way == "in a task group":
                async with asyncio.TaskGroup() as tasks:
                    tasks.create_task(store(rows, mail))
            else:
                try:
                    await store(rows, mail)
                except aioraft.RaftError as error:
                    if way == "wrapped":
                        raise RuntimeError("MemoryLimitError") from error
                    raise

        count = await fill(jobs, rows, 0)
        async with consumed(jobs, work):
            await asyncio.sleep(12)
            assert count < len(calls) <= (7 if "former" in way else 5) * count
            assert "former" in way or "MemoryLimitError" in (await jobs.status(calls[0].id)).error
            await rows.clear()
            await asyncio.wait_for(until_empty(jobs), 17)
        assert (await rows.size(), {it.attempt for it in calls}) == (count, {1})

    if "former" in way:
        keep_gates_closed(monkeypatch)
    play(script, FULL)


@pytest.mark.slow
@in_a_worker(FULL)
async def test_j4_in_a_full_store_a_job_keeps_its_own_error_and_what_never_fits_uses_attempts(*, jobs, rows):
    async def work(mail):
        await rows.put("large", "x" * (300_000 // (mail.number % 2)))

    count = await fill(jobs, rows, 0)
    async with consumed(jobs, work, concurrency=4):
        await until_empty(jobs)
    errors = [it.error.partition(":")[0].rpartition(".")[2] for it in await jobs.failed_jobs()]
    assert errors == ["ZeroDivisionError", "MemoryLimitError"] * (count // 2)


@pytest.mark.slow
@in_a_worker(FULL)
async def test_j4_errors_take_a_bounded_room_beyond_the_limit(monkeypatch, *, jobs, rows):
    monkeypatch.setattr("aioraft.objects._queues._queue._FREE_LEASES_MAX", 3)
    count = await fill(jobs, rows, 0)
    async with consumed(jobs, lambda _: 1 / 0):
        await asyncio.sleep(10)
    assert (await jobs.size(), (await jobs.counts()).failed) == (count - 3, 3)


@pytest.mark.slow
@pytest.mark.parametrize("is_transactional", [False, True])
@in_a_worker()
async def test_j4_a_job_waits_for_its_next_queue_without_an_attempt(is_transactional, *, jobs, narrow):
    in_one_entry = aioraft.transactional(lambda t, mail: t.on(narrow).put(mail.number))
    await asyncio.gather(*(jobs.put(Mail(number=it)) for it in range(5)))
    async with consumed(jobs, in_one_entry if is_transactional else lambda mail: narrow.put(mail.number)):
        await asyncio.sleep(10)
        async with consumed(narrow, (done := []).append):
            await until_empty(jobs)
            await until_empty(narrow)
    assert sorted(done) == [*range(5)]


@pytest.mark.slow
@in_a_worker()
async def test_j4_items_that_never_fit_a_queue_use_attempts(*, jobs, narrow):
    await jobs.put(Mail(number=0))
    async with consumed(jobs, aioraft.transactional(lambda t, _: asyncio.gather(*map(t.on(narrow).put, range(3))))):
        assert "3 never fit" in (await wait_until(jobs.failed_jobs))[0].error
    await asyncio.gather(narrow.put(0), narrow.put(1))
    async with consumed(narrow, aioraft.transactional(lambda t, item: t.on(narrow).put(item))):
        assert "the queue is full" in (await wait_until(narrow.failed_jobs))[0].error


@pytest.mark.slow
@in_a_worker()
async def test_j4_a_full_queue_of_the_same_name_in_another_group_is_another_queue(*, worker):
    stages = worker.groups("stages", lambda: Queue[int](maxsize=2, attempts=1))
    first, second = [(await stages.open(it)).state for it in "ab"]
    await asyncio.gather(first.put(0), second.put(0), second.put(0))
    async with consumed(first, second.put):
        await asyncio.sleep(2)
    assert (await first.size(), await first.failed()) == (1, [])


@pytest.mark.slow
@pytest.mark.parametrize("is_transaction", [False, True])
@in_a_worker()
async def test_j4_a_full_queue_waits_for_a_full_one_of_its_name_in_another_group(is_transaction, *, worker):
    async def pass_on(item):
        await (second.transact(lambda t: t.on(second.state).put(item)) if is_transaction else second.state.put(item))

    stages = worker.groups("stages", lambda: Queue[int](maxsize=1, attempts=1))
    first, second = [await stages.open(it) for it in "ab"]
    await asyncio.gather(first.state.put(0), second.state.put(0))
    async with consumed(first.state, pass_on):
        await asyncio.sleep(2)
    assert (await first.state.size(), await first.state.failed()) == (1, [])


@pytest.mark.slow
@in_a_worker()
async def test_j4_a_job_that_has_lacked_room_keeps_its_priority(*, endless, narrow):
    await asyncio.gather(narrow.put(0), narrow.put(0), endless.put(0), endless.put(9, priority=9))
    async with consumed(endless, lambda item: narrow.put(9 // item), retry_after=2):
        await asyncio.sleep(1)
    await endless.put(5, priority=5)
    await asyncio.sleep(2)
    assert [(await endless.take()).item for _ in range(3)] == [9, 5, 0]


# Ids


async def ids_in(queue):
    ids = []
    async with consumed(queue, lambda _: ids.append(current_job().id)):
        await until_empty(queue)
    return ids


@pytest.mark.slow
def test_j5_ids_differ_between_queues_groups_and_clusters_and_after_clear():
    async def script(worker):
        queues, ids = [worker.objects[it] for it in ("jobs", "later", "own")], []
        for _ in range(2):
            await worker.transact(lambda t: asyncio.gather(*(t.on(it).put(Mail(number=0)) for it in queues)))
            await worker.transact(lambda t: t.on(queues[0]).clear())
            await worker.transact(lambda t: asyncio.gather(*(t.on(queues[0]).put(Mail(number=0)) for _ in range(9))))
            ids += await ids_in(queues[0])
        tenants = await asyncio.gather(*map(worker.groups("tenants", Queue[int]).open, "abc"))
        await asyncio.gather(*(it.state.put(0) for it in tenants))
        for queue in *queues, *(it.state for it in tenants):
            ids += await ids_in(queue)
        return ids

    ids = play(script, seed=1) + play(script, seed=2)
    assert len(set(ids)) == len(ids) == 2 * (18 + 4 + 3)


@pytest.mark.slow
def test_j5_a_job_from_before_the_upgrade_keeps_its_id(monkeypatch):
    async def script(worker):
        queue, seen = worker.objects["endless"], []
        await worker.transact(lambda t: asyncio.gather(*map(t.on(queue).put, range(20))))  # numbers ahead of the log
        former.clear()
        await queue.put(20)

        async def work(item):
            id = current_job().id
            assert (await queue.status(id)).id == id
            assert await queue.status(":".join([*id.split(":")[:2], "of another queue"])) is None
            seen.append((item, id.count(":")))

        async with consumed(queue, work):
            await until_empty(queue)
        assert seen == [(it, 1 if it < 20 else 2) for it in range(21)]

    former = [9]
    keep_gates_closed(monkeypatch, lambda: former)
    play(script)


# Transactions


@pytest.mark.slow
@in_a_worker()
async def test_x1_a_transaction_runs_again_if_its_job_has_changed_and_not_for_others(*, worker, endless, rows):
    rng, leases, ids, spared = random.Random(1), [0], [*"abc"], 0

    async def take():
        leases.append(job.lease if (job := await endless.take(rng.choice((0.5, 60)))) else leases[-1])

    async def put():
        await endless.put(0, priority=9)
        ids[3:] = [(await endless._take_without((), lease := rng.getrandbits(50), 1, 60))[1][lease].id]
        leases.append(lease)

    changes = [
        *[take, lambda: endless.give_back(leases[-1], rng.choice((0, 0.5)))] * 3,
        *[lambda: endless.submit(0, id=rng.choice("abc"), keep=0.5, ordering_key=rng.choice(("k", None)))] * 2,
        *(lambda call=call: call(rng.choice(ids)) for call in (endless.cancel, endless.retry, endless.delete)),
        *(put, endless.pop_failed, lambda: endless.done(leases[-1]), *[lambda: asyncio.sleep(0.6)] * 2),
    ]

    async def look(t, id, runs, has_read, may_end):
        runs.append(await t.on(endless).status(id))
        has_read.set()
        await may_end.wait()
        await t.on(rows).put("seen", id)

    await endless.set_limits(attempts=2)
    await put()
    for _ in range(150):
        may_end, looks = asyncio.Event(), {}
        for id in dict.fromkeys(ids):
            looks[id] = (
                (runs := []),
                asyncio.create_task(worker.transact(look, id, runs, it := asyncio.Event(), may_end)),
            )
            await it.wait()
        await rng.choice(changes)()
        now = {id: await endless.status(id) for id in looks}
        may_end.set()
        for id, (runs, task) in looks.items():
            await task
            assert len(runs) > 1 or runs == [now[id]]
            spared += len(runs) == 1
    assert spared > 400


def test_x1_a_change_from_before_the_upgrade_is_noticed(monkeypatch):
    async def script(worker):
        queue, rows = worker.objects["endless"], worker.objects["rows"]
        has_read, may_go_on = asyncio.Event(), asyncio.Event()

        async def look(t):
            row = await t.on(rows).get("a")
            has_read.set()
            await may_go_on.wait()
            return row, (await t.on(queue).status("a")).state

        await queue.submit(0, id="a")
        looking = asyncio.create_task(worker.transact(look))
        await has_read.wait()
        await worker.transact(lambda t: asyncio.gather(t.on(queue).cancel("a"), t.on(rows).put("a", "gone")))
        former.clear()
        await queue.put(0)
        may_go_on.set()
        assert await looking in [(None, "waiting"), ("gone", "cancelled")]

    former = [9]
    keep_gates_closed(monkeypatch, lambda: former)
    play(script)


@pytest.mark.slow
@in_a_worker()
async def test_x4_a_reader_of_the_whole_queue_holds_up_no_worker(*, worker, endless):
    async def slow(t):
        await t.on(endless).take()
        runs.put_nowait(None)
        await asyncio.sleep(1)

    await asyncio.gather(*map(endless.put, range(2)))
    runs, job = asyncio.Queue(), await endless.take()
    await worker.transact(lambda t: t.on(endless).renew(job.lease))
    favoured = asyncio.create_task(worker.transact(slow))
    await runs.get()
    await endless.put(0)
    await runs.get()
    assert await worker.transact(lambda t: t.on(endless).done(job.lease), timeout=0.5)
    await favoured


@pytest.mark.slow
@in_a_worker()
async def test_x4_a_quick_reader_of_the_whole_queue_gets_its_turn_among_workers(*, worker, endless, rows):
    async def report(t):
        size = await t.on(endless).size()
        await asyncio.sleep(0.05)
        await t.on(rows).put("size", str(size))

    await asyncio.gather(*map(endless.put, range(200)))
    async with consumed(endless, aioraft.transactional(lambda *_: asyncio.sleep(0.01))):
        await worker.transact(report)
    assert int(await rows.get("size")) > 100


# Stopping


@pytest.mark.slow
@in_a_worker()
async def test_the_clean_up_of_a_cancelled_job_keeps_its_time_after_an_error_of_ours(*, endless):
    async def work(_):
        try:
            await endless.cancel("a")
            await asyncio.sleep(60)
        finally:
            with contextlib.suppress(aioraft.ApplyError):
                await endless.submit(0, id="")
            await asyncio.sleep(3)
            is_clean.set()

    is_clean = asyncio.Event()
    await endless.submit(0, id="a")
    async with consumed(endless, work):
        await asyncio.wait_for(is_clean.wait(), 5)


@pytest.mark.parametrize("where", ["a handler", "a task of a handler", "the body of a lock"])
@in_a_worker()
async def test_l7_an_error_of_ours_does_not_end_a_cancellation(where, *, worker, rows):
    async def schedule(grant):
        asyncio.get_running_loop().call_later(1, grant._claim.mark_lost)
        try:
            while True:
                with contextlib.suppress(Exception):
                    try:
                        await asyncio.sleep(60)
                    finally:
                        await rows.put("position", "1", holding=grant)
        finally:
            ended.set()

    async def in_a_task(grant):
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(schedule(grant))

    async def under_a_lock():
        with pytest.raises(aioraft.LockLostError):
            async with worker.lock("scheduler") as grant:
                await schedule(grant)

    run = functools.partial(worker.election("scheduler").run, schedule if where == "a handler" else in_a_task)
    ended, task = asyncio.Event(), asyncio.create_task(under_a_lock() if "lock" in where else run())
    await asyncio.wait_for(ended.wait(), 2.5)
    if "lock" in where:
        await task
    task.cancel()


@in_a_worker()
async def test_a_clean_up_still_gets_our_errors(*, worker, rows):
    async def work():
        async with worker.lock("scheduler") as grant:
            try:
                grant._claim.mark_lost()
                await asyncio.sleep(60)
            finally:
                with contextlib.suppress(aioraft.LockLostError):
                    await rows.put("position", "1", holding=grant)
                with aioraft.unfenced():
                    await rows.put("clean", "yes")

    with pytest.raises(aioraft.LockLostError):
        await work()
    assert await rows.keys() == ["clean"]


@pytest.mark.slow
@in_a_worker()
async def test_a_shutdown_names_the_jobs_that_it_cuts_off(caplog, *, endless):
    caplog.set_level(logging.WARNING, "aioraft.tasks")
    await asyncio.gather(endless.submit(2, id="short"), endless.submit(60, id="long"))
    async with consumed(endless, asyncio.sleep, concurrency=2):
        await asyncio.sleep(1)
    [message] = [it for it in caplog.messages if "interrupts" in it]
    assert "the job 'long'" in message
    assert (await endless.status("long"))[1:3] == ("waiting", 0)
