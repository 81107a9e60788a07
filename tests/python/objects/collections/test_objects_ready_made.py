"""aioraft.objects: Counter, Dict, Set and Queue, on the nodes of a cluster."""

from __future__ import annotations

import asyncio
import datetime
import pathlib
import random
from collections.abc import AsyncIterator
from typing import Any

import msgspec
import pytest
import pytest_asyncio

import aioraft
from aioraft.objects import Counter, Dict, Job, List, Map, Objects, Queue, Set
from aioraft.objects._tables._large_results import Listing
from aioraft.objects._tables._table import Table
from aioraft.objects._watching import _waiting
from aioraft.objects._wire._headers import command_header
from aioraft.testing import Cluster
from tests.support.replicas import Replicas, alone, snapshot
from tests.support.stub_driver import settle
from tests.support.waiting import until

pytestmark = pytest.mark.unit

SOON_S = 0.05
LONG_S = 60.0


def ask(target: Any, query: str, *arguments: object) -> object:
    """Return what a query returns, without a cluster."""
    signature = target._schema().queries[query]
    result = signature.function(target, *arguments)
    return result.written_by(signature.write).decoded(signature.read) if type(result) is Listing else result


def make() -> Objects:
    return Objects({"hits": Counter(), "dict": Dict[int](), "set": Set[str](), "queue": Queue[str]()})


@pytest_asyncio.fixture
async def cluster() -> AsyncIterator[Cluster[Any]]:
    async with Cluster(3, make) as cluster:
        yield cluster


def dicts(cluster: Cluster[Any]) -> list[Dict[int]]:
    return [Dict[int].on(node, "dict") for node in cluster.nodes]


def queues(cluster: Cluster[Any]) -> list[Queue[str]]:
    return [Queue[str].on(node, "queue") for node in cluster.nodes]


def test_a_counter_refuses_a_total_that_a_snapshot_cannot_hold() -> None:
    replicas = alone(Counter)
    assert replicas.apply(Counter.add.encode("it", 2**63 - 1)) == 2**63 - 1
    with pytest.raises(OverflowError, match="more than a snapshot can hold"):
        replicas.apply(Counter.add.encode("it"))
    replicas.restart()


def test_keys_that_expire_together_are_removed_with_one_new_alarm(monkeypatch: pytest.MonkeyPatch) -> None:
    replicas = alone(Dict[int])
    for number in range(50):
        replicas.apply(Dict[int].put.encode("it", str(number), number, 1.0))
    replicas.apply(Dict[int].put.encode("it", "0", 0, 5.0))  # postponed
    alarms: list[float | None] = []
    wake_at = Dict.wake_at

    def counted(target: Dict[int], at: float | None) -> None:
        if target is replicas.target("it"):
            alarms.append(at)
        wake_at(target, at)

    monkeypatch.setattr(Dict, "wake_at", counted)
    replicas.pass_time(1.0)
    assert ask(replicas.target("it"), "keys") == ["0"]
    assert alarms == [5.0]
    replicas.pass_time(4.0)
    assert ask(replicas.target("it"), "size") == 0
    replicas.restart()


def test_a_counter_is_read_and_set_at_once() -> None:
    replicas = alone(Counter)
    replicas.apply(Counter.add.encode("it", 7))
    assert [replicas.apply(Counter.set.encode("it", total)) for total in (0, 5)] == [7, 0]
    with pytest.raises(OverflowError, match="more than a snapshot can hold"):
        replicas.apply(Counter.set.encode("it", 2**63))
    assert replicas.target("it").total == 5


def test_update_pop_and_clear_of_a_set() -> None:
    replicas = alone(Set[int])
    assert replicas.apply(Set[int].update.encode("it", [3, 1, 3, 2])) == 3
    # Only one replica is taking a snapshot; the results must still agree.
    reading: Any = replicas.machines[0].snapshot()
    assert [replicas.apply(Set[int].pop.encode("it")) for _ in range(2)] == [2, 1]
    replicas.apply(Set[int].update.encode("it", [1, 4]))
    assert [replicas.apply(Set[int].pop.encode("it")) for _ in range(4)] == [4, 1, 3, None]
    replicas.apply(Set[int].update.encode("it", [5]))
    replicas.apply(Set[int].clear.encode("it"))
    assert [list(machine._aioraft_targets["it"].elements) for machine in replicas.machines] == [[], []]
    assert b"".join(reading).count(b"rows") == 1


