"""`Forwarder`: the reverse proxy behind `aioraft.aiohttp.on_leader(proxy=True)`. Needs aiohttp."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import logging
import os
import socket
import ssl
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from types import SimpleNamespace
from typing import Final

from aiohttp import (
    ClientConnectionError,
    ClientConnectorError,
    ClientError,
    ClientResponseError,
    ClientSession,
    ClientTimeout,
    DummyCookieJar,
    StreamReader,
    TCPConnector,
    TraceConfig,
    web,
)
from multidict import CIMultiDict, CIMultiDictProxy
from yarl import URL

from ._aiohttp_prepare_handlers import prepare_forwarded
from ._error_responses import RETRY_AFTER_S

_FORWARDED_HEADER: Final = "Aioraft-Passed-On"
"""Marks a forwarded request. Otherwise two nodes that each regard the other as leader would forward it in a loop."""

# These headers are about one connection (RFC 9110, 7.6.1), and so are those that "Connection" names.
_HOP_BY_HOP: Final = frozenset(
    {
        "connection",
        "keep-alive",
        "proxy-authenticate",
        "proxy-authorization",
        "proxy-connection",
        "te",
        "trailer",
        "transfer-encoding",
        "upgrade",
    }
)
_SAFE_METHODS: Final = frozenset({"GET", "HEAD", "OPTIONS", "TRACE"})
"""The methods that change no state (RFC 9110, 9.2.1)."""
_IDLE_TIMEOUT_MAX_S: Final = 0.25
"""Far below the default keep-alive timeouts of servers, such as gunicorn's two seconds."""
_CONNECT_TIMEOUT_S: Final = 2.0
_SILENCE_S: Final = 5.0
"""How long the forwarder waits for data from an old leader that this node is no longer connected to. If that process
is frozen, its machine keeps the HTTP connection open."""
_CHECK_INTERVAL_S: Final = 0.5
_HEADER_BYTES_MAX: Final = 1 << 18
"""The longest header of the leader's response. aiohttp's client would stop at 8 kB, but its server has no limit."""
_CALLER_HAS_LEFT: Final = 499
"""The status in the access log for a caller that has closed its connection, as in nginx."""

_log: Final = logging.getLogger("aioraft.web")


def unavailable(reason: str) -> web.HTTPServiceUnavailable:
    """Return the exception for 503 with Retry-After."""
    return web.HTTPServiceUnavailable(text=reason, headers={"Retry-After": str(RETRY_AFTER_S)})


class Forwarder:
    """Forwards the requests of one application to other nodes."""

    def __init__(self) -> None:
        self._session: ClientSession | None = None

    async def close(self) -> None:
        """Close the connections. If the application is started again, the next request opens new ones."""
        session, self._session = self._session, None
        if session is not None:
            await session.close()

    async def forward(
        self, request: web.Request, target: URL, is_leader_alive: Callable[[], bool]
    ) -> web.StreamResponse:
        """Forward a request to `target`, and stream the answer back.

        Gives up once `is_leader_alive` returns false and no data has arrived for `_SILENCE_S`.

        A request that may change state is sent at most once. If the leader does not respond, the answer is 503 if the
        request was never sent, and otherwise 502. It names no addresses: they are only in the log messages.
        """
        if _FORWARDED_HEADER in request.headers:
            raise unavailable(
                "the request was forwarded to this node, which is not the leader: an election is in progress"
            )
        body = await _whole_body(request)
        if self._session is None:
            self._session = _create_session(_idle_timeout_s(request.protocol.keepalive_timeout))
        headers = _end_to_end_headers(request.headers)
        if _is_decompressed(request):
            # The body is forwarded without compression, as a handler here would read it.
            headers.popall("Content-Encoding", None)
            headers.popall("Content-Length", None)
        headers[_FORWARDED_HEADER] = "1"
        delivery = _Delivery(is_retryable=request.method in _SAFE_METHODS and body is None)
        response: web.StreamResponse | None = None
        try:
            async with (
                _timeout_if_leader_lost(is_leader_alive) as record_activity,
                self._session.request(
                    request.method,
                    target,
                    headers=headers,
                    data=body,
                    allow_redirects=False,
                    trace_request_ctx={"delivery": delivery},
                ) as upstream,
            ):
                record_activity()
                response = web.StreamResponse(
                    status=upstream.status, reason=upstream.reason, headers=_end_to_end_headers(upstream.headers)
                )
                await prepare_forwarded(response, request)
                async for part in upstream.content.iter_any():
                    record_activity()
                    await response.write(part)
                await response.write_eof()
                return response
        except (ClientError, ConnectionError, TimeoutError) as error:
            # aiohttp raises the same exceptions for the caller's connection as for the leader's.
            if request.transport is None or request.transport.is_closing():
                return web.Response(status=_CALLER_HAS_LEFT) if response is None else response
            if response is not None and response.prepared:
                raise  # break the connection, so that the client does not treat a partial answer as complete
            if request.content.exception() is not None:
                raise web.HTTPBadRequest(text="the body of the request is malformed") from None
            if not delivery.is_sent:
                _log.warning(
                    "a request could not be forwarded to the leader at %s: %s", target.origin(), _summary(error)
                )
                raise unavailable("the leader cannot be reached: try again") from None
            _log.warning(
                "the leader did not respond to a forwarded request that it may have received: %s", _summary(error)
            )
            raise web.HTTPBadGateway(
                text="the leader did not respond, but may have processed the request: check before retrying"
            ) from None


