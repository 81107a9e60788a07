"""Web servers without sockets, for applications of aiohttp and ASGI."""

from __future__ import annotations

import abc
import asyncio
import contextlib
import dataclasses
import http.client
import io
import json
import logging
import sys
import urllib.parse
from collections.abc import AsyncGenerator, Callable
from typing import Any, Final, NamedTuple, cast

from ..._binding._errors import describe_type
from ..._binding._hook_detection import takes_arguments

_DRAIN_S: Final = 20.0
"""How long a server that stops waits for its last requests."""
_PEER: Final = ("127.0.0.1", 50000)
_LOCAL: Final = ("127.0.0.1", 80)


class Request(NamedTuple):
    method: str
    target: str
    headers: dict[str, str]
    body: bytes


@dataclasses.dataclass(frozen=True)
class WebResponse:
    """The complete response to a `WebClient` request."""

    status: int
    """The HTTP status."""
    content: bytes
    """The body."""
    headers: http.client.HTTPMessage = dataclasses.field(default_factory=http.client.HTTPMessage, repr=False)
    """The headers, with case-insensitive names: `response.headers["etag"]`."""

    @property
    def status_code(self) -> int:
        """`status`, as httpx names it."""
        return self.status

    @property
    def text(self) -> str:
        """The body as text."""
        return self.content.decode(self.headers.get_content_charset("utf-8"), "replace")

    def json(self) -> Any:
        """Return the body, decoded as JSON. Raises ValueError."""
        try:
            return json.loads(self.content)
        except ValueError as error:
            raise ValueError(f"a response with status {self.status} is not JSON: check its status first") from error


class Server(abc.ABC):
    def __init__(self, app: Any, on_error: Callable[[BaseException], None]) -> None:
        self._app = app
        self._on_error = on_error
        self.last_error: BaseException | None = None
        """The last exception that a handler has let through."""

    @abc.abstractmethod
    def running(self) -> contextlib.AbstractAsyncContextManager[None]:
        """Start the application. After the body, finish its requests, and end it."""

    @abc.abstractmethod
    async def answer(self, request: Request) -> WebResponse:
        """Handle one request. If this is cancelled, the client has disconnected, and the handler goes on."""

    def _report_error(self, error: BaseException) -> None:
        self.last_error = error
        self._on_error(error)


def server_for(name: str, app: object, on_error: Callable[[BaseException], None]) -> Server:
    """Return a server for an aiohttp or ASGI application.

    `on_error` gets each exception that a handler lets through.
    """
    if (web := sys.modules.get("aiohttp.web")) is not None and isinstance(app, web.Application):
        return _AiohttpServer(app, on_error)
    if takes_arguments(app, 3):
        return _AsgiServer(app, on_error)
    raise TypeError(
        f"{name} gives {describe_type(app)}: name an aiohttp or ASGI application, or a function without arguments "
        "that returns one"
    )


def _incomplete() -> WebResponse:
    return WebResponse(502, b"the application has not completed its answer\n")


class _AiohttpServer(Server):
    """aiohttp's own server, with connections in memory."""

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncGenerator[None]:
        from aiohttp import web

        runner = web.AppRunner(
            self._app, access_log=None, logger=_ErrorLog(self._report_error), shutdown_timeout=_DRAIN_S
        )
        try:
            await runner.setup()
            self._accept = cast("Callable[[], asyncio.Protocol]", runner.server)
            yield
        finally:
            await runner.cleanup()

    async def answer(self, request: Request) -> WebResponse:
        headers = "".join(f"{name}: {it}\r\n" for name, it in (request.headers | {"connection": "close"}).items())
        protocol = self._accept()
        with contextlib.closing(_Connection(protocol)) as connection:
            protocol.connection_made(connection)
            protocol.data_received(
                f"{request.method} {request.target} HTTP/1.1\r\n{headers}\r\n".encode() + request.body
            )
            await connection.closed.wait()
        try:
            with http.client.HTTPResponse(cast("Any", connection), method=request.method) as response:
                response.begin()
                return WebResponse(response.status, response.read(), response.headers)
        except http.client.HTTPException:
            return _incomplete()


