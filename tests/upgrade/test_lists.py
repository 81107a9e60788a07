"""Rule R2 beside a release whose `List.pop` fails under `Node.from_env`, and works on a plain node."""

import asyncio

import pytest

from processes import DEADLINE_S
from releases import FORMER, IS_OF_FORMAT_2, THIS
from scripted import NODES

pytestmark = [pytest.mark.asyncio, pytest.mark.skipif(IS_OF_FORMAT_2, reason="needs FORMER=c65567d6 or later")]

PLAIN, FROM_ENV = "list", "list under from_env"
FILL = "await steps.extend([Order(count=it) for it in range(9)])"
POP = "await outcome(steps.pop(0))"


async def first_items(run):
    return [await run(node, "(await steps.get(0)).count") for node in NODES]


@pytest.mark.parametrize("build", [PLAIN, FROM_ENV])
async def test_a_pop_does_what_it_did_until_the_last_node_is_upgraded(run, build):
    await run.start([*NODES, "client"], FORMER, build)
    await run(1, FILL)
    popped = 0
    for node, release in (1, THIS), (1, FORMER), (1, THIS), (2, THIS):
        await run.start([node], release, build)
        assert await run(node, POP) == (popped if build == PLAIN else "ApplyError")
        popped += build == PLAIN
        assert await first_items(run) == [popped] * 3
    await run.start([3], THIS, build)
    assert [await run(it, POP) for it in (3, "client")] == [popped, popped + 1]
    assert await first_items(run) == [popped + 2] * 3


@pytest.mark.parametrize("where", ["snapshot", "log"])
async def test_the_former_release_stops_at_the_mends_instead_of_differing(run, where, capfd):
    await run.start(NODES, FORMER, FROM_ENV)
    await run.roll(THIS, FROM_ENV)
    await run(1, FILL)
    if where == "log":
        await run.stop(3)
    assert await run(1, POP) == 0
    with pytest.raises(AssertionError, match="has ended"):
        await run.start([3], FORMER, PLAIN)
    await run.running.pop(3).communicate(b"\n")
    assert "format 7" in capfd.readouterr().err
    await run.start([3], THIS, FROM_ENV)
    assert await first_items(run) == [1] * 3


async def test_copies_that_differ_already_are_reported_and_repaired(run):
    builds = {1: PLAIN, 2: PLAIN, 3: FROM_ENV}
    await asyncio.gather(*(run.start([node], FORMER, build) for node, build in builds.items()))
    await run(1, f"{FILL}, {POP}")
    for node, build in builds.items():
        await run.start([node], THIS, build)
    assert await first_items(run) == [1, 1, 0]
    async with asyncio.timeout(2 * DEADLINE_S):
        while "steps." not in await run(1, "await asyncio.sleep(0.1) or str(calls.status().difference)"):
            pass
    await run.tool("repair", "--from", "1")
    assert await run(3, POP) == 1
    assert await first_items(run) == [2] * 3
