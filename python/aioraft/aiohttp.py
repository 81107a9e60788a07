"""Runs a node with an aiohttp application, and wraps the application's handlers. Requires the `aiohttp` extra.

```python
async def put(request: web.Request) -> web.Response:
    result = await request.app[aioraft.aiohttp.NODE].propose(await request.read())
    return web.json_response(result)

node = aioraft.Node(id=1, ...)
app = web.Application()
app.add_routes([web.put("/", put)])
app.add_subapp("/raft", aioraft.aiohttp.admin(node, dashboard_port=9400))  # /raft/readyz, and the dashboard
aioraft.aiohttp.setup(app, node)  # starts and closes the node with the application
```

If several worker processes serve one application, another process runs the node, and the workers use clients:
`aioraft.aiohttp.setup(app, aioraft.connect("unix:/run/app.sock"))`. `examples/shop.py` and `examples/workers.py` are
complete programs.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import inspect
import itertools
import signal
import sys
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Generator, Iterable, Sequence
from typing import Any, Final, Literal, ParamSpec, TypeAlias, TypeVar, cast, overload

from ._binding._cluster._calls import Calls
from ._binding._cluster._node import Node
from ._binding._config import Duration, as_seconds, warn_if_milliseconds
from ._binding._errors import RaftError, safe_repr
from ._binding._runtime._accept_sync_nodes import SyncCalls, on_loop_of, unwrapped
from ._binding._system import signals
from ._binding._wire._status import Status
from ._web._admin import Admin
from ._web._cors import member_urls
from ._web._error_responses import refusal_for
from ._web._messages import SLOW_READER_S, Request
from ._web._shutdown import SIGNALS, GracefulShutdown, hand_over, interruptible, start_node
from ._web._status_history import Recorder
from ._web._tasks import BackgroundTasks, Task, check_tasks
from ._web._token import check_token

try:
    from aiohttp import web
    from aiohttp.typedefs import Handler
    from yarl import URL

    from ._web._aiohttp_proxy import Forwarder, unavailable
except ImportError as _missing:
    raise ImportError(
        "aioraft.aiohttp needs aiohttp 3.10.8 or newer, which is not installed: pip install 'aioraft[aiohttp]'"
    ) from _missing

__all__ = ["NODE", "admin", "hand_over", "linearizable", "on_leader", "setup"]


C = TypeVar("C", bound=Calls[Any] | SyncCalls)
P = ParamSpec("P")

_AnyHandler: TypeAlias = Callable[P, Awaitable[web.StreamResponse]]
"""A handler function, a method of a handler class, or a method of a `web.View`."""

_FORWARDER: Final[web.AppKey[Forwarder]] = web.AppKey("aioraft.proxy", Forwarder)
_SHUTDOWN_HANDLERS: Final[web.AppKey[list[GracefulShutdown]]] = web.AppKey("aioraft.leaving", list)
_ANSWERS_ERRORS: Final[web.AppKey[bool]] = web.AppKey("aioraft.answers_errors", bool)


def setup(
    app: web.Application,
    node: C,
    *,
    key: web.AppKey[C] | None = None,
    tasks: Iterable[Task] = (),
    linger: Duration = 0.0,
    answers_errors: bool = True,
) -> web.AppKey[C]:
    """Start `node` when `app` starts, and close it when `app` is cleaned up; return the node's key in `app`.

    `node` may also be a client. The application accepts requests once the node is listening. There may be no leader
    yet: the calls in a handler then wait for one, until their own deadlines. If an application has several nodes, each
    needs its own `key`. Raises ValueError if the key is taken.

    A node that is already running, such as one from `raft_cluster`, remains its owner's responsibility. The application
    does not close it, does not transfer its leadership, and does not exit if its disk fails.

    `tasks`: functions without arguments for background work, such as `lambda: jobs.consume(send_mail)`. They start
    after the node, all cleanup contexts, and the `on_startup` handlers that were registered before this call. They are
    cancelled before the node closes. If one returns or raises earlier, that is logged, and `/readyz` returns 503.

    `node` may be an `aioraft.sync` node. A task that is not an `async def` is then called on a thread, so it may block.
    A thread cannot be cancelled: a blocking `consume` returns when the node closes.

    If the node's disk fails or is full, the process exits with status 1. A supervisor should then restart it, because
    only a new process can open the data directory. If the node stops for another reason, the application continues to
    run. To exit in that case too, await `node.wait_stopped()` in a task.

    Under `web.run_app`, SIGTERM and Ctrl-C trigger a graceful shutdown in three steps. First, the `/readyz` route of
    `admin` returns 503 for `linger` seconds, so that load balancers notice. Then a leader transfers its leadership.
    Only then does the server stop listening. A second signal skips the first two steps, but a SIGTERM within a second
    of the first signal is ignored. If you run the application in another way, await `hand_over(node)` before you stop
    the server.

    If no handler or middleware catches an aioraft error, the response is a one-sentence message, with 503 and
    Retry-After if there is no quorum, 504 if it is unknown whether a change was made, and so on
    (`docs/reference/errors.md`). With `answers_errors=False`, aiohttp returns 500 or 504 without a reason.
    """
    warn_if_milliseconds("linger", linger)
    background = BackgroundTasks(node, check_tasks(tasks))
    node_key: web.AppKey[C] = cast("web.AppKey[C]", NODE) if key is None else key
    if node_key in app:
        raise ValueError(f"the application already has a node under {node_key!r}: use a different key for this one")
    app[node_key] = node
    if _FORWARDER not in app:
        app[_FORWARDER] = Forwarder()
        app[_SHUTDOWN_HANDLERS] = []
    if answers_errors and _ANSWERS_ERRORS not in app:
        app[_ANSWERS_ERRORS] = True
        answer_errors(app)

    # aiohttp enters all cleanup contexts before it runs the first `on_startup` handler. A cleanup context that calls
    # `setup` can no longer add a handler.
    has_startup_handler = not app.on_startup.frozen

    async def start_tasks(_: web.Application) -> None:
        background.start()

    async def lifetime(app: web.Application) -> AsyncIterator[None]:
        # After a failed startup, the event loop closes all suspended async generators at once. So `stack` must not
        # hold another generator, which would be closed twice.
        async with contextlib.AsyncExitStack() as stack:
            # `web.run_app` cancels the start by itself. Other servers, such as gunicorn's worker, do not.
            async with contextlib.nullcontext() if _is_run_by_aiohttp(app) else interruptible():
                await start_node(node, stack)
            stack.push_async_callback(background.stop)
            stack.push_async_callback(app[_FORWARDER].close)
            if _is_run_by_aiohttp(app):
                _shutdown_handler(app).add(node, as_seconds(linger))
            if not has_startup_handler:
                background.start()
            yield

    app.cleanup_ctx.append(lifetime)
    if has_startup_handler:
        app.on_startup.append(start_tasks)
    return node_key


def admin(
    node: Calls[Any] | SyncCalls,
    *,
    token: str | None = None,
    origins: Iterable[str] = (),
    shows_values: bool = False,
    open_to: Literal["loopback", "anywhere"] | None = None,
    dashboard_port: int | None = None,
) -> web.Application:
    """Return an application with the dashboard of `node`, for `app.add_subapp`.

    | path | description |
    |---|---|
    | `/` | the dashboard |
    | `/healthz`, `/readyz` | the node has not stopped; it has a leader and has caught up (else 503, and why) |
    | `/status`, `/events` | the fields of `Status`; these and more every second, as server-sent events |
    | `/locks` | who holds which lock; `?search=` filters by a substring of the name, kind or note |
    | `/groups` | the groups known to this node; takes `?kind=`, `?search=` and `?order=` |
    | `/objects` | the names and metrics of objects, queues and timers, and the builds; takes `?search=` |
    | `/metrics` | for Prometheus; requires the `aioraft[prometheus]` extra |
    | `/leader`, `/members`, `/snapshot`, `/retry` | POST, with `token` as bearer token; disabled if `token` is None |
    | `/rows` | likewise, and only with `shows_values`: keys, values, and the errors of failed jobs |

    Most paths show the names of locks, groups and objects. So by default, a request without `token` gets only the
    probes, without the reason for a failure, and the metrics that have no such name. In a browser, the dashboard asks
    for the token.

    With `dashboard_port=9400`, all paths are at http://127.0.0.1:9400/ while the server runs. The mounted application
    then serves only `/healthz` and `/readyz`, and requests with `token`. The workers on a machine share that port.
    While another program is using the port, the service runs without the dashboard and logs a warning.

    Alternatively, `open_to` opens the mounted application. `"loopback"` admits requests that appear to come from this
    machine. That includes all visitors behind a local proxy that sends no X-Forwarded-For, such as nginx by default.
    `"anywhere"` admits every visitor.

    The dashboard also reads the events of the other members. It finds a member's dashboard at the URL under the key
    `admin` in that member's metadata. Without that key, it appends its own path to the URL under the key `http`, as in
    `Node(metadata={"http": ...})`. In a browser, only pages served by the members or by `origins`, such as
    "https://raft.example.org", can read the responses. `node` may be a client or an `aioraft.sync` node, and need not
    be started yet. Raises `ConfigError`.
    """
    endpoints = Admin(
        node,
        token=check_token(token),
        origins=origins,
        shows_values=shows_values,
        open_to=open_to,
        dashboard_port=dashboard_port,
    )
    return _serve_admin(node, endpoints)


def _serve_admin(node: Calls[Any] | SyncCalls, endpoints: Admin) -> web.Application:
    app = web.Application()

    async def answer(request: web.Request) -> web.StreamResponse:
        path = request.match_info["path"]
        admin_request = Request(
            method=request.method,
            mount=request.path[: len(request.path) - len(path)],
            path=path,
            headers={name.lower(): value for name, value in request.headers.items()},
            body=request.content.iter_any(),
            query=request.query,
            peer=request.remote or "",
        )
        answer = await endpoints.answer(admin_request)
        if isinstance(answer.body, bytes):
            return web.Response(status=answer.status, body=answer.body, headers=answer.headers)
        return await _stream(request, web.StreamResponse(status=answer.status, headers=answer.headers), answer.body)

    async def add_slash(request: web.Request) -> web.StreamResponse:
        raise web.HTTPPermanentRedirect(URL(f"{request.rel_url.raw_path}/", encoded=True))

    async def watch(_: web.Application) -> AsyncIterator[None]:
        Recorder.of(node)
        async with contextlib.AsyncExitStack() as stack:
            if endpoints.own_port is not None:
                await endpoints.own_port.start(stack)
            yield

    async def end(_: web.Application) -> None:
        endpoints.end()

    app.router.add_route("*", "/{path:.*}", answer)
    app.router.add_route("*", "", add_slash)
    app.cleanup_ctx.append(watch)
    app.on_shutdown.append(end)
    return app


async def _stream(
    request: web.Request, response: web.StreamResponse, parts: AsyncIterator[bytes]
) -> web.StreamResponse:
    await response.prepare(request)
    try:
        async for part in parts:
            async with asyncio.timeout(SLOW_READER_S):
                await response.write(part)
    except TimeoutError:
        if request.transport is not None:
            request.transport.abort()
    except ConnectionError:
        pass  # the client has disconnected
    return response


def _shutdown_handler(app: web.Application) -> GracefulShutdown:
    """Return the handler of this application's signals, which is made for its first node."""
    if not app[_SHUTDOWN_HANDLERS]:
        leaving = GracefulShutdown(_exit)
        duplicates = signals.DuplicateFilter()

        def on_signal(number: int) -> None:
            if not duplicates.is_duplicate(number):
                leaving.on_signal(number)

        for signal_number in SIGNALS:
            signals.add_handler(asyncio.get_running_loop(), signal_number, on_signal)
        app[_SHUTDOWN_HANDLERS].append(leaving)
    return app[_SHUTDOWN_HANDLERS][0]


