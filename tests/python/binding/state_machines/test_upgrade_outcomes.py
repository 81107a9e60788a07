"""An upgrade entry has one outcome on all replicas, whatever code each of them runs (rule E19).

A paused event loop stands for an `upgrade` that is still running.
"""

import asyncio
import contextlib
import time

import pytest

import aioraft
from aioraft import _cli
from aioraft._binding._wire._entries import UPGRADE
from aioraft._binding._wire._version_reports import encode_upgrade
from tests.support.waiting import until
from tests.support.warehouses import Deployment, Lenient, Stock, Stock2, without_snapshots

pytestmark = [pytest.mark.virtual, pytest.mark.asyncio]


@contextlib.asynccontextmanager
async def with_builds(folder, *builds, first=Stock):
    """Yield a cluster at version 1 with a count for which the upgrade of `Stock2` fails."""
    async with Deployment(len(builds), first, folder) as cluster:
        await cluster.nodes[0].propose(b"-1")
        for number, build in enumerate(builds, 1):
            await cluster.deploy(build, number)
        yield cluster


async def versions(callers):
    return [(await caller.query(b"upgrades"), caller.status().machine_version) for caller in callers]


async def begin_upgrade(node):
    with pytest.raises(aioraft.ProposalTimeoutError, match="in progress"):
        await node.upgrade_to(2, timeout=2)


class Untouchable(Stock2):
    def upgrade(self, version):
        raise OSError("this build must not run the upgrade")


@pytest.mark.mostly_slow
@pytest.mark.parametrize("next_build", [Stock, Untouchable])
@pytest.mark.parametrize("is_decided", [False, True])
@pytest.mark.parametrize("leader", [1, 3])
async def test_a_node_that_is_killed_in_a_failing_upgrade_skips_it(next_build, is_decided, leader, tmp_path):
    async with with_builds(tmp_path, Stock2, Stock2, Stock2) as cluster:
        await (await cluster.leader()).transfer_leader(leader)
        cluster.build = next_build
        with cluster.pause_loop(2):
            with cluster.pause_loop(3):
                await begin_upgrade(cluster.nodes[0])
                await cluster.crash(3)
            if not is_decided:
                with pytest.raises(aioraft.ReadTimeoutError):
                    await (await cluster.restart(3)).read_barrier(timeout=5)
        await cluster.nodes[0].propose(b"0")
        if is_decided:
            await cluster.restart(3)
        assert await versions(cluster.nodes) == [([], 1)] * 3


@pytest.mark.parametrize("others", [1, 2])
async def test_a_replica_that_succeeds_without_a_quorum_continues_with_a_new_instance(others, tmp_path):
    """Its `restore` might keep attributes that `upgrade` has set, as that of the guide does."""
    async with with_builds(tmp_path, Lenient, *[Stock2] * others) as cluster:
        with pytest.raises(aioraft.FatalError, match=r"has failed in the cluster.*a restart restores"):
            await cluster.nodes[0].upgrade_to(2)
        await cluster.deploy(Lenient, 1)
        assert await versions(cluster.nodes) == [([], 1)] * (1 + others)
        await cluster.deploy(Lenient)
        await cluster.nodes[0].upgrade_to(2)
        assert await versions(cluster.nodes) == [([2], 2)] * (1 + others)


async def test_in_a_group_such_a_replica_is_rebuilt(tmp_path):
    restored = []

    class Rebuilt(Lenient):
        def restore(self, data):
            restored.append(self.upgrades)
            super().restore(data)

    async with Deployment(3, Stock, tmp_path) as cluster:
        kinds = [
            node.groups("shops", kind) for node, kind in zip(cluster.nodes, (Rebuilt, Stock2, Stock2), strict=True)
        ]
        groups = [await kind.open("a") for kind in kinds]
        await groups[0].propose(b"-1")
        with pytest.raises(aioraft.UpgradeError):
            await groups[1].upgrade_to(2)
        await until(lambda: restored, "the rebuild")
        assert restored == [[]]
        assert await versions(groups) == [([], 1)] * 3


