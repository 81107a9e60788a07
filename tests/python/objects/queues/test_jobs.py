"""Jobs that one can follow: ids, results, ordering keys, failed jobs, and handlers that are transactions."""

import asyncio
import contextlib
import datetime
import threading

import pydantic
import pytest

import aioraft
import aioraft.sync
from aioraft.objects import Counter, Objects, Queue, current_job, wait_until
from aioraft.testing import Cluster
from tests.support.beside import Gate, beside, for_ever
from tests.support.deployments import Deployment
from tests.support.single_nodes import ALONE
from tests.support.waiting import until

virtual = pytest.mark.virtual


class Invoice(pydantic.BaseModel):
    total: int
    due: datetime.date = datetime.date(2030, 1, 1)
    link: pydantic.SecretStr = pydantic.SecretStr("secret")


class OwnQueue(Queue[int]):
    @aioraft.query
    def status(self) -> str:
        return "a method of the application"

    @aioraft.command
    def nothing(self) -> None:
        """Keeps the queue out of the catalog."""


@contextlib.asynccontextmanager
async def shop(where="node", kind=Queue[int], **limits):
    def objects():
        return {"jobs": kind(**limits), "total": Counter()}

    groups = {"shops": lambda: Objects(objects())} if where == "group" else None
    async with Cluster(1, objects=objects(), groups=groups) as cluster, cluster.connect() as client:
        home = client if where == "client" else cluster.nodes[0]
        home = await cluster.groups(1, "shops").open("a") if where == "group" else home
        yield cluster, home, kind.on(home, "jobs")


@contextlib.asynccontextmanager
async def short_entries(kind=Queue[int], of_client=Queue[int]):
    """Yield the queue of a node with the lowest limit, and that of a client which does not know the limit."""
    async with (
        Cluster(1, objects={"jobs": kind(attempts=1)}, config=aioraft.Config(max_entry_bytes=1024)) as cluster,
        cluster.connect(config=aioraft.Config()) as client,
    ):
        yield cluster.nodes[0].objects["jobs"], of_client.on(client, "jobs")


async def drain(jobs):
    """Lease all that is ready."""
    leases = {}
    while job := await jobs.take(1000):
        leases[job.item] = job.lease
    return leases


