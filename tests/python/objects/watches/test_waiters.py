"""What waiters and watchers cost, on nodes and clients: log entries, requests, and runs of their code."""

from __future__ import annotations

import asyncio
import contextlib
import gc
from collections.abc import AsyncIterator
from typing import Any

import pytest
import pytest_asyncio

import aioraft
from aioraft.objects import Dict, Objects, Queue, wait_until
from aioraft.objects._queues import _wakeups
from aioraft.objects._tables import _scan
from aioraft.objects._watching import _waiting
from aioraft.testing import Cluster
from tests.support.beside import beside
from tests.support.processes import DEADLINE_S
from tests.support.waiting import until

pytestmark = pytest.mark.asyncio

ITEMS = 20


def make() -> Objects:
    return Objects({"keys": Dict[Any](), "jobs": Queue[int](maxsize=1)})


@pytest_asyncio.fixture
async def cluster() -> AsyncIterator[Cluster[Any]]:
    async with Cluster(1, make) as cluster:
        await Dict[Any].on(cluster.nodes[0], "keys").clear()  # waits for the node's note
        yield cluster


@pytest_asyncio.fixture(params=["node", "client"])
async def caller(request: pytest.FixtureRequest, cluster: Cluster[Any]) -> AsyncIterator[aioraft.Calls[Any]]:
    async with cluster.connect() as client:
        yield client if request.param == "client" else cluster.nodes[0]