# List and Map


@pytest.mark.slow
def test_a_list_does_what_pythons_does() -> None:
    """Applies the same random operations to a replicated List and to a Python list."""
    rng, expected, replicas = random.Random(5), list[int](), alone(List[int])
    for n in range(2000):
        index = rng.randint(-len(expected) - 2, len(expected) + 1)
        is_there = -len(expected) <= index < len(expected)
        match rng.choice(["append", "extend", "insert", "insert", "set", "pop", "pop", "remove", "clear"]):
            case "append":
                expected.append(n)
                assert replicas.apply(List[int].append.encode("it", n)) == len(expected)
            case "extend":
                expected.extend([n, n % 7])
                assert replicas.apply(List[int].extend.encode("it", [n, n % 7])) == len(expected)
            case "insert":
                expected.insert(index, n)
                assert replicas.apply(List[int].insert.encode("it", index, n)) == len(expected)
            case "set" if is_there:
                expected[index] = n
                replicas.apply(List[int].set.encode("it", index, n))
            case "set":
                with pytest.raises(IndexError, match=f"no item at {index}"):
                    replicas.apply(List[int].set.encode("it", index, n))
            case "pop":
                popped = expected.pop(index) if is_there else None
                assert replicas.apply(List[int].pop.encode("it", index)) == popped
            case "remove":
                is_in = n % 7 in expected
                if is_in:
                    expected.remove(n % 7)
                assert replicas.apply(List[int].remove.encode("it", n % 7)) is is_in
            case _ if n % 20 == 0:
                expected.clear()
                replicas.apply(List[int].clear.encode("it"))
        if n % 50 == 0:
            replicas.restart()
        held = replicas.target("it")
        assert [held._items[held._first + place] for place in range(len(held._items))] == expected


@pytest.mark.slow
@pytest.mark.asyncio
async def test_a_map_has_keys_of_any_type() -> None:
    def make() -> Objects:
        return Objects({"seats": Map[tuple[int, str], str](), "days": Map[datetime.date, int](), "any": Map()})

    async with Cluster(1, make) as cluster, cluster.connect() as client:
        for one in (cluster.nodes[0], client):
            seats = Map[tuple[int, str], str].on(one, "seats")
            await seats.put((1, "a"), "ann")
            assert await seats.setdefault((1, "a"), "bob") == "ann"
            assert await seats.setdefault((1, "b"), "bob") == "bob"
            await seats.update({(2, "a"): "cy", (2, "b"): "di"})
            assert (await seats.size(), await seats.get((2, "a")), await seats.get((3, "a"))) == (4, "cy", None)
            assert [await seats.compare_and_set((2, "a"), was, "eve") for was in ("cy", "cy", None)] == [
                True,
                False,
                False,
            ]
            assert await seats.compare_and_set((3, "a"), None, "flo")
            assert [await seats.compare_and_delete((3, "a"), was) for was in ("", "flo", "flo")] == [False, True, False]
            assert [await seats.pop((2, "b")), await seats.pop((2, "b"))] == ["di", None]
            assert [await seats.delete((2, "a")), await seats.delete((2, "a"))] == [True, False]
            held = await Map.on(one, "seats").items() if one is client else await seats.items()
            assert held == {(1, "a"): "ann", (1, "b"): "bob"}
            await seats.clear()
            assert await seats.items() == {}
        days = Map[datetime.date, int].on(cluster.nodes[0], "days")
        await days.put(datetime.date(2026, 12, 20), 1)
        assert await days.items() == {datetime.date(2026, 12, 20): 1}
        untyped: Map[Any, Any] = Map.on(cluster.nodes[0], "any")
        await untyped.put((1, (2, 3)), "nested")
        assert await untyped.items() == {(1, (2, 3)): "nested"}


# Dict


def test_the_compound_commands_of_a_dict() -> None:
    replicas = alone(Dict[int])
    replicas.apply(Dict[int].update.encode("it", {"a": 1, "b": 2}, ttl=5))
    assert replicas.apply(Dict[int].setdefault.encode("it", "a", 7)) == 1
    assert replicas.apply(Dict[int].setdefault.encode("it", "c", 3, ttl=9)) == 3
    assert [replicas.apply(Dict[int].pop.encode("it", "a")) for _ in range(2)] == [1, None]
    assert [replicas.apply(Dict[int].compare_and_delete.encode("it", key, 3)) for key in "cbd"] == [True, False, False]
    replicas.restart()
    replicas.pass_time(5)
    assert dict(replicas.target("it")._items) == {}
    assert replicas.target("it")._alarm is None
    replicas.apply(Dict[int].put.encode("it", "a", 1, ttl=5))
    replicas.apply(Dict[int].clear.encode("it"))
    assert (len(replicas.target("it")._items), replicas.target("it")._alarm) == (0, None)
    replicas.restart()


