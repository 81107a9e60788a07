"""`Admin`: the admin application, which `aioraft.aiohttp.admin` and `aioraft.asgi.admin` connect to web servers. It
turns a `Request` into an `Answer`.
"""

from __future__ import annotations

import asyncio
import contextlib
import copy
import dataclasses
import functools
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from typing import Any, Final

from .._binding._cluster._calls import Calls
from .._binding._cluster._public_errors import public_text
from .._binding._cluster._workers import Worker
from .._binding._errors import ConfigError, NodeClosedError, Outcome, RaftError, safe_repr
from .._binding._runtime._accept_sync_nodes import SyncCalls, post_to, unwrapped
from .._binding._runtime._cross_loop_calls import on_loop
from ._access import Access
from ._admin_action_endpoints import COMMANDS, answer_command
from ._cors import answer_preflight, is_allowed_origin, member_origins, origin
from ._dashboard_port import DashboardPort
from ._list_endpoints import answer_groups, answer_locks, answer_metrics
from ._messages import Answer, Request, json_answer, text_answer
from ._object_endpoints import answer_objects
from ._report import report, why_not_serving
from ._static_files import FILES, answer_file, answer_locked_page, answer_page
from ._status_history import Recorder
from ._token import Token
from ._worker_relay import relay, serve_workers

PATHS: Final = ("", "healthz", "readyz", "status", "metrics", "locks", "groups", "objects", "events", *COMMANDS)
"""All paths below the mount point, except those of the dashboard's files. No other is answered."""

_RELAYED_PATHS: Final = ("", "status", "locks", "groups", "objects", "events")
"""The paths that are read from the worker that runs the node. The probes are about each process itself."""
_RELAY_S: Final = 2.0
_START_S: Final = 2.0
"""How long a request waits for a blocking client or worker, which it starts as any other call does."""


