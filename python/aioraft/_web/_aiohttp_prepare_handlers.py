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
                except Exception as error:
                    # The leader has done the work, so its answer must arrive. It logs a handler that fails there too.
                    _log.debug(
                        "an on_response_prepare handler raised %s for a forwarded response", type(error).__name__
                    )
        for name in self._leader_headers:
            values = self._leader_headers.getall(name)
            if response.headers.getall(name, values) != values:
                del response.headers[name]
                response.headers.extend((name, value) for value in values)