@pytest.mark.slow
def test_pages_of_keys_stay_correct_while_keys_are_added_and_deleted() -> None:
    replicas, rng, after = alone(Dict[int]), random.Random(5), None
    key = iter(lambda: f"{rng.choice('abc')}/{rng.randrange(9999):04}", None).__next__
    replicas.apply(Dict[int].update.encode("it", {key(): 1 for _ in range(5000)}))
    for step in range(300):
        there = list(replicas.target("it")._items)
        replicas.apply(Dict[int].update.encode("it", {key(): 2 for _ in range(rng.choice((1, 90)))}))
        replicas.apply(Dict[int].delete.encode("it", rng.choice(there)))
        if step == 100:
            replicas.restart()
        if step == 200:
            replicas.apply(Dict[int].clear.encode("it"))
            replicas.apply(Dict[int].put.encode("it", key(), 3))
        target, prefix, limit = replicas.target("it"), rng.choice(("", "b/", "b/1", "d")), rng.choice((0, 1, 700))
        behind = sorted(it for it in target._items if it.startswith(prefix) and (after is None or it > after))
        assert ask(target, "keys", prefix, after, limit) == behind[:limit]
        assert ask(target, "keys", prefix, after) == behind
        after = rng.choice((None, key(), behind[0] if behind else None))


@pytest.mark.slow
def test_the_next_page_of_keys_does_not_scan_all_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    replicas = alone(Dict[int])
    replicas.apply(Dict[int].update.encode("it", {f"{number * 7919 % 20_000:05}": 1 for number in range(20_000)}))
    target = replicas.target("it")
    first: Any = ask(target, "keys", "", None, 100)
    replicas.apply(Dict[int].put.encode("it", "00100 is new", 1))
    monkeypatch.setattr(Table, "__iter__", None)  # iterating over all keys would now fail
    assert ask(target, "keys", "", first[-1], 2) == ["00100", "00100 is new"]


@pytest.mark.slow
@pytest.mark.asyncio
async def test_one_of_many_that_compare_and_set_wins(cluster: Cluster[Any]) -> None:
    wins = await asyncio.gather(*(one.compare_and_set("a", None, n) for n in range(20) for one in dicts(cluster)))
    assert wins.count(True) == 1


@pytest.mark.asyncio
@pytest.mark.parametrize("ttl", [1e11, 1e300])
async def test_a_key_with_a_huge_ttl_survives_a_restart(ttl: float, tmp_path: pathlib.Path) -> None:
    async with Cluster(1, make, data_dir=tmp_path) as cluster:
        await dicts(cluster)[0].put("stays", 1, ttl=ttl)
        await cluster.nodes[0].snapshot()
        await cluster.restart(1)
        assert await dicts(cluster)[0].items() == {"stays": 1}


def test_when_a_key_expires() -> None:
    replicas = alone(Dict[int])
    replicas.apply(Dict[int].put.encode("it", "a", 1, ttl=10))
    replicas.apply(Dict[int].put.encode("it", "b", 1, ttl=5))
    replicas.apply(Dict[int].put.encode("it", "c", 1, ttl=5))
    replicas.apply(Dict[int].put.encode("it", "c", 1), after=1)  # removes the ttl
    replicas.apply(Dict[int].put.encode("it", "b", 2, ttl=5), after=1)  # the ttl starts again
    replicas.restart()
    replicas.pass_time(4.5)
    assert list(replicas.target("it")._items) == ["a", "b", "c"]
    replicas.pass_time(0.5)
    assert list(replicas.target("it")._items) == ["a", "c"]
    replicas.restart()
    assert not replicas.apply(Dict[int].delete.encode("it", "a"), after=3)  # a command sees the expiry too
    assert replicas.target("it")._alarm is None
    with pytest.raises(ValueError, match=r"0\.0 seconds: it must be a positive number"):
        replicas.apply(Dict[int].put.encode("it", "a", 1, ttl=0))


