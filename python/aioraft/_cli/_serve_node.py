"""The process of `aioraft serve`: a node with an HTTP server, its routes for keys and other objects, and their OpenAPI
description.
"""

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
import typing
import warnings
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from typing import Any, Final, Never, cast

import msgspec
from aiohttp import web
from aiohttp.typedefs import Handler

import aioraft
import aioraft.aiohttp
from aioraft._config import is_loopback
from aioraft._start import bind
from aioraft._web._admin import has_token
from aioraft.aiohttp import hand_over
from aioraft.objects import Counter, Dict, Job, List, Queue, Replicated, Set
from aioraft.objects._replicated import Signature
from aioraft.objects._values import plain_types

from ._command import CommandError, ExitStatus
from ._content import to_json
from ._serve import KEYS, VARIABLE, Http, example, names_nodes, read_settings, with_names_of_the_file

__all__ = ["DRAIN_S", "describe", "key_routes", "make_app", "make_objects", "object_routes", "run", "what_objects_have"]

ADMIN: Final = "/raft/"
"""The path of the dashboard."""

_OBJECTS: Final = web.AppKey("objects", Mapping[str, Replicated])

_KEPT: Final = ("Allow", "Retry-After", "WWW-Authenticate")
"""Headers that are copied when an error response is rewritten, because clients act on them."""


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
    """Refuse requests whose host is not localhost or a loopback address: pages of other sites could use a DNS name that
    leads here (DNS rebinding).
    """
    host = request.url.host or ""
    if host != "localhost" and not is_loopback(host):
        raise web.HTTPForbidden(text=f"ask for this at 127.0.0.1, not at {host}; with http.token any name will do")
    return await handler(request)


