"""Replicated objects used through a client, which has no copy of their state.

A node checks a client's command before it proposes it. If it declines, the client asks why, in an *admission query*.
"""

from __future__ import annotations

import asyncio
import dataclasses
import itertools
import pathlib
from collections.abc import AsyncIterator
from typing import Any

import pytest
import pytest_asyncio

import aioraft
from aioraft.objects import Counter, Dict, Local, Objects, Queue, Set, Waiters
from aioraft.testing import TEST_CONFIG, Cluster
from tests.support.beside import beside
from tests.support.deployments import builds
from tests.support.driver_help import DEADLINE
from tests.support.versioned_objects import New, Old, new, old
from tests.support.waiting import until

pytestmark = pytest.mark.asyncio


@dataclasses.dataclass
class Price:
    cents: int


def make() -> Objects:
    return Objects({"hits": Counter(), "prices": Dict[Price](), "jobs": Queue[str](), "names": Set[str]()})


def connect(cluster: Cluster[Any], **objects: aioraft.Replicated) -> aioraft.Client:
    return cluster.connect(objects=objects, config=dataclasses.replace(TEST_CONFIG, propose_timeout=DEADLINE))


@pytest_asyncio.fixture
async def cluster() -> AsyncIterator[Cluster[Any]]:
    async with Cluster(3, make) as cluster:
        yield cluster


@pytest.mark.slow
async def test_commands_and_queries_have_their_types(cluster: Cluster[Any]) -> None:
    prices = Dict[Price]()
    async with connect(cluster, prices=prices) as client:
        hits = Counter.on(client, "hits")
        assert Counter.on(client, "hits") is hits
        assert Dict.on(client, "prices") is prices
        assert [await hits.add(5), await hits.add(n=2), await hits.value()] == [5, 7, 7]
        assert await Counter.on(cluster.nodes[1], "hits").value() == 7
        await prices.put("bolt", Price(25))
        assert await prices.get("bolt") == Price(25)
        assert await prices.items() == {"bolt": Price(25)}
        assert await Dict[Price].on(cluster.nodes[0], "prices").get("bolt") == Price(25)
        with pytest.raises(aioraft.ApplyError) as raised:
            await asyncio.gather(*(hits.add(2**62) for _ in range(2)))
        assert type(raised.value.__cause__) is OverflowError


async def test_commands_that_would_stop_the_nodes_do_not_enter_the_log(cluster: Cluster[Any]) -> None:
    mistaken = {"prices": Dict[str](), "hits": Set[str](), "nothing": Counter(), "jobs": Queue[int]()}
    async with connect(cluster, **mistaken) as client:
        with pytest.raises(TypeError, match=r"Dict.put: Expected `object`, got `str` - at `value`; nothing was sent"):
            await mistaken["prices"].put("bolt", "cheap")
        with pytest.raises(TypeError, match=r"Counter.add: Expected `int`, got `str`"):
            await Set[str].on(client, "hits").add("one")
        with pytest.raises(aioraft.ConfigError, match="do not know all of 'hits', which is a Counter there"):
            await Set[str].on(client, "hits").all()
        with pytest.raises(aioraft.ConfigError, match="no object 'nothing': they have 'hits', 'jobs'"):
            await Counter.on(client, "nothing").add()
        with pytest.raises(aioraft.ConfigError, match="that is a Set"):
            Counter.on(client, "hits")
        with pytest.raises(aioraft.ConfigError, match="no state_machine"):
            await client.query(b"anything")
    assert await Counter.on(cluster.nodes[0], "hits").value() == 0


async def test_a_command_needs_no_query(cluster: Cluster[Any]) -> None:
    async with connect(cluster) as client:
        hits = Counter.on(client, "hits")
        await hits.add(0)  # waits until every voter has reported which commands it knows
        before = client.metrics().reads.answered
        assert sorted(await asyncio.gather(*(hits.add() for _ in range(100)))) == list(range(1, 101))
        assert client.metrics().reads.answered == before


