"""The body of a lock, tick or term fences its writes without `holding=` (rule L10)."""

import asyncio
import contextlib

import pytest

import aioraft
import aioraft.limits
import aioraft.sqlite
from aioraft._binding._runtime._fenced_bodies import FENCED_BODIES
from aioraft.coordination import DistributedLock
from aioraft.objects import Counter, Dict, Objects, Queue
from aioraft.testing import Cluster
from tests.support.machines import Kept

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]

TTL_S = 300
"""Longer than any test, so that no renewal shows a process that its lock has ended."""


class Tally(Kept):
    def query(self, question):
        return self.total


def make_state():
    return Objects({"hits": Counter(), "rows": Dict[int](), "jobs": Queue[str]()}, Tally())


def single_node():
    return aioraft.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=None, state_machine=make_state())


def end_unnoticed(holder):
    """End a claim in the cluster only, as it looks to a process whose clock has stopped."""
    claim = holder._claim
    return claim.claims.table.release(claim.number)


def hits(home):
    return Counter.on(home, "hits")


async def total(home):
    return await hits(home).value() + await home.query(b"")


async def add_in_transaction(home):
    await home.transact(lambda t: t.on(hits(home)).add())


WRITES = {
    "propose": lambda home: home.propose(b"1"),
    "propose of a buffer": lambda home: home.propose(bytearray(b"1")),
    "propose_many": lambda home: home.propose_many([b"1"]),
    "command": lambda home: hits(home).add(),
    "transaction": add_in_transaction,
}
each_write = pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
KEYED_WRITES = {
    "propose": lambda home, key: home.propose(b"1", key=key),
    "command": lambda home, key: aioraft.using(hits(home), key=key).add(),
    "transaction": lambda home, key: home.transact(lambda t: t.on(hits(home)).add(), key=key, name="add"),
}


async def assert_refused(call):
    with pytest.raises(aioraft.LockLostError, match=r"aioraft\.unfenced") as refused:
        await call
    assert refused.value.outcome is aioraft.Outcome.NOT_COMMITTED


@each_write
@pytest.mark.parametrize("lost", [0, 1, 2], ids=["outer", "middle", "inner"])
async def test_the_cluster_refuses_a_write_if_any_lock_around_it_has_ended(write, lost):
    async with single_node() as node:
        async with node.lock("a", TTL_S) as a, node.election("b", TTL_S) as b, node.semaphore("c", 2, TTL_S) as c:
            await write(node)
            await end_unnoticed([a, b, c][lost])
            await assert_refused(write(node))
            await assert_refused(asyncio.gather(write(node)))
            assert await total(node) == 1
            with aioraft.unfenced():
                await write(node)
        await write(node)
        assert await total(node) == 3


@pytest.mark.slow
@pytest.mark.parametrize("way", ["follower", "client", "group"])
async def test_outer_fences_reach_the_leader_from_any_caller(way):
    async with Cluster(3, make_state, groups={"rooms": make_state}) as cluster, contextlib.AsyncExitStack() as stack:
        home = cluster.nodes[(await cluster.leader()).id % 3]
        if way == "client":
            home = await stack.enter_async_context(cluster.connect())
        elif way == "group":
            home = await cluster.groups(home.id, "rooms").open("a")
        async with home.lock("outer", TTL_S) as outer, home.lock("inner", TTL_S):
            for write in WRITES.values():
                await write(home)
            await end_unnoticed(outer)
            for write in WRITES.values():
                await assert_refused(write(home))
        assert await total(home) == len(WRITES)


async def test_sql_is_fenced_but_the_migration_that_it_waits_for_is_not(tmp_path):
    async with Cluster(1, aioraft.sqlite.Database, data_dir=tmp_path) as cluster:
        (node,) = cluster.nodes
        async with node.lock("a", TTL_S) as grant:
            await end_unnoticed(grant)
            db = aioraft.sqlite.connect(node, migrations={"1": "CREATE TABLE sale (id)"})
            await assert_refused(db.execute("INSERT INTO sale VALUES (1)"))
        assert await db.fetch("SELECT * FROM sale") == []


