"""A node's handle of a group goes on when the node's copy moves away, and when it gets one (rule G8)."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import gc
import weakref
from collections.abc import AsyncIterator, Callable
from typing import Any

import pytest

import aioraft
from aioraft.objects import Counter, Dict, Queue, wait_until
from aioraft.testing import Cluster
from tests.support.machines import Adder, Kept
from tests.support.processes import DEADLINE_S
from tests.support.rooms import Room, has_copy
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]


@dataclasses.dataclass
class Moving:
    """A group with copies on all voters of three nodes. Node 3 has `handle`, and node 1 `other`."""

    cluster: Cluster[int]
    groups: aioraft.Groups[Any]
    handle: aioraft.Group[Any]
    other: aioraft.Group[Any]

    async def begin_to_leave(self) -> None:
        await self.cluster.nodes[0].demote(3)

    async def until_gone(self) -> None:
        await until(lambda: not has_copy(self.groups, "a"), "the copy has left node 3")

    async def away(self) -> None:
        await self.begin_to_leave()
        await self.until_gone()

    async def back(self) -> None:
        await self.cluster.nodes[0].promote(3)
        await until(lambda: has_copy(self.groups, "a"), "node 3 has a copy again")
        await until(lambda: self.voters() == {1, 2, 3}, "that copy votes")

    def voters(self) -> set[int]:
        return {number for number, member in self.other.members().items() if member.votes}


@contextlib.asynccontextmanager
async def moving(make: Callable[[], Any]) -> AsyncIterator[Moving]:
    async with Cluster(3, Adder) as cluster, asyncio.timeout(3 * DEADLINE_S):
        first, _, third = (node.groups("g", make, replicas=3) for node in cluster.nodes)
        it = Moving(cluster, third, await third.open("a"), await first.open("a"))
        await it.handle.ready()
        yield it


@pytest.mark.slow
async def test_each_command_in_flight_gets_its_result() -> None:
    async with moving(Counter) as it:
        counter, totals, is_over = it.handle.state, list[int](), False

        async def count() -> None:
            while not is_over:
                totals.append(total := await counter.add())
                assert await counter.value() >= total

        async with asyncio.TaskGroup() as tasks:
            for _ in range(8):
                tasks.create_task(count())
            for move in (it.away, it.back, it.away):
                await move()
            is_over = True
        assert sorted(totals) == list(range(1, await it.other.state.value() + 1))
        assert await it.groups.open("a") is it.handle


async def test_a_held_lock_keeps_a_copy_without_a_vote_until_its_release() -> None:
    async with moving(Counter) as it:
        async with it.handle.lock("door") as grant:
            await it.begin_to_leave()
            await until(lambda: it.voters() == {1, 2}, "node 3 has lost its vote")
            with pytest.raises(aioraft.LockTimeoutError, match="held by node 3"):
                async with it.other.lock("door", timeout=0.5):
                    pass
            assert has_copy(it.groups, "a")
            window = it.handle.lock("window")
            await window.__aenter__()
        await it.until_gone()  # a lock that was taken during the move does not hold it up
        await it.back()
        await window.__aexit__(None, None, None)
        async with it.handle.lock("door") as later:
            assert later.token > grant.token


async def test_a_candidate_and_an_observer_of_an_election_go_on() -> None:
    async def stand(group: aioraft.Group[Any]) -> None:
        async with group.election("chief"):
            await asyncio.Event().wait()

    async with moving(Counter) as it:
        async with it.other.election("chief"):
            standing, leaders = asyncio.create_task(stand(it.handle)), it.handle.election("chief").leaders()
            await until(lambda: it.handle.metrics().locks.waiting == 1, "node 3 waits")
            await anext(leaders)
            change = asyncio.ensure_future(anext(leaders))
            await it.away()
        leader = await change or await anext(leaders)
        assert leader is not None
        assert leader.id == it.handle.id
        standing.cancel()


@pytest.mark.slow
async def test_a_timer_runs_each_tick_once() -> None:
    async with moving(Counter) as it:
        times = list[float]()

        async def run() -> None:
            async for tick in it.handle.every(0.05, name="beat", missed="run"):
                async with tick:
                    times.append(tick.scheduled)

        async def more_ticks() -> None:
            count = len(times)
            await until(lambda: len(times) > count + 1, "the timer ticks")

        running = asyncio.create_task(run())
        for step in (more_ticks, it.away, more_ticks, it.back, more_ticks):
            await step()
        running.cancel()
        assert [round((at - times[0]) / 0.05) for at in times] == list(range(len(times)))


@pytest.mark.slow
async def test_a_watch_misses_no_change() -> None:
    async with moving(Dict[int]) as it:
        watch, mirror = it.handle.state.watch(), dict[str, int]()

        async def follow(key: str) -> None:
            while key not in mirror:
                (await anext(watch)).into(mirror)

        for key, move in zip("abc", (it.away, it.back, it.away), strict=True):
            following = asyncio.gather(follow(key), wait_until(it.handle.state.get, key))
            await move()
            await it.other.state.put(key, 1)
            await following
        assert mirror == dict.fromkeys("abc", 1)


@pytest.mark.slow
async def test_a_consumer_gets_the_next_item() -> None:
    async with moving(Queue[str]) as it:
        queue = it.handle.state
        for move in (it.away, it.back, it.away):
            getting = asyncio.create_task(queue.get())
            await move()
            await it.other.state.put("mail")
            assert await queue.done((await getting).lease)


async def test_the_calls_and_iterators_of_a_state_machine_go_on() -> None:
    async with moving(Kept) as it:
        commits, changes = it.handle.commits(), it.handle.leadership()
        stopping = asyncio.create_task(it.handle.wait_stopped())
        for total, move in ((0, it.away), (3, it.back)):
            entry = asyncio.ensure_future(anext(commits))
            await move()
            assert await it.handle.propose(b"1") == total + 1
            assert await it.handle.propose_many([b"2"]) == [total + 3]
            assert [(await entry).data, (await anext(commits)).data] == [b"1", b"2"]
        await it.handle.read_barrier()
        assert it.handle.state.total == 6
        assert (await anext(changes)).term > 0
        assert not stopping.done()
    await stopping


async def test_a_node_leads_with_a_copy_that_it_got_later() -> None:
    async with moving(Kept) as it:
        await it.away()
        term = asyncio.ensure_future(anext(it.handle.leading()))
        await it.back()
        for number in (1, 2):
            await it.cluster.nodes[2].demote(number)
        assert not (await term).ended


@pytest.mark.parametrize(
    ("make", "field", "error"), [(Room, "lines", AttributeError), (Kept, "total", aioraft.FatalError)]
)
async def test_the_state_of_a_former_copy_cannot_be_read_and_is_freed(make: Any, field: str, error: Any) -> None:
    async with moving(make) as it:
        state = it.handle.state
        await it.away()
        await it.handle.read_barrier()
        with pytest.raises(error, match="query"):
            getattr(state, field)
        state = weakref.ref(state)
        await until(lambda: gc.collect() >= 0 and state() is None, "the state is freed")


@pytest.mark.slow
async def test_calls_go_on_after_the_copy_of_an_unreachable_node_has_moved() -> None:
    async with moving(Counter) as it:
        counter = it.handle.state
        await counter.add()
        it.cluster.isolate(3)
        calls = asyncio.gather(counter.add(timeout=None), counter.value(timeout=None), return_exceptions=True)
        await it.begin_to_leave()
        await until(lambda: set(it.other.members()) == {1, 2}, "the group goes on without node 3")
        it.cluster.heal()
        added, read = await calls
        assert isinstance(added, aioraft.OutcomeUnknownError)
        assert read in (1, 2)
        assert await counter.add() in (2, 3)


async def test_a_copy_does_not_wait_for_the_lock_of_another_one_that_leaves() -> None:
    """It gets no entries once it has left, so its reads and watches would hang."""
    async with moving(Counter) as it, it.other.lock("door"):
        second = it.cluster.nodes[1]
        await second.demote(1)
        await it.away()
        await it.handle.read_barrier()
        await second.remove(3)


async def test_a_state_from_before_the_copy_came_uses_that_copy() -> None:
    async with moving(Counter) as it:
        await it.away()
        await it.handle.aclose()  # as with a copy, this does nothing
        counter = it.handle.state
        with pytest.raises(aioraft.SnapshotError, match="no replica"):
            await it.handle.snapshot()
        await it.back()
        for _ in range(20):
            assert await counter.add() == await it.handle.state.value(stale=True)