def _exit(_: int) -> None:
    raise web.GracefulExit  # as aiohttp's own handler of signals does


def _is_run_by_aiohttp(app: web.Application) -> bool:
    """Whether `web.run_app` handles the signals. Only aiohttp's own signal handlers may be replaced."""
    coroutine = None if (task := asyncio.current_task()) is None else task.get_coro()
    # `run_app` starts the application in a task of its own. Any other runner is in a task of the program.
    is_run_app = inspect.iscoroutine(coroutine) and getattr(coroutine.cr_frame, "f_globals", None) is vars(web)
    if sys.platform == "win32":  # there it sets no handlers, and relies on KeyboardInterrupt
        is_main = threading.current_thread() is threading.main_thread()
        return (
            is_run_app
            and is_main
            and (bool(app[_SHUTDOWN_HANDLERS]) or signal.getsignal(signal.SIGINT) is signal.default_int_handler)
        )
    return is_run_app and callable(signal.getsignal(signal.SIGTERM))


NODE: Final[web.AppKey[Node[Any]]] = web.AppKey("aioraft.node", Node)
"""The application key under which `setup` stores the node by default."""


@overload
def on_leader(handler: _AnyHandler[P], /) -> _AnyHandler[P]: ...
@overload
def on_leader(*, proxy: bool = ..., key: web.AppKey[Any] = ...) -> Callable[[_AnyHandler[P]], _AnyHandler[P]]: ...
def on_leader(
    handler: _AnyHandler[P] | None = None, /, *, proxy: bool = False, key: web.AppKey[Any] = NODE
) -> _AnyHandler[P] | Callable[[_AnyHandler[P]], _AnyHandler[P]]:
    """Run a handler on the leader only. Other nodes redirect the client to the leader, or forward the request.

    ```python
    @routes.post("/orders")
    @aioraft.aiohttp.on_leader
    async def order(request: web.Request) -> web.Response: ...
    ```

    The redirect (307) leads to the same path at the leader's HTTP address, which the leader sets with
    `Node(metadata={"http": "http://10.0.0.1:8080"})`. With `proxy` the node forwards the request, and streams the
    bodies in both directions; websockets are always redirected. A request that may change state is forwarded at most
    once. The response is 502 if the leader exits or hangs, in which case it may have processed the request. It is 503,
    with Retry-After, if the request was never sent: there is no leader, or it has no address, or cannot be reached.

    A middleware may read the body with `request.read()`, `text()` or `json()`. If it has consumed the body as a stream,
    the request cannot be forwarded, and the response is 500. The handler may be a method, including a `web.View`
    method.

    `on_response_prepare` handlers run on the leader, and again on the forwarding node. There they can add or remove
    headers, but those that the leader has set keep their values, and an exception does not fail the response.

    Calls such as `propose` work on every node without this decorator. Use it for work that is faster on the leader, or
    needs data in the leader's memory. Two nodes may briefly both act as the leader: use `propose` or a lock for work
    that must not be done twice.
    """
    if handler is None:
        return functools.partial(_on_leader, proxy=proxy, key=key)
    return _on_leader(handler, proxy=proxy, key=key)


