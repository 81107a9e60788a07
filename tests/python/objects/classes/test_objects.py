"""aioraft.Replicated: commands and queries of objects on the nodes of a cluster."""

from __future__ import annotations

import asyncio
import dataclasses
import pathlib
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any

import pytest

import aioraft
from aioraft._binding._wire._entries import OBJECT
from aioraft.objects import Counter, Dict, Objects, Table
from aioraft.testing import TEST_CONFIG, Cluster
from tests.support.driver_help import DEADLINE
from tests.support.machines import Kept


class Ledger(aioraft.Replicated):
    """A sum, with commands that fail in various ways."""

    total: int = 0

    @aioraft.command
    def add(self, n: int, *, twice: bool = False) -> int:
        self.total += 2 * n if twice else n
        return self.total

    @aioraft.command
    def refuse(self, why: str) -> None:
        raise ValueError(why)

    @aioraft.command
    def nest(self) -> None:
        self.add(1)

    @aioraft.command
    def mistyped(self) -> int:
        return "text"

    @aioraft.command
    def blame_the_system(self) -> None:
        raise TimeoutError("which is an OSError")

    @aioraft.command
    def moment(self) -> tuple[int, float]:
        return self.entry.index, self.now

    @aioraft.query
    def read(self, scale: int = 1) -> int:
        return self.total * scale


class Recording(Objects):
    """Records the data of each object command that it applies."""

    def __init__(self, objects: Mapping[str, aioraft.Replicated]) -> None:
        super().__init__(objects)
        self.commands: list[bytes] = []

    def apply_batch(self, entries: Sequence[aioraft.Entry]) -> list[Any]:
        self.commands += [entry.data for entry in entries if entry.kind == OBJECT]
        return super().apply_batch(entries)


def ledgers() -> Cluster[Any]:
    return Cluster(3, lambda: Objects({"it": Ledger()}))


@pytest.mark.asyncio
async def test_an_object_has_the_same_state_on_every_node() -> None:
    async with ledgers() as cluster:
        everywhere = [Ledger.on(node, "it") for node in cluster.nodes]
        for total, ledger in enumerate(everywhere, start=1):
            assert await ledger.add(1) == total
            assert [await other.read() for other in everywhere] == [total] * 3
        assert await everywhere[0].add(n=5, twice=True) == 13
        assert await everywhere[1].read(scale=2) == 26
        assert await everywhere[0].read(stale=True) == 13


@pytest.mark.asyncio
async def test_a_stale_read_contacts_no_other_node() -> None:
    async with ledgers() as cluster:
        ledger = Ledger.on(cluster.nodes[0], "it")
        await ledger.add(1)
        cluster.isolate(1)
        reading = ledger.read(stale=True)
        with pytest.raises(StopIteration) as end:  # the coroutine returns without suspending
            reading.send(None)
        assert end.value.value == 1


@pytest.mark.asyncio
async def test_invalid_arguments_never_reach_the_log() -> None:
    async with Cluster(3, lambda: Recording({"it": Ledger()})) as cluster:
        ledger: Any = Ledger.on(cluster.nodes[0], "it")
        await ledger.add(1)
        calls: list[tuple[Callable[[], Awaitable[object]], str]] = [
            (lambda: ledger.add("1"), "Ledger.add: Expected `int`, got `str` - at `n`; nothing was sent"),
            (lambda: ledger.add(), "Ledger.add: missing a required argument: 'n'; nothing was sent"),
            (lambda: ledger.add(1, more=2), "Ledger.add: got an unexpected keyword argument 'more'; nothing was sent"),
            (lambda: ledger.add(2**70), "Ledger.add: can't serialize ints"),
            (lambda: ledger.add(object()), "Ledger.add: Encoding objects of type object is unsupported"),
            (lambda: ledger.read("1"), "Ledger.read: Expected `int`, got `str` - at `scale`"),
        ]
        for call, says in calls:
            with pytest.raises(TypeError) as refusal:
                await call()
            assert says in str(refusal.value)
        await ledger.add(1)
        machine = cluster.nodes[0].state_machine
        assert isinstance(machine, Recording)
        assert len(machine.commands) == 2


