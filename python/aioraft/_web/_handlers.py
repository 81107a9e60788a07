"""Wrappers for aiohttp's handlers: `on_leader`, `linearizable`, and `answer_errors` for a whole application.

`Forwarder` forwards a request to the leader, and streams the answer back.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import itertools
import logging
from collections.abc import AsyncGenerator, Callable, Generator
from typing import Any, Final, overload

from aiohttp import (
    ClientConnectorError,
    ClientError,
    ClientSession,
    ClientTimeout,
    DummyCookieJar,
    TCPConnector,
    web,
)
from aiohttp.typedefs import Handler
from multidict import CIMultiDict, CIMultiDictProxy

from .._calls import Calls
from .._errors import RaftError, shown
from .._node import Node
from .._status import Status
from ._admin import RETRY_AFTER_S, member_urls, refusal

__all__ = ["FORWARDER", "NODE", "Forwarder", "answer_errors", "linearizable", "on_leader"]


NODE: Final[web.AppKey[Node[Any]]] = web.AppKey("aioraft.node", Node)
"""The key of the application under which `setup` stores the node by default."""


@overload
def on_leader(handler: Handler, /) -> Handler: ...
@overload
def on_leader(*, proxy: bool = ..., key: web.AppKey[Any] = ...) -> Callable[[Handler], Handler]: ...
def on_leader(
    handler: Handler | None = None, /, *, proxy: bool = False, key: web.AppKey[Any] = NODE
) -> Handler | Callable[[Handler], Handler]:
    """Run a handler on the leader only. Other nodes redirect the client to the leader, or forward the request.

    ```python
    @routes.post("/orders")
    @aioraft.aiohttp.on_leader
    async def order(request: web.Request) -> web.Response: ...
    ```

    The redirect (307) leads to the same path at the leader's HTTP address, which the leader has as
    `Node(metadata={"http": "http://10.0.0.1:8080"})`. With `proxy` the node forwards the request, and streams the
    bodies in both directions; websockets are redirected anyway. The answer to a forwarded request is 502 if the leader
    has ended or hangs: it may have carried out the request. Without a leader, or without its address, the answer is
    503, with Retry-After.

    Calls on the node work everywhere without this: it is for what the leader does faster, or keeps in memory. Two nodes
    may briefly take themselves for the leader: use `propose` or a lock for what must not be done twice.
    """
    if handler is None:
        return functools.partial(_on_leader, proxy=proxy, key=key)
    return _on_leader(handler, proxy=proxy, key=key)


def _on_leader(handler: Handler, *, proxy: bool, key: web.AppKey[Any]) -> Handler:
    @functools.wraps(handler)
    async def lead(request: web.Request) -> web.StreamResponse:
        node: Calls[Any] = request.config_dict[key]
        with _saying_why():
            status = node.status()
        if status.role == "leader":
            return await handler(request)
        if status.leader is None:
            raise unavailable("no node leads at the moment")
        url = member_urls(node).get(status.leader)
        if url is None:
            raise unavailable(_why_no_url(node, status))
        target = url + request.rel_url.raw_path_qs
        if not proxy or request.headers.get("upgrade", "").lower() == "websocket":
            raise web.HTTPTemporaryRedirect(target)
        if was_passed_on(request):
            raise unavailable("this node was taken for the leader, and is not: an election is under way")
        return await request.config_dict[FORWARDER].pass_on(
            request, target, functools.partial(_is_there, node, status.leader)
        )

    return lead


def _why_no_url(node: Calls[Any], status: Status) -> str:
    if status.role == "client":
        return "this application has a client, and on_leader needs a node: run it where the nodes are"
    given = next((peer.metadata.get("http") for peer in status.peers if peer.id == status.leader), None)
    if given:
        return f"node {status.leader} leads, and its HTTP address {shown(given)} is no URL like http://10.0.0.1:8080"
    # A node that has just started publishes it within moments.
    return f"node {status.leader} leads, and has given no HTTP address: its Node(metadata=) needs an 'http'"


def _is_there(node: Calls[Any], leader: int) -> bool:
    """Whether the node `leader` still leads, or is connected, and could finish what it began as the leader."""
    status = node.status()
    return status.leader == leader or any(peer.id == leader and peer.connected for peer in status.peers)


@overload
def linearizable(handler: Handler, /) -> Handler: ...
@overload
def linearizable(*, key: web.AppKey[Any]) -> Callable[[Handler], Handler]: ...
def linearizable(
    handler: Handler | None = None, /, *, key: web.AppKey[Any] = NODE
) -> Handler | Callable[[Handler], Handler]:
    """Run a handler once this node has applied everything that was committed before the request.

    What it reads from the state machine before its first await is linearizable. The answer is 503 with Retry-After if
    no majority confirms this within `Config.read_timeout`.
    """
    if handler is None:
        return functools.partial(_linearizable, key=key)
    return _linearizable(handler, key=key)


def _linearizable(handler: Handler, *, key: web.AppKey[Any]) -> Handler:
    @functools.wraps(handler)
    async def read(request: web.Request) -> web.StreamResponse:
        node: Calls[Any] = request.config_dict[key]
        with _saying_why():
            await node.read_barrier()
        return await handler(request)

    return read


def unavailable(reason: str) -> web.HTTPServiceUnavailable:
    """Return the exception for 503 with Retry-After."""
    return web.HTTPServiceUnavailable(text=reason, headers={"Retry-After": str(RETRY_AFTER_S)})


@contextlib.contextmanager
def _saying_why() -> Generator[None, None, None]:
    """Answer 503 if the node does not know who leads, or cannot confirm a read."""
    try:
        yield
    except RaftError as error:
        refused = refusal(error)
        if refused is None:
            raise
        raise unavailable(refused.text) from error


def answer_errors(app: web.Application) -> None:
    """Answer errors of aioraft that nothing else in `app` has handled.

    All other middlewares of `app` see the errors first, even those that are added later. If `app` is mounted in an
    application that has middlewares, the errors are left to them.
    """

    @web.middleware
    async def answer(request: web.Request, handler: Handler) -> web.StreamResponse:
        try:
            return await handler(request)
        except RaftError as error:
            outer = itertools.takewhile(lambda one: one is not app, request.match_info.apps)
            # A client would read a second answer as the rest of the first one.
            has_begun = request.writer.output_size > 0
            if has_begun or any(one.middlewares for one in outer):
                raise
            refused = refusal(error)
            if refused is None:
                raise
            return web.Response(status=refused.status, text=refused.text, headers=refused.headers)

    app.middlewares.insert(0, answer)


# Forwarding requests to the leader

_PASSED_ON: Final = "Aioraft-Passed-On"
"""Marks a request from another node. Two nodes that take each other for the leader would forward it back and forth."""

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
_CONNECT_TIMEOUT_S: Final = 2.0
_SILENCE_S: Final = 5.0
"""How long the proxy waits for data from a leader that is gone. A frozen process may be gone while its machine keeps
the connection open."""
_LOOK_S: Final = 0.5

_log: Final = logging.getLogger("aioraft.web")


class Forwarder:
    """Forwards the requests of one application to other nodes."""

    def __init__(self) -> None:
        self._session: ClientSession | None = None

    async def close(self) -> None:
        if self._session is not None:
            await self._session.close()

    async def pass_on(self, request: web.Request, target: str, is_there: Callable[[], bool]) -> web.StreamResponse:
        """Forward a request to `target`, and stream the answer back, while data arrives or `is_there` returns true.

        The answer is 503 if the leader certainly did not get the request, and 502 if it may have carried it out.
        The answer names no addresses: they are only in the log messages.
        """
        if self._session is None:
            self._session = ClientSession(
                # By default aiohttp allows 100 connections, so that 100 streams would keep all other requests waiting.
                connector=TCPConnector(limit=0),
                auto_decompress=False,
                cookie_jar=DummyCookieJar(),
                timeout=ClientTimeout(total=None, sock_connect=_CONNECT_TIMEOUT_S),
                skip_auto_headers=("Accept", "Accept-Encoding", "Content-Type", "User-Agent"),
            )
        headers = _end_to_end(request.headers)
        if _is_unpacked(request):
            # The body is forwarded without compression, as a handler here would read it.
            headers.popall("Content-Encoding", None)
            headers.popall("Content-Length", None)
        headers[_PASSED_ON] = "1"
        answer: web.StreamResponse | None = None
        try:
            async with (
                _until_gone(is_there) as note_answer,
                self._session.request(
                    request.method,
                    target,
                    headers=headers,
                    data=request.content if request.can_read_body else None,
                    allow_redirects=False,
                ) as answered,
            ):
                note_answer()
                answer = web.StreamResponse(
                    status=answered.status, reason=answered.reason, headers=_end_to_end(answered.headers)
                )
                await answer.prepare(request)
                async for part in answered.content.iter_any():
                    note_answer()
                    await answer.write(part)
                await answer.write_eof()
                return answer
        except ClientConnectorError as error:
            _log.warning("a request could not be passed on to the leader: %s", error)
            raise unavailable("the leader cannot be reached: try again") from error
        except (ClientError, TimeoutError) as error:
            if answer is not None and answer.prepared:
                raise  # the client has half an answer: break the connection, so that it is not taken for a whole one
            _log.warning("the leader has not answered a request that was passed on: %r", error)
            raise web.HTTPBadGateway(
                text="the leader did not answer, but may have carried out the request: check before you repeat it"
            ) from error


@contextlib.asynccontextmanager
async def _until_gone(is_there: Callable[[], bool]) -> AsyncGenerator[Callable[[], None]]:
    """Raise TimeoutError in the body once the leader is gone and silent. Yields a function to call when data has
    arrived.
    """
    loop = asyncio.get_running_loop()
    answered_at = loop.time()

    def note_answer() -> None:
        nonlocal answered_at
        answered_at = loop.time()

    async def watch(limit: asyncio.Timeout) -> None:
        while is_there() or loop.time() - answered_at < _SILENCE_S:  # noqa: ASYNC110 - neither has an event
            await asyncio.sleep(_LOOK_S)
        limit.reschedule(loop.time())

    async with asyncio.timeout(None) as limit:
        watching = asyncio.create_task(watch(limit))
        try:
            yield note_answer
        finally:
            watching.cancel()


def _is_unpacked(request: web.Request) -> bool:
    """Whether the web server has decompressed the body, as aiohttp does by default."""
    settings = getattr(getattr(request.protocol, "_manager", None), "_kwargs", {})
    is_known = getattr(request._message, "compression", None) is not None
    return is_known and bool(settings.get("auto_decompress", True))


def was_passed_on(request: web.Request) -> bool:
    return _PASSED_ON in request.headers


def _end_to_end(headers: CIMultiDictProxy[str]) -> CIMultiDict[str]:
    """Return the headers that are not about a single connection."""
    named = {name.strip().lower() for value in headers.getall("Connection", ()) for name in value.split(",")}
    dropped = _HOP_BY_HOP | named
    return CIMultiDict((name, value) for name, value in headers.items() if name.lower() not in dropped)


FORWARDER: Final[web.AppKey[Forwarder]] = web.AppKey("aioraft.proxy", Forwarder)
