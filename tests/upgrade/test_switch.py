"""`aioraft switch`, and the former release's nodes, clients and tools before and after it."""

import json

import pytest

from releases import FORMER, IS_OF_FORMAT_2, THIS, beside_format_5
from scripted import NODES

pytestmark = [pytest.mark.asyncio, pytest.mark.skipif(IS_OF_FORMAT_2, reason="needs FORMER=c65567d6 or later")]

REFUSED = 5


@beside_format_5
async def test_a_consumer_runs_beside_the_former_release_and_keeps_results_after_the_switch(run):
    consume = "(worker := asyncio.create_task(jobs.consume(lambda it: 6 // it.count, retry_after=600))).done()"
    await run.start(NODES, FORMER)
    await run.start([1], THIS)
    await run(1, consume)
    await run(2, "await jobs.put(Order(count=0)), await jobs.put(Order(count=1))")
    await run(1, "await anext(it async for it in aioraft.objects.watch_query(jobs.counts) if it[:3] == (0, 0, 1))")
    await run.start([1], FORMER)
    assert await run(1, "await jobs.size()") == 1
    await run.roll(THIS)
    await run(1, consume)
    await run.tool("switch")
    assert await run(2, "await jobs.result(await jobs.submit(Order(count=2)))") == 3


@beside_format_5
async def test_a_topic_is_refused_until_the_switch_and_leaves_the_way_back_open(run):
    await run.start(NODES, FORMER)
    await run.start([1], THIS, "events")
    [refusal] = await run(1, "await asyncio.gather(events.publish(Order(count=1)), return_exceptions=True)")
    assert "`aioraft switch` once all members are upgraded" in refusal
    await run.start([1], FORMER)
    await run.roll(THIS, "events")
    await run(2, "await (messages := events.subscribe()).__aenter__()")
    await run.tool("switch")
    await run(1, "await events.publish(Order(count=2))")
    assert await run(2, "(await anext(messages)).value.count") == 2


@beside_format_5
async def test_objects_are_shown_beside_the_former_release(run):
    await run.start(NODES, FORMER)
    await run(1, "await orders.put('a', Order(count=1)), await jobs.put(Order(count=2))")
    assert "upgrade" in await run.tool("objects", status=REFUSED)
    assert "upgrade" in await run.tool("show", "orders", status=REFUSED)
    await run.start([1], THIS, "paid")
    listing = json.loads(await run.tool("objects", "--json"))
    assert [it["jobs"]["waiting"] for it in listing["objects"] if it["jobs"]] == [1]
    one, two, three = (it["build"] for it in listing["builds"])
    assert one != two == three
    assert len(listing["troubles"]) == 2
    assert 'a = {"count": 1' in await run.tool("show", "orders")
    assert '{"count": 2' in await run.tool("show", "jobs")


@beside_format_5
async def test_refused_switches_and_new_groups_leave_the_way_back_open(run):
    await run.start(NODES, FORMER)
    await run(1, "await orders.put('a', Order(count=1)), await stock.put('a', Stock(2)), await tags.add('a')")
    exported = await run.tool("export", release=FORMER)
    assert "upgrade every member" in await run.tool("switch", status=REFUSED)
    assert "upgrade every member" in await run.tool("drop", "orders", "--yes", status=REFUSED)
    for number in (1, 2):
        await run.start([number], THIS)
    await run.tool("transfer", "1")  # clients go to the leader
    assert "upgrade aioraft on node 3" in await run.tool("switch", status=REFUSED)
    await run.stop(3)
    assert "without node 3" in await run.tool("switch", status=REFUSED)
    await run.start([3], THIS, "paid")
    assert "another type on node 3" in await run.tool("switch", status=REFUSED)
    await run.start([3], THIS)
    assert await run.tool("export", release=FORMER) == exported
    await run(1, "await (await shops.open('new')).state.put('a', Order(count=3)), await keys.put('a', 4)")
    assert json.loads(await run.tool("status", "--json"))["unswitched_logs"] == 2

    await run.roll(FORMER)
    for number in NODES:
        assert await run(number, "(await (await shops.open('new')).state.get('a')).count") == 3
        assert await run(number, "(await orders.get('a')).count, await keys.get('a')") == [1, 4]


async def test_first_calls_of_a_client_keep_their_order_at_former_nodes(run):
    await run.start(NODES, FORMER)
    await run.start(["client"], THIS)
    calls = "[(asyncio.ensure_future(keys.increment('a')), await asyncio.sleep(n % 2 / 1000))[0] for n in range(200)]"
    assert await run("client", f"await asyncio.gather(*{calls})") == [*range(1, 201)]


@beside_format_5
async def test_everything_comes_through_a_switch_under_load(run):
    await run.start([*NODES, "former"], FORMER)
    await run.start(["this"], THIS)
    await run(1, "await orders.put('a', Order(count=1), ttl=3600), await stock.put('a', Stock(2))")
    await run(2, "await tags.update([*'abcdef']), await (await shops.open('a')).state.put('a', Order(count=3))")
    await run("former", "await jobs.put(Order(count=4)), (job := await jobs.get(lease=3600))")
    await run.roll(THIS)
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

    await run.stop(3)
    with pytest.raises(AssertionError, match="3 has ended"):
        await run.start([3], FORMER)
    await run.running.pop(3).communicate()
    await run.start([3], THIS)
    assert await run(3, "await keys.get('a')") == 1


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