def _on_leader(handler: _AnyHandler[P], *, proxy: bool, key: web.AppKey[Any]) -> _AnyHandler[P]:
    @functools.wraps(handler)
    async def wrapper(*args: P.args, **kwargs: P.kwargs) -> web.StreamResponse:
        request = _request_among([*args, *kwargs.values()])
        node: Calls[Any] = unwrapped(request.config_dict[key])._node_or_self()
        with _unavailable_on_error():
            status = node.status()
        if status.role == "leader":
            return await handler(*args, **kwargs)
        if status.leader is None:
            raise unavailable("there is currently no leader")
        url = member_urls(node).get(status.leader)
        if url is None:
            raise unavailable(_why_no_url(node, status))
        target = _same_target_at(URL(url), request)
        if not proxy or request.headers.get("upgrade", "").lower() == "websocket":
            raise web.HTTPTemporaryRedirect(target)
        return await request.config_dict[_FORWARDER].forward(
            request, target, functools.partial(_is_leader_alive, node, status.leader)
        )

    return wrapper


def _same_target_at(base: URL, request: web.Request) -> URL:
    """Return the URL of `request` on another server, with the very same path and query string.

    Both are passed as an encoded path. Otherwise yarl would normalize escapes, dot segments and an empty query, which
    breaks signed URLs.
    """
    is_absolute = not request.raw_path.startswith("/")
    target = request.rel_url.raw_path_qs if is_absolute else request.raw_path
    return base.with_path(base.raw_path.rstrip("/") + target, encoded=True)


