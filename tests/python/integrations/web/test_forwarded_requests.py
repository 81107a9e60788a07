"""The leader gets exactly the request that `on_leader` has forwarded or redirected, or it gets none."""

import asyncio
import contextlib
import gzip

import pytest
from aiohttp import ClientSession, FormData, web
from yarl import URL

import aioraft.aiohttp
from aioraft.testing import Cluster
from tests.support.leaders import STEADY
from tests.support.machines import Adder
from tests.support.waiting import until
from tests.support.web_servers import running

pytestmark = pytest.mark.asyncio

BODY = bytes(range(256)) * 1000
TARGETS = ["/a%2fb%7E%41?x=%2f%3a+%20&x=&y", "/a/../b/./c//d", "/%2E%2E/%zz%?q=[1]|%", "/caf%c3%a9;v=1?a=b?c", "/%FF"]


@web.middleware
async def reading(request, handler):
    """Consumes the body in the steps that the header X-Read names."""
    steps = {"read": request.read, "post": request.post, "stream": request.content.read}
    steps["peek"] = lambda: request.content.readexactly(3)
    for step in request.headers.get("X-Read", "").split():
        await steps[step]()
    return await handler(request)


class Recorder:
    def __init__(self):
        self.received, self.begun, self.ended = [], 0, 0

    async def record(self, request):
        self.begun += 1
        self.headers = request.headers
        try:
            self.received.append((request.raw_path, await request.read()))
        finally:
            self.ended += 1
        if "X-Hang-Up" in request.headers:
            request.transport.abort()
        return web.Response()

    proxied = aioraft.aiohttp.on_leader(proxy=True)(record)
    redirected = aioraft.aiohttp.on_leader(record)


class View(web.View):
    @aioraft.aiohttp.on_leader(proxy=True)
    @aioraft.aiohttp.linearizable
    async def get(self):
        return web.Response(text=self.request.app[aioraft.aiohttp.NODE].status().role)


@contextlib.asynccontextmanager
async def two_servers():
    """Yield an HTTP client, the URLs of the leader and the follower, and the leader's `Recorder`."""
    async with Cluster(2, Adder, config=STEADY) as cluster, contextlib.AsyncExitStack() as stack:
        urls, recorders = {}, {1: Recorder(), 2: Recorder()}
        for node in cluster.nodes:
            app, recorder = web.Application(middlewares=[reading]), recorders[node.id]
            app.router.add_view("/view", View)
            app.add_routes([web.put("/{any:.*}", recorder.proxied), web.post("/{any:.*}", recorder.redirected)])
            aioraft.aiohttp.setup(app, node)
            urls[node.id] = await stack.enter_async_context(running(app))
            await node.update_member(node.id, metadata={"http": urls[node.id]})
        await cluster.wait_agreement()
        leader = (await cluster.leader()).id
        yield await stack.enter_async_context(ClientSession()), urls[leader], urls[3 - leader], recorders[leader]


@pytest.mark.parametrize("steps", ["", "read"])
async def test_the_leader_gets_the_whole_body(steps):
    async with two_servers() as (http, _, follower, recorder):
        for body in BODY, b"":
            for options in {}, {"chunked": True}, {"expect100": True}:
                response = await http.put(follower, data=body, headers={"X-Read": steps}, **options)
                assert (response.status, recorder.received.pop()) == (200, ("/", body)), options
            await http.put(follower, data=gzip.compress(body), headers={"X-Read": steps, "Content-Encoding": "gzip"})
            assert recorder.received.pop() == ("/", body)


async def test_a_body_that_was_consumed_as_a_stream_is_not_forwarded(caplog):
    async with two_servers() as (http, _, follower, recorder):
        upload = FormData()
        upload.add_field("file", b"content", filename="file")
        for steps, body in ("stream", BODY), ("peek", BODY), ("peek read", BODY), ("post", upload):
            response = await http.put(follower, data=body, headers={"X-Read": steps})
            assert (response.status, "consumed" in await response.text()) == (500, True), steps
        assert recorder.begun == 0
        assert "request.read()" in caplog.text
        await http.put(follower, data={"a": "b"}, headers={"X-Read": "post"})  # aiohttp caches such a form
        assert recorder.received == [("/", b"a=b")]


async def test_the_path_and_the_query_keep_their_encoding():
    async with two_servers() as (http, leader, follower, recorder):
        for target in TARGETS:
            url = URL(follower + target, encoded=True)
            await http.put(url)
            assert recorder.received.pop() == (target, b"")
            assert (await http.post(url, allow_redirects=False)).headers["Location"] == leader + target


@pytest.mark.parametrize("steps", ["", "read"])
async def test_a_body_is_not_sent_again_after_the_connection_to_the_leader_breaks(steps):
    async with two_servers() as (http, _, follower, recorder):
        response = await http.put(follower, data=b"once", chunked=True, headers={"X-Read": steps, "X-Hang-Up": "1"})
        assert (response.status, recorder.received) == (502, [("/", b"once")])


async def test_an_empty_query_an_absolute_target_and_repeated_headers_are_forwarded():
    async with two_servers() as (_, _, follower, recorder):
        reader, writer = await asyncio.open_connection("127.0.0.1", URL(follower).port)
        with contextlib.closing(writer):
            for target in "/a?", f"{follower}/%41?b":
                writer.write(f"PUT {target} HTTP/1.1\r\nHost: shop\r\nX-Tag: 1\r\nx-tag: 2\r\n\r\n".encode())
                await reader.readuntil(b"\r\n\r\n")
        assert recorder.received == [("/a?", b""), ("/%41?b", b"")]
        assert recorder.headers.getall("X-Tag") == ["1", "2"]


async def test_an_aborted_upload_does_not_look_complete_to_the_leader():
    async with two_servers() as (_, _, follower, recorder):
        _, writer = await asyncio.open_connection("127.0.0.1", URL(follower).port)
        writer.write(b"PUT / HTTP/1.1\r\nHost: shop\r\nTransfer-Encoding: chunked\r\n\r\n4\r\nhalf\r\n")
        await until(lambda: recorder.begun, "the leader reads the body")
        writer.close()
        await until(lambda: recorder.ended, "the leader's handler ends")
    assert recorder.received == []


async def test_the_decorators_work_on_the_methods_of_a_view():
    async with two_servers() as (http, leader, follower, _):
        assert [await (await http.get(f"{url}/view")).text() for url in (leader, follower)] == ["leader"] * 2