class _ErrorLog(logging.Logger):
    """aiohttp reports the exception of a handler only to its logger."""

    def __init__(self, report_error: Callable[[BaseException], None]) -> None:
        super().__init__("aiohttp.server", logging.WARNING)
        self._report_error = report_error

    def exception(self, *_: object, exc_info: object = None, **__: object) -> None:
        if isinstance(exc_info, BaseException):
            self._report_error(exc_info)


class _Connection(asyncio.Transport):
    """Collects what the server writes."""

    def __init__(self, protocol: asyncio.Protocol) -> None:
        super().__init__({"peername": _PEER, "sockname": _LOCAL})
        self._protocol, self._written, self._loop = protocol, bytearray(), asyncio.get_running_loop()
        self.closed = asyncio.Event()

    def makefile(self, _: str) -> io.BytesIO:
        """Return the written bytes as a file. `http.client` calls this method of a socket."""
        return io.BytesIO(self._written)

    def write(self, data: Any) -> None:
        self._written += data

    def is_closing(self) -> bool:
        return self.closed.is_set()

    def close(self) -> None:
        if not self.closed.is_set():
            self.closed.set()
            self._loop.call_soon(self._protocol.connection_lost, None)

    abort = close

    def pause_reading(self) -> None:
        """The whole request has arrived already."""

    resume_reading = pause_reading


class _AsgiServer(Server):
    def __init__(self, app: Any, on_error: Callable[[BaseException], None]) -> None:
        super().__init__(app, on_error)
        self._state: dict[str, object] = {}
        self._handlers: set[asyncio.Task[None]] = set()

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncGenerator[None]:
        events, started = asyncio.Queue[dict[str, str]](), asyncio.get_running_loop().create_future()

        async def send(message: dict[str, Any]) -> None:
            if message["type"] == "lifespan.startup.complete":
                started.set_result(None)
            elif message["type"].endswith(".failed"):
                raise sys.exception() or RuntimeError(f"the lifespan failed: {message.get('message')}")

        events.put_nowait({"type": "lifespan.startup"})
        scope = {"type": "lifespan", "asgi": {"version": "3.0"}, "state": self._state}
        lifespan = asyncio.create_task(self._app(scope, events.get, send))
        await asyncio.wait([lifespan, started], return_when=asyncio.FIRST_COMPLETED)
        if lifespan.done():
            lifespan.result()
        try:
            yield
        finally:
            if self._handlers:
                await asyncio.wait(self._handlers, timeout=_DRAIN_S)
            events.put_nowait({"type": "lifespan.shutdown"})
            await lifespan

    async def answer(self, request: Request) -> WebResponse:
        unread = [request.body]
        ended = asyncio.Event()
        status = 500
        headers = http.client.HTTPMessage()
        body = bytearray()
        response = _incomplete()

        async def receive() -> dict[str, object]:
            if unread:
                return {"type": "http.request", "body": unread.pop(), "more_body": False}
            await ended.wait()
            return {"type": "http.disconnect"}

        async def send(message: dict[str, Any]) -> None:
            nonlocal status, response
            if message["type"] == "http.response.start":
                status = message["status"]
                for name, value in message.get("headers", ()):
                    headers[name.decode("latin-1")] = value.decode("latin-1")
            elif message["type"] == "http.response.body":
                body.extend(b"" if request.method == "HEAD" else message.get("body", b""))
                if not message.get("more_body"):
                    response = WebResponse(status, bytes(body), headers)
                    ended.set()  # the handler may go on, with its background tasks

        async def handle() -> None:
            try:
                await self._app(self._scope(request), receive, send)
            except Exception as error:
                self._report_error(error)
            ended.set()

        self._handlers.add(handler := asyncio.create_task(handle()))
        handler.add_done_callback(self._handlers.discard)
        try:
            await ended.wait()
        finally:
            ended.set()
        return response

    def _scope(self, request: Request) -> dict[str, object]:
        path, _, query = request.target.partition("?")
        return {
            "type": "http",
            "asgi": {"version": "3.0"},
            "http_version": "1.1",
            "method": request.method,
            "scheme": "http",
            "path": urllib.parse.unquote(path),
            "raw_path": path.encode(),
            "root_path": "",
            "query_string": query.encode(),
            "headers": [(name.encode(), value.encode()) for name, value in request.headers.items()],
            "client": _PEER,
            "server": _LOCAL,
            "state": dict(self._state),
        }
