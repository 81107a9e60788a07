"""What a follower does with the leader's response: its headers, one that is invalid, and one whose caller has left."""

import asyncio
import contextlib
import logging

import pytest
from aiohttp import ClientSession, web
from yarl import URL

from aioraft._web._aiohttp_proxy import Forwarder
from tests.support.waiting import until
from tests.support.web_servers import running

pytestmark = pytest.mark.asyncio


@contextlib.asynccontextmanager
async def follower_of(leader, *on_prepare):
    """Yield the URL of a server that forwards to the URL `leader`, and the list of the requests that it has ended."""
    forwarder, ended = Forwarder(), []

    async def forward(request):
        try:
            return await forwarder.forward(request, URL(leader).join(request.rel_url), lambda: True)
        finally:
            ended.append(request)

    app = web.Application()
    app.router.add_route("*", "/", forward)
    app.on_response_prepare.extend(on_prepare)
    runner = web.AppRunner(app)  # unlike a test server, it does not cancel a handler whose caller has left
    await runner.setup()
    try:
        await web.TCPSite(runner, "127.0.0.1", 0).start()
        yield URL.build(scheme="http", host="127.0.0.1", port=runner.addresses[0][1]), ended
    finally:
        await runner.cleanup()
        await forwarder.close()


def leader_with(handler, *on_prepare):
    app = web.Application()
    app.router.add_route("*", "/", handler)
    app.on_response_prepare.extend(on_prepare)
    return running(app)


async def allow_origin(request, response):
    assert "Access-Control-Allow-Origin" not in response.headers  # as aiohttp-cors does
    response.headers["Access-Control-Allow-Origin"] = "https://shop.example"


async def edit_headers(request, response):
    response.headers.add("Set-Cookie", "seen=1")
    response.headers["Vary"] = response.headers["Vary"] + ", Origin"
    del response.headers["Server"]
    if "Aioraft-Passed-On" not in request.headers:
        response.headers["Strict-Transport-Security"] = "max-age=60"
        del response.headers["X-Internal"]


async def test_the_handlers_of_both_nodes_give_the_headers_that_those_of_one_would():
    async def page(request):
        policy = "default-src" + " https://cdn.shop.example" * 500
        headers = {"Set-Cookie": "cart=1", "Vary": "Accept", "X-Internal": "1", "Content-Security-Policy": policy}
        return web.Response(text="page", headers=headers)

    async def answer_of(url):
        async with ClientSession(max_field_size=1 << 16) as http, http.get(url) as response:
            return (
                response.status,
                await response.text(),
                sorted(it for it in response.headers.items() if it[0] != "Date"),
            )

    async with (
        leader_with(page, allow_origin, edit_headers) as leader,
        follower_of(leader, allow_origin, edit_headers) as (follower, _),
    ):
        assert await answer_of(follower) == await answer_of(leader)


async def test_a_follower_keeps_the_cookie_that_it_adds_and_logs_a_failing_handler_once(caplog):
    async def page(request):
        return web.Response(headers={"Set-Cookie": "cart=1", "Via": "1.1 leader", "ETag": '"leader"'})

    async def add_headers(request, response):
        response.headers.extend([("Set-Cookie", "node=2"), ("Via", "1.1 follower"), ("ETag", '"follower"')])

    async def divide(request, response):
        response.headers["X-Share"] = str(1 / 0)

    async with (
        leader_with(page) as leader,
        follower_of(leader, divide, add_headers) as (follower, _),
        ClientSession() as http,
    ):
        for _ in range(2):
            async with http.get(follower) as response:
                assert [response.headers.getall(name) for name in ("Set-Cookie", "Via", "ETag")] == [
                    ["cart=1", "node=2"],
                    ["1.1 leader", "1.1 follower"],
                    ['"leader"'],
                ]
    [record] = [it for it in caplog.records if it.levelno >= logging.WARNING]
    assert "1 / 0" in logging.Formatter().format(record)


@pytest.mark.parametrize(
    "answer", [b"HTTP/1.1 200 OK\r\nSet-Cookie : secret\r\n\r\n", b"HTTP/1.1 200 OK\r\nX: secret\r\n"]
)
async def test_an_invalid_response_puts_no_part_of_the_exchange_into_the_log(answer, caplog):
    async def respond(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(answer)
        writer.close()

    async with await asyncio.start_server(respond, "127.0.0.1", 0) as leader:
        url = f"http://127.0.0.1:{leader.sockets[0].getsockname()[1]}"
        async with follower_of(url) as (follower, _), ClientSession() as http:
            headers = {"Authorization": "Bearer secret", "Cookie": "session=secret"}
            assert (await http.post(follower.with_query(token="secret"), headers=headers)).status == 502
    [record] = [it for it in caplog.records if it.levelno >= logging.WARNING]
    assert "secret" not in logging.Formatter().format(record)


@pytest.mark.parametrize("moment", ["upload", "wait", "download"])
async def test_a_caller_that_hangs_up_causes_no_warning(moment, caplog):
    has_begun, has_left = asyncio.Event(), asyncio.Event()

    async def stream(request):
        response = web.StreamResponse()
        with contextlib.suppress(ConnectionError):
            if moment == "download":
                await response.prepare(request)
                await response.write(b"first")
            has_begun.set()
            await request.read()
            await has_left.wait()
            await response.prepare(request)
            await response.write(b"second")
        return response

    async with leader_with(stream) as leader, follower_of(leader) as (follower, ended):
        reader, writer = await asyncio.open_connection(follower.host, follower.port)
        length = 99 if moment == "upload" else 4
        writer.write(b"POST / HTTP/1.1\r\nHost: shop\r\nContent-Length: %d\r\n\r\nhalf" % length)
        await has_begun.wait()
        if moment == "download":
            await reader.readuntil(b"first")
        writer.close()
        await writer.wait_closed()
        has_left.set()
        await until(lambda: ended, "the follower ends the request")
    assert [it.getMessage() for it in caplog.records if it.levelno >= logging.WARNING] == []


async def test_a_malformed_upload_is_not_blamed_on_the_leader(caplog):
    async def read(request):
        with contextlib.suppress(ConnectionError):
            await request.read()
        return web.Response()

    async with leader_with(read) as leader, follower_of(leader) as (follower, _), ClientSession() as http:
        assert (await http.post(follower, data=b"no gzip", headers={"Content-Encoding": "gzip"})).status == 400
    assert "leader" not in caplog.text
