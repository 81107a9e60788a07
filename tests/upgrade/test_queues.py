"""Rule R2 for queues, beside a release with other ids and another order of retries."""

import pytest

from releases import FORMER, FORMER_FORMAT, THIS
from scripted import NODES

pytestmark = [pytest.mark.asyncio, pytest.mark.skipif(FORMER_FORMAT != 6, reason="needs FORMER=a25c7c7c")]

PUT = "[await jobs.put(Order(count=it)) for it in range(8)]"
WORK = "await fail_once_each(8)"


async def test_jobs_flow_through_an_upgrade_and_keep_their_ids(run):
    await run.start([*NODES, "client"], FORMER)
    for node, release in (1, THIS), (1, FORMER), (1, THIS), (2, THIS), (3, THIS):
        await run(1, PUT)
        await run.start([node], release)
        assert [it.count(":") for it in await run(node, WORK)] == [1] * 8
    await run("client", PUT)
    assert [it.count(":") for it in await run("client", WORK)] == [2] * 8
    assert [await run(it, "await jobs.size(), calls.status().difference") for it in NODES] == [[0, None]] * 3
