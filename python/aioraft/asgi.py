"""Starts and closes a node with an ASGI application, such as FastAPI's or Starlette's. Needs no other package.

```python
node = aioraft.Node(id=1, ...)
app = FastAPI(lifespan=aioraft.asgi.lifespan(node))
app.mount("/raft", aioraft.asgi.admin(node, dashboard_port=9400))  # /raft/readyz, and the dashboard
```

`examples/fastapi_flags.py` is a complete service.
"""

from __future__ import annotations

import asyncio
import contextlib
import copy
import sys
import urllib.parse
import weakref
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterable, Iterator, MutableMapping
from typing import Any, Final, Literal, TypeAlias, TypeVar, cast

from ._binding._cluster._calls import Calls
from ._binding._config import Duration, as_seconds, warn_if_milliseconds
from ._binding._runtime._accept_sync_nodes import SyncCalls, post_to
from ._web._admin import Admin
from ._web._dashboard_port import DashboardPort
from ._web._error_responses import refusal_for
from ._web._messages import SLOW_READER_S, Answer, Request
from ._web._shutdown import hand_over, handle_signals_first, interruptible, start_node
from ._web._status_history import Recorder
from ._web._tasks import BackgroundTasks, Task, check_tasks
from ._web._token import check_token

__all__ = ["admin", "hand_over", "lifespan"]

A = TypeVar("A")

Scope: TypeAlias = MutableMapping[str, Any]
Message: TypeAlias = MutableMapping[str, Any]
Receive: TypeAlias = Callable[[], Awaitable[Message]]
Send: TypeAlias = Callable[[Message], Awaitable[None]]
Application: TypeAlias = Callable[[Scope, Receive, Send], Awaitable[None]]

_dashboard_ports: Final = weakref.WeakValueDictionary[tuple[int, int], DashboardPort]()
"""The dashboard ports that `lifespan` starts, by the node's `id()` and the port.

A mounted application gets no lifespan events of its own. If a factory makes the application several times, the newest
one counts.
"""


def lifespan(
    node: Calls[Any] | SyncCalls,
    own: Callable[[A], contextlib.AbstractAsyncContextManager[Any]] | None = None,
    *,
    tasks: Iterable[Task] = (),
    linger: Duration = 0.0,
    answers_errors: bool = True,
) -> Callable[[A], contextlib.AbstractAsyncContextManager[Any]]:
    """Return a lifespan in which `node` runs: `FastAPI(lifespan=aioraft.asgi.lifespan(node))`.

    `own` is the application's own lifespan. It starts once the node is listening, and ends before the node closes; its
    state is passed on. Without a framework, enter the result yourself: `async with lifespan(node)(app)`. `node` may
    also be a client or an `aioraft.sync` node. `tasks` are as for `aioraft.aiohttp.setup`: they start after `own`, and
    are cancelled before it ends. As with `setup`, a node that is already running remains its owner's responsibility.

    Under uvicorn, SIGTERM and Ctrl-C trigger a graceful shutdown in three steps, and the process exits if the node's
    disk fails or is full. `aioraft.aiohttp.setup` describes the steps and `linger`. If the server handles the signals
    with `loop.add_signal_handler` instead, the node transfers its leadership when it closes. During startup, including
    the startup of `own`, these signals interrupt any wait after three seconds, and startup then fails with
    `NodeClosedError`.

    If a FastAPI or Starlette application does not handle an aioraft error, the HTTP response is a one-sentence message.
    Its status is 503 with Retry-After if there is no quorum, 504 if it is unknown whether a change was made, and so on
    (`docs/reference/errors.md`). This does not apply with `answers_errors=False`, or if the application has a handler
    for every `Exception`.
    """
    warn_if_milliseconds("linger", linger)
    checked_tasks = check_tasks(tasks)

    @contextlib.asynccontextmanager
    async def run_node(app: A) -> AsyncGenerator[Any, None]:
        async with contextlib.AsyncExitStack() as stack:
            async with interruptible():
                await start_node(node, stack)
                stack.callback(post_to, node, Recorder.of(node).end)
                handlers = stack.enter_context(contextlib.ExitStack())  # they stay until `own` has ended
                state = None if own is None else await stack.enter_async_context(own(app))
            if answers_errors:
                _answer_errors(app, set())  # after `own`, which may mount applications
            for own_port in list(_dashboard_ports.values()):
                if own_port.node is node:
                    await own_port.start(stack)
            handlers.callback(handle_signals_first(node, as_seconds(linger)))
            background = BackgroundTasks(node, checked_tasks)
            background.start()
            stack.push_async_callback(background.stop)
            yield state

    return run_node