@pytest.mark.slow
async def test_concurrent_commands_keep_their_order_whatever_their_size_and_timeout(cluster: Cluster[Any]) -> None:
    async with connect(cluster) as client:
        jobs = Queue[str].on(client, "jobs")
        await jobs.put("")  # the first one waits for the voters' notes and for the mends, so others may overtake it
        await jobs.clear()
        await asyncio.gather(jobs.put("a"), jobs.put("b" * 70_000), jobs.put("c", timeout=None), jobs.put("d"))
        assert [(await jobs.get()).item[0] for _ in range(4)] == ["a", "b", "c", "d"]


@pytest.mark.slow
async def test_an_invalid_command_does_not_fail_concurrent_ones(cluster: Cluster[Any]) -> None:
    async with connect(cluster) as client:
        prices, nothing = Dict[Any].on(client, "prices"), Counter.on(client, "nothing")
        await prices.put("nut", Price(1))
        for mistaken, error in [(prices.put("bolt", "cheap"), TypeError), (nothing.add(), aioraft.ConfigError)]:
            calls = prices.put("a", Price(2)), mistaken, prices.put("b", Price(3))
            first, refused, last = await asyncio.gather(*calls, return_exceptions=True)
            assert (first, type(refused), last) == (None, error, None)
        assert await prices.keys() == ["a", "b", "nut"]


@pytest.mark.slow
async def test_long_commands_and_cancelled_ones_hold_up_no_others(cluster: Cluster[Any]) -> None:
    async with connect(cluster) as client:
        jobs = Queue[str].on(client, "jobs")
        # Together, these commands exceed the size limit of one admission query.
        items = ["x" * 60_000] * 200 + ["y" * 100_000]
        cancelled, *puts = (asyncio.create_task(jobs.put(item)) for item in ["perhaps", *items])
        await asyncio.sleep(0)
        cancelled.cancel()
        await asyncio.gather(*puts)
        assert await jobs.size() in (len(items), len(items) + 1)


