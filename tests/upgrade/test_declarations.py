"""`aioraft.added` and `aioraft.removed` do the same on the nodes of both releases, and keep the way back."""

import asyncio

import pytest

from tests.support.processes import DEADLINE_S
from tests.upgrade.releases import FORMER, THIS
from tests.upgrade.scripted import NODES

pytestmark = pytest.mark.asyncio

PAID = "(await orders.get('a')).paid"


async def stored(run):
    return {await run(it, "await orders.size() and orders._items._rows.get('a').hex()") for it in NODES}


async def test_a_removal_keeps_the_field_until_the_last_node_declares_it(run):
    await run.start([*NODES, "client"], FORMER, "paid")
    await run(1, "await orders.put('a', Order(count=1, paid=True))")
    for node, release in (1, THIS), (2, FORMER):
        await run.start([node], release, "removed")
        await run(node, "await orders.put('a', Order(count=2))")
        assert (await run("client", PAID), len(await stored(run))) == (True, 1)
    await run.start([3], THIS, "removed")
    async with asyncio.timeout(DEADLINE_S):
        while await run("client", PAID):  # node 3 may serve a call before its build is in the log
            await run(1, "await orders.put('a', Order(count=3))")
    assert len(await stored(run)) == 1
    await run.start([1], FORMER, "removed")
    assert (await run("client", PAID), len(await stored(run))) == (False, 1)


async def test_the_former_release_follows_an_addition_that_this_one_has_entered(run):
    await run.start(NODES, FORMER)
    await run(1, "await orders.put('a', Order(count=1))")
    await run.start([1], THIS, "added")
    await run(1, "await orders.put('b', Order(count=1))")
    assert await run(1, PAID)
    await run.start([1], FORMER, "added")
    assert (await run(1, PAID), len(await stored(run))) == (True, 1)