async def test_without_snapshots_it_stops_and_a_restart_rebuilds_its_state(tmp_path):
    first, *builds = map(without_snapshots, (Stock, Lenient, Stock2, Stock2))
    async with with_builds(tmp_path, *builds, first=first) as cluster:
        with pytest.raises(aioraft.FatalError, match="succeeded on this node, but has failed in the cluster"):
            await cluster.nodes[0].upgrade_to(2)
        await cluster.deploy(builds[0], 1)
        assert await versions(cluster.nodes) == [([], 1)] * 3


async def test_a_replica_that_raises_alone_stops_until_its_code_is_fixed(tmp_path):
    async with with_builds(tmp_path, Lenient, Lenient, Stock2) as cluster:
        with pytest.raises(aioraft.FatalError, match=r"succeeded in the cluster.*-1 is negative"):
            await cluster.nodes[2].upgrade_to(2)
        assert await cluster.nodes[0].propose(b"double", needs=2) == -2
        with pytest.raises(aioraft.FatalError, match="succeeded in the cluster"):
            await cluster.deploy(Stock2, 3)
        await cluster.deploy(Lenient, 3)
        assert await versions(cluster.nodes) == [([2], 2)] * 3


async def test_no_reader_sees_an_attempt(tmp_path, caplog):
    async with with_builds(tmp_path, Lenient, Stock2, Stock2) as cluster:
        node = cluster.nodes[0]
        await (await cluster.leader()).transfer_leader(1)
        async with cluster.connect(node.address) as client:
            await client.read_barrier()
            with cluster.pause_loop(2), cluster.pause_loop(3):
                await begin_upgrade(node)
                assert (node.state_machine.upgrades, node.status().machine_version) == ([2], 1)
                with pytest.raises(aioraft.ReadTimeoutError, match="outcome of an upgrade"):
                    await node.query(b"upgrades", stale=True, timeout=1)
                own, remote = (
                    asyncio.create_task(it.query(b"upgrades", stale=True, timeout=60)) for it in (node, client)
                )
                await until(lambda: "still running on nodes [2, 3]" in caplog.text, "the warning")
            with pytest.raises(aioraft.FatalError):
                await own
            assert await remote == []


async def read(node):
    await node.read_barrier()
    return list(node.state_machine.upgrades)


@pytest.mark.virtual(always=True)
async def test_a_read_barrier_that_an_attempt_has_overtaken_waits_for_the_outcome(tmp_path):
    async with with_builds(tmp_path, Lenient, Stock2, Stock2) as cluster:
        node = cluster.nodes[0]
        await (await cluster.leader()).transfer_leader(1)
        await cluster.wait_agreement()
        with cluster.pause_loop(2), cluster.pause_loop(3):
            cluster.drop(1.0, source=1)  # so only the next heartbeat confirms the read
            reader = asyncio.create_task(read(node))
            await asyncio.sleep(0.001)
            cluster.drop(0.0, source=1)
            with pytest.raises(aioraft.OutcomeUnknownError):
                await node._core.propose(encode_upgrade(2), 1, UPGRADE)
        with pytest.raises(aioraft.FatalError, match="has failed in the cluster"):
            await reader


@pytest.mark.virtual(always=True)
async def test_a_reader_whose_barrier_has_ended_runs_before_the_attempt(tmp_path):
    async with with_builds(tmp_path, Lenient, Stock2, Stock2) as cluster:
        node = cluster.nodes[0]
        await (await cluster.leader()).transfer_leader(2)
        await cluster.wait_agreement()
        cluster.delay(0.01)
        reader = asyncio.create_task(read(node))
        request = cluster.nodes[2]._core.propose(encode_upgrade(2), None, UPGRADE)
        await asyncio.sleep(0.001)
        time.sleep(1)
        assert await reader == []
        await request
        with pytest.raises(aioraft.FatalError):
            await node.wait_stopped()


async def test_a_group_does_not_wait_for_a_replica_whose_application_has_failed(tmp_path):
    async with Deployment(2, Stock, tmp_path) as cluster:
        shops = cluster.nodes[0].groups("shops", Lenient)
        cluster.nodes[1].groups("shops", Untouchable)
        group = await shops.open("a")
        await group.upgrade_to(2)
        assert await versions([group]) == [([2], 2)]


