"""`on_leader` and `linearizable`: a request runs on the right node, whichever node received it."""

from __future__ import annotations

import asyncio
import contextlib
import gzip
import re
from collections.abc import AsyncIterator

import pytest
from aiohttp import ClientSession, ClientTimeout, TCPConnector, web
from yarl import URL

import aioraft
import aioraft.aiohttp
from aioraft.testing import TEST_CONFIG
from tests.support.driver_help import on_every_loop
from tests.support.leaders import STEADY
from tests.support.machines import Adder
from tests.support.processes import DEADLINE_S, reserved_addresses
from tests.support.waiting import until
from tests.support.web_servers import address_of, bound, running

DEADLINE = ClientTimeout(total=DEADLINE_S)
CHUNK = bytes(range(256)) * 256
PACKED = gzip.compress(CHUNK)


def service(node: aioraft.Node[int]) -> web.Application:
    """Return an application whose responses name the node that ran the handler, and echo the request."""
    routes = web.RouteTableDef()

    @routes.post("/redirected/{name}")
    @aioraft.aiohttp.on_leader
    async def redirected(request: web.Request) -> web.Response:
        return web.json_response([node.id, request.match_info["name"], request.query_string, await request.text()])

    @routes.route("*", "/passed-on")
    @aioraft.aiohttp.on_leader(proxy=True)
    async def passed_on(request: web.Request) -> web.StreamResponse:
        response = web.StreamResponse(headers={"Connection": "Own", "Own": "1", "X-Node": str(node.id)}, status=201)
        response.headers.add("Set-Cookie", "one=1")
        response.headers.add("Set-Cookie", "two=2")
        response.headers["X-Seen"] = ", ".join(sorted(name.lower() for name in request.headers))
        await response.prepare(request)
        async for part in request.content.iter_any():
            await response.write(part)  # echo each part before the next is read
        return response

    @routes.get("/packed")
    @aioraft.aiohttp.on_leader(proxy=True)
    async def packed(_: web.Request) -> web.Response:
        return web.Response(body=PACKED, headers={"Content-Encoding": "gzip"})

    @routes.get("/total")
    @aioraft.aiohttp.linearizable
    async def total(_: web.Request) -> web.Response:
        machine = node.state_machine
        assert isinstance(machine, Adder)
        return web.Response(text=str(machine.total))

    app = web.Application()
    app.add_routes(routes)
    aioraft.aiohttp.setup(app, node)
    return app


@contextlib.asynccontextmanager
async def three_services(
    config: aioraft.Config = STEADY,
) -> AsyncIterator[tuple[dict[int, aioraft.Node[int]], dict[int, str]]]:
    """Yield three nodes that serve HTTP, and their URLs. Each node has its URL in its metadata."""
    with reserved_addresses(3) as members:
        async with contextlib.AsyncExitStack() as stack:
            nodes: dict[int, aioraft.Node[int]] = {}
            urls: dict[int, str] = {}
            for number in members:
                nodes[number] = node = aioraft.Node(
                    id=number, members=members, data_dir=None, state_machine=Adder(), config=config
                )
                urls[number] = await stack.enter_async_context(running(service(node)))
            for number, url in urls.items():
                await nodes[number].update_member(number, metadata={"http": url})
            for node in nodes.values():
                await node.read_barrier()
            yield nodes, urls


def leader_of(nodes: dict[int, aioraft.Node[int]]) -> int:
    """Return the leader's id. All nodes know it by the time this is called."""
    leader = nodes[1].status().leader
    assert leader is not None
    return leader


@on_every_loop
async def test_a_request_runs_on_the_leader() -> None:
    async with three_services() as (nodes, urls), ClientSession(timeout=DEADLINE) as session:
        leader = leader_of(nodes)
        for url in urls.values():
            async with session.post(URL(f"{url}/redirected/a%2Fb?c=%20d", encoded=True), data=b"e") as response:
                assert await response.json() == [leader, "a/b", "c= d", "e"]
        follower = urls[leader % 3 + 1]
        asked = URL(f"{follower}/redirected/a%2Fb?c=%20d", encoded=True)
        async with session.post(asked, allow_redirects=False) as response:
            assert response.status == 307
            assert response.headers["Location"] == f"{urls[leader]}/redirected/a%2Fb?c=%20d"


@pytest.mark.slow
@on_every_loop
async def test_a_proxied_request_and_its_response_are_streamed() -> None:
    async with three_services() as (nodes, urls), ClientSession(timeout=DEADLINE) as session:
        leader = leader_of(nodes)
        answered = asyncio.Event()

        async def body() -> AsyncIterator[bytes]:
            yield b"first"
            await answered.wait()  # never returns if the proxy buffers the request or the response
            for _ in range(100):
                yield CHUNK

        headers = {"Connection": "Secret", "Secret": "1", "TE": "trailers", "Accept-Encoding": "gzip", "X-Kept": "1"}
        async with session.post(f"{urls[leader % 3 + 1]}/passed-on", data=body(), headers=headers) as response:
            assert await response.content.readexactly(5) == b"first"
            answered.set()
            assert await response.read() == CHUNK * 100
            assert (response.status, response.headers["X-Node"]) == (201, str(leader))
            assert "Own" not in response.headers
            assert response.headers.getall("Set-Cookie") == ["one=1", "two=2"]
            seen = set(response.headers["X-Seen"].split(", "))
            assert not seen & {"secret", "te"}
            assert {"x-kept", "accept-encoding", "host"} <= seen
        async with session.head(f"{urls[leader % 3 + 1]}/passed-on") as response:
            assert (response.status, response.headers["X-Node"]) == (201, str(leader))


