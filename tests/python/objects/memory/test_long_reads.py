"""Rule B2: a long result is built in parts, or refused. The memory limits here are pretended."""

import asyncio
import dataclasses
import json
import tracemalloc

import msgspec
import pydantic
import pytest
from aiohttp import test_utils, web

import aioraft
from aioraft import MemoryLimitError
from aioraft._binding._codec._values import encoder
from aioraft._binding._memory import _process_usage, _system_limits
from aioraft._cli._server._app import _error_middleware
from aioraft._cli._server._key_value_routes import key_routes
from aioraft._cli._server._objects import object_routes
from aioraft._cli._server._transaction import transaction_routes
from aioraft.objects import Dict, List, Map, Queue, Set, watch_query
from aioraft.objects._queues._running_job import _is_lack_of_room
from aioraft.objects._tables import _large_results
from aioraft.objects._transactions._result_size import is_longer_than
from tests.support.deployments import Deployment

pytestmark = pytest.mark.asyncio

MIB = 1 << 20
ROWS = {f"k{number:02}": chr(65 + number) * 50_000 for number in reversed(range(60))}
NAMES = [f"{number:0600}" for number in range(4100)]
KEYS, VALUES = [*ROWS], [*ROWS.values()]

READS = [
    ("it", "get_many", ([*KEYS, "none", *KEYS],), ROWS),
    ("it", "items", ("k",), ROWS),
    ("it", "items", ("k", "k00", 10**9), dict(sorted(ROWS.items())[1:])),
    ("it", "keys", ("0", None, 4050, None, True), NAMES[:49:-1]),
    ("list", "items", (1, -1), VALUES[1:-1]),
    ("map", "items", (), dict(enumerate(VALUES))),
    ("map", "get_many", ([*range(99)],), dict(enumerate(VALUES))),
    ("set", "all", (), NAMES),
    ("queue", "failed", (), VALUES),
]
BUILD = {"it": Dict[str], "list": List[str], "map": Map[int, str], "set": Set[str], "queue": Queue[str]}


class Pages(aioraft.Replicated):
    @aioraft.query
    def blank(self, size: int) -> bytes:
        return bytes(size)


@pytest.fixture
def leave_free(monkeypatch):
    """Of a limit of 80 MiB, long reads leave 16 MiB free, and others 8 MiB."""

    def pretend(mib):
        monkeypatch.setattr(_system_limits, "limits", lambda: [_system_limits.Limit(80 * MIB, (80 - mib) * MIB)])
        monkeypatch.setattr(_process_usage.runtime, "given_memory", lambda: None)

    return pretend


def in_each_way(calls, name, query, args):
    target = BUILD[name].on(calls, name)
    yield getattr(target, query)(*args)
    yield calls.transact(lambda t: getattr(t.on(target), query)(*args))
    yield anext(watch_query(getattr(target, query), *args))


@pytest.mark.slow
async def test_each_long_read_is_whole_or_refused(leave_free):
    async with Deployment(None, **BUILD) as cluster, cluster.connect() as client:
        node = cluster.nodes[0]
        await cluster[1].update(ROWS | dict.fromkeys(NAMES, ""))
        await node.objects["list"].extend(VALUES)
        await node.objects["map"].update(dict(enumerate(VALUES)))
        await node.objects["set"].update(NAMES)
        await asyncio.gather(*(node.objects["queue"]._put_exported(it, failed=True) for it in VALUES))
        for calls in (node, client):
            for *read, expected in READS:
                leave_free(60)
                for call in in_each_way(calls, *read):
                    is_equal = encoder()(await call) == encoder()(expected)  # also in its order
                    assert is_equal, read[:2]
                leave_free(17)
                for call in in_each_way(calls, *read):
                    with pytest.raises(MemoryLimitError, match="scan") as refusal:
                        await call
                    assert not _is_lack_of_room(refusal.value, 0, None), "its job would be repeated for ever"
            leave_free(10)
            rows = Dict[str].on(calls, "it")
            assert len([it async for it in rows.scan("k")]) == len(ROWS)
            assert len(await rows.get_many(KEYS[:15])) == 15
            leave_free(0)
            with pytest.raises(MemoryLimitError, match="scan"):
                await anext(rows.watch())
            assert await rows.keys("k") == sorted(KEYS)


