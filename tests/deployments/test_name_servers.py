"""Clusters work with name servers that cache their answers, or are down."""

import asyncio
import itertools

import pytest

from tests.deployments import builds
from tests.deployments import production_guide as guide
from tests.deployments.builds import PREVIOUS_RELEASE, THIS_RELEASE
from tests.deployments.setups import PRODUCTION
from tests.deployments.stateful_set import StatefulSet

pytestmark = [pytest.mark.asyncio, pytest.mark.timeout(900)]

COREDNS_CACHE_S = 30
PAUSE_MAX_S = 5


async def replace_all_pods(network, balancer, traffic, *, release, is_paced):
    """Replace pods of `release` one at a time. Each gets a new IP address just after DNS has cached its old one."""
    kv = StatefulSet(network, balancer, 3)
    dns = network.add_name_server(cache_s=COREDNS_CACHE_S)
    await kv.scale(3, release)
    await kv.until_ready()
    async with traffic.writing(["keys"]):
        for pod in reversed(kv.pods):
            await pod.terminate()
            assert pod.hook_status == 0, f"the preStop hook of {pod.name} failed"
            dns.refresh(pod.machine.hostname)
            pod.change_address()
            await pod.start()
            await pod.backend.until_ready()
            if is_paced and pod is not kv.pods[0]:
                await asyncio.sleep(kv.spec.get("minReadySeconds", 0))
    written_at = [response.received_at for response in traffic.acknowledged("keys").values()]
    assert max(later - earlier for earlier, later in itertools.pairwise(written_at)) < PAUSE_MAX_S
    await traffic.check_nothing_is_lost(["keys"], [pod.backend for pod in kv.pods])


async def test_the_manifest_paces_a_rolling_update_despite_cached_addresses(network, balancer, traffic):
    """The previous release's drain does not wait for partitioned pods, so only `minReadySeconds` keeps the quorum."""
    await replace_all_pods(network, balancer, traffic, release=PREVIOUS_RELEASE, is_paced=True)


async def test_the_hook_paces_evictions_despite_cached_addresses(network, balancer, traffic):
    """The PodDisruptionBudget allows the next eviction as soon as the last pod is ready."""
    await replace_all_pods(network, balancer, traffic, release=THIS_RELEASE, is_paced=False)


async def test_nodes_clients_and_commands_connect_while_the_first_name_server_is_down(shop, network, traffic):
    first = network.add_name_server()
    network.add_name_server()
    await shop.bootstrap(builds.OBJECTS, PRODUCTION)
    first.is_up = False

    # No process remembers an address after this.
    await shop.kill_and_move({})
    await shop.restart()
    # A client that looked these up in turn would use up the command's ten seconds.
    hosts = [*guide.HOSTNAMES, "gone-1.example.net", "gone-2.example.net", "gone-3.example.net"]
    addresses = ",".join(f"{host}:{guide.RAFT_PORT}" for host in hosts)
    async with traffic.writing(builds.OBJECTS.stores):
        results = await asyncio.gather(
            shop.operate("python -m tests.deployments.client by-client written"),
            shop.operate(f"aioraft put --node {addresses} --object orders by-command written"),
            shop.operate("aioraft status"),
        )
    assert [done.returncode for done in results] == [0, 0, 0], results
