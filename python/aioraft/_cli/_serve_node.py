"""The process of `aioraft serve`: a node with an HTTP server, from its start to SIGTERM."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import pathlib
import signal
import socket
import warnings
from collections.abc import AsyncGenerator, Mapping
from typing import Any, Final, Never, cast

from aiohttp import web
from aiohttp.typedefs import Handler

import aioraft
import aioraft.aiohttp
from aioraft._config import is_loopback
from aioraft._start import bind
from aioraft._web._admin import has_token
from aioraft.aiohttp import hand_over
from aioraft.objects import Dict, Replicated

from ._command import CommandError, ExitStatus
from ._serve import KEYS, VARIABLE, Http, example, names_nodes, read_settings, with_names_of_the_file
from ._serve_routes import describe, key_routes, make_objects, object_routes, what_objects_have

__all__ = ["DRAIN_S", "make_app", "run"]


ADMIN: Final = "/raft/"
"""The path of the dashboard."""

_OBJECTS: Final = web.AppKey("objects", Mapping[str, Replicated])

_KEPT: Final = ("Allow", "Retry-After", "WWW-Authenticate")
"""Headers for programs, which an error response keeps."""


def make_app(
    node: aioraft.Node[Any], objects: Mapping[str, Replicated], token: str | None, *, is_local: bool
) -> web.Application:
    """Build the web application. If there is a `token`, keys and objects are only for requests that contain it.

    `is_local`: only this machine can connect.
    """
    guards = [_refuse_other_names] if is_local and token is None else []
    guards.append(_refuse_other_pages if token is None else _demand(token))
    app = web.Application(middlewares=[_explain, *guards], client_max_size=node.config.max_entry_bytes)
    app[_OBJECTS] = objects
    app.add_routes(key_routes(cast("Dict[str]", objects[KEYS])))
    app.add_routes(object_routes(objects))
    description = describe(objects, ADMIN, has_token=token is not None)

    async def show_description(_: web.Request) -> web.Response:
        return web.json_response(description)

    async def begin(_: web.Request) -> web.Response:
        raise web.HTTPFound(ADMIN)

    app.router.add_get("/openapi.json", show_description)
    app.router.add_get("/", begin)
    app.add_subapp(ADMIN, aioraft.aiohttp.admin(node))
    return app


def _demand(token: str) -> Any:
    """Return a middleware that refuses requests for keys and objects without the token."""

    @web.middleware
    async def check(request: web.Request, handler: Handler) -> web.StreamResponse:
        is_guarded = request.path.strip("/").partition("/")[0] in ("keys", "objects")
        if is_guarded and not has_token(request.headers, token):
            raise web.HTTPUnauthorized(
                text="this is for those who know the token: send the header 'Authorization: Bearer TOKEN'",
                headers={"WWW-Authenticate": "Bearer"},
            )
        return await handler(request)

    return check


@web.middleware
async def _refuse_other_names(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Refuse requests for other names than this machine's: pages of other sites could use a DNS name that leads here
    (DNS rebinding).
    """
    host = request.url.host or ""
    if host != "localhost" and not is_loopback(host):
        raise web.HTTPForbidden(text=f"ask for this at 127.0.0.1, not at {host}; with http.token any name will do")
    return await handler(request)


