"""The process of `aioraft serve`: a node with an HTTP server, and its routes for keys and other objects."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
import os
import pathlib
import re
import signal
import socket
import warnings
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from typing import Any, Final, Never, cast

import msgspec
from aiohttp import web
from aiohttp.typedefs import Handler

import aioraft
import aioraft.aiohttp
from aioraft._config import is_loopback
from aioraft._core import weigh_json
from aioraft._memory import check_spare
from aioraft._start import bind
from aioraft._web._admin import has_token
from aioraft.aiohttp import hand_over
from aioraft.objects import Dict, Replicated
from aioraft.objects._replicated import Signature
from aioraft.objects._values import plain_types

from ._command import CommandError, ExitStatus, printable
from ._content import to_json
from ._files import decode_text
from ._kinds import make_served
from ._openapi import INT_MAX, INT_MIN, PAGE_MAX, describe, duration_arguments, public_methods
from ._serve import KEYS, VARIABLE_PREFIX, Http, example, lists_members_or_seeds, read_settings, with_toml_names

__all__ = ["DRAIN_S", "key_routes", "make_app", "make_objects", "object_routes", "objects_hint", "run"]

ADMIN_PATH: Final = "/raft/"
"""The path of the dashboard."""

_OBJECTS: Final = web.AppKey("objects", Mapping[str, Replicated])

_COPIED_HEADERS: Final = ("Allow", "Retry-After", "WWW-Authenticate")
"""Headers that are copied when an error response is rewritten, because clients act on them."""


def make_app(
    node: aioraft.Node[Any], objects: Mapping[str, Replicated], token: str | None, *, is_local: bool
) -> web.Application:
    """Build the web application. If there is a `token`, requests for keys and objects must contain it.

    `is_local`: only this machine can connect.
    """
    guards = [_refuse_other_names] if is_local and token is None else []
    guards.append(_refuse_other_pages if token is None else _require_token(token))
    app = web.Application(middlewares=[_error_middleware, *guards], client_max_size=node.config.max_entry_bytes)
    app[_OBJECTS] = objects
    app.add_routes(key_routes(cast("Dict[str]", objects[KEYS])))
    app.add_routes(object_routes(objects))
    description = describe(objects, ADMIN_PATH, has_token=token is not None)

    async def show_description(_: web.Request) -> web.Response:
        return web.json_response(description)

    async def redirect_to_dashboard(_: web.Request) -> web.Response:
        raise web.HTTPFound(ADMIN_PATH)

    app.router.add_get("/openapi.json", show_description)
    app.router.add_get("/", redirect_to_dashboard)
    app.add_subapp(ADMIN_PATH, aioraft.aiohttp.admin(node))
    return app


def _require_token(token: str) -> Any:
    """Return a middleware that refuses requests for keys and objects without the token."""

    @web.middleware
    async def check(request: web.Request, handler: Handler) -> web.StreamResponse:
        is_guarded = request.path.strip("/").partition("/")[0] in ("keys", "objects")
        if is_guarded and not has_token(request.headers, token):
            raise web.HTTPUnauthorized(
                text="this is for callers with the token: send the header 'Authorization: Bearer TOKEN'",
                headers={"WWW-Authenticate": "Bearer"},
            )
        return await handler(request)

    return check


@web.middleware
async def _refuse_other_names(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Refuse requests whose host is not localhost or a loopback address: pages of other sites could use a DNS name that
    leads here (DNS rebinding).
    """
    try:
        host = request.url.host or ""
    except ValueError:
        raise web.HTTPBadRequest(text="the header Host must be a host with a port, such as 127.0.0.1:8000") from None
    if host != "localhost" and not is_loopback(host):
        raise web.HTTPForbidden(
            text=f"send this to 127.0.0.1, not to the host name {host}; with http.token any host is accepted"
        )
    return await handler(request)


