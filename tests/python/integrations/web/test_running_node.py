"""An application can get a node that runs already. That node stays its owner's."""

import asyncio
import contextlib
import signal

import pytest
from aiohttp import web
from aiohttp.test_utils import TestClient, TestServer

import aioraft
import aioraft.aiohttp
import aioraft.asgi
import aioraft.sync
from aioraft._web._shutdown import GracefulShutdown
from aioraft.testing import Cluster
from tests.support.machines import Adder

pytestmark = pytest.mark.asyncio


def make_app(node, **options):
    @aioraft.aiohttp.linearizable
    async def show(request):
        return web.json_response(node.state_machine.total)

    app = web.Application()
    app.router.add_get("/", show)
    app.add_subapp("/raft", aioraft.aiohttp.admin(node, open_to="loopback"))
    aioraft.aiohttp.setup(app, node, **options)
    return app


@contextlib.asynccontextmanager
async def under_aiohttp(node, **options):
    async with TestServer(make_app(node, **options)):
        yield


FRAMEWORKS = {"aiohttp": under_aiohttp, "asgi": lambda node, **options: aioraft.asgi.lifespan(node, **options)(None)}


async def test_one_application_after_the_other_uses_a_node_of_a_test_cluster():
    async with Cluster(3, Adder) as cluster:
        for total in 5, 10:
            await cluster.nodes[1].propose(b"5")
            async with TestClient(TestServer(make_app(cluster.nodes[0]))) as http:
                assert await (await http.get("/")).json() == total
                async with http.get("/raft/events") as events:
                    assert await events.content.readline() == b"retry: 1000\n"


@pytest.mark.virtual
@pytest.mark.parametrize("application", [pytest.param(under_aiohttp, marks=pytest.mark.real_time), FRAMEWORKS["asgi"]])
async def test_only_the_tasks_end_with_the_application_and_a_closed_node_is_not_renewed(application):
    has_begun, has_ended = asyncio.Event(), asyncio.Event()

    async def work(term):
        has_begun.set()
        try:
            await asyncio.Future()
        finally:
            has_ended.set()

    async with aioraft.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=None) as node:  # such a node could be renewed
        async with application(node, tasks=[lambda: node.lead(work)]):
            await has_begun.wait()
        assert has_ended.is_set()
        await node.read_barrier()
    with pytest.raises(aioraft.NodeClosedError):
        async with application(node):
            pass


@pytest.mark.parametrize("application", FRAMEWORKS.values(), ids=FRAMEWORKS)
async def test_a_started_client_and_a_blocking_node_stay_open(application):
    with aioraft.sync.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=None, state_machine=Adder()) as node:
        async with aioraft.connect(node.address) as client:
            async with application(node), application(client):
                pass
            assert await client.propose(b"1") == 1


@pytest.mark.virtual
async def test_the_end_of_the_server_leaves_the_leadership_where_it_is():
    async with Cluster(3, Adder) as cluster:
        leader, has_ended = await cluster.leader(), asyncio.Event()
        async with FRAMEWORKS["asgi"](leader):
            shutdown = GracefulShutdown(lambda _: has_ended.set())
            shutdown.add(leader, 0)
            shutdown.on_signal(signal.SIGTERM)
            await has_ended.wait()
        assert await cluster.leader() is leader
        await aioraft.asgi.hand_over(leader)  # its owner may still ask for that
        assert await cluster.leader() is not leader


@pytest.mark.virtual
async def test_a_failed_disk_does_not_end_the_process(monkeypatch):
    async def fail():
        raise aioraft.FatalError("the disk has failed", needs_new_process=True)

    exits = []
    monkeypatch.setattr("aioraft._web._shutdown._exit", lambda: exits.append(1))
    for is_started in True, False:
        node = aioraft.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=None, state_machine=Adder())
        node.wait_stopped = fail
        async with node if is_started else contextlib.nullcontext(), FRAMEWORKS["asgi"](node):
            await node.propose(b"1")
        assert exits == ([] if is_started else [1])
