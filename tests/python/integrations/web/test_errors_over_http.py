"""aiohttp and FastAPI send the same responses for errors of aioraft that a handler does not catch."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

import httpx2
import pytest
import socketio
from aiohttp import ClientError, ClientSession, ClientTimeout, web
from aiohttp.typedefs import Handler
from fastapi import APIRouter, FastAPI, Request, routing
from fastapi.middleware.cors import CORSMiddleware
from fastapi.middleware.gzip import GZipMiddleware
from fastapi.responses import PlainTextResponse, StreamingResponse
from starlette.middleware.errors import ServerErrorMiddleware

import aioraft
import aioraft.aiohttp
import aioraft.asgi
from aioraft._web._error_responses import STATUSES
from aioraft.objects import Dict
from tests.support.processes import DEADLINE_S, reserved_addresses
from tests.support.single_nodes import alone
from tests.support.web_servers import running, running_on_uvicorn

pytestmark = [
    pytest.mark.asyncio,
    # uvicorn still uses a deprecated API of websockets.
    pytest.mark.filterwarnings("ignore::DeprecationWarning:websockets"),
    pytest.mark.filterwarnings("ignore::DeprecationWarning:uvicorn"),
]

Work = Callable[[], Awaitable[object]]
DEADLINE = ClientTimeout(total=DEADLINE_S)
PLACE = "10.0.0.2:7400"
"""An internal address. Errors contain it, and responses must not."""


@contextlib.asynccontextmanager
async def on_aiohttp(work: Work, **settings: Any) -> AsyncIterator[str]:
    """Serve an application whose handlers call `work`. The handler of /begun first sends a part of its response."""

    async def handle(_: web.Request) -> web.Response:
        return web.json_response(await work())

    async def begin(request: web.Request) -> web.StreamResponse:
        response = web.StreamResponse()
        await response.prepare(request)
        await response.write(b"half")
        await work()
        return response

    app = web.Application()
    app.add_routes([web.get("/", handle), web.get("/begun", begin)])
    aioraft.aiohttp.setup(app, alone(), **settings)
    async with running(app) as url:
        yield url


@contextlib.asynccontextmanager
async def on_fastapi(work: Work, **settings: Any) -> AsyncIterator[str]:
    """Like `on_aiohttp`, with FastAPI."""
    app = FastAPI(lifespan=aioraft.asgi.lifespan(alone(), **settings))

    @app.get("/")
    async def handle() -> object:
        return await work()

    @app.get("/begun")
    async def begin() -> StreamingResponse:
        async def parts() -> AsyncIterator[bytes]:
            yield b"half"
            await work()

        return StreamingResponse(parts())

    async with running_on_uvicorn(app) as url:
        yield url


SERVERS = pytest.mark.parametrize("serve", [on_aiohttp, on_fastapi])


def raising(*errors: Exception) -> Work:
    """Return a function that raises the next of `errors` at each call."""
    left = iter(errors)

    async def work() -> object:
        raise next(left)

    return work


def of(kind: type[aioraft.RaftError]) -> aioraft.RaftError:
    """Return an error of type `kind`. If the constructor takes the outcome, it is "not committed"."""
    sentence = f"node 2 ({PLACE}) does not answer"
    if issubclass(
        kind, (aioraft.AppliedWithoutResultError, aioraft.ApplyError, aioraft.Compacted, aioraft.KeyReusedError)
    ):
        return kind(sentence, 7)
    if issubclass(kind, (aioraft.FatalError, aioraft.NodeClosedError, aioraft.MembershipError)):
        return kind(sentence, False)
    return kind(sentence)


@pytest.mark.slow
@SERVERS
async def test_each_error_has_its_status(serve: Any, caplog: pytest.LogCaptureFixture) -> None:
    unknown = aioraft.NodeClosedError(f"closed while {PLACE} was asked", None)
    errors = {of(kind): status for kind, status, _ in STATUSES} | {unknown: 504}
    async with serve(raising(*errors)) as url, ClientSession(timeout=DEADLINE) as session:
        for error, status in errors.items():
            async with session.get(url) as response:
                text = await response.text()
                assert (response.status, response.headers.get("Retry-After")) == (
                    status,
                    "1" if status == 503 and not isinstance(error, aioraft.UnknownFieldError) else None,
                )
                assert response.content_type == "text/plain"
                assert text.endswith("\n")
                assert PLACE not in text
            assert caplog.records[-1].name == "aioraft.web"
            assert str(error) in caplog.records[-1].getMessage()


@SERVERS
async def test_a_refused_edit_does_not_ask_to_try_again_and_logs_its_remedy(serve, caplog):
    error = aioraft.UnknownFieldError("the value of 'a' was not replaced", "a", "Line.note")
    async with serve(raising(error)) as url, ClientSession(timeout=DEADLINE) as session, session.get(url) as response:
        assert (response.status, response.headers.get("Retry-After")) == (503, None)
        assert "again" not in await response.text()
    [record] = [it for it in caplog.records if it.name == "aioraft.web"]
    assert record.levelname == "ERROR"
    assert 'aioraft.removed(Line, "note")' in record.getMessage()


@SERVERS
async def test_mistakes_of_the_program_are_left_to_the_web_server(serve: Any) -> None:
    errors = [of(aioraft.ApplyError), of(aioraft.ConfigError), ValueError("its own")]
    async with serve(raising(*errors)) as url, ClientSession(timeout=DEADLINE) as session:
        for _ in errors:
            async with session.get(url) as response:
                assert response.status == 500


@SERVERS
async def test_a_forgotten_object_is_no_outage(serve: Any, caplog: pytest.LogCaptureFixture) -> None:
    async with serve(Dict[int]().size) as url, ClientSession(timeout=DEADLINE) as session, session.get(url) as response:
        assert (response.status, response.headers.get("Retry-After")) == (500, None)
        assert "objects=" in await response.text()
    assert [it.exc_info[0] for it in caplog.records if it.exc_info] == [aioraft.NodeClosedError]


@SERVERS
async def test_an_error_after_a_partial_response_aborts_the_response(serve: Any) -> None:
    async with serve(raising(of(aioraft.ReadTimeoutError))) as url, ClientSession(timeout=DEADLINE) as session:
        with pytest.raises(ClientError):
            async with session.get(f"{url}/begun") as response:
                await response.read()


@SERVERS
async def test_error_responses_can_be_disabled(serve: Any) -> None:
    work = raising(of(aioraft.NodeClosedError))
    async with (
        serve(work, answers_errors=False) as url,
        ClientSession(timeout=DEADLINE) as session,
        session.get(url) as response,
    ):
        assert response.status == 500


async def test_without_a_majority_the_response_is_503_with_retry_after() -> None:
    with reserved_addresses(3) as members:
        node = alone(members)

        async def propose(_: web.Request) -> web.Response:
            return web.json_response(await node.propose(b"1", timeout=0.1))

        app = web.Application()
        app.router.add_post("/", propose)
        aioraft.aiohttp.setup(app, node)
        async with running(app) as url, ClientSession(timeout=DEADLINE) as session, session.post(url) as response:
            assert (response.status, response.headers["Retry-After"]) == (503, "1")
            assert "try again" in await response.text()


@web.middleware
async def own(request: web.Request, handler: Handler) -> web.StreamResponse:
    """An application's own middleware, which handles errors of aioraft."""
    try:
        return await handler(request)
    except aioraft.RaftError as error:
        return web.Response(status=418, text=type(error).__name__)