@web.middleware
async def _refuse_other_pages(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Refuse changes by web pages of other sites: browsers send some cross-origin requests without a CORS preflight."""
    origin = request.headers.get("Origin")
    if request.method not in ("GET", "HEAD") and origin not in (None, f"{request.scheme}://{request.host}"):
        raise web.HTTPForbidden(text=f"a page of {origin} may change nothing here: set http.token, and send it")
    return await handler(request)


@web.middleware
async def _error_middleware(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Answer errors with one sentence. The status says whether a change may have been made."""
    try:
        response = await handler(request)
    except aioraft.ProposalTooLargeError as error:
        return _error_response(request, 413, error)
    except aioraft.MemoryLimitError as error:
        return _error_response(request, 507, error, error.outcome)
    except aioraft.ApplyError as error:
        return _error_response(request, 409, error.__cause__ or error, error.outcome)
    except aioraft.OutcomeUnknownError as error:  # its message recommends `key=`, which HTTP does not offer
        text = "timed out, but the change may have been made, or may still be: repeat it only if idempotent"
        return _error_response(request, 504, text, error.outcome)
    except aioraft.RaftError as error:
        is_certain = error.outcome in (None, aioraft.Outcome.NOT_COMMITTED)
        return _error_response(request, 503 if is_certain else 504, error, error.outcome)
    except web.HTTPError as error:
        text = error.text or error.reason
        if error is request.match_info.http_exception:
            hint = objects_hint(request.app[_OBJECTS], request.path) or (
                f"keys are at /keys/KEY, objects at /objects, the dashboard at {ADMIN_PATH}, and /openapi.json "
                "describes all of it"
            )
            text = f"there is no {request.method} {request.path}: {hint}"
        return _error_response(request, error.status, text, headers=error.headers)
    except (web.HTTPException, ConnectionError):
        raise
    except web.RequestPayloadError as error:
        return _error_response(request, 400, f"the body is not what its headers say: {error}")
    except RecursionError:  # raised by the JSON parser, or by the checks of the parsed value
        return _error_response(request, 400, "the body's lists or objects are nested too deeply")
    except Exception:
        _log.exception("%s %s failed", request.method, request.rel_url.raw_path)
        return _error_response(
            request, 500, "this is a bug in aioraft, and the node's log has details: please report it"
        )
    if response.status >= 400 and isinstance(response, web.Response) and response.content_type == "text/plain":
        return _error_response(request, response.status, response.text or "", headers=response.headers)
    return response


def _error_response(
    request: web.Request,
    status: int,
    error: object,
    outcome: aioraft.Outcome | None = None,
    headers: Mapping[str, str] | None = None,
) -> web.Response:
    kept = {name: value for name, value in (headers or {}).items() if name in _COPIED_HEADERS}
    if status == 503:
        kept["Retry-After"] = "1"
    sentence = str(error).strip()
    if not request.path.startswith("/objects") and "application/json" not in request.headers.get("Accept", ""):
        return web.Response(text=f"{sentence}\n", status=status, headers=kept)
    outcome_field = {} if outcome is None else {"outcome": outcome.value}
    return web.json_response({"error": sentence, **outcome_field}, status=status, headers=kept)


# The process

DRAIN_S = 5.0
"""How long requests in progress may take when the process is to end. Then the node closes, within its
`close_timeout`."""
_HAND_OVER_S = 2.0
"""How long the process waits for a transfer of leadership, and meanwhile accepts new requests. If the node still leads
after that, `Node.aclose` tries the transfer again."""
_LAST_RESPONSES_S = 1.0
"""How long clients may take to read the last answers, after the node has closed."""

_GUARDED_URL_BYTES_MAX = 1 << 20
"""The longest URL if there is a token. The server keeps it in memory before it has seen the token."""

_log = logging.getLogger("aioraft.serve")


class _PrintableFormatter(logging.Formatter):
    """Escapes control characters: names in a message could contain commands for the terminal."""

    def format(self, record: logging.LogRecord) -> str:
        return "\n".join(map(printable, super().format(record).split("\n")))


def run(path: str | None, *, id: int | None, name: str | None) -> None:
    """Run the node that the settings file at `path` and the environment describe, until a signal ends it.

    Without a file, the example settings are used, unless the environment lists members or seeds. Raises CommandError.
    """
    source = path or ("the environment" if lists_members_or_seeds(os.environ) else "the example")
    if not lists_members_or_seeds(os.environ) and any(variable.startswith(VARIABLE_PREFIX) for variable in os.environ):
        source += " and the environment"
    text = _read_file(path) if path else "" if lists_members_or_seeds(os.environ) else example()
    try:
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always")
            settings = read_settings(text, id=id, name=name, environment=os.environ)
            objects = make_objects(settings.objects)
            metadata = None if settings.http.url is None else {"http": settings.http.url}
            node = aioraft.Node[Never](**settings.node, objects=objects, metadata=metadata, config=settings.config)
    except aioraft.ConfigError as error:
        raise CommandError(f"{source}: {with_toml_names(error)}", ExitStatus.USAGE) from error
    signal.signal(signal.SIGPIPE, signal.SIG_IGN)  # SIGPIPE ends other `aioraft` commands, but must not end a server
    handler = logging.StreamHandler()
    handler.setFormatter(_PrintableFormatter("%(asctime)s %(levelname)s %(name)s: %(message)s"))
    logging.basicConfig(level=settings.log.level.upper(), handlers=[handler])
    for warning in caught:
        _log.warning("%s: %s", source, with_toml_names(warning.message))
    app = make_app(node, objects, settings.http.token, is_local=settings.http.is_local)
    try:
        asyncio.run(_serve(node, app, settings.http))
    except (aioraft.RemovedError, aioraft.SupersededError) as error:
        raise CommandError(str(error), ExitStatus.REMOVED) from error
    except aioraft.RaftError as error:
        raise CommandError(with_toml_names(error), ExitStatus.STOPPED) from error


def _read_file(path: str) -> str:
    try:
        return decode_text(pathlib.Path(path).read_bytes())
    except (OSError, ValueError) as error:
        reason = error.strerror if isinstance(error, OSError) else error
        raise CommandError(
            f"{path} cannot be read: {reason}; --config takes a file such as `aioraft serve --example` prints",
            ExitStatus.USAGE,
        ) from error


async def _serve(node: aioraft.Node[Never], app: web.Application, http: Http) -> None:
    """Run until a signal ends it. Raises `RaftError` if the node cannot start, or stops by itself."""
    got_signal = _first_signal()
    # HTTP starts first, because a node may have to wait for others when it starts, and its status can be read
    # meanwhile. HTTP also ends first: the node closes when no request needs it any more, or after `DRAIN_S`.
    async with contextlib.aclosing(node), _http_server(node, app, http) as url:
        _notify_systemd("READY=1")
        node_task = asyncio.create_task(_run_node(node, http.url or url))
        await asyncio.wait([node_task, got_signal], return_when=asyncio.FIRST_COMPLETED)
        _notify_systemd("STOPPING=1")
        if got_signal.done():
            _log.info("shutting down after a signal: requests in progress are answered first")
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_HAND_OVER_S):
                    await hand_over(node)
    with contextlib.suppress(aioraft.NodeClosedError):  # the node was closed before its start was complete
        await node_task