@pytest.mark.asyncio
async def test_an_exception_is_a_result() -> None:
    async with ledgers() as cluster:
        ledger = Ledger.on(cluster.nodes[0], "it")
        with pytest.raises(aioraft.ApplyError, match="told") as refusal:
            await ledger.refuse("told")
        assert isinstance(refusal.value.__cause__, ValueError)
        with pytest.raises(
            aioraft.ApplyError, match=r"Ledger.mistyped returned a str, where <class 'int'> is declared"
        ):
            await ledger.mistyped()
        with pytest.raises(aioraft.ApplyError, match=r"Ledger.add was called inside a command"):
            await ledger.nest()
        assert await ledger.add(1) == 1


@pytest.mark.asyncio
async def test_time_and_index_are_the_same_everywhere() -> None:
    async with ledgers() as cluster:
        ledger = Ledger.on(cluster.nodes[0], "it")
        moments = [await ledger.moment() for _ in range(3)]
        assert moments == sorted(moments)
        assert len({index for index, _ in moments}) == 3


@pytest.mark.asyncio
async def test_an_os_error_in_a_command_stops_the_nodes() -> None:
    async with ledgers() as cluster:
        with pytest.raises(aioraft.FatalError, match="which is an OSError"):
            await Ledger.on(cluster.nodes[0], "it").blame_the_system()


@pytest.mark.slow
@pytest.mark.asyncio
async def test_objects_live_beside_a_state_machine(tmp_path: pathlib.Path) -> None:
    def make() -> Objects:
        return Objects({"hits": Counter(), "names": Dict[str]()}, Kept())

    async with Cluster(3, make, data_dir=tmp_path) as cluster:
        first = cluster.nodes[0]
        assert await Counter.on(first, "hits").add(5) == 5
        await Dict[str].on(first, "names").put("a", "b")
        assert await first.propose(b"7") == 7
        for node in cluster.nodes:
            await node.snapshot()
        assert await Counter.on(first, "hits").add(1) == 6
        await cluster.crash(3)
        again = await cluster.restart(3)
        assert await Counter.on(again, "hits").value() == 6
        assert await Dict[str].on(again, "names").get("a") == "b"
        assert await again.propose(b"1") == 8


@pytest.mark.asyncio
@pytest.mark.usefixtures("no_timed_checkpoints")
@pytest.mark.parametrize(
    ("close_timeout", "error"), [(0, "started without any: start it with"), (DEADLINE, "holds the object 'hits'")]
)
async def test_a_node_that_is_started_without_its_objects_stops_at_their_first_call(
    tmp_path: pathlib.Path, caplog: pytest.LogCaptureFixture, close_timeout: float, error: str
) -> None:
    """Skipping the call would be worse: a snapshot without the objects would reset them on all nodes."""
    config = dataclasses.replace(TEST_CONFIG, close_timeout=close_timeout)  # with 0, the call is not in a snapshot
    async with Cluster(1, lambda: Objects({"hits": Counter()}, Kept()), data_dir=tmp_path, config=config) as cluster:
        await Counter.on(cluster.nodes[0], "hits").add()
    async with asyncio.timeout(DEADLINE):
        with pytest.raises(aioraft.FatalError, match=error):
            async with Cluster(1, Kept, data_dir=tmp_path) as cluster:
                await cluster.nodes[0].wait_stopped()
    assert "node 1 has stopped" in caplog.text


@pytest.mark.asyncio
async def test_propose_fails_on_a_node_that_has_only_objects() -> None:
    async with ledgers() as cluster:
        with pytest.raises(aioraft.ApplyError, match="have no state_machine that could apply it"):
            await cluster.nodes[0].propose(b"1")


def test_an_object_is_found_by_name_and_type_and_needs_a_started_node() -> None:
    counter = Counter()
    node = aioraft.Node(id=1, members={1: "127.0.0.1:1"}, data_dir=None, objects={"hits": counter})
    assert Counter.on(node, "hits") is counter
    assert node.objects == {"hits": counter}
    for kind, name, says in ((Counter, "misses", "it has no such object"), (Ledger, "hits", "that is a Counter")):
        with pytest.raises(aioraft.ConfigError, match=says):
            kind.on(node, name)
    with pytest.raises(aioraft.NodeClosedError, match=r"Counter.add: the node of this object is not started yet"):
        counter.add(1)
    with pytest.raises(aioraft.NodeClosedError, match=r"the object belongs to no node yet"):
        Counter().add(1)


@pytest.mark.asyncio
async def test_a_cluster_for_locks_needs_neither_objects_nor_a_state_machine() -> None:
    async with aioraft.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=None, config=TEST_CONFIG) as node:
        async with node.lock("report"):
            assert node.objects == {}
        with pytest.raises(aioraft.ApplyError, match="no state_machine that could apply it"):
            await node.propose(b"1")


