"""`dashboard_port=`: the probes on the service's port, and the dashboard on a loopback port of its own."""

import asyncio
import contextlib
import json
import logging
import os
import socket
import sys

import pytest
from aiohttp import ClientConnectorError, ClientSession

import aioraft.asgi
from aioraft._web import _dashboard_port
from tests.support.processes import reserved_port
from tests.support.single_nodes import alone
from tests.support.waiting import until
from tests.support.web_servers import SERVERS, served_by_aiohttp

pytestmark = pytest.mark.asyncio
TOKEN = "t" * 16
WITH_TOKEN = {"Authorization": f"Bearer {TOKEN}"}
EACH_SERVER = pytest.mark.parametrize("serve", SERVERS.values(), ids=SERVERS)


@pytest.fixture
def port(monkeypatch):
    monkeypatch.setattr(_dashboard_port, "_RETRY_S", 0.01)
    with reserved_port() as reserved:
        yield reserved.getsockname()[1]


async def fetch(url, method="GET", **options):
    async with ClientSession() as session, session.request(method, url, **options) as response:
        return response.status, await response.text()


async def exchange(port, request):
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    with contextlib.closing(writer):
        writer.write(request)
        return await reader.read()


def listenings(caplog):
    return caplog.text.count("the dashboard is at")


@EACH_SERVER
async def test_the_services_port_has_only_the_probes_whatever_a_request_says(serve, port):
    node, own = alone(), f"http://127.0.0.1:{port}/"
    async with serve(node, dashboard_port=port, token=TOKEN) as url, node.lock("ann"):
        # A plain `proxy_pass` of nginx sends just such requests: from 127.0.0.1, to 127.0.0.1, with no other header.
        for path in ("", "status", "locks", "groups", "objects", "metrics", "events"):
            assert (await fetch(url + path))[0] == 403
        assert await fetch(f"{url}readyz") == (200, "ready\n")
        assert await fetch(f"{url}healthz") == (200, "alive\n")
        assert "ann" in (await fetch(f"{url}locks", headers=WITH_TOKEN))[1]
        assert "ann" in (await fetch(f"{own}locks?search=a%6E"))[1]
        assert "<html" in (await fetch(own))[1]
        assert (await fetch(f"{own}locks", headers={"Host": "shop.example"}))[0] == 403
        assert (await fetch(f"{own}snapshot", "POST"))[0] == 401
        assert (await fetch(f"{own}leader", "POST", headers=WITH_TOKEN, json={"to": 1}))[0] == 200
    with pytest.raises(ClientConnectorError):
        await fetch(own)


@EACH_SERVER
async def test_open_connections_do_not_delay_the_end(serve, port):
    async with ClientSession() as session:
        async with serve(alone(), dashboard_port=port):
            silent_reader, silent_writer = await asyncio.open_connection("127.0.0.1", port)
            events = await session.get(f"http://127.0.0.1:{port}/events")
            assert await events.content.readline() == b"retry: 1000\n"
        with contextlib.closing(silent_writer), contextlib.closing(events):
            assert await silent_reader.read() == b""


async def test_workers_share_the_port_without_a_warning_and_one_takes_it_over(port, tmp_path, caplog):
    caplog.set_level(logging.INFO, "aioraft.web")
    first, second = (aioraft.Node.from_env(data_dir=tmp_path) for _ in range(2))
    async with contextlib.AsyncExitStack() as of_first:
        await of_first.enter_async_context(served_by_aiohttp(first, dashboard_port=port))
        async with served_by_aiohttp(second, dashboard_port=port):
            await asyncio.sleep(10 * _dashboard_port._RETRY_S)  # nothing happens
            assert listenings(caplog) == 1
            await of_first.aclose()
            await until(lambda: listenings(caplog) == 2, "the second worker listens")
            await second.read_barrier()
            await until(lambda: second._node is not None, "the second worker runs the node")
            assert json.loads((await fetch(f"http://127.0.0.1:{port}/status"))[1])["role"] == "leader"
    assert "serves no dashboard" not in caplog.text


async def test_a_foreign_listener_draws_a_warning_and_stops_no_service(port, tmp_path, caplog):
    caplog.set_level(logging.INFO, "aioraft.web")
    with socket.create_server(("127.0.0.1", port)) as foreign:
        async with served_by_aiohttp(aioraft.Node.from_env(data_dir=tmp_path), dashboard_port=port) as url:
            await until(lambda: "another dashboard_port" in caplog.text, "the warning")
            assert (await fetch(f"{url}healthz"))[0] == 200
            foreign.close()
            await until(lambda: listenings(caplog) == 1, "the service listens")
            assert (await fetch(f"http://127.0.0.1:{port}/healthz"))[0] == 200


@pytest.mark.skipif(sys.platform == "win32", reason="needs fork")
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
async def test_a_forked_child_does_not_keep_the_port(port):
    async with served_by_aiohttp(alone(), dashboard_port=port):
        child = os.fork()
        if not child:
            os._exit(any(listener.fileno() >= 0 for listener in _dashboard_port._listeners))
        assert (await asyncio.to_thread(os.waitpid, child, 0))[1] == 0
        assert (await fetch(f"http://127.0.0.1:{port}/healthz"))[0] == 200


async def test_malformed_requests_are_refused_and_head_has_no_body(port):
    async with served_by_aiohttp(alone(), dashboard_port=port):
        for head in (
            b"hello",
            b"GET healthz HTTP/1.1",
            b"GET / HTTP/1.1\r\nno colon",
            b"POST /leader HTTP/1.1\r\nContent-Length: -1",
            b"POST /leader HTTP/1.1\r\nTransfer-Encoding: chunked",
        ):
            assert (await exchange(port, head + b"\r\n\r\n")).startswith(b"HTTP/1.1 400 ")
        answer = await exchange(port, b"HEAD /healthz HTTP/1.0\r\n\r\n")
        assert answer.startswith(b"HTTP/1.1 200 ")
        assert answer.endswith(b"\r\n\r\n")


@pytest.mark.parametrize("wrong", [{"dashboard_port": it} for it in (0, "9400", True)] + [{"open_to": "anywhere"}])
async def test_wrong_arguments(wrong):
    with pytest.raises(aioraft.ConfigError, match="dashboard_port"):
        aioraft.asgi.admin(alone(), **{"dashboard_port": 9400} | wrong)