async def _run_node(node: aioraft.Node[Never], url: str) -> None:
    await node.start()
    await node.wait_for_leader()
    _log.info("node %s is ready: the dashboard is at %s, and keys are at %s/keys/KEY", node.id, url, url)
    await node.wait_stopped()


def _first_signal() -> asyncio.Future[None]:
    """Return a future that is done at the first SIGTERM, Ctrl-C or SIGHUP. A second signal ends the process at
    once.
    """
    loop = asyncio.get_running_loop()
    got_signal: asyncio.Future[None] = loop.create_future()
    numbers = [signal.SIGTERM, signal.SIGINT]
    if signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:  # under nohup it is ignored, and stays so
        numbers.append(signal.SIGHUP)

    def on_signal() -> None:
        if not got_signal.done():  # two signals may arrive at once
            got_signal.set_result(None)
        for number in numbers:
            loop.remove_signal_handler(number)
            signal.signal(number, signal.SIG_DFL)

    for number in numbers:
        loop.add_signal_handler(number, on_signal)
    return got_signal


@contextlib.asynccontextmanager
async def _http_server(node: aioraft.Node[Any], app: web.Application, http: Http) -> AsyncGenerator[str]:
    """Serve HTTP during the `async with`, and yield the URL. Raises `ConfigError` if the address cannot be used.

    At the end it closes `node` as soon as no request needs it any more, or after `DRAIN_S`.
    """
    try:
        listener = await bind(http.listen, insecure=True)  # `Http.__post_init__` has checked the address
    except aioraft.ConfigError as error:
        reason = error.__cause__.strerror if isinstance(error.__cause__, OSError) else error
        raise aioraft.ConfigError(
            f"http.listen = {http.listen!r} cannot be used ({reason}): end this node if it runs already, or name "
            "another address of this machine"
        ) from error
    host, port = listener.getsockname()[:2]
    # At shutdown, aiohttp may wait for open requests for twice `shutdown_timeout`. The node is closed before that time
    # is over. Closing fails the calls that still wait for a majority, so their requests get an answer.
    runner = web.AppRunner(
        app,
        access_log=None,
        shutdown_timeout=DRAIN_S + node.config.close_timeout,
        # Any key fits into a URL, with three characters for each byte.
        max_line_size=3 * node.config.max_entry_bytes if http.token is None else _GUARDED_URL_BYTES_MAX,
    )
    try:
        await runner.setup()
        await web.SockSite(runner, listener).start()
        yield f"http://{f'[{host}]' if ':' in host else host}:{port}"
    finally:
        cleanup_task = asyncio.create_task(runner.cleanup())
        await asyncio.wait([cleanup_task], timeout=DRAIN_S)
        await node.aclose()
        await asyncio.wait([cleanup_task], timeout=_LAST_RESPONSES_S)
        cleanup_task.cancel()  # the remaining requests only wait for their clients
        with contextlib.suppress(asyncio.CancelledError):
            await cleanup_task
        listener.close()


