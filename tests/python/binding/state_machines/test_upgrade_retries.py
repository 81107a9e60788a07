"""`upgrade_to`, and the cost of an upgrade that fails (rule E22)."""

import asyncio
import contextlib
import time

import pytest

import aioraft
from aioraft._binding._wire._version_reports import decode_failure, encode_failure
from tests.support.warehouses import Deployment, Lenient, Stock, Stock2, Stock3, deployed

pytestmark = [pytest.mark.virtual, pytest.mark.asyncio]


class Counted(Stock2):
    attempts = 0
    seconds = 0

    def upgrade(self, version):
        self.attempts += 1
        time.sleep(self.seconds)
        super().upgrade(version)


class Slow(Counted):
    seconds = 1


@contextlib.asynccontextmanager
async def failing(folder, build):
    async with deployed(folder, build) as cluster:
        await cluster.nodes[0].propose(b"-7")
        yield cluster


def attempts(cluster):
    return [node.state_machine.attempts for node in cluster.nodes]


async def test_upgrade_to_waits_for_all_builds_and_sends_no_command(tmp_path):
    async with Deployment(3, Stock, tmp_path) as cluster, cluster.connect() as client:
        await cluster.deploy(Stock3, 1, 2)
        node = cluster.nodes[0]
        for caller in node, client:
            with pytest.raises(aioraft.ProposalTimeoutError, match="node 3 knows only version 1"):
                await caller.upgrade_to(2, timeout=2)
        waiting = asyncio.create_task(client.upgrade_to(2, timeout=None))
        await cluster.deploy(Stock3, 3)
        await waiting
        assert await node.query(b"upgrades") == [2]
        for version in 3, 3, 1:
            await node.upgrade_to(version)
        assert (node.state_machine.upgrades, node.state_machine.versions) == ([2, 3], [])
        for wrong in 0, "2", None, 4:
            with pytest.raises(aioraft.ConfigError, match="version"):
                await node.upgrade_to(wrong)
    with pytest.raises(aioraft.NodeClosedError):
        await node.upgrade_to(2)


async def test_the_requests_of_all_nodes_and_clients_share_one_attempt(tmp_path):
    async with failing(tmp_path, Counted) as cluster, cluster.connect() as client:
        await client.read_barrier()
        cluster.delay(0.02)
        calls = [caller.upgrade_to(2) for caller in (*cluster.nodes, client)]
        assert {type(error) for error in await asyncio.gather(*calls, return_exceptions=True)} == {aioraft.UpgradeError}
        await cluster.wait_agreement()
        assert attempts(cluster) == [1, 1, 1]


async def test_a_slow_failure_is_repeated_to_callers_until_its_backoff_has_ended(tmp_path):
    async with failing(tmp_path, Slow) as cluster, cluster.connect() as client:
        node = cluster.nodes[0]
        with pytest.raises(aioraft.UpgradeError):
            await node.upgrade_to(2)
        await node.propose(b"9")
        for pause_s in 8, 2.5:
            for caller in *cluster.nodes, client:
                with pytest.raises(aioraft.UpgradeError, match=r"-2 is negative.* retry in \d+ s") as raised:
                    await caller.propose(b"double", needs=2, timeout=0.5)
                assert type(raised.value.__cause__) is ValueError
            assert attempts(cluster) == [1, 1, 1]
            await asyncio.sleep(pause_s)
        assert await node.propose(b"double", needs=2) == 14


@pytest.mark.parametrize("next_build", [Slow, Lenient])
async def test_a_node_that_has_missed_the_attempt_backs_off_unless_its_code_is_new(next_build, tmp_path):
    async with failing(tmp_path, Slow) as cluster:
        with cluster.pause_loop(2), cluster.pause_loop(3):
            with pytest.raises(aioraft.ProposalTimeoutError):
                await cluster.nodes[0].upgrade_to(2, timeout=2)
            await cluster.crash(3)
        await cluster.nodes[0].read_barrier()
        await cluster.deploy(next_build, 3, 2, 1)
        if next_build is Lenient:
            await cluster.nodes[2].upgrade_to(2, timeout=1)
        else:
            with pytest.raises(aioraft.UpgradeError, match="-2 is negative"):
                await cluster.nodes[2].upgrade_to(2)
            assert attempts(cluster) == [0, 0, 0]


async def test_a_long_exception_is_shortened_for_the_log():
    encoded = encode_failure(7, LookupError("row " * 2000))
    code, error = decode_failure(encoded)
    assert len(encoded) < 1000
    assert code == 7
    assert "LookupError" in str(error)


async def test_readers_keep_their_entries_and_a_member_that_was_away_gets_a_snapshot(tmp_path):
    async with failing(tmp_path, Stock2) as cluster:
        node, away = await cluster.leader(), await cluster.add()
        await node.demote(away.id)
        after = await cluster.wait_agreement()
        await cluster.crash(away.id)
        await node.propose_many([b"-1", b"-2"])
        with pytest.raises(aioraft.UpgradeError):
            await node.upgrade_to(2)
        failed = await node.read_barrier()
        await cluster.deploy(Lenient, away.id)
        assert cluster.nodes[3].status().first_index >= failed
        await node.snapshot()
        reader = node.commits(after=after)
        assert [(await anext(reader)).data for _ in range(2)] == [b"-1", b"-2"]
