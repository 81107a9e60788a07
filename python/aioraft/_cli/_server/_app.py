"""The web application of `aioraft serve`: which requests it refuses, and how it answers errors."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from typing import Any, Final, cast

from aiohttp import web
from aiohttp.typedefs import Handler

import aioraft
from aioraft._binding._config import is_loopback
from aioraft._web._admin import Admin
from aioraft._web._token import Token
from aioraft.aiohttp import _serve_admin
from aioraft.objects import Dict, Replicated

from ._key_value_routes import key_routes
from ._objects import object_routes, objects_hint
from ._openapi import describe
from ._settings import (
    KEYS,
)
from ._transaction import transaction_routes

ADMIN_PATH: Final = "/raft/"
"""The path of the dashboard."""

_OBJECTS: Final = web.AppKey("objects", Mapping[str, Replicated])

_COPIED_HEADERS: Final = ("Allow", "Retry-After", "WWW-Authenticate")
"""Headers that are copied when an error response is rewritten, because clients act on them."""


def make_app(
    node: aioraft.Node[Any], objects: Mapping[str, Replicated], secret: str | None, *, is_local: bool
) -> web.Application:
    """Build the web application. If there is a `secret`, requests must contain it as their token.

    `is_local`: only this machine can connect.
    """
    if secret is None:
        guards = [_refuse_other_names, _refuse_other_pages] if is_local else [_refuse_other_pages]
        admin = _serve_admin(node, Admin(node, token=None, open_to="anywhere"))  # as open as the keys
    else:
        token = Token(secret)
        token.log_if_placeholder("http.token")
        # Every client of the keys has this token, so it must not change the members.
        admin = _serve_admin(node, Admin(node, token=token, has_commands=False))
        guards = [_require_token(token, admin)]
    app = web.Application(middlewares=[_error_middleware, *guards], client_max_size=node.config.max_entry_bytes)
    app[_OBJECTS] = objects
    app.add_routes(key_routes(cast("Dict[str]", objects[KEYS])))
    app.add_routes(object_routes(objects))
    app.add_routes(transaction_routes(node, objects))
    description = describe(objects, ADMIN_PATH, has_token=secret is not None)

    async def show_description(_: web.Request) -> web.Response:
        return web.json_response(description)

    app.router.add_get("/openapi.json", show_description)
    app.router.add_get("/", _redirect_to_dashboard)
    app.add_subapp(ADMIN_PATH, admin)
    return app


async def _redirect_to_dashboard(_: web.Request) -> web.Response:
    raise web.HTTPFound(ADMIN_PATH)


def _require_token(token: Token, admin: web.Application) -> Any:
    """Return a middleware that refuses requests without the token, except those for `admin`, which has its own rules.

    It also refuses unknown paths and the API's description, because their answers name the objects.
    """

    @web.middleware
    async def check(request: web.Request, handler: Handler) -> web.StreamResponse:
        is_exempt = admin in request.match_info.apps or request.match_info.handler is _redirect_to_dashboard
        if not is_exempt and not token.matches(request.headers):
            raise web.HTTPUnauthorized(text=token.refusal, headers={"WWW-Authenticate": "Bearer"})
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
        raise web.HTTPBadRequest(text="the Host header must be a host with a port, such as 127.0.0.1:8000") from None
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
        raise web.HTTPForbidden(
            text=f"a page from {origin} is not allowed to make changes: set http.token, and send it"
        )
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
    except aioraft.KeyReusedError as error:
        return _error_response(request, 422, error, error.outcome)
    except aioraft.ApplyError as error:
        return _error_response(request, 409, error.__cause__ or error, error.outcome)
    except aioraft.AppliedWithoutResultError as error:
        return _error_response(request, 409 if request.path == "/transaction" else 504, error, error.outcome)
    except aioraft.OutcomeUnknownError as error:  # its message recommends `key=`, which only /transaction offers
        text = "timed out, but the change may have been made, or may still be: retry only if it is idempotent"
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
        return _error_response(request, 400, f"the body does not match its headers: {error}")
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
    if status == 503 and not isinstance(error, aioraft.UnknownFieldError):  # repeating that one does not help
        kept["Retry-After"] = "1"
    sentence = str(error).strip()
    if not request.path.startswith(("/objects", "/transaction")) and "application/json" not in request.headers.get(
        "Accept", ""
    ):
        return web.Response(text=f"{sentence}\n", status=status, headers=kept)
    outcome_field = {} if outcome is None else {"outcome": outcome.value}
    return web.json_response({"error": sentence, **outcome_field}, status=status, headers=kept)


_log = logging.getLogger("aioraft.serve")
