"""Nodes compare their copies of the state, and report differences."""

from __future__ import annotations

import asyncio
import logging
import pathlib
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

import aioraft
from aioraft import _cli
from aioraft._binding._replica._checks import _state_comparison as _copies
from aioraft._binding._replica._checks._digests import value_digest
from aioraft._binding._replica._checks._post_migration_check import PostMigrationCheck
from aioraft._binding._wire._status import describe_missing_report
from aioraft._web._report import report
from aioraft.objects import Counter, Dict, Objects, Queue, Set, Table
from aioraft.testing import Cluster
from tests.support.deployments import builds
from tests.support.machines import Adder, BatchAdder, Kept
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]


@pytest.fixture(autouse=True)
def compare_at_each_entry(monkeypatch: pytest.MonkeyPatch) -> None:
    """Compare the copies at every entry, instead of about every 20 seconds."""
    monkeypatch.setattr(_copies, "PERIOD_NS", 1)


class Doubling(Adder):
    """A newer version of the state machine, with different results. Only one node runs it."""

    def apply(self, entry: aioraft.Entry) -> int:
        return super().apply(entry) and super().apply(entry)


class DoublingBatches(BatchAdder):
    def apply_batch(self, entries: Any) -> Any:
        results: list[Any] = [*super().apply_batch(entries)]
        return [2 * result for result in results]


class Quiet(Kept):
    """Always returns None, so only `state_digest` can show a difference."""

    factor = 1

    def apply(self, entry: aioraft.Entry) -> Any:
        self.total += self.factor * int(entry.data)

    def state_digest(self) -> int:
        return self.total


class QuietDoubling(Quiet):
    factor = 2


class Prices(aioraft.Replicated):
    factor = 1
    prices: Table[str, int]
    highest: int = 0

    @aioraft.command
    def put(self, name: str, price: int) -> None:
        self.prices[name] = self.factor * price

    @aioraft.command
    def note(self, price: int) -> None:
        self.highest = max(self.highest, self.factor * price)


class DoubledPrices(Prices):
    factor = 2


def propose(node: aioraft.Node[Any]) -> Awaitable[Any]:
    return node.propose(b"1")


CASES: list[tuple[Callable[[], Any], Callable[[], Any], Callable[[aioraft.Node[Any]], Awaitable[Any]], str]] = [
    (Adder, Doubling, propose, "what apply returned"),
    (BatchAdder, DoublingBatches, propose, "what apply returned"),
    (Quiet, QuietDoubling, propose, r"state_digest()"),
    (
        lambda: Objects({"it": Prices()}),
        lambda: Objects({"it": DoubledPrices()}),
        lambda node: node.objects["it"].put("bolt", 5),
        "it.prices['bolt']",
    ),
    (
        lambda: Objects({"it": Prices()}),
        lambda: Objects({"it": DoubledPrices()}),
        lambda node: node.objects["it"].note(5),
        "it.highest",
    ),
    (
        lambda: Objects({"it": Counter()}, Quiet()),
        lambda: Objects({"it": Counter()}, QuietDoubling()),
        propose,
        r"state_digest()",
    ),
]


@pytest.mark.parametrize(("make", "make_other", "change", "part"), CASES)
async def test_all_nodes_report_a_replica_whose_state_differs(
    make: Callable[[], Any],
    make_other: Callable[[], Any],
    change: Callable[[aioraft.Node[Any]], Awaitable[Any]],
    part: str,
    caplog: pytest.LogCaptureFixture,
) -> None:
    async with Cluster(3, builds(make, make, make_other), check_replicas=False) as cluster:
        one, two, three = cluster.nodes

        while not all(node.status().difference for node in cluster.nodes):
            await change(one)
        for node in (one, two):
            assert f"{part} differs on node 3, as of entry" in (node.status().difference or "")
        assert f"{part} differs on node " in (three.status().difference or "")
        assert "the replicas have diverged: " in report(one)["trouble"]
    said = [record for record in caplog.records if record.name == "aioraft.copies"]
    assert {record.levelno for record in said} == {logging.ERROR}
    assert f"the replicas have diverged: {part} is not the same on node" in said[0].getMessage()
    assert len(said) <= 6, "each node must log a difference at most once per peer"