def _why_no_url(node: Calls[Any], status: Status) -> str:
    if status.role == "client":
        return "this application has a client, and on_leader needs a node: run it where the nodes are"
    given = next((peer.metadata.get("http") for peer in status.peers if peer.id == status.leader), None)
    if given:
        return (
            f"node {status.leader} is the leader, but its HTTP address {safe_repr(given)} is not a URL like "
            "http://10.0.0.1:8080"
        )
    # This may be temporary: a node publishes its metadata shortly after its start.
    return (
        f"node {status.leader} is the leader, but advertises no HTTP address: its Node(metadata=) needs an 'http' key"
    )


def _is_leader_alive(node: Calls[Any], leader: int) -> bool:
    """Whether the node `leader` still leads or is still connected. It may then finish a forwarded request."""
    status = node.status()
    return status.leader == leader or any(peer.id == leader and peer.connected for peer in status.peers)


@overload
def linearizable(handler: _AnyHandler[P], /) -> _AnyHandler[P]: ...
@overload
def linearizable(*, key: web.AppKey[Any]) -> Callable[[_AnyHandler[P]], _AnyHandler[P]]: ...
def linearizable(
    handler: _AnyHandler[P] | None = None, /, *, key: web.AppKey[Any] = NODE
) -> _AnyHandler[P] | Callable[[_AnyHandler[P]], _AnyHandler[P]]:
    """Run a handler once this node has applied everything that was committed before the request.

    The handler's reads of the state machine before its first await are linearizable. The response is 503 with
    Retry-After if no quorum confirms the read within `Config.read_timeout`. An `aioraft.sync` node continues to apply
    entries on its own thread meanwhile, so read its state machine through `query`. The handler may be a method,
    including a `web.View` method.
    """
    if handler is None:
        return functools.partial(_linearizable, key=key)
    return _linearizable(handler, key=key)


