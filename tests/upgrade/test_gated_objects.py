"""Fences, changes in place and equal keys follow the previous release's rules on all replicas, until the gate opens."""

import pytest

from tests.upgrade.releases import FORMER, THIS
from tests.upgrade.scripted import NODES

pytestmark = pytest.mark.asyncio

UNDER_LOCKS = "[await add_under_locks(calls, ended) for ended in (None, 'outer', 'inner')]"


async def test_only_the_innermost_fence_is_sent_until_the_gate_opens(run):
    await run.start(NODES, FORMER)
    await run.start(["client"], THIS)
    assert await run("client", UNDER_LOCKS) == [True, True, False]

    await run.start([1], THIS)
    for leader in 2, 1:
        await run.make_leader(leader)
        assert await run(1, UNDER_LOCKS) == [True, True, False]
    assert [await run(number, "await hits.value()") for number in NODES] == [6, 6, 6]

    await run.roll(THIS, nodes=[2, 3])
    for name in 1, 2, "client":
        assert await run(name, UNDER_LOCKS) == [True, False, False]


async def test_entries_before_the_gate_keep_their_outcomes_through_a_replay(run):
    async def write(name, number):
        await run(name, f"await carts.add({number})")
        await run(name, f"await prices.put(decimal.Decimal('{number}.5'), 1)")
        await run(name, f"await prices.put(decimal.Decimal('{number}.50'), 2)")

    async def states():
        return [await run(number, "await carts.content(), await prices.size()") for number in NODES]

    await run.start_mixed("carts")
    await write(1, 1)
    await write(3, 2)
    assert await states() == [[[], 4]] * 3

    await run.start([3], THIS, "carts")
    await write(1, 3)
    await run.kill(2)
    await run.start([2], THIS, "carts")
    assert await states() == [[[3], 5]] * 3


async def test_the_previous_release_reads_a_queued_model_with_unset_fields(run):
    await run.start_mixed()
    await run.start(["former"], FORMER)
    for name in 3, "former":
        await run(1, "await jobs.put(Order(count=2))")
        assert await run(name, "(await jobs.get()).item == Order(count=2)")
    await run(1, "await jobs.put(Order(count=2))")
    assert await run(2, "sorted((await jobs.get()).item.model_fields_set)") == ["count"]