async def test_an_attempt_is_no_part_of_the_check_of_a_replay(tmp_path):
    class Digested(Lenient):
        def state_digest(self):
            return len(self.upgrades)

    async with with_builds(tmp_path, *[Digested] * 3) as cluster:
        with cluster.pause_loop(2), cluster.pause_loop(3):
            await cluster.nodes[0].propose(b"1")
            await begin_upgrade(cluster.nodes[0])
            await cluster.crash(1)
        await cluster.restart(1)
        assert await versions(cluster.nodes) == [([2], 2)] * 3


@pytest.mark.parametrize("count", [1, 3])
@pytest.mark.parametrize(("next_build", "expected"), [(Lenient, ([2], 2)), (Stock, ([], 1))])
async def test_an_upgrade_that_no_node_ends_is_decided_by_the_next_build(count, next_build, expected, tmp_path):
    async with with_builds(tmp_path, *[Untouchable] * count) as cluster:
        with contextlib.ExitStack() as pauses:
            for number in range(2, count + 1):
                pauses.enter_context(cluster.pause_loop(number))
            with pytest.raises(aioraft.FatalError):
                await cluster.nodes[0].upgrade_to(2)
            for number in range(1, count + 1):
                await cluster.crash(number)
        cluster.build = next_build
        quorum = [await cluster.restart(number) for number in range(1, count // 2 + 2)]
        assert await versions(quorum) == [expected] * len(quorum)
        await cluster.restart(count)
        assert await versions(cluster.nodes) == [expected] * count


@pytest.mark.real_time
@pytest.mark.slow
async def test_skipping_an_upgrade_on_one_node_does_not_split_the_replicas(tmp_path):
    async with with_builds(tmp_path, Lenient, Lenient, Untouchable) as cluster:
        with pytest.raises(aioraft.FatalError):
            await cluster.nodes[2].upgrade_to(2)
        data_dir = cluster.nodes[2]._data_dir
        await cluster.crash(3)
        index = aioraft._core.inspect(data_dir)["replays"][0]["stop"]["index"]
        assert _cli.main(["replay", data_dir, "--skip", str(index)]) == 0
        await cluster.deploy(Lenient, 3)
        assert await versions(cluster.nodes) == [([2], 2)] * 3


@pytest.mark.real_time
@pytest.mark.slow
async def test_a_node_without_snapshots_does_not_wait_for_a_peers_state(tmp_path):
    first, *builds = map(without_snapshots, (Stock, Lenient, Lenient, Stock2))
    async with with_builds(tmp_path, *builds, first=first) as cluster:
        with pytest.raises(aioraft.FatalError):
            await cluster.nodes[2].upgrade_to(2)
        await cluster.crash(3)
        assert _cli.main(["replay", cluster.nodes[2]._data_dir, "--from", "1"]) == 0
        cluster.build = builds[0]
        assert await versions([await cluster.restart(3)]) == [([2], 2)]


async def test_equal_builds_with_different_digests_upgrade_and_replay(tmp_path):
    def on_machine(number):
        class Configured(without_snapshots(Lenient)):
            def upgrade(self, version):
                super().upgrade(version + 0 * number)

        return Configured

    async with with_builds(tmp_path, *map(on_machine, range(3)), first=without_snapshots(Stock)) as cluster:
        await cluster.nodes[0].upgrade_to(2)
        await cluster.deploy(on_machine(7), 1)
        await cluster.add()
        assert await versions(cluster.nodes) == [([2], 2)] * 4


async def test_what_a_careless_upgrade_has_changed_before_it_raised_survives_a_crash(tmp_path):
    class Careless(Stock2):
        def upgrade(self, version):
            self.upgrades.append("half")
            raise LookupError

        def snapshot(self):
            return super().snapshot().ljust(2 << 20)  # a small state would get a snapshot anyway

    async with with_builds(tmp_path, Careless) as cluster:
        (node,) = cluster.nodes
        await node.propose(b"1")
        before = await node.snapshot()
        with pytest.raises(aioraft.UpgradeError):
            await node.upgrade_to(2)
        await until(lambda: node.status().snapshot_index > before, "the snapshot")
        await cluster.crash(1)
        assert await versions([await cluster.restart(1)]) == [(["half"], 1)]