def _linearizable(handler: _AnyHandler[P], *, key: web.AppKey[Any]) -> _AnyHandler[P]:
    @functools.wraps(handler)
    async def wrapper(*args: P.args, **kwargs: P.kwargs) -> web.StreamResponse:
        request = _request_among([*args, *kwargs.values()])
        node: Calls[Any] | SyncCalls = request.config_dict[key]
        with _unavailable_on_error():
            await on_loop_of(node, lambda it: it.read_barrier())
        return await handler(*args, **kwargs)

    return wrapper


def _request_among(arguments: Sequence[Any]) -> web.Request:
    """Return the request of a handler's call. A method gets it after `self`, and a view has it as an attribute."""
    for argument in arguments:
        if isinstance(argument, web.Request):
            return argument
        if isinstance(argument, web.View):
            return argument.request
    return cast("web.Request", arguments[-1])  # a stand-in, such as a mock


@contextlib.contextmanager
def _unavailable_on_error() -> Generator[None, None, None]:
    """Answer 503 if the node does not know who leads, or cannot confirm a read."""
    try:
        yield
    except RaftError as error:
        refused = refusal_for(error)
        if refused is None:
            raise
        raise unavailable(refused.text) from error


def answer_errors(app: web.Application) -> None:
    """Convert aioraft errors that nothing else in `app` handles into HTTP responses.

    All other middlewares of `app` see the errors first, even those that are added later. If `app` is mounted in an
    application that has middlewares, the errors are left to them.
    """

    @web.middleware
    async def answer(request: web.Request, handler: Handler) -> web.StreamResponse:
        try:
            return await handler(request)
        except Exception as error:
            outer = itertools.takewhile(lambda other: other is not app, request.match_info.apps)
            # If the handler has begun to send its answer, the client would read an error answer as the rest of it.
            has_begun = request.writer.output_size > 0
            if has_begun or any(other.middlewares for other in outer):
                raise
            refused = refusal_for(error)
            if refused is None:
                raise
            return web.Response(status=refused.status, text=refused.text, headers=refused.headers)

    app.middlewares.insert(0, answer)