async def test_an_older_node_gets_one_admission_query_per_command(
    cluster: Cluster[Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse_like_an_older_release(*_: object) -> bool:
        raise aioraft.ConfigError("the client asks for something that a newer aioraft has written")

    monkeypatch.setattr(
        "aioraft.objects._replica._serving._entry_validation.Admission.admits_all", refuse_like_an_older_release
    )
    async with connect(cluster) as client:
        hits = Counter.on(client, "hits")
        assert sorted(await asyncio.gather(hits.add(), hits.add())) == [1, 2]


@pytest.mark.slow
async def test_a_watch_goes_on_without_a_gap_at_another_node(cluster: Cluster[Any]) -> None:
    async def read() -> None:
        async for update in prices.watch("a/"):
            update.into(mirror)
            indexes.append(update.index)

    prices, mirror, indexes = Dict[Price](), dict[str, Price](), list[int]()
    async with connect(cluster, prices=prices) as client, beside(read()):
        for number in range(60):
            await prices.put(f"{'ab'[number % 2]}/{number % 7}", Price(number))
            if number == 30:
                await cluster.crash((await client.wait_for_leader()).leader or 0)
        await prices.delete("a/3")
        wanted = await prices.items("a/")
        await until(lambda: mirror == wanted, "the last change")
    assert all(later > one for one, later in itertools.pairwise(indexes))


@pytest.mark.slow
async def test_consumers_at_nodes_and_clients_share_a_queue(cluster: Cluster[Any]) -> None:
    async def consume(jobs: Queue[str]) -> None:
        while True:
            job = await jobs.get(lease=DEADLINE)
            done.append(job.item)
            assert await jobs.done(job.lease)

    done: list[str] = []
    async with connect(cluster) as client, connect(cluster) as other:
        queues = [Queue[str].on(one, "jobs") for one in (client, other, cluster.nodes[0])]
        async with beside(*map(consume, queues)):
            for number in range(30):
                await queues[number % 3].put(str(number))
            await until(lambda: len(done) == 30, "all jobs to be done")
        waiting = asyncio.create_task(queues[0].get())
        await asyncio.sleep(0)
        waiting.cancel()
        await asyncio.wait([waiting])
        await queues[1].put("last")
        async with asyncio.timeout(DEADLINE):
            assert (await queues[1].get()).item == "last"
    assert sorted(done, key=int) == [str(number) for number in range(30)]


class Bell(aioraft.Replicated):
    rung: int = 0
    listeners: Local[Waiters]

    def __init__(self, rung: int) -> None:
        self.rung = rung
        self.listeners = Waiters(self)

    async def wait(self) -> None:
        await self.listeners.wait()


async def test_fields_and_waiters_are_not_available_on_a_client() -> None:
    async with Cluster(1, lambda: Objects({"bell": Bell(5)})) as cluster, connect(cluster, bell=Bell(1)) as client:
        bell = Bell.on(client, "bell")
        with pytest.raises(AttributeError, match=r"Bell.rung is on the nodes, .* read it with a query"):
            _ = bell.rung
        with pytest.raises(AttributeError, match="change it with a command"):
            bell.rung = 7
        with pytest.raises(aioraft.ConfigError, match="Waiters"):
            await bell.wait()
        with pytest.raises(aioraft.ConfigError, match="cannot be created without arguments"):
            Bell.on(client, "another")
        with pytest.raises(aioraft.ConfigError, match="belongs to another node"):
            connect(cluster, bell=bell)


async def test_a_new_client_can_reuse_the_objects_of_a_closed_one() -> None:
    objects = {"hits": Counter()}
    with pytest.raises(aioraft.ReadTimeoutError):
        await aioraft.connect("127.0.0.1:1", objects=objects, config=TEST_CONFIG, timeout=0.1).start()
    async with Cluster(1, lambda: Objects({"hits": Counter()})) as cluster:
        for count in (1, 2):
            async with cluster.connect(objects=objects):
                assert await objects["hits"].add() == count
        with pytest.raises(aioraft.ConfigError, match="'' is not a name"):
            cluster.connect(objects={"": objects["hits"]})


@pytest.mark.slow
async def test_clients_through_a_rolling_upgrade(tmp_path: pathlib.Path) -> None:
    async with Cluster(3, builds(new, old, old, new), data_dir=tmp_path) as cluster:
        short_timeout = dataclasses.replace(TEST_CONFIG, propose_timeout=0.5)
        async with cluster.connect(config=short_timeout) as first, connect(cluster) as second:
            upgraded, before = New.on(first, "it"), Old.on(second, "it")
            assert await upgraded.add(99) == 99
            assert await before.add(2) == 101
            with pytest.raises(aioraft.ProposalTimeoutError, match=r"New.limit was not sent: .* not known to node"):
                await upgraded.limit(50)
            for number in (2, 3):
                await cluster.restart(number)
            await cluster.nodes[0].read_barrier()
            await until_sent(upgraded, 50)
            assert await before.add(-51) == 50
            assert await upgraded.add(1, times=2) == 50


async def until_sent(it: New, most: int) -> None:
    """Call `limit` until it is sent. The last voter may not have reported which commands it knows yet."""
    async with asyncio.timeout(DEADLINE):
        while True:
            try:
                return await it.limit(most)
            except aioraft.ProposalTimeoutError:
                pass


class Notes(aioraft.Replicated):
    """An object whose command `note` has two versions."""

    size: int = 0

    @aioraft.command(version=2)
    def note(self, text: str, more: int = 0) -> int:
        self.size = len(text) + more
        return self.size

    @note.before(1)
    def _note_1(self, text: str) -> int:
        self.size = len(text)
        return self.size


@pytest.mark.slow
async def test_a_long_command_of_several_versions_is_sent_and_one_that_is_too_long_is_not() -> None:
    async with Cluster(1, lambda: Objects({"notes": Notes(), "names": Dict[str]()})) as cluster:
        notes, names = Notes(), Dict[str]()
        async with connect(cluster, notes=notes, names=names) as client:
            session = client.id
            assert await notes.note("x" * (7 << 20), 1) == (7 << 20) + 1
            assert await notes.note("x" * (7 << 20)) == 7 << 20
            with pytest.raises(aioraft.ProposalTooLargeError, match=r"Notes.note take .*max_entry_bytes"):
                await notes.note("x" * (9 << 20))
            with pytest.raises(aioraft.ProposalTooLargeError, match="max_entry_bytes"):
                await names.get("x" * (13 << 20))
            assert await notes.note("x") == 1
            assert client.id == session