class Admin:
    """Answers requests about one node. It never raises: whatever the node's state is, there is an answer."""

    def __init__(
        self,
        node: Calls[Any] | SyncCalls,
        *,
        token: Token | None,
        origins: Iterable[str] = (),
        shows_values: bool = False,
        open_to: str | None = None,
        dashboard_port: int | None = None,
        has_commands: bool = True,
    ) -> None:
        """See `aioraft.aiohttp.admin`. Without `has_commands`, the token only allows reading. Raises `ConfigError`."""
        if not isinstance(node, Calls | SyncCalls):
            raise ConfigError(f"node = {safe_repr(node)}: it must be an aioraft.Node, or a client")
        self._given = node
        self._command_token = token if has_commands else None
        if not isinstance(shows_values, bool):
            raise ConfigError(f"shows_values = {safe_repr(shows_values)}: it must be True or False")
        if shows_values and token is None:
            raise ConfigError("shows_values=True needs a token=: without one, every visitor could read the data")
        self._shows_values = shows_values
        self._access = Access(token, open_to, has_dashboard_port=dashboard_port is not None)
        self.own_port: DashboardPort | None = None
        if dashboard_port is not None:
            # A page of another site can reach that port too, through a host name that resolves to 127.0.0.1.
            answer = functools.partial(self._check_access_and_answer, Access(token, "loopback"))
            self.own_port = DashboardPort(node, dashboard_port, answer)
        self._origins = frozenset(_check_origin(one) for one in origins)
        if isinstance(worker := self._calls, Worker):
            worker._declaration.beside_node = functools.partial(serve_workers, answer=self._answer_other_worker)

    @property
    def _calls(self) -> Calls[Any]:
        return unwrapped(self._given)

    @property
    def _node(self) -> Calls[Any]:
        return self._calls._node_or_self()

    async def answer(self, request: Request) -> Answer:
        """Answer a request to the path where this is mounted. Call this in the web server's loop."""
        return await self._check_access_and_answer(self._access, request)

    async def _check_access_and_answer(self, access: Access, request: Request) -> Answer:
        if access.admits(request):
            return await self._answer_in_loop_of_node(request)
        if not access.is_public(request.path):
            return self._refuse(access, request)
        answer = await self._answer_in_loop_of_node(dataclasses.replace(request, is_from_stranger=True))
        # The reason for a failed probe may name addresses and groups.
        return text_answer(503, "unavailable") if answer.status == 503 else answer

    def _refuse(self, access: Access, request: Request) -> Answer:
        if not access.asks_for_token:
            return text_answer(403, access.refusal)
        if request.method == "GET" and request.path == "":
            return answer_locked_page(request.mount)
        # Before another member's page may send the token here, its browser asks without it (a CORS preflight).
        request_origin = request.headers.get("origin", "")
        if request.method == "OPTIONS" and is_allowed_origin(self._node, request_origin, self._origins):
            return answer_preflight(request_origin)
        return text_answer(401, access.refusal, WWW_Authenticate="Bearer")

    async def _answer_in_loop_of_node(self, request: Request) -> Answer:
        if isinstance(self._given, SyncCalls):
            return await self._answer_across_loops(self._given, request)
        return await self._answer(request)

    async def _answer_across_loops(self, node: SyncCalls, request: Request) -> Answer:
        """Answer for a blocking node.

        The request's body is read in the server's loop, and the answer is made in the node's.
        """
        if request.path != "healthz":
            with contextlib.suppress(RaftError, TimeoutError):  # the answer says that it has not started
                async with asyncio.timeout(_START_S):
                    await node._await(lambda _: asyncio.sleep(0), connects=True)
        loop = asyncio.get_running_loop()
        passed = dataclasses.replace(request, body=_parts(lambda: on_loop(loop, _next_part(request.body))))
        try:
            answer = await node._await(lambda _: self._answer(passed), connects=False)
        except NodeClosedError as error:
            return text_answer(
                504 if request.method == "POST" and error.outcome is Outcome.UNKNOWN else 503, str(error)
            )
        if isinstance(stream := answer.body, bytes):
            return answer
        parts = _parts(lambda: node._await(lambda _: _next_part(stream), connects=False))
        return dataclasses.replace(answer, body=parts)

    async def _answer(self, request: Request) -> Answer:
        token = self._command_token
        is_command = request.path in COMMANDS and token is not None and token.matches(request.headers)
        if is_command or request.path in _RELAYED_PATHS:
            return await self._relay(request, None if is_command else _RELAY_S) or await self._answer_here(request)
        return await self._answer_here(request)

    async def _relay(self, request: Request, timeout: float | None) -> Answer | None:
        """Return the answer of another worker, if that runs the node."""
        worker = self._calls
        if not isinstance(worker, Worker) or worker._node is not None or worker._environment.node is None:
            return None
        path = worker._environment.node["client_socket"]
        token = self._command_token
        settings = [None if token is None else token.text, sorted(self._origins), self._shows_values]
        return await relay(path, request, settings, timeout, lambda: Recorder.of(self._given)._has_ended)

    async def _answer_other_worker(self, request: Request, settings: list[Any]) -> Answer:
        """Answer a request that another worker has relayed.

        A program may have several admin applications, so the `settings` are those of the one that received the request.
        """
        if request.path == "metrics":
            if self._node is self._calls:
                return text_answer(503, "no node is running")
            return await answer_metrics(self._node, "")
        with_settings = copy.copy(self)
        with_settings._command_token = None if settings[0] is None else Token(settings[0])
        with_settings._origins = frozenset(settings[1])
        with_settings._shows_values = settings[2:3] == [True]
        return await with_settings._answer_here(request)

    async def _answer_here(self, request: Request) -> Answer:
        if request.path in COMMANDS:
            if request.method != "POST":
                return text_answer(405, "this path is a command: use POST", Allow="POST")
            if request.path == "rows" and not self._shows_values:
                return text_answer(403, "viewing values is disabled: pass shows_values=True to the admin application")
            return await answer_command(self._node, request, self._command_token)
        if request.method not in ("GET", "HEAD"):
            return text_answer(405, "this path is read-only: use GET", Allow="GET, HEAD")
        if request.path not in PATHS and request.path not in FILES:
            return text_answer(404, f"the paths are {', '.join(PATHS[1:])}, and the dashboard is at {request.mount}")
        try:
            answer = await self._read(request)
        except RaftError as error:  # for example, the node has not started
            answer = json_answer(503, {"error": public_text(error)})
        request_origin = request.headers.get("origin")
        if request_origin is not None and is_allowed_origin(self._node, request_origin, self._origins):
            answer.headers["Access-Control-Allow-Origin"] = request_origin
        answer.headers["Vary"] = "Origin"
        return answer

    def end(self) -> None:
        """End the streams of events. Called when the web server closes."""
        post_to(self._given, Recorder.of(self._given).end)

    async def _read(self, request: Request) -> Answer:
        match request.path:
            case "":
                return answer_page(request.mount, member_origins(self._node) | self._origins)
            case "healthz":
                why = self._calls._why_down()
                return text_answer(200, "alive") if why is None else text_answer(503, f"the node is down: {why}")
            case "readyz":
                return await self._readiness()
            case "status":
                return json_answer(200, report(self._node))
            case "metrics":
                of_node = await self._relay(request, _RELAY_S)
                accept = request.headers.get("accept", "")
                return await answer_metrics(self._calls, accept, of_node, omits_names=request.is_from_stranger)
            case "locks":
                return await answer_locks(self._node, request.query.get("search", ""))
            case "groups":
                return await answer_groups(self._node, request.query)
            case "objects":
                search = request.query.get("search", "")
                return await answer_objects(self._node, search, shows_values=self._shows_values)
            case "events":
                headers = {"Content-Type": "text/event-stream", "Cache-Control": "no-store", "X-Accel-Buffering": "no"}
                return Answer(200, b"" if request.method == "HEAD" else self._events(), headers)
            case name:
                return answer_file(name)

    def _events(self) -> AsyncIterator[bytes]:
        """Return the stream of `/events`.

        The recorder runs on the worker's loop, and another worker's request on that of the node.
        """

        async def recorded() -> AsyncIterator[bytes]:
            async for event in Recorder.of(self._given).events():
                yield event

        events = recorded()
        return _parts(lambda: self._calls._on_own_loop(lambda: _next_part(events)))

    async def _readiness(self) -> Answer:
        if Recorder.of(self._given).is_leaving:
            return text_answer(503, "this process is shutting down")
        reason = await why_not_serving(self._calls, self._given)
        return text_answer(200, "ready") if reason is None else text_answer(503, reason)


async def _next_part(body: AsyncIterator[bytes]) -> bytes | None:
    return await anext(body, None)


async def _parts(next_part: Callable[[], Awaitable[bytes | None]]) -> AsyncIterator[bytes]:
    with contextlib.suppress(NodeClosedError):
        while (part := await next_part()) is not None:
            yield part


def _check_origin(url: str) -> str:
    found = origin(url)
    if found is None:
        raise ConfigError(f"origins has {safe_repr(url)}: an origin is 'https://host' or 'https://host:port'")
    return found
