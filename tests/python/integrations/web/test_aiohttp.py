"""aioraft.aiohttp: a node starts and closes with its application, whose handlers can call it."""

from __future__ import annotations

import asyncio
import subprocess
import sys
import textwrap

import pytest
from aiohttp import web
from aiohttp.test_utils import TestClient, TestServer

import aioraft
import aioraft.aiohttp
from aioraft.testing import TEST_CONFIG
from tests.support.machines import Adder
from tests.support.processes import DEADLINE_S, reserved_addresses
from tests.support.waiting import until
from tests.support.web_servers import running

pytestmark = pytest.mark.asyncio


def make_node() -> aioraft.Node[int]:
    return aioraft.Node(
        id=1,
        members={1: "127.0.0.1:7401"},
        data_dir=None,
        state_machine=Adder(),
        listen="127.0.0.1:0",
        config=TEST_CONFIG,
    )


async def test_a_node_starts_and_stops_with_its_application() -> None:
    app = web.Application()
    node = make_node()
    key = aioraft.aiohttp.setup(app, node)

    async def add(request: web.Request) -> web.Response:
        return web.json_response(await request.app[key].propose(await request.read()))

    app.router.add_post("/", add)
    async with TestClient(TestServer(app)) as client:
        for total in (5, 10):
            async with client.post("/", data=b"5") as response:
                assert await response.json() == total
    with pytest.raises(aioraft.NodeClosedError):
        await node.propose(b"5")


async def test_several_nodes_need_keys_of_their_own() -> None:
    app = web.Application()
    assert aioraft.aiohttp.setup(app, make_node()) is aioraft.aiohttp.NODE
    with pytest.raises(ValueError, match="a different key"):
        aioraft.aiohttp.setup(app, make_node())
    other: web.AppKey[aioraft.Node[int]] = web.AppKey("other")
    assert aioraft.aiohttp.setup(app, make_node(), key=other) is other


async def test_the_admin_application_can_have_a_port_of_its_own() -> None:
    async with (
        make_node() as node,
        TestClient(TestServer(aioraft.aiohttp.admin(node, open_to="anywhere"))) as client,
        client.get("/healthz") as response,
    ):
        assert response.status == 200


@pytest.mark.slow
async def test_without_aiohttp_the_import_says_what_to_install() -> None:
    program = """
        import sys
        sys.modules["aiohttp"] = None
        import aioraft
        try:
            import aioraft.aiohttp
        except ImportError as error:
            print(error)
    """
    done = subprocess.run(
        [sys.executable, "-c", textwrap.dedent(program)], check=True, capture_output=True, text=True, timeout=60
    )
    assert "pip install 'aioraft[aiohttp]'" in done.stdout


async def test_hand_over_neither_starts_nor_closes_an_unstarted_node(caplog: pytest.LogCaptureFixture) -> None:
    node = make_node()
    await aioraft.aiohttp.hand_over(node)
    assert caplog.records == []
    with pytest.raises(aioraft.NodeClosedError):
        await node.propose(b"1")
    async with node:
        assert await node.propose(b"2") == 2


async def test_tasks_run_between_the_startup_and_the_cleanup_of_what_was_registered_before():
    app, node, events = web.Application(), make_node(), []

    async def context(_):
        events.append("context begins")
        yield
        events.append(f"context ends, node {node.status().role}")

    async def connect(_):
        events.append(f"on_startup gets {await node.propose(b'1')}")

    async def disconnect(_):
        events.append("on_cleanup")

    async def task():
        events.append("task begins")
        try:
            await asyncio.Event().wait()
        finally:
            events.append(f"task ends with {await node.propose(b'1')}")

    app.cleanup_ctx.append(context)
    app.on_startup.append(connect)
    app.on_cleanup.append(disconnect)
    aioraft.aiohttp.setup(app, node, tasks=[task])
    async with TestServer(app):
        await until(lambda: "task begins" in events, "the task starts")
    assert events[:3] == ["context begins", "on_startup gets 1", "task begins"]
    assert events[3:] == ["task ends with 2", "context ends, node closed", "on_cleanup"]


async def test_a_cleanup_context_can_call_setup():
    app, has_begun = web.Application(), asyncio.Event()

    async def task():
        has_begun.set()
        await asyncio.Event().wait()

    async def context(app):
        aioraft.aiohttp.setup(app, make_node(), tasks=[task])
        yield

    app.cleanup_ctx.append(context)
    async with running(app):
        await until(has_begun.is_set, "the task starts")


FAILING_SERVICE = """
import asyncio, sys
from aiohttp import web
import aioraft, aioraft.aiohttp, aioraft.objects, aioraft.sync

class Machine(aioraft.StateMachine):
    def apply(self, entry): ...
    def snapshot(self): return b""
    def restore(self, data): ...

async def work():
    if isinstance(node, aioraft.Worker):
        await (await node.groups("hits", aioraft.objects.Counter).open("one")).state.add()
    has_begun.set()
    try:
        await asyncio.Event().wait()
    finally:
        await asyncio.sleep(0.3)  # a slow cleanup, during which a worker has no node

async def connect(app):
    await has_begun.wait()
    raise ConnectionError("the database is down")

has_begun, app, node = asyncio.Event(), web.Application(), eval(sys.argv[1])
aioraft.aiohttp.setup(app, node, tasks=[work])
app.add_subapp("/raft", aioraft.aiohttp.admin(node, dashboard_port=int(sys.argv[2])))
app.on_startup.append(connect)
web.run_app(app, host="127.0.0.1", port=0)
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    "node",
    [
        "aioraft.Node(id=1, members={1: '127.0.0.1:0'}, data_dir='data', state_machine=Machine)",
        "aioraft.Node.from_env(data_dir='data', state_machine=Machine)",
        "aioraft.Node.from_env(data_dir='data')",
        "aioraft.sync.Node.from_env(data_dir='data')",
    ],
)
async def test_a_failed_startup_prints_only_the_error_of_the_application(node, tmp_path):
    with reserved_addresses(1) as addresses:
        command = sys.executable, "-c", FAILING_SERVICE, node, addresses[1].rpartition(":")[2]
        ended = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=DEADLINE_S)
    lines = [line for line in ended.stderr.splitlines() if not line.startswith((" ", "aioraft created a new"))]
    assert lines == ["Traceback (most recent call last):", "ConnectionError: the database is down"], ended.stderr