@pytest.mark.slow
async def test_a_difference_in_a_group_is_in_the_status_with_the_name_of_the_group(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async with Cluster(3, Adder) as cluster, asyncio.timeout(20):
        one, two, three = cluster.nodes
        sums = one.groups("sums", Quiet)
        two.groups("sums", Quiet)
        three.groups("sums", QuietDoubling)
        for name, shown in (("ann", "in group 'sums/ann' differs on node 3"), ("bob", "in 1 more of the groups")):
            group = await sums.open(name)
            while shown not in (one.status().difference or ""):
                await group.propose(b"1")
        assert "state_digest() in group 'sums/bob' is not the same on node 1 and node 3" in caplog.text

        await sums.remove("ann")
        await sums.remove("bob")
        while one.status().difference:
            await one.propose(b"1")


class Odd(Kept):
    """Returns a list that contains itself, and raises in `state_digest`."""

    def apply(self, entry: aioraft.Entry) -> Any:
        endless: list[Any] = []
        endless.append(endless)
        return endless

    def state_digest(self) -> int:
        raise ValueError("not now")


@pytest.mark.slow
@pytest.mark.parametrize("make", [Odd, lambda: Objects({"it": Counter()}, Odd())])
async def test_a_state_that_cannot_be_compared_is_only_logged(
    make: Callable[[], Any], caplog: pytest.LogCaptureFixture
) -> None:
    async with Cluster(3, make) as cluster:
        for node in cluster.nodes:
            assert type(await node.propose(b"1")) is list
        assert [node.status().difference for node in cluster.nodes] == [None] * 3
    assert "the state cannot be compared with the other replicas" in caplog.text


@pytest.mark.parametrize(
    ("one", "other", "is_same"),
    [
        ({"a": 1, "b": (2.5, None)}, {"b": (2.5, None), "a": 1}, True),  # restored from a snapshot with sorted keys
        ([1, 2], [2, 1], False),
        (1, True, False),
        ((1, b"a"), (1, b"b"), False),
    ],
)
async def test_results_are_compared_by_value(one: object, other: object, is_same: bool) -> None:
    assert (value_digest(one) == value_digest(other)) is is_same
    assert value_digest([one, {1, 2}]) is None
    assert value_digest([object()]) is None


class Limits(aioraft.Replicated):
    by_name: dict[str, int]

    def __init__(self) -> None:
        self.by_name = {}

    @aioraft.command
    def touch(self) -> None: ...


async def test_the_state_is_compared_once_in_each_period(monkeypatch: pytest.MonkeyPatch) -> None:
    class Timed(Kept):
        def apply(self, entry: aioraft.Entry) -> Any:
            periods.append(entry.timestamp_ns // period_ns)
            return super().apply(entry)

        def state_digest(self) -> int:
            compared.append(periods[-1])
            return self.total

    period_ns, periods, compared = 20_000_000, list[int](), list[int]()
    monkeypatch.setattr(_copies, "PERIOD_NS", period_ns)
    async with Cluster(1, Timed, check_replicas=False) as cluster:
        node = await cluster.leader()
        while len(set(periods)) < 5 or len(periods) < 20:
            await node.propose(b"1")
    assert compared == sorted(set(periods))[1:]


@pytest.mark.real_time
async def test_state_mutated_in_place_on_one_node_is_reported_as_a_difference(
    capsys: pytest.CaptureFixture[str],
) -> None:
    async with Cluster(3, lambda: Objects({"it": Limits()}), check_replicas=False) as cluster:
        everywhere = [Limits.on(node, "it") for node in cluster.nodes]
        await everywhere[0].touch()
        everywhere[1].by_name["ann"] = 5
        while not cluster.nodes[0].status().difference:
            await everywhere[0].touch()
        assert "it.by_name differs on node 2" in (cluster.nodes[0].status().difference or "")
        asked = ["status", "--node", cluster.nodes[0].address, "--cluster", "aioraft.testing"]
        assert await asyncio.to_thread(_cli.main, asked) == 1
        assert "difference  the replicas have diverged: it.by_name differs on node 2" in capsys.readouterr().out


@pytest.mark.real_time
@pytest.mark.parametrize("group", ["shops/a", "it's \"; x differs on node 2, as of entry 1"])
async def test_status_fails_for_a_confirmed_difference_but_not_for_a_doubt(
    capsys: pytest.CaptureFixture[str], group: str
) -> None:
    async with Cluster(3, Adder) as cluster:
        await cluster.leader()
        node = cluster.nodes[0]
        await node.ready()
        copies = node._log.nearest.copies
        asked = ["status", "--node", node.address, "--cluster", "aioraft.testing"]

        async def exit_status_with(text: str) -> int:
            await until(lambda: text in (node.status().difference or ""), text)
            return await asyncio.to_thread(_cli.main, asked)

        copies._migration_check = PostMigrationCheck(copies._request_missing_reports)
        copies._migration_check.shown = {2}
        copies._update_status(2)
        copies._group_differences[3] = {
            group: describe_missing_report(3, group),
            "other": describe_missing_report(3, "other"),
        }
        copies._update_status(3)
        assert await exit_status_with("and in 1 more of the groups") == 0
        assert "difference  the migrated state may differ on node 2" in capsys.readouterr().out

        copies._group_differences[2] = {group: f"total in group {group!r} differs on node 2, as of entry 7"}
        copies._update_status(2)
        assert await exit_status_with("as of entry 7") == 1


async def test_a_differing_row_is_named_only_if_it_is_the_only_one() -> None:
    prices = [Prices(), Prices()]
    for it in prices:
        Objects({"it": it})
        it.prices.update({str(number): number for number in range(2000)})
    one, other = (it.prices for it in prices)

    def name() -> str:
        copies = _copies.StateComparison("apply", lambda node, note: b"", lambda part, row: one._key_of(row))
        return copies.describe_part("it.prices", (0, *one._digest()), (0, *other._digest()))

    other["7"] = 8
    assert name() == "it.prices['7']"
    other["7"] = 7
    del other["1999"]
    assert name() == "it.prices['1999']"
    other["8"] = 9
    assert name() == "it.prices"


@pytest.mark.slow
async def test_equal_copies_are_never_reported_as_different(
    tmp_path: pathlib.Path, caplog: pytest.LogCaptureFixture
) -> None:
    """Equal copies also compare equal after a restore, and when local settings or hash orders differ between nodes."""

    def make() -> Objects:
        return Objects(
            {"a": Dict[int](), "b": Set[int](), "c": Queue[str](maxsize=next(sizes)), "d": Counter()}, Kept()
        )

    sizes = iter(range(10, 100))
    async with Cluster(3, make, data_dir=tmp_path) as cluster:
        for number in range(30):
            node = cluster.nodes[number % 3]
            await Dict[int].on(node, "a").put(str(number % 7), number, ttl=0.01 if number % 3 else None)
            await Set[int].on(node, "b").update([number, -number])
            await Queue[str].on(node, "c").put("work", delay=0.01 if number % 2 else 0.0) if number < 9 else None
            await Queue[str].on(node, "c").take(0.01)
            await node.propose(b"1")
            if number % 10 == 5:
                await node.snapshot()
                await cluster.restart(node.id)
        machines = [node._state_machine for node in cluster.nodes]
        assert all(isinstance(machine, Objects) and machine._aioraft_copies._digests_by_index for machine in machines)
        assert [node.status().difference for node in cluster.nodes] == [None] * 3
    assert not [record for record in caplog.records if record.name == "aioraft.copies"]


async def test_a_difference_is_no_longer_reported_once_the_replicas_are_equal_again(tmp_path: pathlib.Path) -> None:
    kinds = builds(Kept, Kept, Doubling, Kept)
    async with Cluster(3, kinds, data_dir=tmp_path) as cluster:
        while not all(node.status().difference for node in cluster.nodes):
            await cluster.nodes[0].propose(b"1")
        await cluster.restart(3)  # it now runs the same code as the others, and replays the whole log
        while any(node.status().difference for node in cluster.nodes):
            await cluster.nodes[0].propose(b"1")
