"""A cluster reconnects after all its machines have changed their IP addresses, and clients try every address of a name.

All nodes are killed while clients write. The writes wait for a ready machine, and then each must succeed.
"""

import contextlib

import pytest

from tests.deployments import builds
from tests.deployments import production_guide as guide
from tests.deployments.setups import DNS_DISCOVERY, PRODUCTION, PRODUCTION_WITH_SHARED_NAME, SHARED_NAME
from tests.support.waiting import until

pytestmark = pytest.mark.asyncio

BUILD = builds.OBJECTS


def new(shop, network):
    return {name: network.new_address() for name in shop.machines}


def swapped(shop, network):
    """Each machine gets the address of the next one."""
    first, *others = shop.addresses.values()
    return dict(zip(shop.machines, [*others, first], strict=True))


each_move = pytest.mark.parametrize("move", [new, swapped])
each_mix_of_releases = pytest.mark.parametrize("previous_release_on", ["", "node-2"], ids=["one-release", "mixed"])


def recorded_addresses(report):
    return {member["metadata"]["name"]: member["address"] for member in report["members"]}


@contextlib.asynccontextmanager
async def recovering(shop, traffic):
    """Write throughout the block. Then all machines must become healthy, and have every acknowledged write."""
    async with traffic.writing(BUILD.stores):
        yield
        await shop.check_health()
    await shop.check_nothing_is_lost(BUILD.stores)


@each_move
@each_mix_of_releases
async def test_dns_discovery_finds_the_moved_members(shop, network, traffic, move, previous_release_on):
    await shop.bootstrap(BUILD, DNS_DISCOVERY, previous_release_on=previous_release_on)
    async with recovering(shop, traffic):
        await shop.kill_and_move(move(shop, network))
        shop.publish_host_names()
        shop.publish_shared_name()
        await shop.restart()
    expected = {name: f"{address}:{guide.RAFT_PORT}" for name, address in shop.addresses.items()}
    await shop.until_reported("members", lambda report: recorded_addresses(report) == expected)


@each_mix_of_releases
async def test_dns_discovery_follows_a_late_update_of_the_record(shop, network, traffic, previous_release_on):
    await shop.bootstrap(BUILD, DNS_DISCOVERY, previous_release_on=previous_release_on)
    async with recovering(shop, traffic):
        await shop.kill_and_move(new(shop, network))
        shop.publish_host_names()
        await shop.restart()
        # Connections to the old addresses time out after three seconds. By then, the first search has begun too.
        services = shop.services.values()
        await until(lambda: all(service.has_logged("cannot reach node") for service in services), "failed connections")
        assert not any(backend.is_ready for backend in shop.backends.values())
        shop.publish_shared_name()


async def test_a_moved_node_of_the_previous_release_completes_the_quorum(shop, network, traffic):
    """With new addresses, that node cannot reach any member. The other node must find it."""
    await shop.bootstrap(BUILD, DNS_DISCOVERY, previous_release_on="node-2")
    async with recovering(shop, traffic):
        await shop.kill_and_move(new(shop, network))
        shop.publish_host_names()
        shop.publish_shared_name()
        await shop.restart("node-1", "node-2")
        await traffic.until_progress()
        await shop.restart("node-3")


@each_move
@each_mix_of_releases
async def test_members_with_tls_follow_their_host_names(shop, network, traffic, move, previous_release_on):
    await shop.bootstrap(BUILD, PRODUCTION, previous_release_on=previous_release_on)
    async with recovering(shop, traffic):
        await shop.kill_and_move(move(shop, network))
        shop.publish_host_names()
        await shop.restart()


@each_move
async def test_dns_discovery_with_tls_finds_members_whose_host_names_are_stale(shop, network, traffic, move):
    await shop.bootstrap(BUILD, PRODUCTION_WITH_SHARED_NAME)
    async with recovering(shop, traffic):
        await shop.kill_and_move(move(shop, network))
        shop.publish_shared_name()
        await shop.restart()


@pytest.mark.parametrize("setup", [DNS_DISCOVERY, PRODUCTION_WITH_SHARED_NAME], ids=["without-tls", "with-tls"])
async def test_clients_and_commands_pass_over_a_partitioned_node_at_the_first_address(shop, network, setup):
    await shop.bootstrap(BUILD, setup)
    # The resolver sorts the addresses, so the first one need not be the first in the record.
    first_address = (await shop.operate(f"getent ahosts {SHARED_NAME}")).stdout.split()[0]
    (first,) = [name for name, address in shop.addresses.items() if address == first_address]
    peers = [machine for name, machine in shop.machines.items() if name != first]

    with network.partition(shop.machines[first], peers):
        its_status = f"status --node {shop.machines[first].hostname}:{guide.RAFT_PORT}"
        await shop.until_reported(its_status, lambda status: status["leader"] is None, exit_status=1)
        results = [
            await shop.operate("python -m tests.deployments.client by-client written"),
            await shop.operate("aioraft put --object orders by-command written"),
            await shop.operate("aioraft status"),
        ]
        assert [done.returncode for done in results] == [0, 0, 0], results

    await shop.check_health()
    for backend in shop.backends.values():
        for key in ("by-client", "by-command"):
            assert (await backend.request("GET", f"/orders/{key}")).text == "written"


async def test_a_moved_node_of_the_previous_release_rejoins_after_the_election(shop, network, traffic):
    await shop.bootstrap(BUILD, DNS_DISCOVERY, previous_release_on="node-2")
    async with recovering(shop, traffic):
        await shop.kill_and_move(new(shop, network))
        shop.publish_host_names()
        shop.publish_shared_name()
        await shop.restart("node-1", "node-3")
        await traffic.until_progress()
        await shop.restart("node-2")