@web.middleware
async def _refuse_other_pages(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Refuse changes by pages of other sites: browsers send some requests for them without asking this server first."""
    origin = request.headers.get("Origin")
    if request.method not in ("GET", "HEAD") and origin not in (None, f"{request.scheme}://{request.host}"):
        raise web.HTTPForbidden(text=f"a page of {origin} may change nothing here: set http.token, and send it")
    return await handler(request)


@web.middleware
async def _explain(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Answer errors with one sentence. The status says whether a change may have been made."""
    try:
        answer = await handler(request)
    except aioraft.ProposalTooLargeError as error:
        return _refusal(request, 413, error)
    except aioraft.ApplyError as error:
        return _refusal(request, 409, error.__cause__ or error, error.outcome)
    except aioraft.OutcomeUnknownError as error:  # whose message advises to use the `key` of a proposal
        text = "not done in time, but it may be done now or later: repeat only what may happen twice"
        return _refusal(request, 504, text, error.outcome)
    except aioraft.RaftError as error:
        is_certain = error.outcome in (None, aioraft.Outcome.NOT_COMMITTED)
        return _refusal(request, 503 if is_certain else 504, error, error.outcome)
    except web.HTTPError as error:
        text = error.text or error.reason
        if error is request.match_info.http_exception:
            there_is = what_objects_have(request.app[_OBJECTS], request.path) or (
                f"keys are at /keys/KEY, objects at /objects, the dashboard at {ADMIN}, and /openapi.json describes "
                "all of it"
            )
            text = f"there is no {request.method} {request.path}: {there_is}"
        return _refusal(request, error.status, text, headers=error.headers)
    except (web.HTTPException, ConnectionError):
        raise
    except web.RequestPayloadError as error:
        return _refusal(request, 400, f"the body is not what its headers say: {error}")
    except Exception:
        _log.exception("%s %s failed", request.method, request.rel_url.raw_path)
        return _refusal(request, 500, "this is a fault of aioraft, and its log says more: please report it")
    if answer.status >= 400 and isinstance(answer, web.Response) and answer.content_type == "text/plain":
        return _refusal(request, answer.status, answer.text or "", headers=answer.headers)
    return answer


def _refusal(
    request: web.Request,
    status: int,
    error: object,
    outcome: aioraft.Outcome | None = None,
    headers: Mapping[str, str] | None = None,
) -> web.Response:
    kept = {name: value for name, value in (headers or {}).items() if name in _KEPT}
    if status == 503:
        kept["Retry-After"] = "1"
    sentence = str(error).strip()
    if not request.path.startswith("/objects") and "application/json" not in request.headers.get("Accept", ""):
        return web.Response(text=f"{sentence}\n", status=status, headers=kept)
    became = {} if outcome is None else {"outcome": outcome.value}
    return web.json_response({"error": sentence, **became}, status=status, headers=kept)


# The process

DRAIN_S = 5.0
"""How long requests in progress may take when the process is to end. Then the node closes, within its
`close_timeout`."""
_HAND_OVER_S = 2.0
"""How long the process accepts new requests while it transfers leadership. The node tries again when it closes."""
_LAST_ANSWERS_S = 1.0
"""How long clients may take to read the last answers, after the node has closed."""

_log = logging.getLogger("aioraft.serve")


def run(path: str | None, *, id: int | None, name: str | None) -> None:
    """Run the node that the file and the environment describe, or the example, until a signal ends it.

    Raises CommandError.
    """
    source = path or ("the environment" if names_nodes(os.environ) else "the example")
    if not names_nodes(os.environ) and any(variable.startswith(VARIABLE) for variable in os.environ):
        source += " and the environment"
    text = _read(path) if path else "" if names_nodes(os.environ) else example()
    try:
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always")
            settings = read_settings(text, id=id, name=name, environment=os.environ)
            objects = make_objects(settings.objects)
            metadata = None if settings.http.url is None else {"http": settings.http.url}
            node = aioraft.Node[Never](**settings.node, objects=objects, metadata=metadata, config=settings.config)
    except aioraft.ConfigError as error:
        raise CommandError(f"{source}: {with_names_of_the_file(error)}", ExitStatus.USAGE) from error
    signal.signal(signal.SIGPIPE, signal.SIG_IGN)  # a command ends when its reader has gone, but a server does not
    logging.basicConfig(level=settings.log.level.upper(), format="%(asctime)s %(levelname)s %(name)s: %(message)s")
    for warning in caught:
        _log.warning("%s: %s", source, with_names_of_the_file(warning.message))
    app = make_app(node, objects, settings.http.token, is_local=settings.http.is_local)
    try:
        asyncio.run(_serve(node, app, settings.http))
    except (aioraft.RemovedError, aioraft.SupersededError) as error:
        raise CommandError(str(error), ExitStatus.EXPELLED) from error
    except aioraft.RaftError as error:
        raise CommandError(with_names_of_the_file(error), ExitStatus.STOPPED) from error


def _read(path: str) -> str:
    try:
        return pathlib.Path(path).read_text(encoding="utf-8")
    except (OSError, ValueError) as error:
        reason = error.strerror if isinstance(error, OSError) else "it is no text in UTF-8"
        raise CommandError(
            f"{path} cannot be read: {reason}; --config takes a file such as `aioraft serve --example` prints",
            ExitStatus.USAGE,
        ) from error


async def _serve(node: aioraft.Node[Never], app: web.Application, http: Http) -> None:
    """Run until a signal ends it. Raises `RaftError` if the node cannot start, or stops by itself."""
    ended = _first_signal()
    # HTTP starts first, because a node may have to wait for others when it starts, and its status can be read
    # meanwhile. It also ends first: the node closes when no request needs it any more, or after `DRAIN_S`.
    async with contextlib.aclosing(node), _served(node, app, http) as url:
        _notify_systemd("READY=1")
        running = asyncio.create_task(_live(node, http.url or url))
        await asyncio.wait([running, ended], return_when=asyncio.FIRST_COMPLETED)
        _notify_systemd("STOPPING=1")
        if ended.done():
            _log.info("a signal ends this process: requests under way are answered first")
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_HAND_OVER_S):
                    await hand_over(node)
    with contextlib.suppress(aioraft.NodeClosedError):  # the node was closed before its start was complete
        await running