def _summary(error: Exception) -> str:
    """Describe an error of aiohttp's client for the log. Its own text may have the URL, the headers and the answer."""
    if isinstance(error, ClientResponseError):
        return "its response is not valid HTTP"
    cause = error.os_error if isinstance(error, ClientConnectorError) else error
    if isinstance(cause, (socket.gaierror, ssl.SSLError)):
        return str(cause)
    if isinstance(cause, OSError) and cause.errno:
        return os.strerror(cause.errno)
    return type(error).__name__


@dataclasses.dataclass
class _Delivery:
    """The state of one forwarded request, across aiohttp's attempts to send it."""

    is_retryable: bool
    is_sent: bool = False


def _idle_timeout_s(server_timeout_s: float | None) -> float:
    """Return how long an idle connection may be reused. The leader probably has this server's keep-alive timeout.

    If the leader closed a connection just as a request was sent, that request would fail, and could not be retried. But
    a new connection for each request would use up the ports under load.
    """
    if server_timeout_s is None:
        return _IDLE_TIMEOUT_MAX_S
    return min(server_timeout_s / 4, _IDLE_TIMEOUT_MAX_S)


def _create_session(idle_timeout_s: float) -> ClientSession:
    tracing = TraceConfig()
    tracing.on_request_headers_sent.append(_before_sending)
    return ClientSession(
        # By default aiohttp allows 100 connections, so that 100 streams would keep all other requests waiting.
        connector=TCPConnector(limit=0, keepalive_timeout=idle_timeout_s),
        auto_decompress=False,
        max_line_size=_HEADER_BYTES_MAX,
        max_field_size=_HEADER_BYTES_MAX,
        cookie_jar=DummyCookieJar(),
        timeout=ClientTimeout(total=None, sock_connect=_CONNECT_TIMEOUT_S),
        skip_auto_headers=("Accept", "Accept-Encoding", "Content-Type", "User-Agent"),
        trace_configs=[tracing],
    )


async def _before_sending(_session: ClientSession, context: SimpleNamespace, _parameters: object) -> None:
    """Record that a request is sent, and prevent a second attempt unless that is harmless.

    aiohttp retries a PUT or DELETE whose connection breaks, and has no public setting against that. The leader would
    commit it twice. Despite its name, `on_request_headers_sent` runs before the first byte of each attempt is written.
    """
    delivery: _Delivery = context.trace_request_ctx["delivery"]
    if delivery.is_sent and not delivery.is_retryable:
        raise ClientConnectionError("the connection broke, and the request must not be sent again")
    delivery.is_sent = True


async def _stream_body(already_read: bytes, rest: StreamReader) -> AsyncIterator[bytes]:
    if already_read:
        yield already_read
    async for part in rest.iter_any():
        yield part


async def _whole_body(request: web.Request) -> AsyncIterator[bytes] | None:
    """Return the body to forward. Raises status 500 if any part of it has been consumed and is no longer available."""
    if not request.body_exists:
        return None
    content = request.content
    cached = await request.read() if content.at_eof() else b""  # aiohttp caches what `read`, `text` and `json` consume
    if len(cached) == content._cursor:  # it has no public count of the consumed bytes
        return _stream_body(cached, content)
    _log.error(
        "on_leader(proxy=True) cannot forward a request, because a middleware has consumed its body through "
        "request.content, multipart(), or post() of a multipart form: use request.read() there, or redirect instead"
    )
    raise web.HTTPInternalServerError(
        text="the request was not forwarded to the leader, because this server had already consumed its body"
    )


@contextlib.asynccontextmanager
async def _timeout_if_leader_lost(is_leader_alive: Callable[[], bool]) -> AsyncGenerator[Callable[[], None]]:
    """Raise TimeoutError in the body once `is_leader_alive` returns false and no data has arrived for `_SILENCE_S`.

    Yields a function to call when data has arrived.
    """
    loop = asyncio.get_running_loop()
    last_data_at = loop.time()

    def record_activity() -> None:
        nonlocal last_data_at
        last_data_at = loop.time()

    async def watch(limit: asyncio.Timeout) -> None:
        while is_leader_alive() or loop.time() - last_data_at < _SILENCE_S:  # noqa: ASYNC110 - neither has an event
            await asyncio.sleep(_CHECK_INTERVAL_S)
        limit.reschedule(loop.time())

    async with asyncio.timeout(None) as limit:
        watching = asyncio.create_task(watch(limit))
        try:
            yield record_activity
        finally:
            watching.cancel()


def _is_decompressed(request: web.Request) -> bool:
    """Whether the web server has decompressed the body, as aiohttp does by default."""
    if hasattr(StreamReader, "total_compressed_bytes"):
        return request.body_exists and request.content.total_compressed_bytes is not None
    # We also support aiohttp before 3.13, where no public attribute shows it.
    settings = getattr(getattr(request.protocol, "_manager", None), "_kwargs", {})
    is_known = getattr(request._message, "compression", None) is not None
    return is_known and bool(settings.get("auto_decompress", True))


def _end_to_end_headers(headers: CIMultiDictProxy[str]) -> CIMultiDict[str]:
    """Return the headers that are not about a single connection."""
    named = {name.strip().lower() for value in headers.getall("Connection", ()) for name in value.split(",")}
    dropped = _HOP_BY_HOP | named
    # If a repeated header is spelled in two ways, aiohttp's client keeps only the last value.
    spellings = {name.lower(): name for name in headers}
    return CIMultiDict(
        (spellings[name.lower()], value) for name, value in headers.items() if name.lower() not in dropped
    )