def _notify_systemd(state: str) -> None:
    """Send a state such as "READY=1", as sd_notify(3) describes it; nothing happens without systemd."""
    path = os.environ.get("NOTIFY_SOCKET")
    if path is None:
        return
    address = "\0" + path[1:] if path.startswith("@") else path  # an address in the abstract namespace
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notify_socket, contextlib.suppress(OSError):
        notify_socket.sendto(state.encode(), address)


_FLAGS: Final = {
    **dict.fromkeys(("", "1", "true", "yes", "on"), True),
    **dict.fromkeys(("0", "false", "no", "off"), False),
}
_INT_PATTERN: Final = re.compile(r"-?[0-9]{1,19}")

_BODY_STEP_BYTES: Final = 256 * 1024
"""The free memory is checked each time this much of a body has arrived."""
_BODY_COPIES: Final = 4
"""A body is copied as bytes, as text of up to four bytes a character, and as a command. Some of these exist at once."""


def check_parameter_names(request: web.Request, *known: str) -> None:
    """Refuse unknown parameters. If a misspelt `ttl` were ignored, for example, the key would never expire."""
    for name in request.query:
        if name not in known:
            takes = f"only {', '.join(known)}" if known else "no parameters"
            raise web.HTTPBadRequest(text=f"there is no {name}= here: {request.method} takes {takes}")


def bool_parameter(request: web.Request, name: str) -> bool:
    """Return a boolean parameter: `?stale` means true, and a missing one false."""
    given = request.query.get(name)
    if given is None:
        return False
    if given.lower() not in _FLAGS:
        raise web.HTTPBadRequest(text=f"{name}={given}: it must be true or false")
    return _FLAGS[given.lower()]


def int_parameter(request: web.Request, name: str, *, minimum: int = INT_MIN, maximum: int = INT_MAX) -> int | None:
    """Return a parameter that is a whole number, or None if it is missing."""
    given = request.query.get(name)
    if given is None:
        return None
    if not _INT_PATTERN.fullmatch(given) or not minimum <= int(given) <= maximum:
        raise web.HTTPBadRequest(text=f"{name}={given}: it must be a whole number from {minimum} to {maximum}")
    return int(given)


def seconds_parameter(request: web.Request, name: str) -> float | None:
    """Return a parameter that is a number of seconds, or None if it is missing."""
    given = request.query.get(name)
    if given is None:
        return None
    try:
        value = float(given)
    except ValueError:
        value = math.nan
    if not 0 < value < math.inf:
        raise web.HTTPBadRequest(text=f"{name}={given}: it must be a number of seconds above 0")
    return value


async def _read_body(request: web.Request) -> bytes:
    """Read the body as `request.read` does. Raises `MemoryLimitError` if concurrent requests have taken the memory."""
    body, checked_bytes = bytearray(), 0
    async for chunk in request.content.iter_any():
        body += chunk
        if len(body) > request.client_max_size:
            raise web.HTTPRequestEntityTooLarge(request.client_max_size, len(body))
        if len(body) > checked_bytes + _BODY_STEP_BYTES:
            checked_bytes = len(body)
            check_spare(_BODY_COPIES * len(body), "the request", keeps_reserve=True)
    return bytes(body)


# Keys


