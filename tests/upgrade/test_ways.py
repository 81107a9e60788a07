"""A subclass with a query, and a `Map` with enum keys (rule E15), between both releases."""

import json

import pytest

from tests.upgrade.releases import FORMER, THIS
from tests.upgrade.scripted import ALL_BUT_LAST, NODES, ROLLOUTS

pytestmark = pytest.mark.asyncio

WRITE = "await sales.append(Order(count=1)), await regions.put(Region.EU, Order(count=await sales.total()))"
READ = "await sales.total(), {key.name: it.count for key, it in (await regions.items()).items()}"


async def test_callers_of_both_releases_use_them_through_an_upgrade_and_back(run):
    await run.start([*NODES, "old"], FORMER, "query")
    await run.start(["new"], THIS, "query")
    await run(1, f"{WRITE}, await jobs.put(Order(count=1))")
    count = 1
    for release, nodes in ROLLOUTS:
        for node in nodes:
            await run.start([node], release, "query")
            for caller in (*NODES, "old", "new"):
                await run(caller, WRITE)
                assert await run(caller, READ) == [count := count + 1, {"EU": count}]
        await run("new", "await regions.rewrite()")
    assert await run("new", "await jobs.submit(Order(count=1)) and await jobs.total()") == 2


async def test_the_former_release_reads_a_new_member_of_the_enum_that_this_one_has_written(run):
    await run.start(NODES, FORMER, "query")
    await run.start([1], THIS, "more regions")
    assert await run(1, "await outcome(regions.setdefault(Region.US, Order(count=2)))") == 2
    await run.start([1], FORMER, "more regions")
    assert await run(1, READ) == [0, {"US": 2}]


@pytest.mark.parametrize(("writer", "reader"), [(FORMER, THIS), (THIS, FORMER)])
async def test_either_release_imports_the_export_of_the_other(run, writer, reader):
    for release in FORMER, THIS:
        # Once all nodes are upgraded, the previous release's command cannot read their state.
        await run.start(ALL_BUT_LAST if release == THIS and writer == FORMER else NODES, release, "query")
        await run(1, f"await orders.put('a', Order(count=1)), await sales.clear(), {WRITE}")
        (file := run.folder / "file").write_text(await run.tool("export", release=writer))
        await run(1, "[await it.clear() for it in (orders, sales, regions)]")
        await run.tool("import", str(file), release=reader)
        assert await run(1, f"{READ}, await orders.get('a') == Order(count=1)") == [1, {"EU": 1}, True]


async def test_the_former_release_migrates_a_line_that_is_picked_from_an_export_of_this_one(run):
    await run.start(NODES, FORMER)
    await run(1, "await orders.update({'a': Order(count=1), 'b': Order(count=2)})")
    _, second = (await run.tool("export", "orders", release=THIS)).splitlines()
    (file := run.folder / "file").write_text(json.dumps(json.loads(second) | {"object": "stock"}))
    await run.tool("import", str(file), "--drop-fields", release=FORMER)
    assert await run(1, "{key: it.amount for key, it in (await stock.items()).items()}") == {"b": 2}