@virtual
@pytest.mark.asyncio
@pytest.mark.parametrize("where", ["node", "client", "group"])
async def test_a_job_is_followed_until_its_result_is_forgotten(where):
    seen = []

    async def bill(total):
        seen.append((current_job().id, current_job().attempt, (await jobs.status(id)).state))
        return Invoice(total=total // (current_job().attempt - 1))

    async with shop(where) as (cluster, _, jobs):
        id = await jobs.submit(7, keep=100)
        assert await jobs.status(id) == (id, "waiting", 0, None, None)
        for timeout in (0, 0.01):
            with pytest.raises(aioraft.ReadTimeoutError):
                await jobs.result(id, timeout=timeout)
        async with beside(jobs.consume(bill, retry_after=0.01)):
            assert await jobs.result(id, Invoice) == Invoice(total=7)
        assert seen == [(id, 1, "running"), (id, 2, "running")]
        assert (await jobs.status(id))[1:3] == ("done", 2)
        with pytest.raises(TypeError, match="a different type"):
            await jobs.result(id, int)
        await cluster.advance(80)
        assert (await jobs.submit(8, id=id), await jobs.size(), (await jobs.result(id))["total"]) == (id, 0, 7)
        await cluster.advance(21)
        with pytest.raises(aioraft.JobError, match="not known"):
            await jobs.result(id)
        assert (await jobs.submit(8, id=id), await jobs.size()) == (id, 1)
    with pytest.raises(aioraft.ConfigError, match="handler"):
        current_job()


@virtual
@pytest.mark.asyncio
async def test_a_result_that_cannot_be_kept_does_not_repeat_its_job():
    results = [object(), bytes(70_000)]

    async def work(_):
        return results.pop()

    async with shop() as (_, _, jobs), beside(jobs.consume(work)):
        while results:
            with pytest.raises(aioraft.JobError, match="not kept") as raised:
                await jobs.result(await jobs.submit(0))
            assert raised.value.state == "done"


@virtual
@pytest.mark.asyncio
async def test_wrong_arguments_change_nothing():
    async with shop() as (_, _, jobs):
        for wrong in ({"id": ""}, {"id": "put:1"}, {"ordering_key": "k" * 1001}):
            with pytest.raises(aioraft.ApplyError):
                await jobs.submit(1, **wrong)
        assert not any(getattr(jobs, table) for table in jobs._schema().tables)
        assert [await jobs.status(it) for it in ("", "put:", "put:x", "put:-1", "put:" + "9" * 5000)] == [None] * 5


@virtual
@pytest.mark.asyncio
async def test_submit_in_a_transaction_reads_nothing_and_with_a_key_returns_the_first_id():
    async def three(t):
        ids = [await t.on(jobs).submit(it, ordering_key="k") for it in range(3)]
        with aioraft.outside_transaction():
            await jobs.put(9)  # after a read, it would cause a conflict
        return ids

    async def skip_one(t):
        return await t.on(jobs).cancel(ids[0]), [*await drain(t.on(jobs))]

    async with shop("client") as (_, home, jobs):
        ids = await home.transact(three)
        assert await home.transact(skip_one) == (True, [9, 1])
        assert [(await jobs.status(it)).state for it in ids] == ["cancelled", "running", "waiting"]
        assert len({await aioraft.using(jobs, key="request").submit(5) for _ in range(2)}) == 1


@virtual
@pytest.mark.asyncio
async def test_j2_jobs_with_one_ordering_key_run_in_order_also_after_a_restart(tmp_path):
    async with Deployment(tmp_path, it=Queue[str]) as cluster:
        await cluster[1].set_limits(attempts=2)
        for priority, id in enumerate(("a1", "a2", "a3", "b1", "b2")):
            await cluster[1].submit(id, id=id, ordering_key=id[0], priority=priority)
        await cluster.nodes[0].snapshot()
        await cluster.deploy(1, it=Queue[str])
        jobs = cluster[1]
        leases = await drain(jobs)
        assert [*leases] == ["b1", "a1"]
        await jobs.give_back(leases["a1"], 50)
        await jobs.done(leases["b1"])
        assert [*await drain(jobs)] == ["b2"]
        await cluster.advance(50)
        await jobs.give_back((await drain(jobs))["a1"])  # it is set aside
        for following in ("a2", "a3", "a1"):
            leases = await drain(jobs)
            assert [*leases] == [following]
            assert await jobs.retry("a1") == (following == "a2")
            assert not await drain(jobs)
            await jobs.done(leases[following])


@virtual
@pytest.mark.asyncio
async def test_j2_a_cancelled_job_holds_its_key_until_its_handler_has_ended():
    begun, cleaning = asyncio.Queue(), Gate()

    async def work(item):
        begun.put_nowait(item)
        try:
            await for_ever() if item == 0 else None
        finally:
            await cleaning(current_job().cancelled)

    async with shop("client") as (cluster, home, jobs):
        ids = [await jobs.submit(it, ordering_key="k", delay=1000 * (it == 2)) for it in range(4)]
        async with beside(jobs.consume(work, concurrency=2)):
            assert await begun.get() == 0
            assert [await jobs.cancel(it) for it in (*ids[:3], ids[0], "other")] == [True, True, True, False, False]
            assert await cleaning.begun.get() is True
            with pytest.raises(aioraft.JobError, match="cancelled"):
                await jobs.result(ids[0])
            assert (await jobs.status(ids[3])).state == "waiting"
            cleaning.open.set()
            assert (await jobs.result(ids[3]), await begun.get()) == (None, 3)
        assert home._loops.handlers.failures == 0
        await cluster.advance(601)
        assert [it for it in jobs._schema().tables if getattr(cluster.nodes[0].objects["jobs"], it)] == ["_job_salts"]


@virtual
@pytest.mark.asyncio
async def test_jobs_that_are_set_aside_say_why_and_are_listed_retried_and_deleted(caplog):
    async def fail(item):
        raise KeyError(f"\x1b{item}\ud800")

    async with shop("client", attempts=2) as (cluster, _, jobs):
        await jobs.put(0)
        for _ in range(2):
            await jobs.take(10)
            await cluster.advance(10)
        async with beside(jobs.consume(fail, retry_after=0.01)):
            for item in (1, 2):
                with pytest.raises(aioraft.JobError, match="2 attempts"):
                    await jobs.result(await jobs.submit(item, id=f"job {item}"))
        lost, first = await jobs.failed_jobs(limit=2)
        assert (lost.item, lost.attempts, "lease" in lost.error) == (0, 2, True)
        assert first[:4] == ("job 1", 1, 2, r"KeyError: '\x1b1\ud800'")
        assert abs(first.failed_at - datetime.datetime.now(datetime.UTC)).total_seconds() < 600
        assert [it.args[0] for it in caplog.records if "dead-lettered" in it.msg] == [lost.id, "job 1", "job 2"]
        assert [await jobs.delete("job 1"), await jobs.retry(lost.id), await jobs.delete(lost.id)] == [
            True,
            True,
            False,
        ]
        assert [it.id for it in await jobs.failed_jobs(after=first.position)] == ["job 2"]
        await jobs.put(3, delay=100)
        assert (await jobs.counts())[:4] == (1, 0, 1, 1)
        assert (await jobs.pop_failed(), await jobs.status("job 2")) == ([2], None)


@virtual
@pytest.mark.asyncio
@pytest.mark.parametrize(("where", "kind"), [("client", Queue[int]), ("group", Queue[int]), ("node", OwnQueue)])
async def test_j1_a_transactional_handler_writes_only_with_its_lease(where, kind):
    gate = Gate()

    @aioraft.transactional
    async def credit(t, amount):
        await t.write(Counter.on(home, "total").add, amount)
        await gate(current_job()._job.lease)

    async with shop(where, kind) as (_, home, jobs):
        async with beside(jobs.consume(credit, concurrency=2)):
            await jobs.put(30)
            await jobs.give_back(await gate.begun.get())  # as if its lease had ended
            await gate.begun.get()
            gate.open.set()
        assert (await Counter.on(home, "total").value(), await jobs.size()) == (30, 0)


@virtual
@pytest.mark.asyncio
async def test_j1_a_cancelled_job_has_no_effect_and_a_wrong_function_uses_no_attempt():
    @aioraft.transactional
    async def credit(t, amount):
        await t.write(home.objects["total"].add, amount)

    async def too_late(amount):
        await jobs.cancel(current_job().id)
        await credit(amount)

    async with shop(attempts=1) as (_, home, jobs):
        await jobs.submit(30)
        for wrong in (lambda t, item: None, lambda item: for_ever()):
            with pytest.raises(aioraft.ConfigError, match="transactional"):
                await jobs.consume(aioraft.transactional(wrong))
        async with beside(jobs.consume(too_late)):
            await until(lambda: not jobs._items, "the job has ended")
        assert (await home.objects["total"].value(), await jobs.failed()) == (0, [])


@virtual
@pytest.mark.asyncio
async def test_a_class_of_the_application_keeps_its_names_and_is_told_what_it_lacks():
    async with shop(kind=OwnQueue, attempts=1) as (_, _, jobs), beside(jobs.consume(lambda it: 1 / it)):
        await jobs.put(0)
        assert [it.item for it in await wait_until(jobs.failed_jobs)] == [0]
        assert await jobs.status() == "a method of the application"
        assert not jobs._job_records, "a former release could not read them"
        with pytest.raises(aioraft.ConfigError, match="methods of your own"):
            await jobs.submit(1)


@virtual
@pytest.mark.asyncio
async def test_a_result_that_the_node_refuses_does_not_stop_its_worker():
    async with short_entries() as (_, jobs), beside(jobs.consume(bytes)):
        with pytest.raises(aioraft.JobError, match="not kept"):
            await jobs.result(await jobs.submit(5000), timeout=10)


@virtual
@pytest.mark.asyncio
async def test_a_long_error_fits_into_the_shortest_entry():
    async def fail(count):
        raise ValueError("漢" * count)

    async with short_entries() as (jobs, _), beside(jobs.consume(fail)):
        await jobs.put(600)
        [job] = await wait_until(jobs.failed_jobs)
        assert job.error.rstrip("漢") == "ValueError: "


@pytest.mark.slow
@virtual
@pytest.mark.asyncio
async def test_j3_a_full_batch_of_unreadable_items_uses_no_attempt():
    async with short_entries(Queue[Invoice | int]) as (jobs, former):
        await asyncio.gather(*(jobs.put(Invoice(total=it)) for it in range(130)))
        id = await jobs.submit(-1)
        async with beside(former.consume(abs, concurrency=130)):
            assert await jobs.result(id) == 1
        assert (await jobs.counts())[:4] == (130, 0, 0, 0)


@virtual
@pytest.mark.asyncio
async def test_transactional_on_a_method_is_refused_and_uses_no_attempt():
    class Bank:
        async def credit(self, t, amount):
            return await t.on(home.objects["total"]).add(amount)

        decorated = aioraft.transactional(credit)

    async with shop(attempts=1) as (_, home, jobs):
        id = await jobs.submit(30)
        with pytest.raises(aioraft.ConfigError, match="bound method"):
            await asyncio.wait_for(jobs.consume(Bank().decorated), 10)
        async with beside(jobs.consume(aioraft.transactional(Bank().credit))):
            assert await jobs.result(id) == 30


@virtual
@pytest.mark.asyncio
async def test_a_transactional_handler_with_a_short_result_works_at_the_memory_limit():
    @aioraft.transactional
    async def credit(t, amount):
        return await t.on(total).add(amount)

    objects = {"jobs": Queue[int](attempts=1), "total": Counter(), "filler": Queue[bytes]()}
    async with Cluster(1, objects=objects, config=aioraft.Config(max_state_bytes=1 << 20)) as cluster:
        jobs, total, filler = (cluster.nodes[0].objects[name] for name in objects)
        id = await jobs.submit(30)
        for size in (100_000, 10_000, 1000, 1):
            with contextlib.suppress(aioraft.MemoryLimitError):
                while True:
                    await filler.put(bytes(size))
        await asyncio.gather(*(filler.take() for _ in range(20)))  # leases may pass the limit
        async with beside(jobs.consume(credit)):
            assert await jobs.result(id) == 30


def test_jobs_without_an_event_loop():
    @aioraft.sync.transactional
    def credit(t, invoice):
        return current_job().id, t.on(total).add(invoice.total)

    with aioraft.sync.Node(**ALONE, objects={"jobs": Queue[Invoice](), "total": Counter()}) as node:
        jobs, total = node.object(Queue[Invoice], "jobs"), node.object(Counter, "total")
        (worker := threading.Thread(target=jobs.consume, args=[credit])).start()
        assert jobs.result(jobs.submit(Invoice(total=30), id="a"), tuple[str, int], timeout=60) == ("a", 30)
    worker.join()