@web.middleware
async def _refuse_other_pages(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Refuse changes by web pages of other sites: browsers send some cross-origin requests without a CORS preflight."""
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
    except aioraft.OutcomeUnknownError as error:  # its own message recommends `key`, which HTTP does not offer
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
"""How long the process accepts new requests while it transfers leadership. Closing retries the transfer."""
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
    text = _read_file(path) if path else "" if names_nodes(os.environ) else example()
    try:
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always")
            settings = read_settings(text, id=id, name=name, environment=os.environ)
            objects = make_objects(settings.objects)
            metadata = None if settings.http.url is None else {"http": settings.http.url}
            node = aioraft.Node[Never](**settings.node, objects=objects, metadata=metadata, config=settings.config)
    except aioraft.ConfigError as error:
        raise CommandError(f"{source}: {with_names_of_the_file(error)}", ExitStatus.USAGE) from error
    signal.signal(signal.SIGPIPE, signal.SIG_IGN)  # other commands end at a closed pipe; a server must not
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


def _read_file(path: str) -> str:
    try:
        return pathlib.Path(path).read_text(encoding="utf-8")
    except (OSError, ValueError) as error:
        reason = error.strerror if isinstance(error, OSError) else "it is not text in UTF-8"
        raise CommandError(
            f"{path} cannot be read: {reason}; --config takes a file such as `aioraft serve --example` prints",
            ExitStatus.USAGE,
        ) from error


async def _serve(node: aioraft.Node[Never], app: web.Application, http: Http) -> None:
    """Run until a signal ends it. Raises `RaftError` if the node cannot start, or stops by itself."""
    ended = _first_signal()
    # HTTP starts first, because a node may have to wait for others when it starts, and its status can be read
    # meanwhile. HTTP also ends first: the node closes when no request needs it any more, or after `DRAIN_S`.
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
    if signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:  # under nohup it is ignored, and stays so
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
        bound = await bind(http.listen, insecure=True)  # `Http.__post_init__` has checked the address
    except aioraft.ConfigError as error:
        reason = error.__cause__.strerror if isinstance(error.__cause__, OSError) else error
        raise aioraft.ConfigError(
            f"http.listen = {http.listen!r} cannot be used ({reason}): end this node if it runs already, or name "
            "another address of this machine"
        ) from error
    host, port = bound.getsockname()[:2]
    # aiohttp may wait for twice `shutdown_timeout`. The node closes earlier, so requests that wait for a majority end.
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


WHOLE_MIN: Final = -(2**63)
WHOLE_MAX: Final = 2**63 - 1
"""The range of arguments that are whole numbers."""

_FLAGS: Final = {
    **dict.fromkeys(("", "1", "true", "yes", "on"), True),
    **dict.fromkeys(("0", "false", "no", "off"), False),
}
_WHOLE: Final = re.compile(r"-?[0-9]{1,19}")


def check_names(request: web.Request, *known: str) -> None:
    """Refuse unknown parameters. If a misspelt `ttl` were ignored, for example, the key would never expire."""
    for name in request.query:
        if name not in known:
            takes = f"only {', '.join(known)}" if known else "no parameters"
            raise web.HTTPBadRequest(text=f"there is no {name}= here: {request.method} takes {takes}")


def flag(request: web.Request, name: str) -> bool:
    """Return a boolean parameter: `?stale` means true, and a missing one false."""
    given = request.query.get(name)
    if given is None:
        return False
    if given.lower() not in _FLAGS:
        raise web.HTTPBadRequest(text=f"{name}={given}: it must be true or false")
    return _FLAGS[given.lower()]


def whole(request: web.Request, name: str, *, least: int = WHOLE_MIN, most: int = WHOLE_MAX) -> int | None:
    """Return a parameter that is a whole number, or None if it is missing."""
    given = request.query.get(name)
    if given is None:
        return None
    if not _WHOLE.fullmatch(given) or not least <= int(given) <= most:
        raise web.HTTPBadRequest(text=f"{name}={given}: it must be a whole number from {least} to {most}")
    return int(given)


def seconds(request: web.Request, name: str) -> float | None:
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


# Keys

PAGE_MAX: Final = 10_000
"""The maximum number of keys on one page."""


def key_routes(keys: Dict[str]) -> web.RouteTableDef:
    """Return the routes below /keys."""
    routes = web.RouteTableDef()

    @routes.get("/keys")
    async def items(request: web.Request) -> web.Response:
        check_names(request, "prefix", "limit", "after", "values", "stale")
        prefix, stale = request.query.get("prefix", ""), flag(request, "stale")
        has_values = "values" not in request.query or flag(request, "values")
        limit, after = whole(request, "limit", least=1, most=PAGE_MAX), request.query.get("after")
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

    @routes.get("/keys/{key:.+}")
    async def get(request: web.Request) -> web.Response:
        check_names(request, "stale")
        key = request.match_info["key"]
        value = await keys.get(key, stale=flag(request, "stale"))
        if value is None:
            raise web.HTTPNotFound(text=f"there is no key {key!r}")
        return web.Response(text=value)

    @routes.put("/keys/{key:.+}")
    async def put(request: web.Request) -> web.Response:
        check_names(request, "ttl", "expected", "absent")
        key, ttl = request.match_info["key"], seconds(request, "ttl")
        expected, is_absent = request.query.get("expected"), flag(request, "absent")
        try:
            value = (await request.read()).decode()
        except UnicodeDecodeError:
            raise web.HTTPBadRequest(text="the value must be text in UTF-8: encode it, for example as base64") from None
        if expected is None and not is_absent:
            await keys.put(key, value, ttl)
        elif expected is not None and is_absent:
            raise web.HTTPBadRequest(text="expected and absent exclude each other: give one of them")
        elif not await keys.compare_and_set(key, expected, value, ttl):
            now = "there is one already" if expected is None else "its value is another one"
            raise web.HTTPConflict(text=f"{key!r} stays as it is: {now}")
        return web.Response(status=204)

    @routes.delete("/keys/{key:.+}")
    async def delete(request: web.Request) -> web.Response:
        check_names(request)
        key = request.match_info["key"]
        if not await keys.delete(key):
            raise web.HTTPNotFound(text=f"there is no key {key!r}")
        return web.Response(status=204)

    return routes


# The other objects

_MAKE: Final[Mapping[str, Callable[[], Replicated]]] = {
    "Counter": Counter,
    "Dict": Dict[Any],
    "List": List[Any],
    "Queue": Queue[Any],
    "Set": Set[str],
}

_SPACE: Final = b" \t\r\n"
"""White space that JSON allows around a value."""


def make_objects(kinds: Mapping[str, str]) -> dict[str, Replicated]:
    """Return the objects of the node: the keys, and those that its settings name."""
    return {KEYS: Dict[str](), **{name: _MAKE[kind]() for name, kind in kinds.items()}}


def methods(target: Replicated) -> tuple[dict[str, Signature], dict[str, Signature]]:
    """Return the commands of an object, in their newest version, and its queries."""
    schema = target._schema()
    commands = {name: next(iter(versions.values())) for name, versions in schema.commands.items()}
    return _public(commands), _public(schema.queries)


def _public(found: Mapping[str, Signature]) -> dict[str, Signature]:
    return {name: signature for name, signature in found.items() if not name.startswith("_")}


def object_routes(objects: Mapping[str, Replicated]) -> web.RouteTableDef:
    """Return the routes below /objects."""
    routes = web.RouteTableDef()

    @routes.get("/objects")
    async def kinds(request: web.Request) -> web.Response:
        check_names(request)
        return web.json_response({name: type(target).__name__ for name, target in objects.items()})

    for name, target in objects.items():
        commands, queries = methods(target)
        for command, signature in commands.items():
            routes.post(f"/objects/{name}/{command}")(_command(getattr(target, command), signature))
        for query, signature in queries.items():
            routes.get(f"/objects/{name}/{query}")(_query(getattr(target, query), signature))
    return routes


def what_objects_have(objects: Mapping[str, Replicated], path: str) -> str | None:
    """Return a hint for a `path` without a route: which objects or methods exist. None unless it is below /objects."""
    root, _, rest = path.strip("/").partition("/")
    if root != "objects" or not rest:
        return None
    name = rest.partition("/")[0]
    if name not in objects:
        return f"the objects are {', '.join(objects)}, as the section [objects] of the settings says"
    commands, queries = methods(objects[name])
    return f"{name}, a {type(objects[name]).__name__}, has GET {', '.join(queries)}, and POST {', '.join(commands)}"


def _command(call: Callable[..., Awaitable[Any]], signature: Signature) -> Callable[..., Awaitable[web.Response]]:
    """Return a handler that calls a command with the arguments in the body."""

    async def answer(request: web.Request) -> web.Response:
        check_names(request)
        body = await request.read()
        try:
            given: Any = msgspec.json.decode(body) if body.strip(_SPACE) else {}
        except ValueError as error:
            raise web.HTTPBadRequest(text=f"the body is not JSON: {error}") from None
        if not isinstance(given, dict):
            raise web.HTTPBadRequest(text=f"the body must be a JSON object of arguments: {_takes(signature)}")
        arguments = {
            name: _read_argument(signature, name, value) for name, value in cast("dict[str, Any]", given).items()
        }
        return await _answer(call, signature, arguments)

    return answer


def _query(call: Callable[..., Awaitable[Any]], signature: Signature) -> Callable[..., Awaitable[web.Response]]:
    """Return a handler that calls a query with the arguments in the URL."""

    async def answer(request: web.Request) -> web.Response:
        check_names(request, *signature.hints, "stale")
        arguments = {
            name: request.query[name] if str in plain_types(hint) else whole(request, name)
            for name, hint in signature.hints.items()
            if name in request.query
        }
        return await _answer(call, signature, arguments, stale=flag(request, "stale"))

    return answer


def _read_argument(signature: Signature, name: str, value: Any) -> Any:
    """Convert an argument to the type that the command takes. JSON does not distinguish 5.0 from 5."""
    types = plain_types(signature.hints.get(name, Any))
    if int not in types or float in types or isinstance(value, bool):
        return value
    if isinstance(value, float) and value.is_integer():
        value = int(value)
    if isinstance(value, int) and not WHOLE_MIN <= value <= WHOLE_MAX:
        raise web.HTTPBadRequest(text=f"{name} = {value}: it must be a whole number from {WHOLE_MIN} to {WHOLE_MAX}")
    return value


async def _answer(
    call: Callable[..., Awaitable[Any]], signature: Signature, arguments: dict[str, Any], **how: bool
) -> web.Response:
    unknown = [name for name in arguments if name not in signature.hints]
    missing = [name for name in signature.required if name not in arguments]
    if unknown or missing:
        what = f"there is no argument {unknown[0]!r}" if unknown else f"{missing[0]} is missing"
        raise web.HTTPBadRequest(text=f"{what}: {_takes(signature)}")
    for name, value in arguments.items():
        is_time = name in seconds_of(signature) and isinstance(value, (int, float))
        if is_time and value <= 0 and value != signature.defaults.get(name):  # a default of 0 means no delay
            raise web.HTTPBadRequest(text=f"{name} = {value}: it must be a number of seconds above 0")
    try:
        result = await call(**arguments, **how)
    except TypeError as error:  # an exception inside a command is an ApplyError
        kind = web.HTTPConflict if _is_too_large(arguments) else web.HTTPBadRequest
        raise kind(text=str(error)) from None
    if hasattr(result, "_asdict"):  # a Job
        result = result._asdict()
    return web.Response(body=_encoded(result) + b"\n", content_type="application/json")


def _is_too_large(arguments: dict[str, Any]) -> bool:
    """Return whether an argument has a number of more than 64 bits. The answer is 409, as if a counter overflowed."""
    try:
        msgspec.msgpack.encode(arguments)
    except OverflowError:
        return True
    return False


def _encoded(result: Any) -> bytes:
    """Encode the result of a command or query. If msgspec refuses it, fall back to `to_json`.

    An error would mislead the caller, because the command is applied already.
    """
    try:
        return msgspec.json.encode(result)
    except (TypeError, ValueError, OverflowError):
        items: Any = [*result] if isinstance(result, (set, frozenset)) else result
        return msgspec.json.encode(to_json(items))


def seconds_of(signature: Signature) -> set[str]:
    """Return the names of the arguments that are durations. In ready-made objects, these are the only floats."""
    types = {name: plain_types(hint) for name, hint in signature.hints.items()}
    return {name for name, taken in types.items() if float in taken and str not in taken}  # `Any` includes str


def _takes(signature: Signature) -> str:
    return f"{signature.what} takes {', '.join(signature.hints) or 'none'}"


# /openapi.json, from which programs generate clients and tests

_TEXT: Final = {"type": "string"}
_FLAG: Final = {"type": "boolean"}
_SECONDS: Final = {"type": "number", "exclusiveMinimum": 0}
_ERROR: Final = {"$ref": "#/components/responses/Error"}
_NO_CONTENT: Final = {"204": {"description": "Done."}}


def describe(objects: Mapping[str, Replicated], admin: str, *, has_token: bool) -> dict[str, Any]:
    """Return the OpenAPI description of a node with these objects."""
    own: dict[str, Any] = {"security": [{"token": []}]} if has_token else {}
    listed = own | _get("The types of the objects, by name.", _json({}))
    paths = {**_describe_keys(own), "/objects": {"get": listed}}
    for name, target in objects.items():
        commands, queries = methods(target)
        paths |= {f"/objects/{name}/{it}": {"post": own | _describe_command(one)} for it, one in commands.items()}
        paths |= {f"/objects/{name}/{it}": {"get": own | _describe_query(one)} for it, one in queries.items()}
    return {
        "openapi": "3.1.0",
        "info": {"title": "aioraft serve", "version": aioraft.__version__},
        "paths": paths | _describe_admin(admin),
        "components": {
            "responses": {
                "Error": {
                    "description": "After 503 nothing has changed; after 504 a change may have been made.",
                    "content": {
                        "application/json": {"schema": {"$ref": "#/components/schemas/Error"}},
                        "text/plain": {"schema": _TEXT},
                    },
                }
            },
            "schemas": {
                "Error": {
                    "type": "object",
                    "properties": {
                        "error": {"type": "string", "description": "What happened, and what to do."},
                        "outcome": {"enum": [it.value for it in aioraft.Outcome]},
                    },
                    "required": ["error"],
                },
            },
            **({"securitySchemes": {"token": {"type": "http", "scheme": "bearer"}}} if has_token else {}),
        },
    }


def _describe_keys(own: Mapping[str, Any]) -> dict[str, Any]:
    key = {"name": "key", "in": "path", "required": True, "schema": {"type": "string", "minLength": 1}}
    text = {"text/plain": {"schema": _TEXT}}
    listed = [
        _parameter("prefix", _TEXT, "Only keys that begin with this."),
        _parameter("limit", {"type": "integer", "minimum": 1, "maximum": PAGE_MAX}, "The page size; see header Link."),
        _parameter("after", _TEXT, "Only keys after this one."),
        _parameter("values", _FLAG, "false: only the keys, as an array."),
        _stale(),
    ]
    # In the URL, each property is a parameter: `?expected=VALUE` or `?absent`.
    condition = {
        "type": "object",
        "properties": {"expected": _TEXT, "absent": _FLAG},
        "additionalProperties": False,
        "maxProperties": 1,
    }
    put = [
        _parameter("ttl", _SECONDS, "The key is deleted after this time in seconds."),
        _parameter("condition", condition, "Write only if the value is `expected`; with `absent`, only a new key."),
    ]
    values = {"anyOf": [{"type": "object", "additionalProperties": _TEXT}, {"type": "array", "items": _TEXT}]}
    return {
        "/keys": {"get": {**own, **_get("Keys and values.", _json(values)), "parameters": listed}},
        "/keys/{key}": {
            "parameters": [key],
            "get": {**own, **_get("A value.", text), "parameters": [_stale()]},
            "put": {
                **own,
                "summary": "Write a value.",
                "parameters": put,
                "requestBody": {"content": text},  # without a body, the value is empty
                "responses": {**_NO_CONTENT, "default": _ERROR},
            },
            "delete": {**own, "summary": "Remove a key.", "responses": {**_NO_CONTENT, "default": _ERROR}},
        },
    }


def _describe_admin(mount: str) -> dict[str, Any]:
    text = {"text/plain": {"schema": _TEXT}}
    return {
        f"{mount}healthz": {"get": _get("The process runs.", text)},
        f"{mount}readyz": {"get": _get("There is a leader, and this node has caught up.", text)},
        f"{mount}status": {"get": _get("The status of this node.", _json({"type": "object"}))},
        f"{mount}metrics": {"get": _get("Metrics for Prometheus.", text)},
    }


def _describe_command(signature: Signature) -> dict[str, Any]:
    arguments = {
        "type": "object",
        "properties": {name: _given(signature, name) for name in signature.hints},
        "additionalProperties": False,
        **({"required": signature.required} if signature.required else {}),
    }
    return {
        **_get(_summary(signature), _json(_schema(signature.hint))),
        "requestBody": {"content": _json(arguments), "required": bool(signature.required)},
    }


def _given(signature: Signature, name: str) -> Any:
    if name not in seconds_of(signature):
        return _schema(signature.hints[name])
    default = signature.defaults.get(name)
    return _SECONDS if default else {"anyOf": [_SECONDS, {"const": default}]}


def _describe_query(signature: Signature) -> dict[str, Any]:
    parameters = [
        {"name": name, "in": "query", "required": name in signature.required, "schema": _argument(hint)}
        for name, hint in signature.hints.items()
    ]
    return {**_get(_summary(signature), _json(_schema(signature.hint))), "parameters": [*parameters, _stale()]}


def _summary(signature: Signature) -> str:
    return (signature.function.__doc__ or signature.what).strip().splitlines()[0]


def _get(summary: str, content: Mapping[str, Any]) -> dict[str, Any]:
    return {"summary": summary, "responses": {"200": {"description": summary, "content": content}, "default": _ERROR}}


def _json(schema: Mapping[str, Any]) -> dict[str, Any]:
    return {"application/json": {"schema": schema}}


def _parameter(name: str, schema: Mapping[str, Any], description: str) -> dict[str, Any]:
    is_flag = {"allowEmptyValue": True} if schema is _FLAG else {}  # `?stale` alone
    return {"name": name, "in": "query", "schema": schema, "description": description, **is_flag}


def _stale() -> dict[str, Any]:
    return _parameter("stale", _FLAG, "Read what this node has applied, without waiting for a majority.")


def _argument(hint: Any) -> Any:
    """Return the schema of an argument in the URL, where a missing parameter stands for null."""
    schema = _schema(hint)
    return next((one for one in schema.get("anyOf", ()) if one != {"type": "null"}), schema)


def _schema(hint: Any) -> Any:
    """Return the schema of a type, with the range of its whole numbers."""
    if any(part is Job or typing.get_origin(part) is Job for part in (hint, *typing.get_args(hint))):
        lease = {"type": "integer", "description": "For `done`, `renew` and `give_back`."}
        job = {"type": "object", "properties": {"item": {}, "lease": lease}, "required": ["item", "lease"]}
        return {"anyOf": [job, {"type": "null"}]}
    return _bounded(msgspec.json.schema(hint))


def _bounded(schema: Any) -> Any:
    if isinstance(schema, list):
        return [_bounded(one) for one in cast("list[object]", schema)]
    if not isinstance(schema, dict):
        return schema
    fields = cast("dict[str, Any]", schema)
    limits = {"minimum": WHOLE_MIN, "maximum": WHOLE_MAX} if fields.get("type") == "integer" else {}
    return {key: _bounded(value) for key, value in fields.items()} | limits