async def test_a_host_without_memory_adds_no_long_answer_to_its_sockets(leave_free, monkeypatch):
    async with Deployment(None, it=Pages) as cluster, cluster.connect() as client:
        pages = Pages.on(client, "it")
        monkeypatch.setattr("aioraft.objects._classes._signature.check_read", lambda _: None)  # the client has memory
        leave_free(4)
        with pytest.raises(MemoryLimitError):
            [await pages.blank(100_000) for _ in range(11)]
        with pytest.raises(MemoryLimitError):
            await anext(watch_query(pages.blank, 100_000))
        assert await pages.blank(5000) == bytes(5000)


@pytest.mark.slow
async def test_a_read_takes_its_size_once_and_a_refusal_next_to_nothing(monkeypatch):
    async with Deployment(None, it=Dict[str]) as cluster, cluster.connect() as client:
        await cluster[1].update(ROWS)
        monkeypatch.setattr(_large_results, "ANSWER_BYTES_MAX", 2 * MIB)
        monkeypatch.setattr(_large_results, "_PART_BYTES", 50_000)
        monkeypatch.setattr(_large_results, "_WHOLE_BYTES", 0)
        await (rows := Dict[str].on(client, "it")).size()
        tracemalloc.start()
        try:
            with pytest.raises(ValueError, match="scan"):
                await rows.get_many(KEYS)
            assert tracemalloc.get_traced_memory()[1] < MIB
            assert len(await cluster[1].get_many(KEYS)) == len(ROWS), "that limit is for clients"
            assert tracemalloc.get_traced_memory()[1] < 4 * MIB
        finally:
            tracemalloc.stop()


@pytest.mark.slow
async def test_a_node_keeps_room_for_the_copies_of_its_workers(leave_free, tmp_path):
    async with aioraft.Node.from_env(objects={"it": (rows := Dict[str]())}, data_dir=tmp_path):
        await rows.update(ROWS)
        assert len(await rows.items()) == len(ROWS)
        leave_free(21)
        with pytest.raises(MemoryLimitError, match="scan"):
            await rows.items(stale=True)


@pytest.mark.virtual
async def test_values_that_the_reader_converts_or_cannot_read_are_in_any_part(monkeypatch, tmp_path):
    old, new = (dataclasses.make_dataclass("Item", [("size", it)]) for it in (int, int | None))
    monkeypatch.setattr(_large_results, "_PART_ROWS", 2)
    monkeypatch.setattr(_large_results, "_WHOLE_BYTES", 0)
    async with Deployment(tmp_path, it=List[old]) as cluster:
        await cluster[1].extend([*map(old, range(5))])
        await (await cluster.deploy(it=List[new])).extend([*map(new, [None, 6, 7, 8])])
        await cluster.deploy(it=List[old])
        async with cluster.connect() as client:
            for items in (cluster[1], List[old].on(client, "it")):
                with pytest.raises(aioraft.UnreadableValueError) as error:
                    await items.items()
                assert (error.value.key, [it.size for it in error.value.rest]) == (5, [0, 1, 2, 3, 4, 6, 7, 8])


@pytest.mark.parametrize("count", [15, 16, 65_535, 65_536])
async def test_the_head_of_a_result(count):
    assert encoder()([0] * count) == _large_results._head(count, is_map=False) + bytes(count)
    assert encoder()(dict.fromkeys(range(count))).startswith(_large_results._head(count, is_map=True) + b"\0")


@pytest.mark.slow
async def test_the_routes_send_long_results_in_pieces():
    async with Deployment(None, it=Dict[str]) as cluster:
        await cluster[1].update(ROWS)
        (app := web.Application()).add_routes([*key_routes(cluster[1]), *object_routes({"it": cluster[1]})])
        async with test_utils.TestClient(test_utils.TestServer(app)) as http:
            for path in ("/keys", "/keys?limit=100", "/objects/it/items"):
                response = await http.get(path)
                assert (response.content_length, await response.json() == ROWS) == (None, True)
            response, expected = await http.get("/keys?values=false"), json.dumps(sorted(KEYS))
            assert (response.content_length, await response.text()) == (len(expected), expected)