async def _live(node: aioraft.Node[Never], url: str) -> None:
    await node.start()
    await node.wait_for_leader()
    _log.info("node %s is ready: the dashboard is at %s, and keys are at %s/keys/KEY", node.id, url, url)
    await node.wait_stopped()


def _first_signal() -> asyncio.Future[None]:
    """Return a future that is done at the first SIGTERM, Ctrl-C or closed terminal. The next one ends the process at
    once.
    """
    loop = asyncio.get_running_loop()
    ending: asyncio.Future[None] = loop.create_future()
    numbers = [signal.SIGTERM, signal.SIGINT]
    if signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:  # as it is under nohup
        numbers.append(signal.SIGHUP)

    def take() -> None:
        if not ending.done():  # two may have come at once
            ending.set_result(None)
        for number in numbers:
            loop.remove_signal_handler(number)
            signal.signal(number, signal.SIG_DFL)

    for number in numbers:
        loop.add_signal_handler(number, take)
    return ending


@contextlib.asynccontextmanager
async def _served(node: aioraft.Node[Any], app: web.Application, http: Http) -> AsyncGenerator[str]:
    """Serve HTTP during the `async with`, and yield the URL. Raises `ConfigError` if the address cannot be used.

    At the end it closes `node` as soon as no request needs it any more, or after `DRAIN_S`.
    """
    try:
        bound = await bind(http.listen, insecure=True)  # `Http` has checked who can connect
    except aioraft.ConfigError as error:
        reason = error.__cause__.strerror if isinstance(error.__cause__, OSError) else error
        raise aioraft.ConfigError(
            f"http.listen = {http.listen!r} cannot be had ({reason}): end this node if it runs already, or name "
            "another address of this machine"
        ) from error
    host, port = bound.getsockname()[:2]
    # aiohttp may wait twice this long. The node closes earlier, which answers the requests that wait for a majority.
    runner = web.AppRunner(app, access_log=None, shutdown_timeout=DRAIN_S + node.config.close_timeout)
    try:
        await runner.setup()
        await web.SockSite(runner, bound).start()
        yield f"http://{f'[{host}]' if ':' in host else host}:{port}"
    finally:
        ending = asyncio.create_task(runner.cleanup())
        await asyncio.wait([ending], timeout=DRAIN_S)
        await node.aclose()
        await asyncio.wait([ending], timeout=_LAST_ANSWERS_S)
        ending.cancel()  # the remaining requests only wait for their clients
        with contextlib.suppress(asyncio.CancelledError):
            await ending
        bound.close()


def _notify_systemd(state: str) -> None:
    """Send a state such as "READY=1", as sd_notify(3) describes it; nothing happens without systemd."""
    path = os.environ.get("NOTIFY_SOCKET")
    if path is None:
        return
    address = "\0" + path[1:] if path.startswith("@") else path  # an address in the abstract namespace
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notifying, contextlib.suppress(OSError):
        notifying.sendto(state.encode(), address)
