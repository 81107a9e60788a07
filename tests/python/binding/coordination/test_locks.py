"""Node.lock and Node.semaphore: the order of grants, and that abandoned waits leave no claims behind.

A claim is a node's request for a lock, which waits or holds. A body is the code inside the lock's `async with`.
"""

from __future__ import annotations

import asyncio
import dataclasses
import os
import pathlib
import time
from typing import Any

import pytest

import aioraft
from aioraft._binding._runtime._cancel_scope import CancelScope
from aioraft.coordination import DistributedLock
from aioraft.testing import TEST_CONFIG, Cluster
from aioraft.testing.plugin import RaftCluster
from tests.support.beside import Place, beside, for_ever
from tests.support.driver_help import DEADLINE, outcome
from tests.support.machines import Adder
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]

LONG_S = 1000.0
"""A `ttl` longer than any test. So if a lock becomes free, it was released, and has not expired."""


async def hold(node: aioraft.Node[int], place: Place) -> None:
    """Hold the lock until cancelled."""
    async with node.lock("one", ttl=LONG_S) as grant:
        with place.taken(grant):
            await for_ever()


async def assert_free(node: aioraft.Node[int]) -> None:
    async with node.lock("one", ttl=LONG_S, timeout=DEADLINE):
        pass


def in_line(*nodes: aioraft.Node[int]) -> int:
    """Return the number of claims of these nodes: locks that they hold or wait for."""
    return sum(0 if node._log.route.held is None else len(node._log.route.held._claims) for node in nodes)


@pytest.mark.slow
async def test_a_lock_has_one_holder_at_a_time_and_tokens_grow(raft_cluster: RaftCluster) -> None:
    async def work(node: aioraft.Node[int]) -> None:
        for _ in range(20):
            async with node.lock("one") as grant:
                assert grant.name == "one"
                with place.taken(grant):
                    await node.propose(b"1")
                assert not grant.lost

    place = Place()
    async with raft_cluster(3, Adder) as cluster:
        await asyncio.gather(*(work(node) for node in cluster.nodes for _ in range(3)))
        assert len(place.tokens) == 180
        async with cluster.nodes[0].lock("one") as first, cluster.nodes[1].lock("another") as second:
            assert second.token > first.token > place.tokens[-1]


async def test_a_holder_sees_the_writes_of_the_previous_holder(raft_cluster: RaftCluster) -> None:
    async def work(node: aioraft.Node[int]) -> None:
        machine = node.state_machine
        assert isinstance(machine, Adder)
        for _ in range(10):
            async with node.lock("one"):
                total = machine.total  # without a barrier
                assert await node.propose(b"1") == total + 1

    async with raft_cluster(3, Adder) as cluster:
        await asyncio.gather(*map(work, cluster.nodes))


@pytest.mark.slow
async def test_a_thousand_waiters_get_the_lock_in_order_of_arrival(raft_cluster: RaftCluster) -> None:
    async def work(node: aioraft.Node[int]) -> None:
        async with node.lock("one") as grant:
            with place.taken(grant):
                served[node.id].append(grant._claim.number)

    place = Place()
    async with raft_cluster(3, Adder) as cluster:
        served: dict[int, list[int]] = {node.id: [] for node in cluster.nodes}
        async with cluster.nodes[0].lock("one"):
            waiting = [asyncio.create_task(work(cluster.nodes[number % 3])) for number in range(1000)]
            await until(lambda: in_line(*cluster.nodes) == 1001, "all to stand in line")
            # Each node keeps its claims in the order of the log.
            came = {
                node.id: list(node._log.route.held._claims)
                for node in cluster.nodes
                if node._log.route.held is not None
            }
        await asyncio.gather(*waiting)
        assert came[1].pop(0) == 1  # the claim that held the lock first
        assert served == came


async def test_an_acquire_that_times_out_leaves_no_claim(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder) as cluster:
        one, other, _ = cluster.nodes
        async with one.lock("one", ttl=LONG_S):
            for timeout in (0, 0.05):
                with pytest.raises(aioraft.LockTimeoutError, match="the lock 'one' was not acquired") as raised:
                    async with other.lock("one", ttl=LONG_S, timeout=timeout):
                        pytest.fail("two hold it")
                assert isinstance(raised.value, TimeoutError)
            assert in_line(other) == 0
        async with other.lock("one", ttl=LONG_S, timeout=0):  # a free lock is granted even with a timeout of 0
            pass


