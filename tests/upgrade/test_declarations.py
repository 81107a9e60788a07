"""Rule R2 beside a release that has a catalog, and knows neither `aioraft.added` nor `aioraft.removed`."""

import pytest

from releases import FORMER, FORMER_FORMAT, THIS
from scripted import NODES

pytestmark = [pytest.mark.asyncio, pytest.mark.skipif(FORMER_FORMAT != 6, reason="needs FORMER=a25c7c7c")]

PAID = "(await orders.get('a')).paid"


async def stored(run):
    return {await run(it, "await orders.size() and orders._items._rows.get('a').hex()") for it in NODES}


async def test_a_removal_keeps_the_field_and_the_way_back_until_the_last_node_has_it(run, capfd):
    await run.start([*NODES, "client"], FORMER, "paid")
    await run(1, "await orders.put('a', Order(count=1, paid=True))")
    for node, release, build in (1, THIS, "removed"), (1, FORMER, "first"), (1, THIS, "removed"), (2, THIS, "removed"):
        await run.start([node], release, build)
        await run(node, "await orders.put('a', Order(count=2))")
        assert (await run("client", PAID), len(await stored(run))) == (True, 1)
    await run.start([3], THIS, "removed")
    await run(1, "await orders.put('a', Order(count=3))")
    assert (await run("client", PAID), len(await stored(run))) == (False, 1)
    with pytest.raises(AssertionError, match="has ended"):
        await run.start([3], FORMER, "paid")
    await run.running.pop(3).communicate(b"\n")
    assert "format 7" in capfd.readouterr().err


async def test_writes_wait_for_a_declaration_that_the_former_release_would_take_otherwise(run):
    await run.start(NODES, FORMER)
    await run(1, "await orders.put('a', Order(count=1))")
    await run.start([1], THIS, "added")
    assert await run(1, PAID)
    put = "repr(await asyncio.gather(orders.put('b', Order(count=1)), return_exceptions=True))"
    assert "upgrade aioraft on node 2 and node 3" in await run(1, put)
    await run.start([1], FORMER)
    await run.roll(THIS, "added")
    assert (await run(1, put), await run(3, PAID)) == ("[None]", True)


async def test_a_declaration_that_a_former_host_has_entered_counts_after_the_upgrade(run):
    await run.start(NODES, FORMER)
    await run(1, "await orders.put('a', Order(count=1))")
    await run.start(["client"], THIS, "added")
    await run("client", "await orders.put('b', Order(count=1))")
    await run.roll(THIS, "added")
    await run(1, "await orders.put('b', Order(count=2))")
    assert await run(1, PAID)


async def test_a_default_that_the_former_release_has_written_outlasts_an_overwrite(run):
    await run.start(NODES, FORMER, "paid")
    await run(1, "await orders.put('a', Order(count=1, paid=False))")
    for release in FORMER, THIS:
        await run.roll(release)
    await run(1, "await orders.put('a', Order(count=2))")
    await run.start([1], THIS, "added")
    assert (await run(1, PAID), len(await stored(run))) == (False, 1)