def test_a_deleted_key_does_not_expire() -> None:
    replicas = alone(Dict[int])
    replicas.apply(Dict[int].put.encode("it", "a", 1, ttl=5))
    replicas.apply(Dict[int].put.encode("it", "b", 2, ttl=6))
    assert replicas.apply(Dict[int].delete.encode("it", "a"))
    replicas.pass_time(7)
    assert ask(replicas.target("it"), "keys") == []


@pytest.mark.slow
@pytest.mark.asyncio
async def test_an_entry_that_changes_many_keys_is_one_update(cluster: Cluster[Any]) -> None:
    one, two, _ = dicts(cluster)
    watch = two.watch()
    assert (await anext(watch)).is_whole
    many = {f"{number:0200}": number for number in range(1000)}
    await one.update(many)
    update = await anext(watch)
    assert (update.items, update.is_whole) == (many, False)


@pytest.mark.slow
@pytest.mark.asyncio
async def test_a_watch_misses_nothing(cluster: Cluster[Any]) -> None:
    one, two, _ = dicts(cluster)
    await one.put("a/1", 1)
    await one.put("b/1", 1)
    assert await two.size() == 2  # the second node has applied both
    watch = two.watch("a/")
    mirror: dict[str, int] = {"old": 0}
    first = await anext(watch)
    first.into(mirror)
    seen: list[int] = []

    async def follow() -> None:
        async for update in watch:
            update.into(mirror)
            seen.extend(update.items.values())
            if "a/last" in mirror:
                return

    following = asyncio.create_task(follow())
    await asyncio.gather(*(one.put(f"a/{n % 5}", n) for n in range(300)))
    await one.delete("a/3")
    await one.put("b/2", 2)
    await one.put("a/last", -1)
    await following
    assert first.is_whole
    assert sorted(seen) == [-1, *range(300)]  # each change, not only the last one of a key
    assert mirror == await one.items("a/")


@pytest.mark.asyncio
async def test_a_watch_goes_on_at_another_node(cluster: Cluster[Any]) -> None:
    one, two, three = dicts(cluster)
    await three.put("before", 0)  # without any entry, a node could not tell its indexes from a removed group's
    three.watch()  # from now on this node records changes
    await one.put("a", 1)
    last = await anext(two.watch())
    while "a" not in last.items:
        last = await anext(two.watch(after=last.index))
    await one.put("a", 2)
    await one.delete("a")
    watch = three.watch(after=last.index)
    assert [(update.items, set(update.gone)) for update in (await anext(watch), await anext(watch))] == [
        ({"a": 2}, set()),
        ({}, {"a"}),
    ]