async def test_an_explicit_fence_does_not_replace_the_locks_around_it():
    async with single_node() as node, node.lock("outer", TTL_S) as outer, node.lock("inner", TTL_S) as inner:
        await end_unnoticed(outer)
        with pytest.raises(aioraft.LockLostError):
            await hits(node).add(holding=inner)
        with aioraft.unfenced():
            assert await hits(node).add(holding=inner) == 1
            with pytest.raises(aioraft.LockLostError):
                await hits(node).add(holding=outer)


@each_write
async def test_a_task_keeps_its_write_after_a_normal_release(write):
    async with single_node() as node:
        async with node.lock("a", TTL_S):
            late = asyncio.create_task(write(node))
        await late
        assert await total(node) == 1


@pytest.mark.parametrize("name", ["propose", "propose_many", "command"])
async def test_a_task_keeps_a_write_that_the_release_has_overtaken(name):
    async with single_node() as node:
        await hits(node).add(0)
        async with node.lock("a", TTL_S) as grant:
            overtaking = end_unnoticed(grant)
            late = asyncio.create_task(WRITES[name](node))
            await asyncio.sleep(0)  # the task sends its write, with the fence
        await asyncio.gather(overtaking, late)
        assert await total(node) == 1


async def test_after_a_loss_the_body_and_its_tasks_cannot_write_to_any_log():
    async def write_later():
        await has_left.wait()
        await hits(other).add()

    has_left = asyncio.Event()
    async with Cluster(3, make_state) as cluster:
        holder, other, _ = cluster.nodes
        with pytest.raises(aioraft.LockLostError, match="was lost before"):
            async with holder.lock("a", ttl=2):
                left_behind = asyncio.create_task(write_later())
                await hits(other).add(0)
                await hits(holder).add()
                cluster.isolate(holder.id)
                try:
                    await asyncio.Event().wait()
                finally:
                    await assert_refused(hits(holder).add())
                    await assert_refused(hits(other).add())
                    assert await other.transact(lambda t: t.on(hits(other)).value()) == 1, "it only reads"
        has_left.set()
        await assert_refused(left_behind)
        assert await hits(other).add() == 2


@pytest.mark.parametrize("write", KEYED_WRITES.values(), ids=KEYED_WRITES)
async def test_a_retry_learns_its_first_outcome_after_the_loss(write):
    async with single_node() as node:

        async def attempt(key):
            with contextlib.suppress(aioraft.AppliedWithoutResultError):
                await write(node, key)

        with pytest.raises(aioraft.LockLostError, match="was lost before"):
            async with node.lock("a", TTL_S) as grant:
                await attempt("used")
                grant._claim.give_up()
                await attempt("used")
                await assert_refused(attempt("unused"))
        await attempt("unused")
        assert await total(node) == 2


async def test_a_lock_that_another_task_releases_leaves_no_trace_in_the_first():
    async with single_node() as node:
        stack = contextlib.AsyncExitStack()
        grant = await stack.enter_async_context(node.lock("a", TTL_S))
        grant._claim.give_up()
        with pytest.raises(aioraft.LockLostError):
            await asyncio.create_task(stack.aclose())
        assert await hits(node).add() == 1


async def test_tasks_that_start_each_other_under_locks_keep_no_ended_bodies():
    async with single_node() as node:

        async def relay(left):
            async with node.lock("a", TTL_S):
                if not left:
                    return len(FENCED_BODIES.get())
                successor = asyncio.create_task(relay(left - 1))
            return await successor

        assert await relay(5) == 1


async def test_a_body_can_save_its_work_while_its_node_closes():
    async def hold():
        async with cluster.nodes[0].lock("a", TTL_S):
            has_entered.set()
            try:
                await asyncio.Event().wait()
            finally:
                await hits(cluster.nodes[0]).add()

    has_entered = asyncio.Event()
    async with Cluster(3, make_state) as cluster:
        holding = asyncio.create_task(hold())
        await has_entered.wait()
        await cluster.nodes[0].aclose()
        with pytest.raises(aioraft.LockLostError, match="was lost before"):
            await holding
        assert await hits(cluster.nodes[1]).value() == 1