def key_routes(keys: Dict[str]) -> web.RouteTableDef:
    """Return the routes below /keys."""
    routes = web.RouteTableDef()

    @routes.get("/keys")
    async def items(request: web.Request) -> web.Response:
        check_parameter_names(request, "prefix", "limit", "after", "values", "stale")
        prefix, stale = request.query.get("prefix", ""), bool_parameter(request, "stale")
        has_values = "values" not in request.query or bool_parameter(request, "values")
        limit, after = int_parameter(request, "limit", minimum=1, maximum=PAGE_MAX), request.query.get("after")
        if limit is None and after is None and has_values:
            return web.json_response(await keys.items(prefix, stale=stale))
        found = await keys.keys(prefix, after, None if limit is None else limit + 1, stale=stale)
        page, headers = found[:limit], dict[str, str]()
        if len(page) < len(found):
            headers["Link"] = f'<{request.rel_url.update_query(after=page[-1])}>; rel="next"'
        if not has_values:
            return web.json_response(page, headers=headers)
        # Keys that were deleted meanwhile are left out.
        values = {key: await keys.get(key, stale=True) for key in page}
        return web.json_response({key: value for key, value in values.items() if value is not None}, headers=headers)

    @routes.get(r"/keys/{key:[\s\S]*}")  # clients can put any key, also "" and those with line breaks
    async def get(request: web.Request) -> web.Response:
        check_parameter_names(request, "stale")
        key = request.match_info["key"]
        value = await keys.get(key, stale=bool_parameter(request, "stale"))
        if value is None:
            raise web.HTTPNotFound(text=f"there is no key {key!r}{'' if key else ': /keys lists all'}")
        return web.Response(text=value)

    @routes.put(r"/keys/{key:[\s\S]+}")
    async def put(request: web.Request) -> web.Response:
        check_parameter_names(request, "ttl", "expected", "absent")
        key, ttl = request.match_info["key"], seconds_parameter(request, "ttl")
        expected, is_absent = request.query.get("expected"), bool_parameter(request, "absent")
        try:
            value = (await _read_body(request)).decode()
        except UnicodeDecodeError:
            raise web.HTTPBadRequest(text="the value must be text in UTF-8: encode it, for example as base64") from None
        if expected is None and not is_absent:
            await keys.put(key, value, ttl)
        elif expected is not None and is_absent:
            raise web.HTTPBadRequest(text="expected and absent exclude each other: give one of them")
        elif not await keys.compare_and_set(key, expected, value, ttl):
            reason = "there is one already" if expected is None else "it has a different value"
            raise web.HTTPConflict(text=f"{key!r} was not changed: {reason}")
        return web.Response(status=204)

    @routes.delete(r"/keys/{key:[\s\S]*}")
    async def delete(request: web.Request) -> web.Response:
        check_parameter_names(request)
        key = request.match_info["key"]
        if not await keys.delete(key):
            raise web.HTTPNotFound(text=f"there is no key {key!r}")
        return web.Response(status=204)

    return routes


# The other objects

_JSON_WHITESPACE: Final = b" \t\r\n"
"""White space that JSON allows around a value."""


def make_objects(kinds: Mapping[str, str]) -> dict[str, Replicated]:
    """Return the objects of the node: the keys, and those that its settings name."""
    return {KEYS: Dict[str](), **{name: make_served(kind) for name, kind in kinds.items()}}


def object_routes(objects: Mapping[str, Replicated]) -> web.RouteTableDef:
    """Return the routes below /objects."""
    routes = web.RouteTableDef()

    @routes.get("/objects")
    async def kinds(request: web.Request) -> web.Response:
        check_parameter_names(request)
        return web.json_response({name: type(target).__name__ for name, target in objects.items()})

    for name, target in objects.items():
        commands, queries = public_methods(target)
        for command, signature in commands.items():
            routes.post(f"/objects/{name}/{command}")(_command_handler(getattr(target, command), signature))
        for query, signature in queries.items():
            routes.get(f"/objects/{name}/{query}")(_query_handler(getattr(target, query), signature))
    return routes


def objects_hint(objects: Mapping[str, Replicated], path: str) -> str | None:
    """Return a hint for a `path` without a route: which objects or methods exist. None unless it is below /objects."""
    root, _, rest = path.strip("/").partition("/")
    if root != "objects" or not rest:
        return None
    name = rest.partition("/")[0]
    if name not in objects:
        return f"the objects are {', '.join(objects)}, as the section [objects] of the settings says"
    commands, queries = public_methods(objects[name])
    return f"{name}, a {type(objects[name]).__name__}, has GET {', '.join(queries)}, and POST {', '.join(commands)}"


