"""A member that needs a snapshot catches up during an upgrade (rules E22, E27)."""

import asyncio
import contextlib
import dataclasses

import pytest

import aioraft
from aioraft.sqlite import SQLiteStateMachine
from aioraft.testing import TEST_CONFIG
from tests.support.waiting import until
from tests.support.warehouses import Deployment

pytestmark = [pytest.mark.virtual, pytest.mark.asyncio, pytest.mark.slow]

NO_TRAIL = dataclasses.replace(TEST_CONFIG, snapshot_trail=0)


class Files(SQLiteStateMachine):
    schema = {1: "CREATE TABLE file (data)"}  # noqa: RUF012

    def apply(self, entry):
        self.db.execute("INSERT INTO file VALUES (?)", [entry.data])

    def query(self, question):
        return self.db.execute("SELECT count(*) FROM file").fetchone()[0]


class Migrated(Files):
    schema = Files.schema | {2: "INSERT INTO file VALUES (migrate())"}
    has_migrated = False

    def configure(self, db):
        db.create_function("migrate", 0, self.migrate)

    def migrate(self):
        self.has_migrated = True


class Failing(Migrated):
    def migrate(self):
        raise ValueError


@pytest.mark.parametrize("complication", [None, "the survivor restarts", "the other voter fails to migrate"])
async def test_two_voters_serve_if_the_leader_is_lost_during_a_migration(complication, tmp_path):
    fails = complication == "the other voter fails to migrate"
    async with Deployment(3, Files, tmp_path, config=NO_TRAIL) as cluster:
        await cluster.nodes[0].propose(b"")
        await cluster.deploy(Migrated)
        leader = await cluster.leader()
        survivor, late = (node for node in cluster.nodes if node is not leader)
        await cluster.wait_agreement()

        # Only the survivor compacts what the late voter lacks, so the leader has no reason to delay the upgrade.
        cluster.delay(60, source=leader.id, target=late.id)
        await survivor.propose(b"")
        await survivor.snapshot()
        with cluster.pause_loop(leader.id):
            upgrade = asyncio.create_task(survivor.upgrade_to(2, timeout=None))
            await until(lambda: survivor.state_machine.has_migrated, "the survivor's attempt")
            upgrade.cancel()
            await cluster.crash(late.id)
            await cluster.crash(leader.id)
        cluster.heal()
        if complication == "the survivor restarts":
            await cluster.crash(survivor.id)
            survivor = await cluster.restart(survivor.id)
        cluster.build = Failing if fails else Migrated
        late = await cluster.restart(late.id)

        await late.propose(b"")
        assert late.metrics().snapshots.installed == 1
        for node in survivor, late:
            assert await node.query(b"") == (3 if fails else 4)
            assert node.status().machine_version == (1 if fails else 2)


@pytest.mark.parametrize("is_new", [True, False])
async def test_one_snapshot_is_enough_while_a_failing_upgrade_is_retried(is_new, tmp_path):
    failures = 0

    async def retry_upgrade(node):
        nonlocal failures
        while True:
            with contextlib.suppress(aioraft.UpgradeError):
                await node.upgrade_to(2, timeout=None)
            failures += 1

    async with Deployment(1, Files, tmp_path, config=NO_TRAIL) as cluster:
        if not is_new:
            await (await cluster.add()).ready()
            await cluster.crash(2)
        await cluster.nodes[0].propose(b"")
        await cluster.nodes[0].snapshot()
        await cluster.deploy(Failing, 1)
        retries = asyncio.create_task(retry_upgrade(cluster.nodes[0]))
        await until(lambda: failures > 0, "the first failure")

        member = await (cluster.add() if is_new else cluster.restart(2))
        # The next failure comes before the member can acknowledge a snapshot.
        cluster.delay(5, source=2, target=1)
        await until(lambda: failures > 10, "further failures")
        cluster.heal()
        await cluster.nodes[0].promote(2)
        assert await member.query(b"") == 1
        retries.cancel()
        assert member.metrics().snapshots.installed == 1
