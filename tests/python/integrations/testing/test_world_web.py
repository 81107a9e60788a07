"""Web applications in a `World`."""

import asyncio
import contextvars
import gc
import importlib
import itertools
import pathlib
import random
import signal
import sys
import time
import weakref

import anyio.from_thread
import pytest
from aiohttp import web
from fastapi import BackgroundTasks, FastAPI, Request, Response
from fastapi.staticfiles import StaticFiles

import aioraft
import aioraft.aiohttp
import aioraft.asgi
from aioraft.objects import Counter
from aioraft.testing import SimulationError, World
from tests.support.documents import files

FILE = pathlib.Path(__file__)

MODELS = """
import pydantic
import aioraft

class Order(pydantic.BaseModel):
    count: int
"""
ADDED = MODELS + "    note: str = ''\n"
MIGRATED = f"""{MODELS}    cents: int = 0

@aioraft.migration(Order, version=2)
def priced(old):
    return Order(count=old["count"], cents=100 * old["count"])
"""
STORE = """
from __future__ import annotations
import aioraft
from aioraft.objects import Dict
from .models import Order

orders = Dict[Order]()
node = aioraft.Node.from_env(objects={"orders": orders})

async def place(t: aioraft.Transaction, name: str, order: Order) -> Order:
    await t.on(orders).put(name, order)
    return order
"""
MAIN = """
import asyncio, itertools, time, uuid
import prometheus_client
from fastapi import BackgroundTasks, Depends, FastAPI
import aioraft.asgi
from .models import Order
from .store import node, place

app = FastAPI(lifespan=aioraft.asgi.lifespan(node))
app.mount("/raft", aioraft.asgi.admin(node, open_to="anywhere"))
placed, numbers = prometheus_client.Counter("depot_orders", "Orders"), itertools.count(1)

@app.middleware("http")
async def trace(request, call_next):
    response = await call_next(request)
    response.headers["X-Trace"] = str(uuid.uuid4())
    return response

def session():
    yield "session"

@app.put("/orders/{name}", dependencies=[Depends(session)])
async def put(name: str, order: Order, later: BackgroundTasks) -> Order:
    from . import models
    await asyncio.to_thread(time.sleep, 0.01)
    later.add_task(placed.inc)
    result = await node.transact(place, name, order, key=name)
    assert type(result) is models.Order
    return result

@app.get("/number")
def number() -> int:
    return next(numbers)
"""


@pytest.fixture
def depot(tmp_path):
    """Write a release of a FastAPI package, and return its name."""

    def write(release="v1", models=MODELS):
        (package := tmp_path / release / "depot").mkdir(parents=True)
        for name, text in {"__init__": "", "models": models, "store": STORE, "main": MAIN}.items():
            (package / f"{name}.py").write_text(text)
        return f"{package}.main:app"

    return write


@pytest.fixture
def service(tmp_path, monkeypatch):
    """The tutorial's service, which the test has imported too."""
    for name, text in files("docs/guide/tutorial.md").items():
        (tmp_path / name).write_text(text)
    monkeypatch.syspath_prepend(tmp_path)
    with monkeypatch.context() as patch:  # its objects must not join the nodes of later tests
        patch.setitem(vars(aioraft._binding._runtime.runtime), "program", object)
        module = importlib.import_module("service")
    yield module
    for name in "service", "booking", "store":
        del sys.modules[name]


def order_through(seed, app, deploy, seconds=8, faults=None, **settings):
    """Return the digest, the answers, and the stored orders."""
    numbers, answers, stored = itertools.count(1), {}, {}

    async def visitor(client):
        count = next(numbers)
        for _ in range(2):
            if (response := await client.put(f"/orders/{count}", json={"count": count})).status_code < 500:
                assert response.status == 200, response
                answers[str(count)] = response.json(), response.headers["x-trace"]

    async def check(node):
        stored.update({name: it.model_dump() for name, it in (await node.objects["orders"].items()).items()})
        assert all(stored[name]["count"] == int(name) for name in answers)

    world = World(seed, app=app, **settings)
    report = world.run(seconds=seconds, visitor=visitor, deploy=deploy, check=check, faults=faults)
    return report.digest, answers, stored


@pytest.mark.slow
def test_a_fastapi_package_is_deployed_and_rolled_back_and_its_seed_repeats_that(depot):
    old, new = depot(), depot("v2", ADDED)
    before = list(sys.path), signal.getsignal(signal.SIGINT)
    # The rollback may come before the new build has answered. Which seeds do that differs between versions of Python.
    for seed in range(4, 9):
        first = order_through(seed, old, [new, old], seconds=12, processes=2)
        answered_fields = {tuple(order) for order, _ in first[1].values()}
        if ("count", "note") in answered_fields:
            break
    assert answered_fields == {("count",), ("count", "note")}
    assert first == order_through(seed, old, [new, old], seconds=12, processes=2)
    assert before == (sys.path, signal.getsignal(signal.SIGINT))
    assert "depot" not in sys.modules


