"""aioraft.objects: nodes of two builds in one cluster."""

from __future__ import annotations

import asyncio
import dataclasses
import itertools
import pathlib

import pytest

import aioraft
from aioraft.objects import Counter, Objects
from aioraft.testing import TEST_CONFIG, Cluster
from tests.support.deployments import builds
from tests.support.machines import Kept
from tests.support.replicas import Replicas, alone, snapshot
from tests.support.versioned_objects import New, Old, new, old

pytestmark = pytest.mark.unit


@pytest.mark.slow
@pytest.mark.asyncio
async def test_a_rolling_upgrade(tmp_path: pathlib.Path) -> None:
    async with Cluster(3, builds(new, old, old, new), data_dir=tmp_path) as cluster:
        upgraded, before = New.on(cluster.nodes[0], "it"), Old.on(cluster.nodes[1], "it")
        assert await upgraded.add(99) == 99  # runs in the version that all nodes know
        assert await before.add(2) == 101
        limiting = asyncio.create_task(upgraded.limit(50))
        adding = asyncio.create_task(upgraded.add(1, times=2))
        await cluster.restart(2)
        assert await upgraded.add(-50) == 51
        assert not limiting.done()
        assert not adding.done()
        await cluster.restart(3)
        await asyncio.gather(limiting, adding)  # the last voter has announced the new commands
        await upgraded.limit(50)
        await cluster.nodes[2].read_barrier()  # until it knows what the others support, it uses the old version
        assert await New.on(cluster.nodes[2], "it").add(1) == 50
        assert await upgraded.add(7) == 50


@pytest.mark.asyncio
async def test_a_new_command_times_out_and_names_the_node_that_lacks_it() -> None:
    config = dataclasses.replace(TEST_CONFIG, propose_timeout=0.3)
    async with Cluster(3, builds(new, old, new), config=config) as cluster:
        await cluster.leader()
        with pytest.raises(
            aioraft.ProposalTimeoutError, match=r"New.limit was not sent: .* not known to node 2, according"
        ):
            await New.on(cluster.nodes[0], "it").limit(5)


@pytest.mark.asyncio
async def test_the_last_node_that_lacks_a_command_is_removed() -> None:
    async with Cluster(4, builds(new, old, new)) as cluster:
        upgraded = New.on(cluster.nodes[0], "it")
        await upgraded.add(1)
        limiting = asyncio.create_task(upgraded.limit(5))
        await cluster.nodes[0].remove(2)
        await limiting


@pytest.mark.asyncio
async def test_a_node_stops_at_an_unknown_command() -> None:
    async with Cluster(3, builds(new, new, new, old)) as cluster:
        await New.on(cluster.nodes[0], "it").limit(5)
        late = await cluster.add()
        with pytest.raises(aioraft.FatalError, match="this node does not know 'it/limit/1'"):
            await late.wait_stopped()
        async with asyncio.timeout(30):
            while await New.on(cluster.nodes[1], "it").add(9) != 5:
                pass  # the former version is sent until the learner counts as absent


@pytest.mark.slow
@pytest.mark.asyncio
async def test_a_rolling_upgrade_adds_objects_to_an_application(tmp_path: pathlib.Path) -> None:
    def with_objects() -> Objects:
        return Objects({"hits": Counter()}, Kept())

    async with Cluster(3, builds(Kept, Kept, Kept, with_objects), data_dir=tmp_path) as cluster:
        await cluster.nodes[0].propose(b"5")
        for node in cluster.nodes:
            await node.snapshot()
        first = await cluster.restart(1)
        counting = asyncio.create_task(Counter.on(first, "hits").add(1))
        assert await first.propose(b"1") == 6
        await cluster.nodes[1].snapshot()
        await cluster.restart(2)
        assert await cluster.nodes[2].propose(b"1") == 7  # this node has no objects, and keeps running
        assert not counting.done()
        third = await cluster.restart(3)
        assert await counting == 1
        assert await Counter.on(third, "hits").add(1) == 2


class Begun(Old):
    """Takes its initial value from an argument, which can differ between nodes."""

    def __init__(self, total: int) -> None:
        self.total = total


@pytest.mark.slow
@pytest.mark.asyncio
async def test_nodes_with_different_initial_values_agree_on_one(tmp_path: pathlib.Path) -> None:
    settings = itertools.count(100, 100)
    async with Cluster(3, lambda: Objects({"it": Begun(next(settings))}), data_dir=tmp_path) as cluster:
        everywhere = [Begun.on(node, "it") for node in cluster.nodes]
        total = await everywhere[0].add(1)
        assert total in (101, 201, 301)
        assert await everywhere[1].add(1) == total + 1
        await cluster.nodes[2].snapshot()
        await cluster.crash(3)
        again = Begun.on(await cluster.restart(3), "it")
        assert await again.add(-2) == total - 1  # back at the initial value, which a snapshot omits
        await cluster.nodes[2].snapshot()
        await cluster.crash(3)
        assert await Begun.on(await cluster.restart(3), "it").add(0) == total - 1


class Ticking(aioraft.Replicated):
    total: int = 0

    @aioraft.command
    def tick(self) -> None:
        self.wake_at(self.now + 1)

    def wake(self) -> None:
        self.total += 1


class Stepping(Ticking):
    """The next build of `Ticking`. Its `wake` behaves differently once a command has changed `step`."""

    step: int = 1

    @aioraft.command
    def step_by(self, n: int) -> None:
        self.step = n

    def wake(self) -> None:
        self.total += self.step


def test_a_wake_that_changes_does_so_at_the_same_entry_everywhere() -> None:
    kinds = iter([Ticking, Stepping, Stepping])
    replicas = Replicas(lambda: Objects({"it": next(kinds)()}))

    def tick() -> list[int]:
        replicas.apply(Ticking.tick.encode("it"))
        replicas.pass_time(1)
        return [machine._aioraft_targets["it"].total for machine in replicas.machines]

    assert tick() == [1, 1]
    # Upgrade the first replica, which still runs `Ticking`.
    upgraded = replicas.make()
    upgraded.restore(iter(snapshot(replicas.machines[0])))
    replicas.machines[0] = upgraded
    assert tick() == [2, 2]
    replicas.apply(Stepping.step_by.encode("it", 10))
    assert tick() == [12, 12]


def test_versions_are_checked() -> None:
    replicas = alone(New)
    replicas.apply(New.add.encode("it", 60, times=2))
    assert replicas.target("it").total == 100
    with pytest.raises(aioraft.ConfigError, match=r"command\(version=0\): versions start at 1"):
        aioraft.command(version=0)
    for version in (1, 2):
        with pytest.raises(aioraft.ConfigError, match="the version must be below 2, and declared only once"):
            New.add.before(version)