@pytest.fixture
def steps(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """For each time that a node has looked for a watcher's updates, how many items it has found."""
    found = list[int]()
    step = _waiting.Changes[Any].step

    def counted(*arguments: Any) -> Any:
        result = step(*arguments)
        found.append(sum(len(update.items) for update in result[0]))
        return result

    monkeypatch.setattr(_waiting.Changes, "step", counted)
    return found


async def until_waiting(cluster: Cluster[Any], count: int) -> None:
    queues = [Queue[int].on(node, "jobs") for node in cluster.nodes]

    def count_waiting() -> int:
        return sum(len(turns._waiters.waiting) for it in queues for turns in (*it._consumers.values(), it._producers))

    await until(lambda: count_waiting() == count, f"{count} wait")


async def entries_for_an_item(cluster: Cluster[Any], consumers: list[aioraft.Calls[Any]]) -> float:
    async def consume(jobs: Queue[int]) -> None:
        while True:
            done.put_nowait(await jobs.done((await jobs.get()).lease))

    node, done = await cluster.leader(), asyncio.Queue[bool]()
    await Queue[int].on(node, "jobs").clear()
    async with beside(*(consume(Queue[int].on(it, "jobs")) for it in consumers)), asyncio.timeout(DEADLINE_S):
        await until_waiting(cluster, len(consumers))
        before = await node.read_barrier()
        for item in range(ITEMS):
            await Queue[int].on(node, "jobs").put(item)
            assert await done.get()
        return (await node.read_barrier() - before) / ITEMS


@pytest.mark.slow
async def test_one_of_a_hundred_consumers_is_woken(cluster: Cluster[Any], caller: aioraft.Calls[Any]) -> None:
    assert await entries_for_an_item(cluster, 100 * [caller]) <= 4


@pytest.mark.slow
async def test_consumers_at_several_nodes_stop_colliding(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_wakeups, "_HESITATION_S", (0.1, 0.6))  # for a busy machine
    async with Cluster(3, make) as cluster:
        cluster.delay(0.002)
        assert await entries_for_an_item(cluster, [*cluster.nodes * 33]) <= 4


@pytest.mark.slow
async def test_one_of_a_hundred_producers_is_woken(cluster: Cluster[Any], caller: aioraft.Calls[Any]) -> None:
    async def produce(jobs: Queue[int]) -> None:
        while True:
            await jobs.wait_for_room()
            with contextlib.suppress(aioraft.ApplyError):
                await jobs.put(1)

    [node] = cluster.nodes
    jobs, before = Queue[int].on(node, "jobs"), await node.read_barrier()
    async with beside(*(produce(Queue[int].on(caller, "jobs")) for _ in range(100))):
        for _ in range(ITEMS):
            await jobs.done((await jobs.get(timeout=DEADLINE_S)).lease)
        assert await node.read_barrier() - before <= 4 * ITEMS


@pytest.mark.slow
async def test_others_are_woken_if_a_turn_is_not_used(
    caller: aioraft.Calls[Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_wakeups, "_TURN_S", 0.02)
    jobs = Queue[int].on(caller, "jobs")
    async with asyncio.timeout(10):  # one at a time, they would need 20 s
        await asyncio.gather(*(jobs.wait_for_room() for _ in range(1000)))


async def test_an_unused_turn_causes_no_timeout(cluster: Cluster[Any], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_wakeups, "_TURN_S", 3600)
    for timeout in (None, 0, 0.6):
        await Queue[int].on(cluster.nodes[0], "jobs").wait_for_room(timeout=timeout)


async def test_a_consumer_that_is_cancelled_or_gone_leaves_the_line(cluster: Cluster[Any]) -> None:
    async with cluster.connect() as client:
        first, second = (asyncio.create_task(Queue[int].on(client, "jobs").get()) for _ in range(2))
        await until_waiting(cluster, 2)
        first.cancel()
        await until_waiting(cluster, 1)
    await until_waiting(cluster, 0)
    with pytest.raises(aioraft.NodeClosedError):
        await second


async def test_writes_cost_nothing_for_the_watchers_of_other_keys(
    cluster: Cluster[Any], caller: aioraft.Calls[Any], steps: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_waiting, "_KEPT", 3)
    keys = Dict[Any].on(cluster.nodes[0], "keys")
    watches = [Dict[Any].on(caller, "keys").watch(f"{number}/") for number in range(100)]
    await asyncio.gather(*map(anext, watches))
    waiting = [asyncio.ensure_future(anext(watch)) for watch in watches]
    await until(lambda: len(keys._changes._readers.values) == 100, "all wait")
    steps.clear()
    for number in range(20):
        await keys.put("other", number)
    assert (steps, caller.metrics().reads.answered) == ([], 0)
    for task in waiting:
        task.cancel()
    await asyncio.wait(waiting)
    await keys.put("7/a", 1)
    update = await anext(watches[7])
    assert (update.items, update.is_whole, steps) == ({"7/a": 1}, False, [1])
    del watches, waiting, task
    gc.collect()
    await until(
        lambda: not keys._changes._readers.values and not keys._changes._readers._lengths, "dropped watches end"
    )


@pytest.mark.parametrize(
    ("limit", "size", "kept"), [("PAGE_ROWS", 2, 1000), ("_PAGE_BYTES", 8, 1000), ("PAGE_ROWS", 1, 1)]
)
async def test_the_whole_content_comes_in_pages_as_one_update(
    cluster: Cluster[Any],
    caller: aioraft.Calls[Any],
    steps: list[int],
    monkeypatch: pytest.MonkeyPatch,
    limit: str,
    size: int,
    kept: int,
) -> None:
    async def change_both_ends() -> None:
        for number in range(10**6):
            await keys.update({"a/": number, "a/z": number})

    monkeypatch.setattr(_scan, limit, size)
    monkeypatch.setattr(_waiting, "_KEPT", kept)
    keys, still = Dict[Any].on(cluster.nodes[0], "keys"), {f"a/{number}": 0 for number in range(200)}
    await keys.update({**still, "a/": -1, "a/z": -1, "b": 0})
    watch = Dict[Any].on(caller, "keys").watch("a/")
    async with beside(change_both_ends()), asyncio.timeout(DEADLINE_S):
        whole, later = await anext(watch), await anext(watch)
    last = whole.items["a/z"]
    assert (whole.is_whole, whole.items) == (True, {**still, "a/": last, "a/z": last})
    assert steps[0] < 10
    assert kept == 1 or later.items == {"a/": last + 1, "a/z": last + 1}


@pytest.mark.parametrize(("limit", "size"), [("PAGE_ROWS", 3), ("_PAGE_BYTES", 2500)])
async def test_a_slow_watcher_gets_whole_entries_a_page_at_a_time(caller, steps, monkeypatch, limit, size):
    monkeypatch.setattr(_scan, limit, size)
    keys, turns = Dict[Any].on(caller, "keys"), []
    await anext(watch := keys.watch("a/"))
    written = [{"a/1": number, "a/2": "x" * 1000} for number in range(8)]
    for items in written:
        await keys.update({"b": 0, **items})
        await keys.put("b", "x" * 5000)
    asyncio.get_running_loop().call_soon(turns.append, "another task")
    assert [(await anext(watch)).items for _ in written] == written
    assert (steps, turns) == ([0, 6, 6, 4], ["another task"])


async def test_the_changes_between_two_pages_of_the_whole_content_come_in_pages_too(cluster, steps, monkeypatch):
    monkeypatch.setattr(_scan, "PAGE_ROWS", 1)
    keys = Dict[Any].on(cluster.nodes[0], "keys")
    await keys.update(dict.fromkeys("uvwxyz", 0))
    async with beside(anext(watch := keys.watch())):
        while not steps:
            await asyncio.sleep(0)
    for key in "abcdefghij":
        await keys.put(key, 1)
    assert (await anext(watch)).items == await keys.items()
    assert steps == [4, 4, 8]


@pytest.mark.nightly
async def test_the_waits_of_a_client_are_limited_and_hold_up_no_command(cluster: Cluster[Any]) -> None:
    async with cluster.connect() as client, asyncio.timeout(4 * DEADLINE_S):
        keys = Dict[Any].on(client, "keys")
        waiting = [asyncio.create_task(wait_until(keys.get, "a")) for _ in range(66_000)]
        with pytest.raises(aioraft.RaftError, match="watches and waits"):
            await waiting[-1]
        await keys.put("a", 1, timeout=None)
        assert (await asyncio.gather(*waiting, return_exceptions=True)).count(1) > 64_000
