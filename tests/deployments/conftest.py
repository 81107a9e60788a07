import subprocess
import sys

import pytest
import pytest_asyncio

from tests.deployments.load_balancer import LoadBalancer
from tests.deployments.network import Network
from tests.deployments.shop import Shop
from tests.deployments.traffic import Traffic

LOG_LINES_SHOWN = 60


@pytest.fixture(scope="session")
def isolation():
    """Never change a real network. In a new network namespace, no interface is up."""
    if subprocess.check_output(["ip", "link", "show", "up"]):
        pytest.exit("these tests need their own network namespace: run them with `make test-deployments`")


@pytest_asyncio.fixture
async def network(isolation, tmp_path):
    network = Network(tmp_path)
    yield network
    await network.close()
    for machine in network.addresses:  # pytest shows this if the test has failed
        lines = machine.log.read_text(errors="replace").splitlines(keepends=True)
        sys.stdout.writelines([f"\nThe end of {machine.log}:\n", *lines[-LOG_LINES_SHOWN:]])


@pytest_asyncio.fixture
async def balancer(network):
    balancer = LoadBalancer()
    yield balancer
    await balancer.close()


@pytest.fixture
def traffic(balancer):
    return Traffic(balancer)


@pytest_asyncio.fixture
async def shop(network, balancer, traffic):
    return Shop(network, balancer, traffic)
