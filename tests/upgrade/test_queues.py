"""Jobs go through an upgrade and back, in the cluster's log and in a group's."""

import pytest

from aioraft import _core
from tests.upgrade.releases import FORMER, THIS
from tests.upgrade.scripted import ALL_BUT_LAST, NODES, ROLLOUTS

pytestmark = pytest.mark.asyncio

PUT = "[await jobs.put(Order(count=it)) for it in range(8)]"
WORK = "await fail_once_each(8)"


async def test_jobs_flow_through_an_upgrade_and_back(run):
    await run.start([*NODES, "client"], FORMER)
    for release, nodes in ROLLOUTS:
        for node in nodes:
            await run("client", PUT)
            await run.start([node], release)
            assert len(set(await run(node, WORK))) == 8
    assert [await run(it, "await jobs.size(), calls.status().difference") for it in NODES] == [[0, None]] * 3


async def test_r3_the_first_job_in_a_group_raises_the_format_and_keeps_the_way_back(run):
    desk = "(await desks.open('a')).state"
    await run.start(NODES, FORMER)
    await run.roll(THIS, nodes=ALL_BUT_LAST)
    await run(1, f"await {desk}.put(Order(count=1))")
    for node in NODES:
        assert await run(node, f"await {desk}.size()") == 1
        assert _core.inspect(str(run.folder / str(node)))["format"] == 7
    await run.roll(FORMER, nodes=ALL_BUT_LAST)
    for node in NODES:
        assert await run(node, f"await {desk}.put(Order(count=2)), await {desk}.size()") == [None, 1 + node]
    assert await run(1, f"(await {desk}.get()).item.count") == 1