def _command_handler(
    call: Callable[..., Awaitable[Any]], signature: Signature
) -> Callable[..., Awaitable[web.Response]]:
    """Return a handler that calls a command with the arguments in the body."""

    async def handle(request: web.Request) -> web.Response:
        check_parameter_names(request)
        body = await _read_body(request)
        check_spare(weigh_json(body), "the request")
        try:
            given: Any = msgspec.json.decode(body) if body.strip(_JSON_WHITESPACE) else {}
        except ValueError as error:
            raise web.HTTPBadRequest(text=f"the body is not JSON: {error}") from None
        if not isinstance(given, dict):
            raise web.HTTPBadRequest(text=f"the body must be a JSON object of arguments: {_arguments_hint(signature)}")
        arguments = {
            name: _read_argument(signature, name, value) for name, value in cast("dict[str, Any]", given).items()
        }
        return await _call_method(call, signature, arguments)

    return handle


def _query_handler(call: Callable[..., Awaitable[Any]], signature: Signature) -> Callable[..., Awaitable[web.Response]]:
    """Return a handler that calls a query with the arguments in the URL."""

    async def handle(request: web.Request) -> web.Response:
        check_parameter_names(request, *signature.hints, "stale")
        arguments = {
            name: request.query[name] if str in plain_types(hint) else int_parameter(request, name)
            for name, hint in signature.hints.items()
            if name in request.query
        }
        return await _call_method(call, signature, arguments, stale=bool_parameter(request, "stale"))

    return handle


def _read_argument(signature: Signature, name: str, value: Any) -> Any:
    """Convert an argument to the type that the command takes. JSON does not distinguish 5.0 from 5."""
    types = plain_types(signature.hints.get(name, Any))
    if int not in types or float in types or isinstance(value, bool):
        return value
    if isinstance(value, float) and value.is_integer():
        value = int(value)
    if isinstance(value, int) and not INT_MIN <= value <= INT_MAX:
        raise web.HTTPBadRequest(text=f"{name} = {value}: it must be a whole number from {INT_MIN} to {INT_MAX}")
    return value


async def _call_method(
    call: Callable[..., Awaitable[Any]], signature: Signature, arguments: dict[str, Any], **options: bool
) -> web.Response:
    unknown = [name for name in arguments if name not in signature.hints]
    missing = [name for name in signature.required if name not in arguments]
    if unknown or missing:
        what = f"there is no argument {unknown[0]!r}" if unknown else f"{missing[0]} is missing"
        raise web.HTTPBadRequest(text=f"{what}: {_arguments_hint(signature)}")
    for name, value in arguments.items():
        is_duration = name in duration_arguments(signature) and isinstance(value, (int, float))
        if is_duration and value <= 0 and value != signature.defaults.get(name):  # a default of 0 means no delay
            raise web.HTTPBadRequest(text=f"{name} = {value}: it must be a number of seconds above 0")
    try:
        result = await call(**arguments, **options)
    except TypeError as error:
        # The arguments were refused. If the command itself had raised a TypeError, it would arrive as an ApplyError.
        kind = web.HTTPConflict if _is_too_large(arguments) else web.HTTPBadRequest
        raise kind(text=str(error)) from None
    if hasattr(result, "_asdict"):  # a Job
        result = result._asdict()
    return web.Response(body=_encode_result(result) + b"\n", content_type="application/json")


def _is_too_large(arguments: dict[str, Any]) -> bool:
    """Return whether an argument contains a number of more than 64 bits.

    Such a request gets HTTP status 409, like one that would make a counter overflow.
    """
    try:
        msgspec.msgpack.encode(arguments)
    except OverflowError:
        return True
    return False


def _encode_result(result: Any) -> bytes:
    """Encode the result of a command or query. If msgspec refuses it, fall back to `to_json`.

    An error would mislead the caller, because the command is applied already.
    """
    try:
        return msgspec.json.encode(result)
    except (TypeError, ValueError, OverflowError):
        items: Any = [*result] if isinstance(result, (set, frozenset)) else result
        return msgspec.json.encode(to_json(items))


def _arguments_hint(signature: Signature) -> str:
    return f"{signature.what} takes {', '.join(signature.hints) or 'none'}"