@pytest.mark.slow
@pytest.mark.asyncio
async def test_requests_are_proxied_while_hundreds_of_others_stay_open(monkeypatch: pytest.MonkeyPatch) -> None:
    # On a busy machine, one event loop needs seconds for both ends of so many connections.
    monkeypatch.setattr("aioraft._web._aiohttp_proxy._CONNECT_TIMEOUT_S", DEADLINE.total)
    connector = TCPConnector(limit=0)
    async with three_services() as (nodes, urls), ClientSession(connector=connector, timeout=DEADLINE) as session:
        follower = urls[leader_of(nodes) % 3 + 1]
        ended = asyncio.Event()

        async def body() -> AsyncIterator[bytes]:
            yield b"first"
            await ended.wait()

        async with asyncio.TaskGroup() as group:
            streams = [group.create_task(session.post(f"{follower}/passed-on", data=body())) for _ in range(200)]
            for stream in streams:
                assert await (await stream).content.readexactly(5) == b"first"
            async with session.post(f"{follower}/passed-on", data=b"short") as response:
                assert await response.read() == b"short"
            ended.set()
            for stream in streams:
                assert await (await stream).read() == b""


@pytest.mark.asyncio
async def test_a_compressed_body_passes_the_proxy_intact() -> None:
    async with three_services() as (nodes, urls), ClientSession(timeout=DEADLINE, auto_decompress=False) as session:
        follower = urls[leader_of(nodes) % 3 + 1]
        async with session.post(f"{follower}/passed-on", data=PACKED, headers={"Content-Encoding": "gzip"}) as response:
            assert await response.read() == CHUNK  # aiohttp has unpacked it, as it does for every handler
            assert "content-encoding" not in response.headers["X-Seen"]
        async with session.post(f"{follower}/passed-on", data=PACKED, headers={"Content-Encoding": "own"}) as response:
            assert await response.read() == PACKED
            assert "content-encoding" in response.headers["X-Seen"]
        async with session.get(f"{follower}/packed") as response:
            assert (await response.read(), response.headers["Content-Encoding"]) == (PACKED, "gzip")


@pytest.mark.asyncio
async def test_error_responses_reveal_no_address() -> None:
    async with three_services() as (nodes, urls), ClientSession(timeout=DEADLINE) as session:
        leader = leader_of(nodes)
        follower = leader % 3 + 1
        with reserved_addresses(1) as nowhere, bound() as silent:
            silent.listen()
            for address, status in ((f"http://{nowhere[1]}", 503), (address_of(silent), 502)):
                await nodes[leader].update_member(leader, metadata={"http": address})
                await nodes[follower].read_barrier()
                asking = asyncio.create_task(session.post(f"{urls[follower]}/passed-on"))
                if status == 502:
                    connection, _ = await asyncio.to_thread(silent.accept)
                    connection.close()
                async with await asking as response:
                    assert response.status == status
                    assert not re.search(r"127\.0|:\d", await response.text())


@pytest.mark.asyncio
async def test_two_nodes_do_not_pass_a_request_back_and_forth() -> None:
    async with three_services() as (nodes, urls), ClientSession(timeout=DEADLINE) as session:
        leader = leader_of(nodes)
        follower, other = (number for number in nodes if number != leader)
        # Simulate a recent change of the leader: the leader's URL now points to a follower.
        await nodes[leader].update_member(leader, metadata={"http": urls[other]})
        await nodes[follower].read_barrier()
        async with session.post(f"{urls[follower]}/passed-on") as response:
            assert (response.status, response.headers["Retry-After"]) == (503, "1")
            assert "is not" in await response.text()


@pytest.mark.asyncio
async def test_without_a_leader_the_response_is_503_with_retry_after() -> None:
    async with three_services(TEST_CONFIG) as (nodes, urls), ClientSession(timeout=DEADLINE) as session:
        leader = leader_of(nodes)
        left = nodes.pop(leader % 3 + 1)
        await asyncio.gather(*(node.aclose() for node in nodes.values()))
        await until(lambda: left.status().leader is None, "the node knows no leader")
        for path in ("redirected/a", "passed-on"):
            async with session.post(f"{urls[left.id]}/{path}") as response:
                assert (response.status, response.headers["Retry-After"]) == (503, "1")
        async with session.post(f"{urls[leader]}/passed-on") as response:
            assert response.status == 503  # its node is closed


@pytest.mark.asyncio
async def test_a_leader_without_an_http_address_is_named() -> None:
    async with three_services() as (nodes, urls), ClientSession(timeout=DEADLINE) as session:
        leader = leader_of(nodes)
        await nodes[leader].update_member(leader, metadata={})
        follower = leader % 3 + 1
        await nodes[follower].read_barrier()
        async with session.post(f"{urls[follower]}/redirected/a") as response:
            assert (response.status, response.headers["Retry-After"]) == (503, "1")
            assert f"node {leader} is the leader, but advertises no HTTP address" in await response.text()
        for given, said in {"10.0.0.1:80": "'10.0.0.1:80' is not a URL", "http://web_1": None}.items():
            await nodes[leader].update_member(leader, metadata={"http": given})
            await nodes[follower].read_barrier()
            async with session.post(f"{urls[follower]}/redirected/a", allow_redirects=False) as response:
                if said is None:
                    assert response.headers["Location"] == f"{given}/redirected/a"
                else:
                    assert said in await response.text()


@on_every_loop
async def test_a_read_sees_what_was_written_before() -> None:
    async with three_services() as (nodes, urls), ClientSession(timeout=DEADLINE) as session:
        for turn in range(1, 10):
            await nodes[turn % 3 + 1].propose(b"1")
            async with session.get(f"{urls[(turn + 1) % 3 + 1]}/total") as response:
                assert await response.text() == str(turn)