@pytest.mark.asyncio
async def test_a_watch_of_a_quiet_prefix_does_not_fall_behind(
    cluster: Cluster[Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_waiting, "_KEPT", 3)
    one = dicts(cluster)[0]
    await one.put("quiet", 1)
    watch = one.watch("quiet")
    await anext(watch)
    waiting = asyncio.ensure_future(anext(watch))
    for n in range(10):
        await settle()
        await one.put("busy", n)
    await settle()
    assert not waiting.done()
    await one.put("quiet", 2)
    update = await waiting
    assert (update.items, update.is_whole) == ({"quiet": 2}, False)


@pytest.mark.asyncio
async def test_a_watch_that_is_ahead_of_its_node_gets_no_update_twice(cluster: Cluster[Any]) -> None:
    one = dicts(cluster)[0]
    await one.put("a", 1)
    known = (await anext(one.watch())).index + 1000
    waiting = asyncio.ensure_future(anext(one.watch(after=known)))
    await settle()
    await one.put("a", 2)
    await settle()
    assert not waiting.done()
    waiting.cancel()


@pytest.mark.slow
@pytest.mark.asyncio
async def test_a_cancelled_wait_of_a_watch_loses_nothing(cluster: Cluster[Any]) -> None:
    one = dicts(cluster)[0]
    await one.put("a", 1)
    watch = one.watch()
    await anext(watch)
    waiting = asyncio.ensure_future(anext(watch))
    await settle()
    waiting.cancel()
    await one.put("a", 2)
    assert (await anext(watch)).items == {"a": 2}
    await cluster.nodes[0].aclose()
    assert [update async for update in watch] == []


def test_a_watch_that_is_too_far_behind_gets_the_whole_state(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_waiting, "_KEPT", 3)
    replicas = alone(Dict[int])
    replicas.machines[1]._aioraft_targets["it"].watch()
    for n in range(5):
        replicas.apply(Dict[int].put.encode("it", "a", n))

    def updates_after(index: int) -> list[_waiting.Update[int]]:
        updates: list[_waiting.Update[int]] = replicas.target("it")._changes.step(_waiting.Cursor("", index))[0]
        return updates

    assert [update.is_whole for update in updates_after(2)] == [False] * 3
    assert [(update.is_whole, update.index, update.items) for update in updates_after(1)] == [(True, 5, {"a": 4})]
    monkeypatch.setattr(_waiting, "_KEPT_BYTES", 100)
    replicas.apply(Dict[int].put.encode("it", "a" * 90, 6))  # so large that no earlier change is kept
    assert [update.is_whole for update in updates_after(4)] == [True]
    replicas.restart()
    assert [update.is_whole for update in updates_after(4)] == [True]
    assert updates_after(6) == []


# Queue


@pytest.mark.slow
@pytest.mark.asyncio
async def test_a_queue_hands_each_item_to_one_consumer(cluster: Cluster[Any]) -> None:
    one, two, three = queues(cluster)
    taking = [asyncio.create_task(queue.get(lease=LONG_S)) for queue in (one, two, three) for _ in range(10)]
    await settle()
    await asyncio.gather(*(one.put(f"item {n}") for n in range(30)))
    jobs = await asyncio.gather(*taking)
    assert sorted(job.item for job in jobs) == sorted(f"item {n}" for n in range(30))
    assert await asyncio.gather(*(two.done(job.lease) for job in jobs)) == [True] * 30
    assert await three.size() == 0


@pytest.mark.slow
@pytest.mark.asyncio
async def test_a_crashed_consumers_item_is_delivered_again(tmp_path: pathlib.Path) -> None:
    async with Cluster(3, make, data_dir=tmp_path) as cluster:
        one, _, three = queues(cluster)
        await one.put("work")
        first = await three.get(lease=SOON_S)
        await cluster.crash(3)
        second = await one.get(lease=LONG_S)  # woken by the expiry of the first lease
        assert (first.item, second.item) == ("work", "work")
        assert not await one.done(first.lease)  # too late, so it has no effect
        assert await one.done(second.lease)


@pytest.mark.asyncio
async def test_a_cancelled_get_takes_nothing(cluster: Cluster[Any]) -> None:
    one, two, _ = queues(cluster)
    waiting = asyncio.create_task(one.get(lease=LONG_S))
    await settle()
    waiting.cancel()
    await two.put("work")
    while not one._ready:
        await one._turns_for("_has_ready").wait()
    taking = asyncio.create_task(one.get(lease=LONG_S))
    await asyncio.sleep(0)  # its command is under way
    taking.cancel()
    assert (await two.get(lease=LONG_S)).item == "work"


@pytest.mark.slow
@pytest.mark.asyncio
async def test_a_client_that_closes_after_a_cancelled_get_has_given_the_item_back() -> None:
    async with Cluster(1, lambda: Objects({"it": Queue[str]()})) as cluster:
        jobs = Queue[str].on(cluster.nodes[0], "it")
        for turn in range(20):
            async with cluster.connect() as client:
                mine = Queue[str].on(client, "it")
                getting = [asyncio.create_task(mine.get(lease=3600)) for _ in range(5)]
                # Cancel anywhere from before the first request to after the last answer.
                await asyncio.sleep(0.001 * (turn % 5))
                await jobs.put(str(turn))
                for task in getting:
                    task.cancel()
                taken = await asyncio.gather(*getting, return_exceptions=True)
                for job in taken:
                    if isinstance(job, Job):
                        assert await mine.give_back(job.lease)
        async with asyncio.timeout(10):
            assert [(await jobs.get()).item for _ in range(20)] == [str(turn) for turn in range(20)]


@pytest.mark.asyncio
async def test_a_client_that_closes_while_a_cancelled_get_takes_an_item_gives_it_back(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    take, has_taken, is_closing = Queue._take, asyncio.Event(), asyncio.Event()

    async def take_slowly(queue: Queue[str], *arguments: Any) -> Any:
        job = await take(queue, *arguments)
        has_taken.set()
        await is_closing.wait()
        return job

    async with Cluster(1, lambda: Objects({"it": Queue[str]()})) as cluster:
        jobs = Queue[str].on(cluster.nodes[0], "it")
        await jobs.put("paint")
        with monkeypatch.context() as patched:
            patched.setattr(Queue, "_take", take_slowly)
            async with cluster.connect() as client:
                getting = asyncio.create_task(Queue[str].on(client, "it").get(lease=3600))
                await has_taken.wait()
                getting.cancel()
                await asyncio.wait([getting])
                is_closing.set()  # the answer arrives at the first await of the client's close
        async with asyncio.timeout(10):
            assert (await jobs.get()).item == "paint"


class Books(aioraft.Replicated):
    """Has a private field. Whatever its name, a closing node must not take it for one of aioraft's own."""

    _returning: list[str]

    def __init__(self) -> None:
        self._returning = ["Dune"]


@pytest.mark.asyncio
async def test_a_node_closes_whatever_the_fields_of_its_objects_are_called() -> None:
    async with Cluster(1, lambda: Objects({"it": Books()})) as cluster:
        await cluster.nodes[0].aclose()


@pytest.mark.slow
@pytest.mark.asyncio
async def test_a_watch_is_unaffected_by_changes_outside_its_prefix(
    cluster: Cluster[Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_waiting, "_KEPT", 100)
    mine, _, other = dicts(cluster)
    watching = aiter(mine.watch("a/"))
    assert (await anext(watching)).is_whole
    waiting = asyncio.ensure_future(anext(watching))
    for number in range(300):  # more changes than the node keeps for watches
        await other.put(f"b/{number}", number)
    await mine.put("a/1", 1)
    update = await waiting
    assert (update.items, update.is_whole) == ({"a/1": 1}, False)


@pytest.mark.asyncio
async def test_a_get_that_fails_leaves_the_item_to_the_next_consumer(cluster: Cluster[Any]) -> None:
    queue: Any = queues(cluster)[0]
    mistaken = asyncio.create_task(queue.get(lease="a minute"))
    await settle()
    waiting = asyncio.create_task(queue.get(lease=LONG_S))
    await settle()
    await queue.put("work")
    with pytest.raises(TypeError, match="Expected `float`, got `str` - at `lease`"):
        await mistaken
    async with asyncio.timeout(10):
        assert (await waiting).item == "work"


@pytest.mark.asyncio
async def test_a_cancelled_get_that_fails_leaves_the_item_to_the_next_consumer(
    cluster: Cluster[Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    queue = queues(cluster)[0]
    taking, failing = asyncio.Event(), asyncio.Event()

    async def fail(self: Queue[str], lease: float, timeout: object) -> None:
        taking.set()
        await failing.wait()
        raise aioraft.ProposalTimeoutError("not in time")

    with monkeypatch.context() as patched:
        patched.setattr(Queue, "take", fail)
        cancelled = asyncio.create_task(queue.get(lease=LONG_S))
        await settle()
        waiting = asyncio.create_task(queue.get(lease=LONG_S))
        await settle()
        await queue.put("work")
        await taking.wait()
    cancelled.cancel()
    await settle()
    failing.set()
    async with asyncio.timeout(10):
        assert (await waiting).item == "work"


def test_the_order_of_a_queue() -> None:
    replicas = alone(Queue[str])
    for item, priority in (("later", 0), ("last", -1), ("soon", 5), ("next", 0)):
        replicas.apply(Queue[str].put.encode("it", item, priority))

    def take(seconds: float = 10.0) -> Job[str]:
        job = replicas.apply(Queue[str].take.encode("it", seconds))
        assert isinstance(job, Job)
        return job

    soon = take()
    replicas.restart()
    later = take(5)
    assert (soon.item, later.item) == ("soon", "later")
    assert replicas.apply(Queue[str].give_back.encode("it", later.lease))
    assert take(5).item == "later"  # in its old place
    assert replicas.apply(Queue[str].renew.encode("it", soon.lease, 20.0), after=4)
    replicas.pass_time(1)
    replicas.restart()
    assert [take().item for _ in range(3)] == ["later", "next", "last"]
    assert replicas.apply(Queue[str].take.encode("it")) is None
    for command in (Queue[str].done, Queue[str].give_back):
        assert not replicas.apply(command.encode("it", later.lease))
    assert not replicas.apply(Queue[str].renew.encode("it", later.lease))
    assert replicas.apply(Queue[str].done.encode("it", soon.lease))


def test_the_lease_of_a_finished_item_does_not_expire(caplog: pytest.LogCaptureFixture) -> None:
    replicas = alone(Queue[str])
    replicas.apply(Queue[str].put.encode("it", "one"))
    job = replicas.apply(Queue[str].take.encode("it", 5.0))
    assert replicas.apply(Queue[str].done.encode("it", job.lease))
    replicas.pass_time(6)
    assert replicas.apply(Queue[str].take.encode("it")) is None
    assert not caplog.records


def test_a_full_queue_takes_no_more() -> None:
    replicas = alone(lambda: Queue[str](maxsize=2))
    for item in ("one", "two"):
        replicas.apply(Queue[str].put.encode("it", item))
    with pytest.raises(OverflowError, match="the queue is full, with 2 items"):
        replicas.apply(Queue[str].put.encode("it", "three"))
    job = replicas.apply(Queue[str].take.encode("it"))
    with pytest.raises(OverflowError):  # a job that is taken but not done still counts
        replicas.apply(Queue[str].put.encode("it", "three"))
    replicas.apply(Queue[str].done.encode("it", job.lease))
    replicas.apply(Queue[str].put.encode("it", "three"))


def test_the_limits_of_a_queue_change_by_a_command() -> None:
    replicas = alone(lambda: Queue[str](maxsize=1))
    replicas.apply(Queue[str].put.encode("it", "one"))
    replicas.apply(Queue[str].set_limits.encode("it", maxsize=2, attempts=1))
    replicas.apply(Queue[str].put.encode("it", "two"))
    with pytest.raises(OverflowError, match="the queue is full, with 2 items"):
        replicas.apply(Queue[str].put.encode("it", "three"))
    job = replicas.apply(Queue[str].take.encode("it"))
    replicas.apply(Queue[str].give_back.encode("it", job.lease))
    replicas.restart()
    assert ask(replicas.target("it"), "failed") == ["one"]


def test_a_queue_that_is_cleared_can_be_removed() -> None:
    replicas = alone(lambda: Queue[str](attempts=1))
    for item, delay in (("failed", 0), ("leased", 0), ("left", 0), ("later", 60)):
        replicas.apply(Queue[str].put.encode("it", item, delay=delay))
    for counts in (True, False):
        job = replicas.apply(Queue[str].take.encode("it"))
        if counts:
            replicas.apply(Queue[str].give_back.encode("it", job.lease))
    replicas.apply(Queue[str].clear.encode("it"))
    replicas.restart()
    assert not replicas.apply(Queue[str].done.encode("it", job.lease))
    Objects({"other": Counter()}).restore(iter(snapshot(replicas.machines[0])))
    replicas.apply(Queue[str].put.encode("it", "new"))
    assert replicas.apply(Queue[str].take.encode("it")).item == "new"


def test_a_delayed_item_waits_for_its_time() -> None:
    replicas = alone(Queue[str])
    replicas.apply(Queue[str].put.encode("it", "later", 5, delay=3))
    replicas.apply(Queue[str].put.encode("it", "now"))
    job = replicas.apply(Queue[str].take.encode("it"))
    assert job.item == "now"
    replicas.restart()
    assert replicas.apply(Queue[str].take.encode("it")) is None
    assert replicas.apply(Queue[str].give_back.encode("it", job.lease, 2.0))
    assert replicas.apply(Queue[str].take.encode("it")) is None
    replicas.pass_time(2)
    assert replicas.apply(Queue[str].take.encode("it")).item == "now"
    replicas.restart()
    replicas.pass_time(1)
    assert replicas.apply(Queue[str].take.encode("it")).item == "later"
    with pytest.raises(ValueError, match="must be a positive number"):
        replicas.apply(Queue[str].put.encode("it", "never", delay=-1))
    assert len(replicas.target("it")._items) == 2


def test_an_item_that_fails_too_often_is_set_aside() -> None:
    replicas = alone(lambda: Queue[str](attempts=3))

    def take() -> int:
        return int(replicas.apply(Queue[str].take.encode("it", 5.0)).lease)

    def attempt(lease: int) -> object:
        return ask(replicas.target("it"), "attempts", lease)

    replicas.apply(Queue[str].put.encode("it", "poison"))
    replicas.restart()
    assert attempt(take()) == 1
    replicas.pass_time(5)  # the lease expires
    second = take()
    assert replicas.apply(Queue[str].give_back.encode("it", second, counts=False))
    again = take()
    assert [attempt(again), attempt(second)] == [2, 0]
    assert replicas.apply(Queue[str].give_back.encode("it", again))
    replicas.restart()
    assert attempt(take()) == 3
    replicas.pass_time(5)
    assert replicas.apply(Queue[str].take.encode("it")) is None
    replicas.restart()
    assert ask(replicas.target("it"), "failed") == ["poison"]
    assert replicas.apply(Queue[str].retry_failed.encode("it")) == 1
    assert attempt(take()) == 1
    for _ in range(3):
        replicas.pass_time(5)
        replicas.apply(Queue[str].take.encode("it", 5.0))
    assert replicas.apply(Queue[str].pop_failed.encode("it")) == ["poison"]
    assert replicas.apply(Queue[str].retry_failed.encode("it")) == 0


def test_version_1_of_the_queue_commands_behaves_as_before(caplog: pytest.LogCaptureFixture) -> None:
    """Commands of version 1, from an older release's log or clients, have the same results as in that release."""
    replicas = alone(lambda: Queue[str](maxsize=1, attempts=1))

    def former(command: str, *arguments: object) -> Any:
        return replicas.apply(command_header("it", command, 1) + msgspec.msgpack.encode(arguments))

    former("put", "one", 0)
    former("put", "two", 0)
    first = former("take", 5.0)
    assert first == ("one", replicas.index)
    replicas.pass_time(5)
    second = former("take", 5.0)
    assert second.item == "one"
    assert former("give_back", second.lease)
    replicas.pass_time(6)
    assert not caplog.records
    assert former("take", 5.0).item == "one"
    assert not replicas.target("it")._failed


@pytest.mark.slow
@pytest.mark.asyncio
async def test_a_node_without_a_leader_does_not_say_that_a_queue_is_empty(cluster: Cluster[Any]) -> None:
    await cluster.leader()
    cluster.isolate(1)
    await until(lambda: cluster.nodes[0].status().leader is None, "the node to lose its leader")
    with pytest.raises(aioraft.ReadTimeoutError, match="as far as is known here: there was no leader"):
        await queues(cluster)[0].get(timeout=SOON_S)


@pytest.mark.asyncio
async def test_get_and_wait_for_room_can_time_out() -> None:
    async with Cluster(1, lambda: Objects({"it": Queue[str](maxsize=1)})) as cluster, cluster.connect() as client:
        for one in (cluster.nodes[0], client):
            queue = Queue[str].on(one, "it")
            with pytest.raises(aioraft.ReadTimeoutError, match=r"there was no item for 0.05 s"):
                await queue.get(timeout=SOON_S)
            await queue.wait_for_room()
            await queue.put("one")
            with pytest.raises(aioraft.ReadTimeoutError, match="the queue was full for"):
                await queue.wait_for_room(timeout=SOON_S)
            waiting = asyncio.create_task(queue.wait_for_room())
            job = await queue.get(timeout=LONG_S)
            assert await queue.attempts(job.lease) == 1
            assert await queue.done(job.lease)
            async with asyncio.timeout(10):
                await waiting


@pytest.mark.virtual
@pytest.mark.asyncio
async def test_a_consumer_that_loses_an_item_to_another_names_its_whole_timeout() -> None:
    async with Cluster(3, make) as cluster:
        await cluster.leader()
        consumers = [asyncio.create_task(queue.get(timeout=2)) for queue in queues(cluster)]
        await asyncio.sleep(0.5)  # so that those who are woken in vain have less than their timeout left
        await queues(cluster)[0].put("one")
        outcomes = await asyncio.gather(*consumers, return_exceptions=True)
    assert [str(it) for it in outcomes if not isinstance(it, Job)] == ["there was no item for 2 s"] * 2


def test_each_object_of_a_node_has_its_own_alarm() -> None:
    replicas = Replicas(make)
    replicas.apply(Dict[int].put.encode("dict", "a", 1, ttl=3))
    replicas.apply(Queue[str].put.encode("queue", "work"))
    replicas.apply(Queue[str].take.encode("queue", 1.0))
    assert replicas.machines[0]._alarm == 1.0
    replicas.pass_time(1)
    assert replicas.machines[0]._alarm == 3.0
    replicas.restart()
    assert replicas.machines[1]._alarm == 3.0
    replicas.pass_time(2)
    assert replicas.machines[1]._alarm is None


@pytest.mark.asyncio
async def test_a_waiting_get_fails_when_the_node_closes(cluster: Cluster[Any]) -> None:
    waiting = asyncio.create_task(queues(cluster)[0].get())
    await settle()
    await cluster.nodes[0].aclose()
    with pytest.raises(aioraft.NodeClosedError):
        await waiting