@pytest.mark.parametrize("place", ["before", "after", "round"])
async def test_the_applications_middleware_takes_precedence(place: str) -> None:
    async def fail(_: web.Request) -> web.Response:
        raise of(aioraft.ReadTimeoutError)

    app = root = web.Application(middlewares=[own] if place == "before" else [])
    app.router.add_get("/", fail)
    aioraft.aiohttp.setup(app, alone())
    if place == "after":
        app.middlewares.append(own)
    if place == "round":
        root = web.Application(middlewares=[own])
        root.add_subapp("/below", app)
    path = "/below/" if place == "round" else "/"
    async with (
        running(root) as url,
        ClientSession(timeout=DEADLINE) as session,
        session.get(url + path) as response,
    ):
        assert (response.status, await response.text()) == (418, "ReadTimeoutError")


@pytest.mark.parametrize("kind", [aioraft.ReadTimeoutError, TimeoutError, Exception])
async def test_the_applications_exception_handler_takes_precedence(kind: type[Exception]) -> None:
    app = FastAPI(lifespan=aioraft.asgi.lifespan(alone()))

    @app.get("/")
    async def fail() -> None:
        raise of(aioraft.ReadTimeoutError)

    @app.exception_handler(kind)
    async def handle(_: Request, error: Exception) -> PlainTextResponse:
        return PlainTextResponse(type(error).__name__, status_code=418)

    async with running_on_uvicorn(app) as url, ClientSession(timeout=DEADLINE) as session, session.get(url) as response:
        assert (response.status, await response.text()) == (418, "ReadTimeoutError")