def admin(
    node: Calls[Any] | SyncCalls,
    *,
    token: str | None = None,
    origins: Iterable[str] = (),
    shows_values: bool = False,
    open_to: Literal["loopback", "anywhere"] | None = None,
    dashboard_port: int | None = None,
) -> Application:
    """Return an ASGI application with the dashboard of `node`, for `app.mount`.

    See `aioraft.aiohttp.admin` for its paths and arguments. `dashboard_port` listens only while the `lifespan` of the
    same `node` runs.
    """
    endpoints = Admin(
        node,
        token=check_token(token),
        origins=origins,
        shows_values=shows_values,
        open_to=open_to,
        dashboard_port=dashboard_port,
    )
    if endpoints.own_port is not None:
        _dashboard_ports[id(node), endpoints.own_port.port] = endpoints.own_port

    async def app(scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "websocket":
            await send({"type": "websocket.close"})
        if scope["type"] != "http":
            return
        root: str = scope.get("root_path", "")
        subpath = scope["path"].removeprefix(root)  # some servers include the root path, and some do not
        if not subpath:
            await _send_response(Answer(308, b"", {"Location": f"{root}/"}), receive, send)
            return
        headers = {name.decode("latin-1"): value.decode(errors="surrogateescape") for name, value in scope["headers"]}
        query = dict(urllib.parse.parse_qsl(scope.get("query_string", b"").decode("latin-1"), keep_blank_values=True))
        request = Request(
            method=scope["method"],
            mount=f"{root}/",
            path=subpath[1:],
            headers=headers,
            body=_read_body(receive),
            query=query,
            peer=(scope.get("client") or [""])[0],
        )
        answer = await endpoints.answer(request)
        if not isinstance(answer.body, bytes):
            handle_signals_first(node)  # otherwise the server would wait for this stream at SIGTERM
        await _send_response(answer, receive, send)

    return app


class _ErrorMiddleware:
    """ASGI middleware that turns an error of aioraft, raised by `app`, into an HTTP response."""

    def __init__(self, app: Application) -> None:
        self._app = app

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        has_begun = scope["type"] != "http"

        async def tracking_send(message: Message) -> None:
            nonlocal has_begun
            has_begun = True
            await send(message)

        try:
            await self._app(scope, receive, tracking_send)
        except Exception as error:
            refused = None if has_begun else refusal_for(error)
            if refused is None:
                raise
            headers = {"Content-Type": "text/plain; charset=utf-8", **refused.headers}
            await self._with_cors(Answer(refused.status, refused.text.encode(), headers))(scope, receive, send)

    def _with_cors(self, answer: Answer) -> Application:
        """Return an application that sends `answer` with the application's CORS headers.

        The error has left the CORS middleware, without whose headers a browser hides the response from its page.
        """

        async def respond(_: Scope, receive: Receive, send: Send) -> None:
            await _send_response(answer, receive, send)

        cors = sys.modules.get("starlette.middleware.cors")
        for layer in _layers(self._app):
            if cors is not None and isinstance(layer, cors.CORSMiddleware):
                clone = copy.copy(layer)
                clone.app = respond
                return cast("Application", clone)
        return respond


def _layers(app: Any) -> Iterator[Any]:
    """Yield `app` and what it wraps, down to the first whole application. Socket.IO calls that `other_asgi_app`."""
    while app is not None:
        yield app
        app = None if hasattr(app, "router") else getattr(app, "app", getattr(app, "other_asgi_app", None))


def _answer_errors(outer: Any, seen: set[int]) -> None:
    """Put `_ErrorMiddleware` where Starlette would answer 500, so that the application's own handlers come first.

    `lifespan` promises this without a further line in the application. But Starlette refuses `add_middleware` once it
    runs a lifespan, so this edits the stack that it has built. Each mounted application has a stack of its own.
    """
    starlette = sys.modules.get("starlette.middleware.errors")
    app = next((it for it in _layers(outer) if isinstance(getattr(it, "routes", None), list)), None)
    if starlette is None or app is None or id(app) in seen:
        return
    seen.add(id(app))
    if hasattr(app, "build_middleware_stack"):
        if app.middleware_stack is None:  # Starlette makes it only when the first event or request arrives
            app.middleware_stack = app.build_middleware_stack()
        layers = _layers(app.middleware_stack)
        answering = [layer for layer in layers if isinstance(layer, starlette.ServerErrorMiddleware)]
        # Tracing wraps the stack in a second such layer. An error reaches the innermost one first, which answers it.
        if answering:
            innermost = answering[-1]
            if innermost.handler is None and not isinstance(innermost.app, _ErrorMiddleware):
                innermost.app = _ErrorMiddleware(innermost.app)
    # Newer versions of FastAPI do not copy the routes of an included router.
    with_included = getattr(sys.modules.get("fastapi.routing"), "iter_route_contexts", iter)
    for route in with_included(app.routes):
        _answer_errors(getattr(route, "app", None), seen)


async def _read_body(receive: Receive) -> AsyncIterator[bytes]:
    has_more = True
    while has_more:
        message = await receive()
        yield message.get("body", b"")
        has_more = message.get("more_body", False)  # also False if the client has disconnected


async def _send_response(answer: Answer, receive: Receive, send: Send) -> None:
    headers = [(name.lower().encode(), value.encode("latin-1")) for name, value in answer.headers.items()]
    if isinstance(answer.body, bytes):
        headers.append((b"content-length", str(len(answer.body)).encode()))
    await send({"type": "http.response.start", "status": answer.status, "headers": headers})
    if isinstance(answer.body, bytes):
        await send({"type": "http.response.body", "body": answer.body})
        return
    disconnected = asyncio.ensure_future(_wait_for_disconnect(receive))
    try:
        async for part in answer.body:
            if disconnected.done():
                return
            async with asyncio.timeout(SLOW_READER_S):
                await send({"type": "http.response.body", "body": part, "more_body": True})
        await send({"type": "http.response.body", "body": b""})
    finally:
        disconnected.cancel()


async def _wait_for_disconnect(receive: Receive) -> None:
    while (await receive())["type"] != "http.disconnect":
        pass
