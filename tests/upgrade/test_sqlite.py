"""A SQLite cluster with queues in its groups runs beside the previous release, and can return to it."""

import pytest

from releases import FORMER, HAS_VERSIONS, THIS
from scripted import NODES

pytestmark = [pytest.mark.asyncio, pytest.mark.skipif(not HAS_VERSIONS, reason="needs 0.3.0")]


async def test_a_mixed_cluster_migrates_its_schema_and_rolls_back(run):
    await run.start(NODES, FORMER, "database")
    await run.start(["client"], THIS, "database")
    assert await run("client", "await fenced_batch(calls, [b'1', b'2'])") == [1, 3]
    assert await run("client", "await outcome(calls.propose(b'cursor'))") == "UnreadableResultError"

    for number, release in zip(NODES, (THIS, FORMER, THIS), strict=True):
        await run.start([number], release, "database 2")
    assert await run(1, "await anext(calls.watch(b'', needs=2))") == 3
    assert await run(3, "await fenced_batch(calls, [b'4'])") == [7]

    await run.start([1, 3], FORMER, "database 2")
    for number in NODES:
        assert await run(number, "await calls.query(b''), calls.status().machine_version") == [7, 2]


async def test_groups_need_no_switch_and_roll_back(run):
    old, new = (f"(await desks.open('{name}')).state" for name in ("old", "new"))
    await run.start(NODES, FORMER, "database")
    await run(1, f"await {old}.put(Order(count=1))")
    await run.start([1], THIS, "database")
    await run(1, f"await {new}.submit(Order(count=3))")
    await run(1, f"await submit_once_switched({old})")
    await run.roll(FORMER, "database")
    for number, queue in zip(NODES, (old, old, new), strict=True):
        assert await run(number, f"(await {queue}.get()).item.count, calls.status().difference") == [number, None]