async def test_without_a_majority_no_lock_is_granted(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder) as cluster:
        await cluster.leader()
        cluster.isolate(1)
        alone = cluster.nodes[0]
        await until(lambda: alone.status().leader is None, "the node to lose its leader")
        with pytest.raises(aioraft.LockTimeoutError, match="there was no leader"):
            async with alone.lock("one", ttl=LONG_S, timeout=0.05):
                pytest.fail("the lock was granted without a majority")
        cluster.heal()
        await assert_free(cluster.nodes[1])


@pytest.mark.slow
@pytest.mark.parametrize("is_taken", [False, True])
async def test_a_cancelled_acquire_leaves_no_claim(raft_cluster: RaftCluster, is_taken: bool) -> None:
    async with raft_cluster(3, Adder) as cluster:
        one, other, _ = cluster.nodes
        await assert_free(one)
        # The moment of the cancellation ranges from before the request to after the grant.
        for turns in (0, *(2**power for power in range(12))):
            async with beside(*[hold(other, place := Place())] if is_taken else []):
                if is_taken:
                    await place.arrivals.get()
                taking = asyncio.create_task(hold(one, Place()))
                for _ in range(turns):
                    await asyncio.sleep(0)
                taking.cancel()
                assert type(await outcome(taking)) is asyncio.CancelledError
            await assert_free(other)


async def test_a_cancelled_release_still_frees_the_lock(raft_cluster: RaftCluster) -> None:
    async def use() -> None:
        async with one.lock("one", ttl=LONG_S):
            used.set()
        await for_ever()

    async with raft_cluster(3, Adder) as cluster:
        one, other, _ = cluster.nodes
        for turns in (0, *(2**power for power in range(10))):
            used = asyncio.Event()
            using = asyncio.create_task(use())
            await used.wait()
            for _ in range(turns):
                await asyncio.sleep(0)
            using.cancel()
            assert type(await outcome(using)) is asyncio.CancelledError
            await assert_free(other)


