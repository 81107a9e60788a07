"""A burst of calls that wait for the other members leaves time for other calls, and goes on when the wait ends."""

import asyncio
import dataclasses
import enum
import itertools
from unittest import mock

import pytest

import aioraft
from aioraft.objects import Counter, Dict, Objects
from aioraft.objects._evolution._rollout._member_builds import Members
from aioraft.objects._log._shared_polling import SharedPolling, Turn
from aioraft.objects._session._polling import Poll
from aioraft.testing import TEST_CONFIG, Cluster
from tests.support.records import migrated, record
from tests.support.services import played

BURST, OTHER_WRITES = 200, 10
FewColors, MoreColors = enum.Enum("Color", "RED"), enum.Enum("Color", "RED BLUE")


def wall_of(colors):
    class Wall(aioraft.Replicated):
        coats: int = 0

        @aioraft.command
        def paint(self, color: colors) -> int:
            self.coats += 1
            return self.coats

    return Wall


Old, New = wall_of(FewColors), wall_of(MoreColors)


class Washable(Old):
    @aioraft.command
    def wash(self) -> None:
        pass


def spy_on(cls, name):
    return mock.patch.object(cls, name, autospec=True, side_effect=getattr(cls, name))


@pytest.fixture
def checks_of_members():
    """Counts how often any node works out which members serve. That reads its status, which is costly."""
    with spy_on(Members, "serving_and_absent") as spy:
        yield spy


@pytest.fixture
def questions():
    """Counts the questions that single calls of a client ask."""
    with spy_on(Poll, "next") as spy:
        yield spy


@pytest.mark.asyncio
async def test_the_first_calls_of_a_new_cluster_share_their_checks(checks_of_members):
    async with Cluster(3, lambda: Objects({"hits": Counter()})) as cluster:
        hits = Counter.on(cluster.nodes[0], "hits")
        totals = await asyncio.gather(*(hits.add(1) for _ in range(BURST)))
    assert sorted(totals) == [*range(1, BURST + 1)]
    assert 0 < checks_of_members.call_count < BURST / 2


async def cost_of_other_writes(spy, write):
    """Return how often the spy is called during some writes, after each waiting call has had its first check."""
    for _ in range(OTHER_WRITES):
        await write()
    before = spy.call_count
    for _ in range(OTHER_WRITES):
        await write()
    return spy.call_count - before


@pytest.mark.slow
@pytest.mark.asyncio
@pytest.mark.virtual
@pytest.mark.parametrize(
    ("build", "waits", "goes_on"),
    [
        (Washable, lambda wall: wall.wash(), lambda wall: wall.paint(FewColors.RED)),
        (New, lambda wall: wall.paint(MoreColors.BLUE), lambda wall: wall.paint(MoreColors.RED)),
    ],
    ids=["for a command", "for a value"],
)
async def test_a_node_does_not_check_each_waiting_call_after_each_entry(checks_of_members, build, waits, goes_on):
    builds = itertools.chain([Old], itertools.repeat(build))
    async with Cluster(4, lambda: Objects({"it": next(builds)()})) as cluster:
        wall = cluster.nodes[1].objects["it"]
        await goes_on(wall)
        calls = [asyncio.ensure_future(waits(wall)) for _ in range(BURST)]
        assert 0 < await cost_of_other_writes(checks_of_members, lambda: goes_on(wall)) < 2 * BURST
        assert not any(call.done() for call in calls)
        await cluster.nodes[1].remove(1)
        await asyncio.gather(*calls)


Item, MigratedItem = record(count=int), migrated(record(count=int), dict)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("old", "new", "waits", "goes_on"),
    [
        (Dict[Item], Dict[MigratedItem], lambda it: it.put("a", MigratedItem(1)), lambda it: it.delete("b")),
        (Old, New, lambda wall: wall.paint(MoreColors.BLUE), lambda wall: wall.paint(MoreColors.RED)),
    ],
    ids=["for a migration", "for a value"],
)
@played(3)
async def test_a_worker_does_not_ask_for_each_waiting_call_after_each_entry(
    service, questions, old, new, waits, goes_on
):
    await service.deploy(old)
    upgraded = await service.deploy(new, 0, 1)
    calls = [asyncio.ensure_future(waits(upgraded)) for _ in range(BURST)]
    assert 0 < await cost_of_other_writes(questions, lambda: goes_on(upgraded)) < BURST
    assert not any(call.done() for call in calls)
    await service.deploy(new, 2)
    await asyncio.gather(*calls)


# Calls without a turn still follow the deployment

MostColors = enum.Enum("Color", "RED BLUE GREEN")
Newest = wall_of(MostColors)


class Bare(aioraft.Replicated):
    coats: int = 0

    @aioraft.command
    def wash(self) -> None:
        pass


