"""Rule E15 beside format 6, which keeps a subclass with a query, and a `Map` with enum keys, outside of the catalog."""

import asyncio

import pytest

from processes import DEADLINE_S
from releases import FORMER, FORMER_FORMAT, THIS
from scripted import NODES

pytestmark = [pytest.mark.asyncio, pytest.mark.skipif(FORMER_FORMAT != 6, reason="needs FORMER=a25c7c7c")]

WRITE = "await sales.append(Order(count=1)), await regions.put(Region.EU, Order(count=await sales.total()))"
READ = "await sales.total(), {key.name: it.count for key, it in (await regions.items()).items()}"


async def until_switched(run):
    async with asyncio.timeout(DEADLINE_S):
        for node in NODES:
            while "aioraft switch" in await run.tool("status", node=node):
                pass


async def until_taken_back(run):
    """Format 6 refuses the calls that are under way when an object leaves the catalog."""
    async with asyncio.timeout(DEADLINE_S):
        for node in NODES:
            while {"sales", "regions"} & {*await run(node, "[*sales._home.catalog.held]")}:
                pass


async def test_they_enter_the_catalog_after_the_upgrade_and_can_go_back(run):
    await run.start([*NODES, "old"], FORMER, "query")
    await run.start(["new"], THIS, "query")
    await run(1, f"{WRITE}, await jobs.put(Order(count=1))")
    count = 1
    for release in THIS, FORMER, THIS:
        for node in NODES:
            await run.start([node], release, "query")
            if (release, node) == (FORMER, NODES[-1]):
                await until_taken_back(run)
            for caller in (*NODES, "old", "new"):
                await run(caller, WRITE)
                assert await run(caller, READ) == [count := count + 1, {"EU": count}]
        if release == THIS:
            await until_switched(run)
            await run("new", "await regions.rewrite()")
    assert await run("new", "await jobs.submit(Order(count=1)) and await jobs.total()") == 2


async def test_a_new_member_of_the_enum_waits_for_the_last_upgrade(run):
    await run.start(NODES, THIS, "query")
    await run(1, WRITE)
    await run.start([3], FORMER, "query")
    await run.start([1], THIS, "more regions")
    put = "await outcome(regions.setdefault(Region.US, Order(count=2), timeout={}))"
    assert await run(1, put.format(1)) == "ProposalTimeoutError"
    assert await run(3, READ) == [1, {"EU": 1}]
    await run.start([3], THIS, "query")
    assert await run(1, put.format(30)) == 2


@pytest.mark.parametrize("build", ["command", "field"])
async def test_a_class_that_has_run_under_format_6_is_not_refused(run, build):
    await run.start(NODES, FORMER)
    await run(1, "await jobs.submit(Order(count=1))")
    await run.start([1], FORMER, build)
    await run.roll(THIS, build)
    assert await run(1, "await jobs.total()") == 1


@pytest.mark.parametrize(("before", "build"), [("first", "command"), ("query", "field")])
async def test_a_class_that_format_6_has_not_run_is_refused(run, capfd, before, build):
    await run.start(NODES, FORMER, before)
    if before == "query":
        await run.roll(THIS, before)
    await run(1, "await jobs.submit(Order(count=1))")
    with pytest.raises(AssertionError, match="has ended"):
        await run.start([1], THIS, build)
        await run(1, "await calls.wait_stopped()")
    await run.running.pop(1).communicate(b"\n")
    assert "would lose" in capfd.readouterr().err


@pytest.mark.parametrize(("writer", "reader"), [(FORMER, THIS), (THIS, FORMER), (THIS, THIS)])
async def test_either_release_imports_the_export_of_the_other(run, writer, reader):
    for release in FORMER, THIS:
        await run.start(NODES, release, "query")
        await run(1, f"await orders.put('a', Order(count=1)), await sales.clear(), {WRITE}")
        if release == THIS:
            await until_switched(run)
        (file := run.folder / "file").write_text(await run.tool("export", release=writer))
        await run(1, "[await it.clear() for it in (orders, sales, regions)]")
        await run.tool("import", str(file), release=reader)
        assert await run(1, f"{READ}, await orders.get('a') == Order(count=1)") == [1, {"EU": 1}, True]
