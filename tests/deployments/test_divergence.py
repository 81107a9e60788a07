"""A build that diverges stops its rollout, and a new release of SQLite does not."""

import asyncio

import pytest

from tests.deployments import builds
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.timeout(900)]


async def read_from_all(shop, path):
    return [(await backend.request("GET", path)).text for backend in shop.backends.values()]


async def test_a_build_that_diverges_is_never_ready_and_its_rollback_needs_the_repair(shop, traffic):
    await shop.bootstrap(builds.TILL)
    backend = shop.backends["node-1"]
    async with traffic.writing(builds.TILL.stores):
        await shop.deploy_refused("node-1", builds.INFLATING_TILL, "has diverged")
        # No other member runs this build's code, so its workers have no node to use.
        assert (await backend.request("GET", "/balanced")).status == 503

        await shop.deploy_refused("node-1", builds.TILL, "has diverged")
        assert await read_from_all(shop, "/balanced") == ["True"] * 3

        repaired = await shop.operate("aioraft repair --from node-2")
        assert repaired.returncode == 0, repaired
        await shop.check_health()
        assert await read_from_all(shop, "/balanced") == ["True"] * 3
    await shop.check_nothing_is_lost(builds.TILL.stores)


async def test_a_new_release_of_sqlite_rolls_out_and_the_replicas_converge(shop, traffic):
    await shop.bootstrap(builds.OLD_SQLITE)
    async with traffic.writing(builds.DATABASE.stores):
        await shop.deploy("node-1", builds.NEW_SQLITE)
        assert (await shop.backends["node-2"].request("POST", "/halve/early/5.35")).status == 200
        await until(lambda: shop.services["node-1"].has_logged("has replaced its database"), "the first repair")
        assert await read_from_all(shop, "/parcels/early") == ["2.68"] * 3

        # This difference is found only during the rest of the rollout, or after it.
        assert (await shop.backends["node-2"].request("POST", "/halve/late/5.35")).status == 200
        assert await read_from_all(shop, "/parcels/late") == ["2.67", "2.68", "2.68"]
        for name in "node-2", "node-3":
            await shop.deploy(name, builds.NEW_SQLITE)
        async with asyncio.timeout(120):
            while await read_from_all(shop, "/parcels/late") != ["2.68"] * 3:
                await asyncio.sleep(1)
        await shop.check_health()
    await shop.check_nothing_is_lost(builds.DATABASE.stores)
