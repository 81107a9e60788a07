"""Walks every route of the admin application, of `aioraft serve` and of the dashboard's port, as a stranger."""

import contextlib

import pytest
from aiohttp import ClientSession, web

import aioraft
import aioraft.aiohttp
from aioraft._cli._server._app import make_app
from aioraft._cli._server._objects import make_objects
from aioraft._web._admin import PATHS
from aioraft._web._static_files import FILES
from tests.support.machines import Adder
from tests.support.processes import reserved_port
from tests.support.waiting import until
from tests.support.web_servers import running

pytestmark = [pytest.mark.asyncio, pytest.mark.slow]

TOKEN = "t" * 16
WITH_TOKEN = {"Authorization": f"Bearer {TOKEN}"}
NAME = "customer-ann"
"""Is in the name of an object, a queue, a lock, a timer and a kind of group, and in the member's URL."""

# A new route must be added to one of these, and so must be thought about.
PROBES = {"healthz", "readyz"}
METRICS = {"metrics"}
SIGN_IN_FILES = set(FILES)
PRIVATE = {"", "status", "locks", "groups", "objects", "events", "leader", "members", "snapshot", "rows", "retry"}
PUBLIC_OF_SERVE = {"/"}
PRIVATE_OF_SERVE = {"/keys", "/objects", "/transaction", "/openapi.json"}
"""These, and all paths below them."""


async def answers(url, paths, headers):
    """Request each path with each method. Return the paths that answer, and all the text that has come back."""
    answering, text = set(), ""
    async with ClientSession(headers=headers) as visitor:
        for path in paths:
            for method in ("GET", "POST", "OPTIONS"):
                async with visitor.request(method, url + path, allow_redirects=False) as response:
                    is_stream = response.content_type == "text/event-stream"
                    body = await (response.content.readuntil(b"\n\n") if is_stream else response.read())
                text += f"{response.headers} {body.decode()}"
                if response.status not in (401, 403):
                    answering.add(path)
    return answering, text


async def test_a_stranger_gets_only_the_public_routes_and_no_name():
    assert {*PATHS, *FILES} == PROBES | METRICS | SIGN_IN_FILES | PRIVATE
    paths = [*PATHS, *FILES, "unknown"]
    objects = make_objects({NAME: "Counter", f"{NAME}-jobs": "Queue"})
    metadata = {"http": f"http://{NAME}.example"}
    node = aioraft.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=None, objects=objects, metadata=metadata)
    kind = node.groups(NAME, Adder)
    served = make_app(node, objects, TOKEN, is_local=True)
    own_routes = {it.canonical for it in served.router.resources()} - {"/raft"}
    assert {"/" + path.split("/")[1] for path in own_routes} == PUBLIC_OF_SERVE | PRIVATE_OF_SERVE

    async with contextlib.AsyncExitStack() as stack:
        port = stack.enter_context(reserved_port()).getsockname()[1]
        await stack.enter_async_context(node)
        await kind.open(NAME)
        await stack.enter_async_context(node.lock(NAME))
        await stack.enter_async_context(await anext(aiter(node.every(600, name=NAME))))
        await until(lambda: node.metrics().groups, "the group's metrics")
        service = web.Application()
        service.add_subapp("/plain", aioraft.aiohttp.admin(node))
        service.add_subapp("/token", aioraft.aiohttp.admin(node, token=TOKEN, shows_values=True))
        service.add_subapp("/loopback", aioraft.aiohttp.admin(node, token=TOKEN, open_to="loopback"))
        service.add_subapp("/port", aioraft.aiohttp.admin(node, token=TOKEN, dashboard_port=port))
        url, url_of_serve = [await stack.enter_async_context(running(app)) for app in (service, served)]

        # Behind a plain nginx, every visitor seems local. That must count only where the application has asked for it.
        local, proxied = {}, {"X-Forwarded-For": "203.0.113.9"}
        for mount, visitor, public in [
            (f"{url}/plain/", local, PROBES | METRICS),
            (f"{url}/token/", {"Authorization": "Bearer wrong"}, PROBES | METRICS | SIGN_IN_FILES),
            (f"{url}/loopback/", proxied, PROBES),
            (f"{url}/port/", local, PROBES),
            (f"http://127.0.0.1:{port}/", {"Host": "rebound.example"}, PROBES),
            (f"{url_of_serve}/raft/", local, PROBES | METRICS | SIGN_IN_FILES),
        ]:
            answering, text = await answers(mount, paths, visitor)
            assert answering == public, mount
            assert NAME not in text, mount
            assert ("aioraft_has_leader{" in text) == ("metrics" in public), mount

        filled = [it.format(key="a") for it in own_routes]
        answering, text = await answers(url_of_serve, [*filled, "/unknown", "/raftx", "//objects"], local)
        assert answering == PUBLIC_OF_SERVE
        assert NAME not in text

        # The token shows that the names were there to be leaked. That of `serve` does not allow commands.
        for path in ("locks", "objects", "groups", "events", "status"):
            assert NAME in (await answers(f"{url_of_serve}/raft/", [path], WITH_TOKEN))[1]
        _, metrics = await answers(f"{url}/token/", ["metrics"], WITH_TOKEN)
        assert all(f'{label}="{NAME}"' in metrics for label in ("object", "timer", "kind"))
        async with ClientSession(headers=WITH_TOKEN) as client, client.post(f"{url_of_serve}/raft/snapshot") as answer:
            assert answer.status == 403
