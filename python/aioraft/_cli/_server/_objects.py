"""The objects of `aioraft serve`, and its routes below /objects."""

from __future__ import annotations

import math
import sys
from collections.abc import Awaitable, Callable, Iterator, Mapping
from typing import Any, Final, cast

import msgspec
from aiohttp import web

from aioraft._binding._codec._values import plain_types
from aioraft._binding._memory import check_spare
from aioraft._core import weigh_json
from aioraft.objects import Dict, Replicated
from aioraft.objects._classes._signature import Signature
from aioraft.objects._codec._json import to_json

from .._data._object_kinds import make_served
from ._long_json import encode_in_pieces, json_in_pieces
from ._openapi import INT_MAX, INT_MIN, duration_arguments, public_methods
from ._requests import bool_parameter, check_parameter_names, int_parameter, read_body
from ._settings import (
    KEYS,
)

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
        return f"the objects are {', '.join(objects)}, as configured in the [objects] section"
    commands, queries = public_methods(objects[name])
    return f"{name}, a {type(objects[name]).__name__}, has GET {', '.join(queries)}, and POST {', '.join(commands)}"


def _command_handler(
    call: Callable[..., Awaitable[Any]], signature: Signature
) -> Callable[..., Awaitable[web.Response]]:
    """Return a handler that calls a command with the arguments in the body."""

    async def handle(request: web.Request) -> web.Response:
        given = await read_json(request)
        if not isinstance(given, dict):
            raise web.HTTPBadRequest(text=f"the body must be a JSON object of arguments: {_arguments_hint(signature)}")
        arguments = read_arguments(signature, cast("dict[str, Any]", given))
        return json_in_pieces(await _result_of(call, arguments), _encode_result, comma=b",", end=b"\n")

    return handle


def _query_handler(call: Callable[..., Awaitable[Any]], signature: Signature) -> Callable[..., Awaitable[web.Response]]:
    """Return a handler that calls a query with the arguments in the URL."""

    async def handle(request: web.Request) -> web.Response:
        check_parameter_names(request, *signature.hints, "stale")
        arguments = {
            name: _parameter(request, name, hint) for name, hint in signature.hints.items() if name in request.query
        }
        stale = bool_parameter(request, "stale")
        result = await _result_of(call, read_arguments(signature, arguments), stale=stale)
        return json_in_pieces(result, _encode_result, comma=b",", end=b"\n")

    return handle


def _parameter(request: web.Request, name: str, hint: Any) -> object:
    if hint == list[str]:
        return request.query.getall(name)
    if hint is bool:
        return bool_parameter(request, name)
    return request.query[name] if str in plain_types(hint) else int_parameter(request, name)


async def read_json(request: web.Request) -> Any:
    """Read the body of a request that takes no parameters. An empty one stands for {}."""
    check_parameter_names(request)
    body = await read_body(request)
    check_spare(weigh_json(body), "the request")
    try:
        return msgspec.json.decode(body) if body.strip(_JSON_WHITESPACE) else {}
    except ValueError as error:
        raise web.HTTPBadRequest(text=f"the body is not JSON: {error}") from None


def _read_argument(signature: Signature, name: str, value: Any) -> Any:
    """Convert an argument to the type that the command takes. JSON does not distinguish 5.0 from 5."""
    types = plain_types(signature.hints.get(name, Any))
    if int not in types or float in types or isinstance(value, bool):
        return value
    if isinstance(value, float) and value.is_integer():
        value = int(value)
    if isinstance(value, int) and not INT_MIN <= value <= INT_MAX:
        raise web.HTTPBadRequest(text=f"{name} = {value}: it must be an integer from {INT_MIN} to {INT_MAX}")
    return value


def read_arguments(signature: Signature, given: dict[str, Any]) -> dict[str, Any]:
    arguments = {name: _read_argument(signature, name, value) for name, value in given.items()}
    unknown = [name for name in arguments if name not in signature.hints]
    missing = [name for name in signature.required if name not in arguments]
    if unknown or missing:
        what = f"there is no argument {unknown[0]!r}" if unknown else f"{missing[0]} is missing"
        raise web.HTTPBadRequest(text=f"{what}: {_arguments_hint(signature)}")
    for name, value in arguments.items():
        is_duration = name in duration_arguments(signature) and isinstance(value, (int, float))
        if is_duration and value <= 0 and value != signature.defaults.get(name):  # a default of 0 means no delay
            raise web.HTTPBadRequest(text=f"{name} = {value}: it must be a positive number of seconds")
    return arguments


async def call_method(call: Callable[..., Awaitable[Any]], arguments: dict[str, Any]) -> Iterator[bytes]:
    """Return the result as pieces of JSON, which are encoded as they are taken."""
    return encode_in_pieces(await _result_of(call, arguments), _encode_result, comma=b",")


async def _result_of(call: Callable[..., Awaitable[Any]], arguments: dict[str, Any], **options: bool) -> Any:
    try:
        result = await call(**arguments, **options)
    except TypeError as error:
        # The arguments were refused. If the command itself had raised a TypeError, it would arrive as an ApplyError.
        raise refusal_of(error, arguments) from None
    return [*map(_with_names, result)] if result.__class__ is list else _with_names(result)


def _with_names(result: Any) -> Any:
    return result._asdict() if hasattr(result, "_asdict") else result  # such as a Job


def refusal_of(error: TypeError, arguments: dict[str, Any]) -> web.HTTPError:
    return (web.HTTPConflict if _is_too_large(arguments) else web.HTTPBadRequest)(text=str(error))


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
    try:  # msgspec would write an endless `ttl` as null, which means that the key is missing
        return msgspec.json.encode(sys.float_info.max if result == math.inf else result)
    except (TypeError, ValueError, OverflowError):
        items: Any = [*result] if isinstance(result, (set, frozenset)) else result
        return msgspec.json.encode(to_json(items))


def _arguments_hint(signature: Signature) -> str:
    return f"{signature.what} takes {', '.join(signature.hints) or 'none'}"