@pytest.mark.slow
async def test_the_results_of_a_transaction_over_http_count_together(leave_free):
    read = {"object": "it", "call": "get", "with": {"key": "long"}}
    write = {"object": "it", "call": "put", "with": {"key": "done", "value": "yes"}}
    async with Deployment(None, it=Dict[str]) as cluster:
        await cluster[1].put("long", value := "x" * 100_000)
        app = web.Application(middlewares=[_error_middleware])
        app.add_routes(transaction_routes(cluster.nodes[0], {"it": cluster[1]}))
        async with test_utils.TestClient(test_utils.TestServer(app)) as http:
            leave_free(20)
            response = await http.post("/transaction", json={"then": [write, *[read] * 100]})
            assert (response.status, await cluster[1].get("done")) == (507, None)
            response = await http.post("/transaction", json={"then": [write, *[read] * 20]})
            assert response.content_length is None, "it is sent in pieces"
            assert await response.json() == {"succeeded": True, "results": [None, *[value] * 20]}


async def test_the_short_results_of_a_transaction_count_together(leave_free):
    async def read(t, rows, count):
        return [await t.on(rows).get("short") for _ in range(count)]

    async with Deployment(None, it=Dict[str]) as cluster, cluster.connect() as client:
        await cluster[1].put("short", "x" * 15_000)
        leave_free(4)
        for calls in (cluster.nodes[0], client):
            rows = Dict[str].on(calls, "it")
            assert len(await calls.transact(read, rows, 10)) == 10
            with pytest.raises(MemoryLimitError):
                await calls.transact(read, rows, 100)


@pytest.mark.slow
async def test_a_key_makes_no_copy_of_a_long_result_and_keeps_a_short_one():
    async def read(t, summary):
        await t.on(rows).put("done", "yes")
        return summary([await t.on(rows).get("long") for _ in range(40)])

    async with Deployment(None, it=Dict[str]) as cluster:
        node, rows = cluster.nodes[0], cluster[1]
        await rows.put("long", "x" * (MIB // 4))
        tracemalloc.start()
        try:
            assert len(await node.transact(read, list, key="all")) == 40
            assert tracemalloc.get_traced_memory()[1] < 15 * MIB
        finally:
            tracemalloc.stop()
        assert [await node.transact(read, len, key="count") for _ in range(2)] == [40, 40]


@pytest.mark.parametrize(
    "record",
    [
        dict,
        dataclasses.make_dataclass("Report", ["pages"], slots=True),
        msgspec.defstruct("Report", ["pages"]),
        pydantic.create_model("Report", pages=(list, ...)),
    ],
)
async def test_a_long_result_is_noticed_inside_of_records(record):
    result = (record(pages=["x" * 400, b"x" * 400]),)
    assert is_longer_than(result, 800)
    assert not is_longer_than(result, 900)


@pytest.mark.nightly
async def test_a_client_with_many_unread_answers_is_not_cut_off():
    async with Deployment(None, it=Pages) as cluster:
        reads = asyncio.Event()

        async def pump(reader, writer, gate):
            while (gate is None or await gate.wait()) and (data := await reader.read(MIB)):
                writer.write(data)
                await writer.drain()
            writer.close()

        async def relay(reader, writer):
            relays.append(asyncio.current_task())
            answers, requests = await asyncio.open_connection(*cluster.nodes[0].address.split(":"))
            await asyncio.gather(pump(reader, requests, None), pump(answers, writer, reads), return_exceptions=True)

        relays = []
        reads.set()
        async with await asyncio.start_server(relay, "127.0.0.1", 0) as server:
            address = "{}:{}".format(*server.sockets[0].getsockname())
            async with aioraft.connect(address, cluster=cluster.nodes[0].cluster) as client:
                await (pages := Pages.on(client, "it")).blank(0)
                reads.clear()
                calls = asyncio.gather(*(pages.blank(10 * MIB, timeout=60) for _ in range(16)), return_exceptions=True)
                await asyncio.sleep(1.5)  # a slow link
                reads.set()
                assert all(isinstance(it, bytes) or "scan" in str(it) for it in await calls)
            await asyncio.gather(*relays)
        assert not cluster.nodes[0].metrics().limits["client_backlog_bytes"]


async def test_a_result_of_ordinary_size_is_read_once():
    async with Deployment(None, it=Set[int]) as cluster:
        await cluster[1].update(numbers := [*range(5000)])
        assert _large_results.Selection.under(cluster[1].elements).keys() == numbers