class Nodes:
    """Plain nodes that are deployed as the machines of a `Service` are."""

    def __init__(self, data_dir):
        self.build = Old
        config = dataclasses.replace(TEST_CONFIG, propose_timeout=60)
        self.cluster = Cluster(3, lambda: Objects({"it": self.build()}), data_dir=data_dir, config=config)

    async def deploy(self, build, *positions):
        self.build = build
        for position in positions:
            node = await self.cluster.restart(position + 1)
            await node.ready()
        return node.objects["it"]


async def begin_to_wait(call, other_write):
    calls = [asyncio.ensure_future(call()) for _ in range(20)]  # more than have a turn
    for _ in range(OTHER_WRITES):
        await other_write()
    assert not any(call.done() for call in calls)
    return calls


async def a_call_passes_those_that_wait_for_a_later_build(deploy):
    wall = await deploy(Newest, 0)
    green = await begin_to_wait(lambda: wall.paint(MostColors.GREEN), lambda: wall.paint(MostColors.RED))
    blue = await begin_to_wait(lambda: wall.paint(MostColors.BLUE), lambda: wall.paint(MostColors.RED))
    await deploy(New, 1, 2)
    await asyncio.gather(*blue)
    assert not any(call.done() for call in green)
    await deploy(Newest, 1, 2)
    await asyncio.gather(*green)


async def assert_all_time_out(calls, reason):
    for error in await asyncio.gather(*calls, return_exceptions=True):
        assert isinstance(error, aioraft.ProposalTimeoutError)
        assert reason in str(error)


async def errors_name_the_node_that_still_lacks_a_value(deploy):
    wall = await deploy(New, 0)
    calls = await begin_to_wait(lambda: wall.paint(MoreColors.BLUE), lambda: wall.paint(MoreColors.RED))
    await deploy(New, 1)
    await assert_all_time_out(calls, "the build of node 3 cannot read Color.BLUE")


async def errors_name_the_node_that_still_lacks_a_command(deploy):
    wall = await deploy(Washable, 0)
    calls = await begin_to_wait(wall.wash, lambda: wall.paint(FewColors.RED))
    await deploy(Washable, 1)
    await assert_all_time_out(calls, "is not known to node 3,")


async def errors_name_the_node_that_has_lost_the_command(deploy):
    wall = await deploy(New, 0)
    calls = await begin_to_wait(lambda: wall.paint(MoreColors.BLUE), lambda: wall.paint(MoreColors.RED))
    await deploy(Bare, 1)
    await assert_all_time_out(calls, "is not known to node 2,")


DEPLOYMENTS = [
    a_call_passes_those_that_wait_for_a_later_build,
    errors_name_the_node_that_still_lacks_a_value,
    errors_name_the_node_that_still_lacks_a_command,
]


@pytest.mark.slow
@pytest.mark.asyncio
@pytest.mark.virtual
@pytest.mark.parametrize("deployment", [*DEPLOYMENTS, errors_name_the_node_that_has_lost_the_command])
async def test_waiting_calls_of_a_node_follow_the_deployment(tmp_path, deployment):
    nodes = Nodes(tmp_path)
    async with nodes.cluster:
        await nodes.cluster.nodes[0].objects["it"].paint(FewColors.RED)
        await deployment(nodes.deploy)


@pytest.mark.slow
@pytest.mark.parametrize("deployment", DEPLOYMENTS)
@played(3)
async def test_waiting_calls_of_a_worker_follow_the_deployment(service, deployment):
    await (await service.deploy(Old)).paint(FewColors.RED)
    await deployment(service.deploy)


# The turns themselves


async def rounds_of_checks(turns, *, goes_on):
    """Return how many of 56 waiting calls have a turn at a time, if each ends after one check."""
    checking, rounds = [], []

    async def call():
        with Turn() as turn:
            await turn.take(turns)
            checking.append(answer := asyncio.get_running_loop().create_future())
            await answer

    calls = asyncio.gather(*(call() for _ in range(56)), return_exceptions=True)
    while sum(rounds) < 56:
        for _ in range(100):  # turns are handed on through a chain of callbacks
            await asyncio.sleep(0)
        rounds.append(len(checking))
        while checking:
            checking.pop().set_result(None) if goes_on else checking.pop().set_exception(TimeoutError())
    await calls
    return rounds


@pytest.mark.asyncio
async def test_turns_double_only_while_calls_go_on_after_a_deployment():
    for_build, for_memory = SharedPolling(), SharedPolling(ends_for_all=False)
    assert await rounds_of_checks(for_build, goes_on=True) == [8, 16, 32]
    assert await rounds_of_checks(for_build, goes_on=False) == 7 * [8]
    assert await rounds_of_checks(for_memory, goes_on=True) == 7 * [8]


@pytest.mark.asyncio
async def test_a_call_that_gives_up_without_a_turn_leaves_the_next_wait_few_turns():
    turns = SharedPolling()
    for _ in range(8):
        await turns.take(None)
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0):
            await turns.take(None)
    for _ in range(8):
        turns.give_back(None, goes_on=True)
    assert await rounds_of_checks(turns, goes_on=False) == 7 * [8]
