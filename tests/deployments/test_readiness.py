"""What the load balancer sees of the production guide's machines during a shutdown and a slow write."""

import asyncio
import time

import pytest

from tests.deployments import builds
from tests.deployments.application import LINGER_S

pytestmark = pytest.mark.asyncio

SLOW_S = 3
"""Well above the time for which /readyz waits for a read."""
STALL_S = 10
"""After this time, a write counts as a stall, and may make its node unready."""


async def test_a_stopping_service_lingers_until_the_load_balancer_has_left(shop, balancer, traffic):
    await shop.bootstrap(builds.LOCKS)
    backend = shop.backends["node-1"]
    async with traffic.writing(builds.LOCKS.stores):
        signalled_at = time.monotonic()
        stopping = asyncio.create_task(shop.stop("node-1"))
        while (response := await backend.request("PUT", "/locks/direct")).status == 200:
            await asyncio.sleep(0.05)
        await stopping
    assert response.received_at - signalled_at >= LINGER_S, response
    assert any(probe.status == 503 and probe.received_at > signalled_at for probe in backend.probes)
    assert balancer.dropped == []


async def test_all_machines_stay_ready_during_a_slow_sql_write(shop):
    await shop.bootstrap(builds.DATABASE)
    backends = shop.backends.values()
    limit = 250_000
    took_s = 0.0
    while took_s < SLOW_S:  # the speed of the machine is unknown
        limit *= 2
        began_at = time.monotonic()
        assert (await shop.backends["node-1"].request("POST", f"/count/{limit}")).status == 200
        took_s = time.monotonic() - began_at
        for backend in backends:
            assert (await backend.request("GET", "/parcels/count")).text == str(limit)
    for backend in backends:
        statuses = {probe.status for probe in backend.probes if 0 < probe.received_at - began_at < STALL_S}
        assert statuses == {200}, [probe for probe in backend.probes if probe.received_at > began_at]