async def test_a_call_that_joins_a_transaction_may_name_the_lock_around_it():
    async with single_node() as node, node.lock("a", TTL_S) as grant:
        assert await node.transact(lambda _: hits(node).add(holding=grant)) == 1
        await end_unnoticed(grant)
        await assert_refused(node.transact(lambda _: hits(node).add(holding=grant)))


async def test_a_rate_limit_counts_under_a_lost_lock():
    async with single_node() as node, node.lock("a", TTL_S) as grant:
        await end_unnoticed(grant)
        storage = aioraft.limits.AsyncStorage("async+aioraft://rows", node=node)
        assert await storage.incr("ann", 60) == 1


async def test_a_job_can_end_under_a_lost_lock():
    async with single_node() as node:
        jobs = node.objects["jobs"]
        await jobs.put("a")
        await jobs.put("b")
        async with node.lock("a", TTL_S) as grant:
            first, second = await jobs.get(), await jobs.get()
            await end_unnoticed(grant)
            assert await jobs.renew(first.lease)
            assert await jobs.done(first.lease)
            assert await jobs.give_back(second.lease)
            await assert_refused(jobs.get())
        assert (await jobs.get()).item == "b"


async def test_other_tasks_run_during_a_large_fenced_deletion(monkeypatch):
    async with single_node() as node:
        rows = node.objects["rows"]
        await rows.update({f"a/{number}": number for number in range(10)})
        steps = []
        in_steps = type(rows)._delete_in_steps
        monkeypatch.setattr(type(rows), "_delete_in_steps", lambda *args: steps.append(args) or in_steps(*args))
        async with node.lock("a", TTL_S) as grant:
            assert await rows.delete_prefix("a/1") + await rows.delete_prefix("a/", holding=grant) == 10
        assert len(steps) == 2


LOOPS = {
    "election": lambda node, work: node.election("a", TTL_S).run(work),
    "timer": lambda node, work: node.every(1, name="a", ttl=TTL_S).run(work),
    "shard": lambda node, work: node.share("a", shards=1, run=work, ttl=TTL_S),
}


@pytest.mark.parametrize("loop", LOOPS.values(), ids=LOOPS)
async def test_the_writes_of_a_handler_are_fenced(loop):
    async with single_node() as node:

        async def work(holder):
            await hits(node).add()
            await end_unnoticed(holder)
            outcome.set_result(await asyncio.gather(hits(node).add(), return_exceptions=True))
            await asyncio.Event().wait()

        outcome = asyncio.get_running_loop().create_future()
        running = asyncio.create_task(loop(node, work))
        assert [type(error) for error in await outcome] == [aioraft.LockLostError]
        assert await hits(node).value() == 1
        running.cancel()
        await asyncio.wait([running])


async def test_a_refused_write_ends_a_tick_as_its_cancellation_would():
    async with single_node() as node:
        async with await anext(node.every(1, name="a", ttl=TTL_S)) as tick:
            tick._claim.give_up()
            await hits(node).add()
        assert await hits(node).value() == 0


async def test_a_refused_write_leaves_a_distributed_lock_as_a_timeout():
    async with single_node() as node:
        with pytest.raises(TimeoutError):
            async with DistributedLock("a", node) as grant:
                grant._claim.give_up()
                await hits(node).add()


@each_write
async def test_a_deposed_leader_does_not_write_after_its_successor(write):
    async with Cluster(3, make_state) as cluster:
        old = await cluster.leader()
        async with await anext(old.leading()):
            await write(old)
            cluster.isolate(old.id)
            late = asyncio.create_task(write(old))
            await cluster.nodes[old.id % 3].propose(b"10")
            cluster.heal()
            await asyncio.Event().wait()
        await assert_refused(late)
        assert await total(old) == 11
