"""The routes of `aioraft serve` below /keys."""

from __future__ import annotations

import json

from aiohttp import web

from aioraft.objects import Dict

from ._long_json import json_in_pieces
from ._openapi import PAGE_MAX
from ._requests import bool_parameter, check_parameter_names, int_parameter, read_body, seconds_parameter


def _json_response(result: object, headers: dict[str, str]) -> web.Response:
    response = json_in_pieces(result, lambda it: json.dumps(it).encode(), comma=b", ")
    response.charset = "utf-8"
    response.headers.update(headers)
    return response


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
            return _json_response(await keys.items(prefix, stale=stale), {})
        found = await keys.keys(prefix, after, None if limit is None else limit + 1, stale=stale)
        page, headers = found[:limit], dict[str, str]()
        if len(page) < len(found):
            headers["Link"] = f'<{request.rel_url.update_query(after=page[-1])}>; rel="next"'
        return _json_response(await keys.get_many(page, stale=True) if has_values else page, headers)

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
            value = (await read_body(request)).decode()
        except UnicodeDecodeError:
            raise web.HTTPBadRequest(text="the value must be text in UTF-8: encode it, for example as base64") from None
        if expected is None and not is_absent:
            await keys.put(key, value, ttl)
        elif expected is not None and is_absent:
            raise web.HTTPBadRequest(text="expected and absent are mutually exclusive: give one of them")
        elif not await keys.compare_and_set(key, expected, value, ttl):
            reason = "it already exists" if expected is None else "it has a different value"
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
