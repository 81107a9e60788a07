"""Runs a follower's `on_response_prepare` handlers for a response that comes from the leader. Needs aiohttp.

The leader has run the same handlers already, and they do not expect their own headers: aiohttp-cors asserts that they
are absent, and others add them again. Yet they cannot be skipped, because some depend on the caller's own connection,
such as one that adds Strict-Transport-Security only over TLS.
"""

from __future__ import annotations

import logging
from typing import Any, Final, cast

from aiohttp import web
from multidict import CIMultiDict

_REPEATABLE: Final = frozenset({"content-security-policy", "link", "server-timing", "set-cookie", "vary", "via"})
"""The headers of which a response may have several. A second value of any other would contradict the leader's."""

_failed_handlers: Final[set[str]] = set()

_log: Final = logging.getLogger("aioraft.web")


async def prepare_forwarded(response: web.StreamResponse, request: web.Request) -> None:
    """Send the headers of a forwarded response. Handlers may add or remove a header, but not change the leader's."""
    await response.prepare(cast("web.Request", _ForwardedRequest(request, response.headers.copy())))


class _ForwardedRequest:
    """Stands in for a request in `StreamResponse.prepare`, which has no public way to control the handlers."""

    def __init__(self, request: web.Request, leader_headers: CIMultiDict[str]) -> None:
        self._request = request
        self._leader_headers = leader_headers

    def __getattr__(self, name: str) -> Any:
        return getattr(self._request, name)

    async def _prepare_hook(self, response: web.StreamResponse) -> None:
        """Called by aiohttp once it has added its own headers, and before it sends them."""
        for app in self._request.match_info.apps:
            for handler in app.on_response_prepare:
                try:
                    await handler(self._request, response)
                except (AssertionError, KeyError):
                    pass  # it has found a header that the leader's handler has added, or missed one that it has removed
                except Exception as error:
                    # The leader has done the work, so its answer must arrive.
                    _log_failure(handler, error)
        for name in self._leader_headers:
            leader_values = self._leader_headers.getall(name)
            values = response.headers.getall(name, leader_values)
            if values != leader_values:
                del response.headers[name]
                kept = leader_values + _additions(name.lower(), leader_values, values)
                response.headers.extend((name, value) for value in kept)


def _additions(name: str, leader_values: list[str], values: list[str]) -> list[str]:
    """Return the `values` that the handlers have added to the leader's, and that are no duplicates."""
    if name not in _REPEATABLE or values[: len(leader_values)] != leader_values:
        return []
    if name == "set-cookie":
        cookies = {value.partition("=")[0] for value in leader_values}
        return [value for value in values if value.partition("=")[0] not in cookies]
    return [value for value in values if value not in leader_values]


def _log_failure(handler: object, error: Exception) -> None:
    """Log the first exception of each handler."""
    name = getattr(handler, "__qualname__", type(handler).__qualname__)
    if name not in _failed_handlers:
        _failed_handlers.add(name)
        _log.error(
            "the on_response_prepare handler %s raised for a forwarded response, which was sent anyway. Its further "
            "exceptions are not logged",
            name,
            exc_info=error,
        )
