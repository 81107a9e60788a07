"""Starts and closes a node with an aiohttp application. Needs the extra `aiohttp`.

```python
async def put(request: web.Request) -> web.Response:
    result = await request.app[aioraft.aiohttp.NODE].propose(await request.read())
    return web.json_response(result)

node = aioraft.Node(id=1, ...)
app = web.Application()
app.add_routes([web.put("/", put)])
app.add_subapp("/raft", aioraft.aiohttp.admin(node))  # the dashboard, /raft/readyz, ...
aioraft.aiohttp.setup(app, node)  # starts and closes the node with the application
```

If several worker processes serve one application, another process runs the node, and the workers use clients:
`aioraft.aiohttp.setup(app, aioraft.connect("unix:/run/app.sock"))`. `examples/shop.py` and `examples/workers.py` are
complete programs.
"""

from __future__ import annotations

import asyncio
import signal
from collections.abc import AsyncIterator, Iterable
from typing import Any, Final, TypeVar, cast

from ._calls import Calls
from ._config import warn_if_milliseconds

try:
    from aiohttp import web
except ImportError as _missing:
    raise ImportError(
        "aioraft.aiohttp needs aiohttp 3.10.8 or newer, which is not installed: pip install 'aioraft[aiohttp]'"
    ) from _missing

from ._web._admin import SLOW_READER_S, Admin, Recorder, Request
from ._web._handlers import FORWARDER, NODE, Forwarder, answer_errors, linearizable, on_leader
from ._web._leaving import SIGNALS, Leaving, hand_over, running

__all__ = ["NODE", "admin", "hand_over", "linearizable", "on_leader", "setup"]

C = TypeVar("C", bound=Calls[Any])

_LEAVING: Final[web.AppKey[list[Leaving]]] = web.AppKey("aioraft.leaving", list)
_ANSWERS: Final[web.AppKey[bool]] = web.AppKey("aioraft.answers_errors", bool)


def setup(
    app: web.Application,
    node: C,
    *,
    key: web.AppKey[C] | None = None,
    linger: float = 0.0,
    answers_errors: bool = True,
) -> web.AppKey[C]:
    """Start `node` when `app` starts, and close it when `app` is cleaned up; return the key with which `app` has it.

    `node` may be a client as well. The application accepts requests once the node listens. There may be no leader yet:
    the calls in a handler then wait for one, until their own deadlines. If an application has several nodes, each needs
    its own `key`. Raises ValueError if the key is taken.

    If the node's disk fails or is full, the process ends with status 1. A supervisor should then start it again,
    because only a new process can open the data directory. If the node stops for another reason, the application
    continues to run. To end it then, await `node.wait_stopped()` in a task.

    Under `web.run_app`, SIGTERM and Ctrl-C end the service in three steps. `/readyz` of `admin` answers 503 for
    `linger` seconds, so that load balancers notice. Then a leader transfers its leadership. Only then does the server
    stop listening. A second signal skips the first two steps. If you run the application in another way, await
    `hand_over(node)` before you stop the server.

    If no handler or middleware catches an error of aioraft, the answer is one sentence, with 503 and Retry-After if
    there is no majority, 504 if it is unknown whether a change was made, and so on (`docs/errors.md`). With
    `answers_errors=False`, aiohttp answers 500 or 504 without a reason.
    """
    warn_if_milliseconds("linger", linger)
    where: web.AppKey[C] = cast("web.AppKey[C]", NODE) if key is None else key
    if where in app:
        raise ValueError(f"the application has a node under {where!r} already: give this one a key of its own")
    app[where] = node
    if FORWARDER not in app:
        app[FORWARDER] = Forwarder()
        app[_LEAVING] = []
    if answers_errors and _ANSWERS not in app:
        app[_ANSWERS] = True
        answer_errors(app)

    async def lifetime(app: web.Application) -> AsyncIterator[None]:
        async with running(node):
            if _is_run_by_aiohttp():
                _leaving(app).add(node, linger)
            yield
            await app[FORWARDER].close()

    app.cleanup_ctx.append(lifetime)
    return where


def admin(node: Calls[Any], *, token: str | None = None, origins: Iterable[str] = ()) -> web.Application:
    """Return an application with the dashboard of `node`: `app.add_subapp("/raft", aioraft.aiohttp.admin(node))`.

    | path | what |
    |---|---|
    | `/` | the dashboard |
    | `/healthz`, `/readyz` | the process runs; a leader is known and this node has caught up (else 503, and why) |
    | `/status`, `/events` | the fields of `Status`; these and more every second, as server-sent events |
    | `/locks` | who holds which lock; `?search=` finds them by a part of their name, kind or note |
    | `/metrics` | for Prometheus; needs the extra `aioraft[prometheus]` |
    | `/leader`, `/members`, `/snapshot` | POST, with `token` as bearer token; without one they are off |

    The dashboard also reads the events of the other members. It finds them by their metadata: at the same path below
    the URL `http`, as in `Node(metadata={"http": ...})`, or at the URL `admin` if there is one. In a browser, only
    pages of the members and of `origins`, such as "https://raft.example.org", can read the answers. `node` may be a
    client, and need not be started yet. Raises `ConfigError`.
    """
    answers = Admin(node, token, origins)
    app = web.Application()

    async def answer(request: web.Request) -> web.StreamResponse:
        path = request.match_info["path"]
        asked = Request(
            method=request.method,
            mount=request.path[: len(request.path) - len(path)],
            path=path,
            headers={name.lower(): value for name, value in request.headers.items()},
            body=request.content.iter_any(),
            query=request.query,
        )
        answer = await answers.answer(asked)
        if isinstance(answer.body, bytes):
            return web.Response(status=answer.status, body=answer.body, headers=answer.headers)
        return await _stream(request, web.StreamResponse(status=answer.status, headers=answer.headers), answer.body)

    async def add_slash(request: web.Request) -> web.StreamResponse:
        raise web.HTTPPermanentRedirect(f"{request.rel_url.raw_path}/")

    async def watch(_: web.Application) -> AsyncIterator[None]:
        Recorder.of(node)
        yield

    async def end(_: web.Application) -> None:
        answers.end()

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


def _leaving(app: web.Application) -> Leaving:
    """Return the handler of this application's signals, which is made for its first node."""
    if not app[_LEAVING]:
        leaving = Leaving(_exit)
        for number in SIGNALS:
            asyncio.get_running_loop().add_signal_handler(number, leaving.take, number)
        app[_LEAVING].append(leaving)
    return app[_LEAVING][0]


def _exit(_: int) -> None:
    raise web.GracefulExit  # as aiohttp's own handler of signals does


def _is_run_by_aiohttp() -> bool:
    """Whether `web.run_app` handles signals. Other handlers are left as they are."""
    task = asyncio.current_task()
    runs = getattr(web, "_run_app", None)
    is_run_app = runs is not None and getattr(task and task.get_coro(), "cr_code", None) is runs.__code__
    return is_run_app and callable(signal.getsignal(signal.SIGTERM))