@SERVERS
async def test_a_task_group_gets_the_status_of_its_gravest_error(serve: Any) -> None:
    others = {503: of(aioraft.NotCommittedError), 504: of(aioraft.OutcomeUnknownError), 500: ValueError()}
    groups = [ExceptionGroup("", [of(aioraft.ReadTimeoutError), ExceptionGroup("", [it])]) for it in others.values()]
    async with serve(raising(*groups)) as url, ClientSession(timeout=DEADLINE) as session:
        for status in others:
            async with session.get(url) as response:
                assert response.status == status


async def test_mounted_applications_answer_too_and_with_cors_headers() -> None:
    app, mounted, wrapped, page = FastAPI(), FastAPI(), FastAPI(), "https://shop.example"
    app.add_middleware(CORSMiddleware, allow_origins=[page])
    app.mount("/v1", mounted)
    app.mount("/again", app)
    mounted.mount("/zipped", GZipMiddleware(wrapped))
    for it in (app, mounted, wrapped):
        it.get("/")(raising(of(aioraft.ReadTimeoutError)))
    async with aioraft.asgi.lifespan(alone())(app), httpx2.AsyncClient(transport=httpx2.ASGITransport(app)) as browser:
        for path in ("/", "/v1/", "/v1/zipped/"):
            response = await browser.get(f"http://localhost{path}", headers={"Origin": page})
            assert (response.status_code, response.headers["Access-Control-Allow-Origin"]) == (503, page)


async def test_applications_in_an_included_router_and_behind_socketio_answer_too() -> None:
    app, router, included, behind = FastAPI(), APIRouter(), FastAPI(), FastAPI()
    router.mount("/included", included)
    app.include_router(router, prefix="/v1")
    app.mount("/behind", socketio.ASGIApp(socketio.AsyncServer(async_mode="asgi"), behind))
    for it in (included, behind):
        it.get("/")(raising(of(aioraft.ReadTimeoutError)))
    includes_mounts = hasattr(routing, "iter_route_contexts")
    async with aioraft.asgi.lifespan(alone())(app), httpx2.AsyncClient(transport=httpx2.ASGITransport(app)) as browser:
        assert (await browser.get("http://localhost/behind/")).status_code == 503
        assert (await browser.get("http://localhost/v1/included/")).status_code == (503 if includes_mounts else 404)


def trace(app: FastAPI) -> None:
    """Build the stack as OpenTelemetry's `FastAPIInstrumentor` does: its own layer between two that answer 500."""
    build = app.build_middleware_stack
    app.build_middleware_stack = lambda: ServerErrorMiddleware(GZipMiddleware(build()))


@pytest.mark.parametrize("has_own_handler", [False, True])
async def test_a_traced_application_answers_as_an_untraced_one(has_own_handler: bool) -> None:
    app = FastAPI()
    app.get("/")(raising(of(aioraft.ReadTimeoutError), of(aioraft.OutcomeUnknownError)))
    if has_own_handler:
        app.add_exception_handler(Exception, lambda *_: PlainTextResponse("", status_code=418))
    trace(app)
    transport = httpx2.ASGITransport(app, raise_app_exceptions=False)
    async with aioraft.asgi.lifespan(alone())(app), httpx2.AsyncClient(transport=transport) as browser:
        statuses = [(await browser.get("http://localhost/")).status_code for _ in range(2)]
    assert statuses == ([418, 418] if has_own_handler else [503, 504])
