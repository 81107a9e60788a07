"""A rollout on the production guide's machines loses neither a write nor the quorum, or is refused on one machine.

Clients write throughout, and each write to a store of the running build must succeed. Writes to a store that only the
new build has may fail until the rollout is complete.
"""

import pytest

from tests.deployments import builds
from tests.support import disks

pytestmark = [pytest.mark.asyncio, pytest.mark.timeout(900)]

SLOW_FSYNC_MS = 150
LACKS_MACHINE = "lacks that node's state machine"
NEWER_FORMAT = "has format 10, and this aioraft reads formats up to 8"


async def abort_and_then_complete(shop, traffic, old, new):
    """Deploy `new` to one machine and roll that back. Then deploy it to all."""
    async with traffic.writing(new.stores - old.stores, may_fail=True):
        await shop.deploy("node-1", new)
        await traffic.until_served_by(shop.backends["node-1"])
        await shop.deploy("node-1", old)
        await shop.check_health()
        await shop.roll_out(new)


@pytest.mark.parametrize(
    ("old", "new"),
    [
        pytest.param(builds.LOCKS, builds.UNUSED_STATE_MACHINE, id="locks-to-unused-state-machine"),
        pytest.param(builds.DATABASE, builds.NEW_MIGRATION, id="new-migration"),
    ],
)
async def test_a_compatible_build_can_be_aborted_completed_and_rolled_back(shop, traffic, old, new):
    await shop.bootstrap(old)
    async with traffic.writing(old.stores):
        await abort_and_then_complete(shop, traffic, old, new)
        async with traffic.writing(new.stores - old.stores):
            await shop.check_health()
        await shop.check_nothing_is_lost(new.stores - old.stores)
        await shop.roll_out(old)
    await shop.check_nothing_is_lost(old.stores)


@pytest.mark.parametrize(
    ("old", "new", "reason"),
    [
        pytest.param(builds.LOCKS, builds.DATABASE, LACKS_MACHINE, id="locks-to-database"),
        pytest.param(builds.OBJECTS, builds.OBJECTS_AND_STATE_MACHINE, LACKS_MACHINE, id="objects-to-state-machine"),
        pytest.param(builds.STATE_MACHINE, builds.NEW_VERSION, "was upgraded to version 2", id="new-version"),
    ],
)
async def test_a_build_with_new_commands_can_be_aborted_until_it_is_complete(shop, traffic, old, new, reason):
    """Once the new commands are in the log, a rollback is refused on its first machine.

    A build without the state machine does not fail there: it runs as a client of the other machines, and stays unready.
    """
    await shop.bootstrap(old)
    async with traffic.writing(old.stores):
        await abort_and_then_complete(shop, traffic, old, new)
        async with traffic.writing(new.stores - old.stores):
            await shop.deploy_refused("node-1", old, reason)
            await shop.deploy("node-1", new)
            await shop.check_health()
    await shop.check_nothing_is_lost(new.stores)


@pytest.mark.parametrize("new", [builds.OBJECTS, builds.DATABASE], ids=["objects", "database"])
async def test_an_upgrade_from_the_previous_release_can_be_rolled_back_until_it_is_complete(shop, traffic, new):
    old = new.on_previous_release()
    await shop.bootstrap(old)
    async with traffic.writing(old.stores):
        for build in (new, old):
            for name in ("node-1", "node-2"):
                await shop.deploy(name, build)
                await traffic.until_served_by(shop.backends[name])
            await shop.check_health()
        await shop.roll_out(new)
        await traffic.until_progress()
        await shop.deploy_refused("node-1", old, NEWER_FORMAT)
        await shop.deploy("node-1", new)
        await shop.check_health()
    await shop.check_nothing_is_lost(new.stores)


async def test_a_database_is_added_together_with_the_upgrade_from_the_previous_release(shop, traffic):
    old, new = builds.LOCKS.on_previous_release(), builds.DATABASE
    await shop.bootstrap(old)
    async with traffic.writing(old.stores):
        await abort_and_then_complete(shop, traffic, old, new)
        async with traffic.writing(new.stores - old.stores):
            await shop.check_health()
    await shop.check_nothing_is_lost(new.stores)


@pytest.mark.parametrize(
    ("old", "new", "reason"),
    [
        pytest.param(builds.DATABASE, builds.MIGRATION_FAILS_ON_REAL_DATA, "UNIQUE", id="broken-migration"),
        pytest.param(builds.LOCKS, builds.MIGRATION_FAILS_ANYWHERE, "misspelled", id="locks-to-broken-database"),
        pytest.param(builds.OBJECTS, builds.OBJECTS_AND_DATABASE, "but objects do not", id="objects-to-database"),
    ],
)
async def test_a_broken_build_is_refused_on_its_first_machine_alone(shop, traffic, old, new, reason):
    await shop.bootstrap(old)
    async with traffic.writing(old.stores):
        await shop.deploy_refused("node-1", new, reason)
        await shop.deploy("node-1", old)
        await shop.check_health()
    await shop.check_nothing_is_lost(old.stores)


async def test_a_rollout_continues_as_soon_as_the_replacement_for_a_lost_disk_is_ready(shop, traffic, tmp_path):
    """The next machine loses its disk too, so the quorum depends on the vote of the previous replacement.

    A promotion takes several commits. With fast disks, it would finish between two probes.
    """
    shim = disks.build_shim(tmp_path)
    for service in shop.services.values():
        service.machine.environment |= disks.preload(shim, tmp_path)
        disks.Disks(tmp_path).fail(service.machine.hostname, f"slow 0 {SLOW_FSYNC_MS} *")
    await shop.bootstrap(builds.DATABASE)
    async with traffic.writing(builds.DATABASE.stores):
        await shop.deploy("node-1", builds.NEW_MIGRATION)
        for name in ("node-2", "node-3", "node-1"):
            await shop.lose_disk(name)
            await shop.start(name, builds.NEW_MIGRATION)
        await shop.check_health()
    await shop.check_nothing_is_lost(builds.DATABASE.stores)
