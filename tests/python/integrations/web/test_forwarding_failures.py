"""A forwarded request whose connection fails: how often the leader gets it, and what its status tells the caller."""

import asyncio
import contextlib

import pytest
from aiohttp import ClientSession, ConnectionTimeoutError, TCPConnector, web
from yarl import URL

from aioraft._web._aiohttp_proxy import Forwarder

pytestmark = pytest.mark.asyncio


class Leader:
    """A web server that fails as the request's path says."""

    def __init__(self):
        self.bodies = []
        self.transports = set()

    async def handle(self, request):
        self.bodies.append(await request.read())
        self.transports.add(request.transport)
        if request.path == "/exit":
            self.listener.close()
        if request.path in ("/exit", "/hang-up"):
            request.transport.abort()
        return web.Response(status=int(request.query.get("status", 200)), headers={"Location": "/"})


@contextlib.asynccontextmanager
async def forwarding(**server_options):
    """Yield a `Leader`, and a function that sends it a request through a `Forwarder` and returns the status."""
    leader = Leader()
    forwarder = Forwarder()
    server = web.Server(leader.handle)
    leader.listener = await asyncio.get_running_loop().create_server(server, "127.0.0.1", 0)
    leader.url = URL.build(scheme="http", host="127.0.0.1", port=leader.listener.sockets[0].getsockname()[1])

    async def forward(request):
        return await forwarder.forward(request, leader.url.join(request.rel_url), lambda: True)

    async def send(method, path, body=None):
        async with http.request(method, path, data=body, allow_redirects=False) as response:
            await response.read()
            return response.status

    app = web.Application()
    app.router.add_route("*", "/{path:.*}", forward)
    follower = web.AppRunner(app, **server_options)
    await follower.setup()
    try:
        await web.TCPSite(follower, "127.0.0.1", 0).start()
        url = leader.url.with_port(follower.addresses[0][1])
        async with ClientSession(url, connector=TCPConnector(force_close=True)) as http:
            yield leader, send
    finally:
        await follower.cleanup()
        await forwarder.close()
        leader.listener.close()
        await server.shutdown()


@pytest.mark.parametrize("body", [None, b"once"])
@pytest.mark.parametrize("method", ["DELETE", "PUT", "POST"])
async def test_a_request_that_may_change_state_is_sent_once(method, body):
    async with forwarding() as (leader, send):
        statuses = {"/": 200, "/hang-up": 502, "/?status=307": 307, "/?status=503": 503, "/exit": 502}
        for path, status in statuses.items():
            leader.bodies.clear()
            assert await send(method, path, body) == status, path
            assert leader.bodies == [body or b""], path
        assert await send(method, "/", body) == 503


async def test_a_get_is_retried_only_without_a_body():
    async with forwarding() as (leader, send):
        assert await send("GET", "/hang-up") == 502
        assert await send("GET", "/hang-up", b"once") == 502
        assert leader.bodies == [b"", b"", b"once"]


async def test_a_timeout_while_connecting_gives_503(monkeypatch):
    connect = TCPConnector.connect

    async def connect_except_to_leader(connector, request, *args, **kwargs):
        if request.url.port == leader.url.port:
            raise ConnectionTimeoutError
        return await connect(connector, request, *args, **kwargs)

    async with forwarding() as (leader, send):
        monkeypatch.setattr(TCPConnector, "connect", connect_except_to_leader)
        assert await send("DELETE", "/") == 503


async def test_a_connection_that_the_leader_has_closed_causes_no_error():
    async with forwarding() as (leader, send):
        for method in "DELETE", "PUT", "POST", "DELETE":
            assert await send(method, "/") == 200
            leader.transports.pop().close()


@pytest.mark.slow
@pytest.mark.parametrize(("keepalive_s", "idle_s"), [(75, 0.5), (0.3, 0.15)])
async def test_a_busy_connection_is_reused_and_an_idle_one_is_not(keepalive_s, idle_s):
    async with forwarding(keepalive_timeout=keepalive_s) as (leader, send):
        for _ in range(20):
            await send("DELETE", "/")
        count = len(leader.transports)
        assert count < 20
        await asyncio.sleep(idle_s)
        assert await send("DELETE", "/") == 200
        assert len(leader.transports) == count + 1