@pytest.mark.asyncio
async def test_objects_of_a_closed_node_answer_only_stale_reads() -> None:
    async with ledgers() as cluster:
        ledger = Ledger.on(cluster.nodes[0], "it")
        await ledger.add(1)
        await cluster.nodes[0].aclose()
        for call in (ledger.add(1), ledger.read()):
            with pytest.raises(aioraft.NodeClosedError):
                await call
        assert await ledger.read(stale=True) == 1


@pytest.mark.slow
@pytest.mark.asyncio
async def test_many_calls_at_once() -> None:
    async with ledgers() as cluster:
        everywhere = [Ledger.on(node, "it") for node in cluster.nodes]
        totals = await asyncio.gather(*(ledger.add(1) for ledger in everywhere for _ in range(200)))
        assert sorted(totals) == list(range(1, 601))


def test_methods_that_are_not_plain_are_refused() -> None:
    with pytest.raises(aioraft.ConfigError, match="is async, or a generator: a command must be a plain method"):

        @aioraft.command
        async def wait(self: Any) -> None: ...

    with pytest.raises(aioraft.ConfigError, match="every query already takes stale="):

        @aioraft.query
        def read(self: Any, stale: int) -> None: ...


@pytest.mark.asyncio
async def test_a_node_that_closes_before_there_is_a_leader_waits_for_nothing() -> None:
    members = {1: "127.0.0.1:7401", 2: "127.0.0.1:7402"}
    config = aioraft.Config(close_timeout=3600)
    node = aioraft.Node[Any](
        id=1, members=members, data_dir=None, listen="127.0.0.1:0", objects={"hits": Counter()}, config=config
    )
    await node.start()
    async with asyncio.timeout(DEADLINE):
        await node.aclose()


@dataclasses.dataclass
class Part:
    cents: int


class Catalogue(aioraft.Replicated):
    parts: Table[str, Part]

    @aioraft.command
    def replace(self, parts: dict[str, Part], *, as_table: bool) -> int:
        before = self.parts
        self.parts = Table() if as_table else {}
        self.parts.update(parts)
        return len(before)

    @aioraft.query
    def total(self) -> int:
        return sum(part.cents for part in self.parts.values())


@pytest.mark.asyncio
@pytest.mark.parametrize("as_table", [False, True])
async def test_a_command_can_replace_a_table(tmp_path: pathlib.Path, *, as_table: bool) -> None:
    async with Cluster(1, lambda: Objects({"shop": Catalogue()}), data_dir=tmp_path) as cluster:
        shop = Catalogue.on(cluster.nodes[0], "shop")
        assert await shop.replace({"nut": Part(1), "screw": Part(2)}, as_table=as_table) == 0
        assert await shop.replace({"bolt": Part(5)}, as_table=as_table) == 2
        assert await shop.total() == 5
        with pytest.raises(aioraft.ConfigError, match="on this node only"):
            shop.parts["nail"] = Part(1)
        await cluster.nodes[0].snapshot()
        assert await Catalogue.on(await cluster.restart(1), "shop").total() == 5


class Accounts(aioraft.Replicated):
    today: Table[str, float]
    yesterday: Table[str, float]

    @aioraft.command
    def close_day(self) -> None:
        self.yesterday = self.today
        self.today["ann"] = len(self.today)  # an int, although the table declares floats


@pytest.mark.asyncio
async def test_tables_are_the_same_before_and_after_a_restore(tmp_path: pathlib.Path) -> None:
    def seen(accounts: Accounts) -> object:
        return [(dict(table), table._digest()) for table in (accounts.today, accounts.yesterday)]

    async with Cluster(1, lambda: Objects({"bank": Accounts()}), data_dir=tmp_path) as cluster:
        before = Accounts.on(cluster.nodes[0], "bank")
        await before.close_day()
        await before.close_day()
        assert (dict(before.today), dict(before.yesterday)) == ({"ann": 1}, {"ann": 0})
        await cluster.nodes[0].snapshot()
        node = await cluster.restart(1)
        await node.ready()
        assert seen(Accounts.on(node, "bank")) == seen(before)


def test_a_node_with_objects_keeps_a_state_machine_that_is_falsy() -> None:
    class Sized(Kept):
        def __len__(self) -> int:
            return self.total

    machine, objects = Sized(), {"hits": Counter()}
    node = aioraft.Node(id=1, members={1: "127.0.0.1:1"}, data_dir=None, state_machine=machine, objects=objects)
    assert node.state_machine is machine
