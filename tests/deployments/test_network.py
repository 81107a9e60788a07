"""The machines of these tests are separate from each other, and from the real network."""

import json
import subprocess

import pytest

from tests.deployments.network import SUBNET

pytestmark = pytest.mark.asyncio


async def test_no_route_leads_out_of_the_test_network(network):
    machine = network.add_machine("one")
    for routes in (await machine.shell("ip -json route"), subprocess.check_output(["ip", "-json", "route"])):
        assert [route["dst"] for route in json.loads(routes)] == [str(SUBNET)]


async def test_each_machine_resolves_names_through_its_own_hosts_file(network):
    one, two = network.add_machine("one"), network.add_machine("two")
    two.write("/etc/hosts", "10.0.0.99 two\n")
    assert (await one.shell("getent hosts two")).split() == [network.addresses[two], "two"]
    assert (await two.shell("getent hosts two")).split() == ["10.0.0.99", "two"]