@pytest.mark.slow
def test_a_migration_is_deployed_to_several_workers(depot):
    *_, stored = order_through(1, depot(), [depot("v2", MIGRATED)], faults=[], processes=1, workers=2)
    assert stored["1"] == {"count": 1, "cents": 100}


@pytest.mark.slow
def test_each_worker_has_its_own_variables_until_it_restarts(depot):
    async def script():
        async def numbers():
            await world.settle()
            return sorted([(await client.get("/number")).json() for _ in range(4)])

        client, [machine] = world.client, world.machines
        assert await numbers() == [1, 1, 2, 2]
        machine.processes[0].kill()
        machine.start()
        assert await numbers() == [1, 2, 3, 4]
        for path in "/raft/", "/raft/readyz", "/raft/status":
            assert [(await client.get(path)).status for _ in range(2)] == [200, 200]
        nodes.add(await machine.processes[0].call(lambda: sys.modules["depot.main"].node))

    nodes = weakref.WeakSet()
    (world := World(1, app=depot(), processes=1, workers=2)).play(script)
    gc.collect()
    assert not nodes


@pytest.mark.slow
def test_the_tutorials_service_runs_with_its_dashboard_and_a_stand_in(service):
    mails = set()

    async def send_mail(text):
        mails.add(text)

    def app():
        import service

        service.send_mail = send_mail
        return service.application()

    async def visitor(client):
        await client.put(f"/seats/{random.randrange(20)}", data="ann")

    async def check(node):
        sold = await node.objects["sold"].items()
        assert mails == {f"ann, seat {it} is yours" for it in sold}
        assert (await world.client.get("/seats")).json() == sold
        assert (await world.client.get("/raft/readyz")).text == "ready\n"

    world = World(1, app=app)
    assert len({world.run(seconds=5, visitor=visitor, check=check).digest for _ in range(2)}) == 1
    assert sys.modules["service"] is service
    assert service.send_mail is not send_mail


def with_aiohttp(handle):
    async def handler(request):
        status = await handle(request.path, dict(request.query), request.headers, await request.read())
        return web.Response(status=status, text="süß")

    async def make():
        app = web.Application()
        app.router.add_static("/files", FILE.parent)
        app.router.add_route("*", "/{path:.*}", handler)
        aioraft.aiohttp.setup(app, aioraft.Node.from_env())
        return app

    return make


def with_fastapi(handle):
    async def handler(request: Request):
        status = await handle(request.url.path, dict(request.query_params), request.headers, await request.body())
        return Response("süß", status)

    def make():
        app = FastAPI(lifespan=aioraft.asgi.lifespan(aioraft.Node.from_env()))
        app.mount("/files", StaticFiles(directory=FILE.parent))
        app.add_route("/{path:path}", handler, ["GET", "POST", "PATCH", "DELETE"])
        return app

    return make


both = pytest.mark.parametrize("serve", [with_aiohttp, with_fastapi])


def visit(app, visitor=lambda client: client.get("/seats"), workers=1, **options):
    World(1, app=app, processes=1, workers=workers).run(seconds=1, faults=[], visitor=visitor, **options)


@pytest.mark.slow
@both
def test_a_request_arrives_whole_and_a_fault_is_a_status(serve):
    seen = []

    async def handle(path, query, headers, body):
        seen.append((path, query, headers.get("x-user"), body))
        await asyncio.sleep(int(query.get("sleep", 0)))
        return 201

    async def script():
        client, [machine] = world.client, world.machines
        assert (
            await client.post("/ä b?a=1", params={"b": "&"}, headers={"X-User": "ann"}, data={"c": 2})
        ).text == "süß"
        await client.patch("/", data=bytes(900_000))
        assert seen == [("/ä b", {"a": "1", "b": "&"}, "ann", b"c=2"), ("/", {}, None, bytes(900_000))]
        assert (await client.get(f"/files/{FILE.name}")).content == FILE.read_bytes()
        assert (await client.delete("/?sleep=61")).status == 504
        asyncio.get_running_loop().call_later(2, machine.cut_power)
        assert (await client.get("/?sleep=5")).status == 502
        machine.start()
        last = asyncio.create_task(client.get("/?sleep=10"))
        await asyncio.sleep(5)
        await machine.stop()
        assert (await last).status == 201

    (world := World(1, app=serve(handle), processes=1)).play(script)


@pytest.mark.slow
@both
@pytest.mark.parametrize(
    ("outcome", "words"),
    [
        (503, "answers again\n.*GET /seats .* 503"),
        (404, "some request succeeds\n.*GET /seats .* 404"),
        pytest.param(aioraft.ConfigError, "answers again\n.* 500, after ConfigError", marks=pytest.mark.nightly),
        (KeyError, "no handler fails\n.*KeyError"),
    ],
)
def test_a_service_that_does_not_work_fails(serve, outcome, words):
    async def handle(*_):
        await asyncio.sleep(5)
        if isinstance(outcome, int):
            return outcome
        raise outcome("wrong")

    with pytest.raises(SimulationError, match=words):
        visit(serve(handle))


