"""Beside a release before the former one: its nodes are refused, and its data, clients and tools go on.

`make test-upgrade FORMER=c65567d6` runs all of these, and `FORMER=a25c7c7c` those that need no `aioraft switch`.
"""

import asyncio
import json

import pytest

from tests.support.processes import DEADLINE_S
from tests.upgrade.releases import FORMER, FORMER_FORMAT, THIS
from tests.upgrade.scripted import NODES

pytestmark = pytest.mark.asyncio
beside_format_5 = pytest.mark.skipif(FORMER_FORMAT != 5, reason="needs FORMER=c65567d6")

REFUSED = 5
ADVICE = "upgrade every member to 0.1.0 (commit f1f607db) first"


async def restart_all(run, release):
    for node in NODES:
        await run.stop(node)
    await run.start(NODES, release)


async def until_logged(capfd, *texts):
    logged = ""
    async with asyncio.timeout(DEADLINE_S):
        while not all(text in logged for text in texts):
            await asyncio.sleep(0.05)
            logged += capfd.readouterr().err


@pytest.mark.parametrize("end", ["closed", "killed"])
async def test_r1_a_node_that_is_upgraded_alone_is_refused_and_goes_back(run, capfd, end):
    shop, format_file = "(await shops.open('a')).state", run.folder / "3" / "FORMAT"
    await run.start(NODES, FORMER)
    await run(3, f"await orders.put('a', Order(count=1)), await {shop}.put('a', Order(count=2))")
    await run(3, "await jobs.put(Order(count=3))")
    run.running[3].kill()  # so its next run has entries to replay, and a changed state to store
    await run.running.pop(3).communicate()
    stored_format = format_file.read_text()

    await run.launch([3], THIS)
    await until_logged(capfd, "refused to connect to node", "refused a connection from node", ADVICE)
    await run(1, "await keys.put('meanwhile', 4)")
    if end == "killed":
        run.running[3].kill()
    await run.running.pop(3).communicate(b"")
    assert format_file.read_text() == stored_format

    await run.start([3], FORMER)
    read = (
        f"(await orders.get('a')).count, (await {shop}.get('a')).count, await jobs.size(), await keys.get('meanwhile')"
    )
    assert await run(3, read) == [1, 2, 1, 4]
    assert await run(3, "calls.status().difference") is None


async def test_r1_a_client_fails_at_once_at_its_nodes(run, capfd):
    await run.start(NODES, FORMER)
    await run.launch(["client"], THIS)
    assert await asyncio.wait_for(run.running["client"].wait(), DEADLINE_S) != 0
    await until_logged(capfd, "ConfigError", ADVICE)


async def test_r3_it_refuses_a_directory_after_one_job_in_a_group(run, capfd):
    await run.start(NODES, FORMER)
    await restart_all(run, THIS)
    if FORMER_FORMAT == 5:
        await run.tool("switch")
    await run(3, "await (await desks.open('a')).state.put(Order(count=1))")
    await run.launch([3], FORMER)
    assert await asyncio.wait_for(run.running[3].wait(), DEADLINE_S) != 0
    await until_logged(capfd, "has format 7")


@beside_format_5
async def test_everything_comes_through_a_switch_under_load(run):
    await run.start([*NODES, "former"], FORMER)
    await run(1, "await orders.put('a', Order(count=1), ttl=3600), await stock.put('a', Stock(2))")
    await run(2, "await tags.update([*'abcdef']), await (await shops.open('a')).state.put('a', Order(count=3))")
    await run("former", "await jobs.put(Order(count=4)), (job := await jobs.get(lease=3600))")
    await restart_all(run, THIS)
    await run.start(["this"], THIS)
    callers = 2, "former", "this"
    for name in callers:
        await run(name, "(watching := asyncio.create_task(watch_until(orders.watch(), 'last', 9)))")
        await run(name, f"(adding := asyncio.create_task(add_until(calls, '{name}', stop := asyncio.Event())))")

    assert "aioraft switch" in await run.tool("status")
    assert "2 logs switched" in await run.tool("switch")
    assert "switch" not in await run.tool("status")

    await run(1, "await orders.put('last', Order(count=9))")
    for name in callers:
        assert await run(name, "stop.set() or await adding") == await run(3, f"(await orders.get('{name}')).count")
        assert await run(name, "await watching") == 9
        assert await run(name, "(await orders.get('a'), await stock.get('a')) == (Order(count=1), Stock(2))")
    assert await run("former", "await jobs.take(), await jobs.done(job.lease)") == [None, True]
    assert 3000 < json.loads((await run.tool("export", "orders")).splitlines()[0])["ttl"] < 3600

    await run.start([4], THIS, "renamed")
    assert await run(4, "(await orders.get('a')).amount") == 1
    assert await run(4, "(await (await shops.open('a')).state.get('a')).amount") == 3
    await run.stop(4)
    await check_former_client(run)


@beside_format_5
async def test_former_clients_and_tools_use_a_new_cluster(run):
    await run.start(NODES, THIS)
    await run.start(["former"], FORMER)
    assert "switch" not in await run.tool("status")
    await check_former_client(run)
    await run.tool("put", "a", "1", "--json", "--object", "keys", release=FORMER)
    assert json.loads(await run.tool("export", "keys", release=FORMER))["value"] == 1
    assert "cannot be exported" in await run.tool("export", "orders", release=FORMER, status=REFUSED)


async def check_former_client(run):
    for build, field in (("paid", "count"), ("renamed", "amount")):
        await run.roll(THIS, build)
        await run(1, f"await orders.put('b', order := Order({field}=1, paid=True)), await jobs.put(order)")
        assert await run("former", "await watch_until(watch := orders.watch(), 'b', 1)")
        assert await run("former", "await orders.compare_and_set('b', await orders.get('b'), Order(count=2))")
        assert not await run("former", "await orders.compare_and_set('b', Order(count=1), Order(count=7))")
        await run("former", "await orders.put('b', Order(count=3)), await calls.transact(add_one, 'b')")
        assert await run("former", "await watch_until(watch, 'b', 4)")
        assert await run(2, f"await orders.get('b') == Order({field}=4, paid=True)")
        assert await run("former", "(job := await jobs.get()).item.count, await jobs.done(job.lease)") == [1, True]
        await run("former", "await jobs.put(Order(count=5)), await stock.put('b', Stock(6))")
        assert await run(3, f"(job := await jobs.get()).item.{field}, await jobs.done(job.lease)") == [5, True]
        await run("former", f"await (await shops.open('{build}')).state.put('a', Order(count=8))")
        assert await run(3, f"(await (await shops.open('{build}')).state.get('a')).{field}") == 8