async def test_what_the_body_raises_passes_through(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(1, Adder) as cluster:
        (node,) = cluster.nodes
        with pytest.raises(KeyError):
            async with node.lock("one", ttl=LONG_S):
                raise KeyError
        await assert_free(node)


async def test_lease_checks_stop_once_no_lock_is_held(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(1, Adder) as cluster:
        (node,) = cluster.nodes
        async with node.lock("one"), node.lock("another"):
            claims = node._log.route.held
            assert claims is not None
            assert claims._next_check is not None
        await until(lambda: claims._next_check is None, "the last check")


@pytest.mark.parametrize("comes", ["before", "after"])
async def test_a_body_is_cancelled_even_if_a_result_arrives_with_the_loss(comes: str) -> None:
    """In Python 3.11, `asyncio.wait_for` returns a result that arrives with a cancellation, and drops the latter."""
    loop = asyncio.get_running_loop()
    begun = loop.create_future()

    async def work() -> bool:
        body = CancelScope("a lock")
        try:
            for _ in range(10):
                result = loop.create_future()
                if not begun.done():
                    begun.set_result((body, result))
                await asyncio.wait_for(result, 0.1)
        except asyncio.CancelledError as error:
            return body.leave(type(error))
        return False

    def answer() -> None:
        if not result.done():
            result.set_result(None)

    working = asyncio.create_task(work())
    body, result = await begun
    await asyncio.sleep(0)
    if comes == "before":
        answer()
    body.cancel("lost")
    loop.call_soon(answer)
    assert await working


async def test_a_coroutine_that_a_cancelled_body_awaits_can_clean_up() -> None:
    begun, has_cleaned_up = asyncio.Event(), False

    async def use_something() -> None:
        nonlocal has_cleaned_up
        try:
            begun.set()
            await for_ever()
        finally:
            for _ in range(3):
                await asyncio.sleep(0)
            has_cleaned_up = True

    async def work() -> bool:
        bodies.append(CancelScope("a lock"))
        try:
            await asyncio.wait_for(use_something(), DEADLINE)
        except asyncio.CancelledError as error:
            return has_cleaned_up and bodies[0].leave(type(error))
        return False

    bodies: list[CancelScope] = []
    working = asyncio.create_task(work())
    await begun.wait()
    bodies[0].cancel("lost")
    assert await working


# Nodes that close or crash


async def test_a_closing_node_releases_its_locks(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder) as cluster:
        one, other, _ = cluster.nodes
        place = Place()
        holding = asyncio.create_task(hold(one, place))
        await place.arrivals.get()
        waiting = asyncio.create_task(hold(one, place))
        async with beside(hold(other, place)):
            await until(lambda: in_line(one, other) == 3, "the others to stand in line")
            await one.aclose()
            await asyncio.wait_for(place.arrivals.get(), DEADLINE)
        assert type(await outcome(holding)) is aioraft.LockLostError
        assert type(await outcome(waiting)) is aioraft.NodeClosedError


async def test_a_body_that_closes_its_node_is_cancelled_there(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(1, Adder) as cluster:
        (node,) = cluster.nodes
        with pytest.raises(aioraft.LockLostError):
            async with node.lock("one"):
                await node.aclose()
                await for_ever()
        await node.aclose()
        assert node.status().role == "closed"


async def test_closing_the_node_under_a_lock_raises_lock_lost_error(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder) as cluster:
        one, other, _ = cluster.nodes
        lock = one.lock("one", ttl=LONG_S)
        grant = await lock.__aenter__()  # entered without `async with`, as an exit stack does
        with pytest.raises(aioraft.LockLostError, match="the lock 'one' is lost: the task that holds it has closed"):
            await one.aclose()
        assert one.status().role == "closed"
        assert grant.lost
        await assert_free(other)
        with pytest.raises(aioraft.LockLostError):
            await lock.__aexit__(None, None, None)
        await one.aclose()

        await other.lock("one").__aenter__()
        await other.__aexit__(KeyError, KeyError(), None)  # the body's own exception takes precedence
        assert other.status().role == "closed"


async def test_a_cancellation_names_the_lock_that_is_lost(raft_cluster: RaftCluster) -> None:
    async def hold_without_a_body() -> None:
        await node.lock("one").__aenter__()
        held.set()
        await for_ever()

    async with raft_cluster(1, Adder) as cluster:
        (node,) = cluster.nodes
        held = asyncio.Event()
        holding = asyncio.create_task(hold_without_a_body())
        await held.wait()
        closing = asyncio.create_task(node.aclose())
        with pytest.raises(asyncio.CancelledError, match="the lock 'one' is lost"):
            await holding
        await closing


async def test_a_crashed_nodes_locks_outlast_its_restart_until_a_test_advances_the_time(tmp_path):
    async with Cluster(1, Adder, data_dir=tmp_path) as cluster:
        place = Place()
        holding = asyncio.create_task(hold(cluster.nodes[0], place))
        await place.arrivals.get()
        await cluster.crash(1)
        assert type(await outcome(holding)) is aioraft.LockLostError
        node = await cluster.restart(1)
        async with node.lock("another"):
            assert sorted(holder.name for holder in await node.locks()) == ["another", "one"]
        await cluster.advance(10**6)
        assert await node.locks() == []


RELEASING = dataclasses.replace(TEST_CONFIG, release_locks_on_exit=True)


async def test_a_restarted_node_frees_its_old_locks(raft_cluster: RaftCluster, tmp_path: pathlib.Path) -> None:
    async with raft_cluster(3, Adder, data_dir=tmp_path, config=RELEASING) as cluster:
        place = Place()
        holding = asyncio.create_task(hold(cluster.nodes[0], place))
        await place.arrivals.get()
        async with beside(hold(cluster.nodes[1], place)):
            await until(lambda: in_line(cluster.nodes[1]) == 1, "the other to stand in line")
            await cluster.crash(1)
            assert type(await outcome(holding)) is aioraft.LockLostError
            assert place.arrivals.empty()
            async with (await cluster.restart(1)).lock("another"):
                await asyncio.wait_for(place.arrivals.get(), DEADLINE)


async def test_a_restart_frees_no_lock_that_the_same_process_may_still_use(
    raft_cluster: RaftCluster, tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with raft_cluster(1, Adder, data_dir=tmp_path, config=RELEASING) as cluster:
        token = (await asyncio.create_task(cluster.nodes[0].lock("one", ttl=3600).__aenter__())).token
        await cluster.crash(1)
        again = cluster._make_node(1)
        again._standing.metadata = {"start": "2"}
        monkeypatch.setattr(cluster, "_make_node", lambda _: again)
        await cluster.restart(1)
        # A restarted node proposes the release of its old locks, if at all, before it proposes its new metadata. So
        # once the metadata are applied, no release is still to come.
        await until(lambda: again.status().metadata == {"start": "2"}, "the node to describe itself")
        assert [holder.token for holder in await again.locks()] == [token]


# Semaphores


@pytest.mark.slow
async def test_a_semaphore_has_as_many_holders_as_permits(raft_cluster: RaftCluster) -> None:
    async def work(node: aioraft.Node[int]) -> None:
        for _ in range(10):
            async with node.semaphore("some", 3) as grant:
                with place.taken(grant):
                    await node.propose(b"1")

    place = Place(room=3)
    async with raft_cluster(3, Adder) as cluster:
        await asyncio.gather(*(work(node) for node in cluster.nodes for _ in range(3)))
        assert place.most == 3
        shared = cluster.nodes[0].semaphore("some", 2)
        # A lock is independent of a semaphore with the same name.
        async with shared as one, shared as other, cluster.nodes[0].lock("some"):
            assert one is not other


async def test_invalid_arguments_are_refused_at_once(raft_cluster: RaftCluster) -> None:
    wrong: dict[str, tuple[Any, ...]] = {
        "name = ''": ("",),
        "name = 7": (7,),
        r"name = '\\ud800'": ("\ud800",),  # half of a surrogate pair
        "ttl = 0:": ("one", 0),
    }
    async with raft_cluster(1, Adder) as cluster:
        (node,) = cluster.nodes
        for said, arguments in wrong.items():
            with pytest.raises(aioraft.ConfigError, match=said):
                node.lock(*arguments)
        with pytest.raises(aioraft.ConfigError, match="timeout = -1"):
            node.lock("one", timeout=-1)
        with pytest.raises(aioraft.ConfigError, match="permits = 0"):
            node.semaphore("some", 0)
    with pytest.raises(aioraft.NodeClosedError):
        async with node.lock("one"):
            pass


async def test_a_distributed_lock_is_exclusive_and_reusable(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder) as cluster:
        one, other, _ = (DistributedLock("one", node, timeout=0, lifetime=LONG_S) for node in cluster.nodes)
        for _ in range(2):  # the same object can be entered again
            async with one:
                with pytest.raises(TimeoutError):
                    async with other:
                        pytest.fail("two hold it")
        async with DistributedLock("one", cluster.nodes[0]):
            pass


async def test_a_lock_is_handed_on_within_50_ms(raft_cluster: RaftCluster) -> None:
    async def wait(node: aioraft.Node[int]) -> float:
        async with node.lock("one", ttl=LONG_S):
            return time.monotonic()

    async with raft_cluster(3, Adder) as cluster:
        one, other, _ = cluster.nodes
        pauses: list[float] = []
        for _ in range(20):
            async with one.lock("one", ttl=LONG_S):
                waiting = asyncio.create_task(wait(other))
                await until(lambda: in_line(other) == 1, "the other to stand in line")
                released_at = time.monotonic()
            pauses.append(await waiting - released_at)
        # Check the median: a busy machine delays some hand-overs, but polling would delay all of them.
        assert sorted(pauses)[10] < 0.05, pauses


# Listing the holders


@pytest.mark.real_time
async def test_listings_and_timeouts_name_the_holder_and_its_note(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder) as cluster:
        one, other, _ = cluster.nodes
        await one.propose(b"1")  # the log's clock, which measures `held_s`, begins with the first entry
        async with one.lock("one", note="import of 2026-12-20"), cluster.connect(other.address) as client:
            await other.read_barrier()
            for asked in (other, client):
                [held] = await asked.locks()
                assert (held.kind, held.name, held.holder, held.note) == ("lock", "one", one.id, "import of 2026-12-20")
                with pytest.raises(aioraft.LockTimeoutError, match=r"held by node 1 \('import of 2026-12-20'\) for "):
                    async with asked.lock("one", timeout=0):
                        pytest.fail("two hold it")
            async with client.election("two"):
                [election, _] = await client.locks()
                assert election.note.endswith(f", process {os.getpid()}")
                assert str(election).startswith(f"a client ({election.note!r}) for ")
        with pytest.raises(aioraft.ConfigError, match="note = 7"):
            one.lock("one", note=7)