def test_an_object_without_a_node_fails_also_after_the_answer():
    async def count(later: BackgroundTasks):
        later.add_task(Counter().add)

    def make():
        app = FastAPI(lifespan=aioraft.asgi.lifespan(aioraft.Node.from_env()))
        app.get("/seats")(count)
        return app

    with pytest.raises(SimulationError, match=r"no handler fails\n.*no node"):
        visit(make)


@pytest.mark.nightly
def test_a_service_may_take_a_while_to_recover_but_every_worker_must():
    async def recovers(*_):
        return 503 if asyncio.get_running_loop().time() < 20 else 200

    async def one_is_broken(*_):
        return await asyncio.sleep(2, 500 if asyncio.get_running_loop().pid == 2 else 200)

    async def one_never_starts():
        await asyncio.sleep(1e6 if asyncio.get_running_loop().pid == 2 else 0)
        return await with_aiohttp(one_is_broken)()

    visit(with_aiohttp(recovers))
    with pytest.raises(SimulationError, match=r"answers again\n.*process 2 .* 500"):
        visit(with_aiohttp(one_is_broken), workers=2)
    with pytest.raises(SimulationError, match=r"answers again\n.*process 2 .* startup"):
        visit(one_never_starts, workers=2)


@pytest.mark.slow
def test_a_request_follows_its_redirect_to_the_leader():
    @aioraft.aiohttp.on_leader
    async def role(request):
        return web.Response(
            text=world.machines[asyncio.get_running_loop().machine - 1].node.status().role + request.query["end"]
        )

    def make():
        (app := web.Application()).router.add_get("/", role)
        aioraft.aiohttp.setup(app, aioraft.Node.from_env())
        return app

    async def script():
        await world.settle()
        assert {(await world.client.get("/?end=!")).text for _ in range(9)} == {"leader!"}

    (world := World(1, app=make)).play(script)


def test_a_background_task_that_has_ended_fails():
    with pytest.raises(SimulationError, match=r"every task runs on\n.*ZeroDivisionError"):
        visit(lambda: FastAPI(lifespan=aioraft.asgi.lifespan(aioraft.Node.from_env(), tasks=[lambda: 1 / 0])))


NAME = "service:application"


@pytest.mark.mostly_slow
@pytest.mark.parametrize(
    ("attempt", "words"),
    [
        (lambda _: World(1, main=NAME), 'app="service:app"'),
        (lambda it: World(1, main=it.application).run(), 'app="service:app"'),
        (lambda _: World(1, main=FastAPI()), 'app="service:app"'),
        (lambda _: visit(FastAPI()), "module:attribute"),
        (lambda it: visit(it.application()), "module:attribute"),
        (lambda it: visit(it.application, workers=2), 'app="service:app"'),
        (lambda _: visit("service"), "module:attribute"),
        (lambda _: visit("service.py:application"), "module:attribute"),
        (lambda _: visit("service:node"), "aiohttp or ASGI"),
        (lambda _: visit(NAME, deploy=[f"nowhere/{NAME}"]), "has no module service"),
        (lambda _: visit(NAME, deploy=NAME), "a list"),
        (lambda _: visit(NAME, None), "async def visitor"),
        (lambda _: visit(NAME, lambda _: None), "async def"),
        (lambda _: visit(NAME, lambda _: asyncio.sleep(0)), "no request"),
        pytest.param(lambda _: visit(NAME, lambda _: asyncio.Event().wait()), "one visit", marks=pytest.mark.nightly),
        (lambda _: visit(NAME, lambda client: client.get("http://localhost/")), "only a path"),
        (lambda _: visit(NAME, lambda client: client.put("/", content="")), "data="),
        (lambda it: visit(NAME, lambda _: it.sold.items()), r"node\.objects"),
        (lambda it: visit(NAME, check=lambda: it.sold.items()), r"node\.objects"),
        (lambda _: visit(NAME, check=lambda _: sys.modules["store"].sold.put("A", "b")), r"node\.objects"),
        (lambda _: visit(NAME, check=lambda client: client.get("/seats")), r"world\.client"),
        (lambda _: visit(with_fastapi(lambda *_: asyncio.to_thread(anyio.from_thread.run, id))), "thread wait"),
    ],
)
def test_a_wrong_attempt_is_shown_the_right_one(service, attempt, words):
    with pytest.raises((TypeError, ValueError, SimulationError), match=words):
        attempt(service)


def test_work_for_a_thread_takes_its_time_and_has_its_context_but_no_loop():
    user = contextvars.ContextVar("user")

    async def script():
        user.set("ann")
        assert await asyncio.to_thread(user.get) == "ann"
        with pytest.raises(RuntimeError, match="no running event loop"):
            await asyncio.to_thread(asyncio.get_running_loop)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(asyncio.to_thread(time.sleep, 2), 1)
        await asyncio.wait_for(asyncio.to_thread(time.sleep, 2), 3)

    World(1, processes=1, main=lambda: asyncio.Event().wait()).play(script)
