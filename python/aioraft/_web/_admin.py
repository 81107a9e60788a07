"""`Admin`: the admin application, which `aioraft.aiohttp.admin` and `aioraft.asgi.admin` connect to web servers. It
turns a `Request` into an `Answer`.

*Commands* are the requests that change the leader or the members, or take a snapshot. They need the secret `token` of
`Admin`. It is sent in a header that no browser adds by itself, and is not accepted in a cookie. So a page of another
site, open in the same browser, cannot send commands.

`Recorder` keeps the last 15 minutes of the node's state, so a dashboard that is opened after a failure shows what led
to it.

`refusal_for` turns an error of aioraft that a handler of the web application has not caught into an HTTP answer. The
status gives the outcome of the failed call. 503 means that the call has changed nothing, and a later attempt may
succeed. 504 means that it may have changed something, or may still do so. The text goes to the web application's
clients, so it names no node and no address. Only the error itself, which is logged, names them.
"""

from __future__ import annotations

import asyncio
import collections
import contextlib
import dataclasses
import functools
import hmac
import html
import importlib.resources
import ipaddress
import json
import logging
import re
import time
import urllib.parse
import warnings
import weakref
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from typing import Any, Final, cast

from .. import __version__
from .._calls import Calls
from .._changes import AddLearner, Change, Demote, Promote, Remove, UpdateMember
from .._config import caller_stacklevel
from .._errors import (
    AppliedWithoutResultError,
    Compacted,
    ConfigError,
    FatalError,
    LockLostError,
    LockTimeoutError,
    MembershipError,
    MembershipTimeoutError,
    MemoryLimitError,
    NodeClosedError,
    NotCommittedError,
    Outcome,
    OutcomeUnknownError,
    ProposalTooLargeError,
    RaftError,
    ReadTimeoutError,
    SnapshotError,
    SnapshotTimeoutError,
    TransferError,
    TransferTimeoutError,
    safe_repr,
)
from .._leadership import Leadership, LeadershipChanges
from .._metrics import Histogram
from .._node import Node
from .._status import GroupOrder, Status, describe_disconnected_peers, why_no_leader

__all__ = [
    "RETRY_AFTER_S",
    "SLOW_READER_S",
    "STATUSES",
    "Admin",
    "Answer",
    "Recorder",
    "Request",
    "has_token",
    "json_answer",
    "member_urls",
    "origin",
    "refusal_for",
    "report",
    "strip_token",
    "text_answer",
    "why_not_ready",
]


class Admin:
    """Answers requests about one node. It never raises: whatever the node's state is, there is an answer."""

    def __init__(self, node: Calls[Any], token: str | None, origins: Iterable[str]) -> None:
        """`token` enables commands, and pages from `origins` may read the answers. Raises `ConfigError`."""
        if not isinstance(node, Calls):
            raise ConfigError(f"node = {safe_repr(node)}: it must be an aioraft.Node, or a client")
        self._node = node
        self._token = check_token(token)
        self._origins = frozenset(_check_origin(one) for one in origins)

    async def answer(self, request: Request) -> Answer:
        if request.path in COMMANDS:
            if request.method != "POST":
                return text_answer(405, "this path changes something: use POST", Allow="POST")
            return await answer_command(self._node, request, self._token)
        if request.method not in ("GET", "HEAD"):
            return text_answer(405, "this path is read-only: use GET", Allow="GET, HEAD")
        answer = await self._read(request)
        request_origin = request.headers.get("origin")
        if request_origin is not None and is_allowed_origin(self._node, request_origin, self._origins):
            answer.headers["Access-Control-Allow-Origin"] = request_origin
        answer.headers["Vary"] = "Origin"
        return answer

    def end(self) -> None:
        """End the streams of events. Called when the web server closes."""
        Recorder.of(self._node).end()

    async def _read(self, request: Request) -> Answer:
        match request.path:
            case "":
                return answer_page(request.mount, member_origins(self._node) | self._origins)
            case "healthz":
                return text_answer(200, "alive")
            case "readyz":
                return await self._readiness()
            case "status":
                return self._status()
            case "metrics":
                return answer_metrics(self._node, request.headers.get("accept", ""))
            case "locks":
                return await answer_locks(self._node, request.query.get("search", ""))
            case "groups":
                return await answer_groups(self._node, request.query)
            case "events":
                headers = {"Content-Type": "text/event-stream", "Cache-Control": "no-store", "X-Accel-Buffering": "no"}
                return Answer(200, b"" if request.method == "HEAD" else Recorder.of(self._node).events(), headers)
            case name if name in FILES:
                return answer_file(name)
            case _:
                known = ", ".join(["healthz", "readyz", "status", "metrics", "locks", "groups", "events", *COMMANDS])
                return text_answer(404, f"the paths are {known}, and the dashboard is at {request.mount}")

    async def _readiness(self) -> Answer:
        if Recorder.of(self._node).is_leaving:
            return text_answer(503, "this process is about to end")
        reason = await why_not_ready(self._node)
        return text_answer(200, "ready") if reason is None else text_answer(503, reason)

    def _status(self) -> Answer:
        try:
            return json_answer(200, report(self._node))
        except RaftError as error:  # not started
            return json_answer(503, {"error": str(error)})


def _check_origin(url: str) -> str:
    found = origin(url)
    if found is None:
        raise ConfigError(f"origins has {safe_repr(url)}: an origin is 'https://host' or 'https://host:port'")
    return found


# Commands

_BODY_MAX: Final = 64 * 1024


def check_token(token: str | None) -> str | None:
    """Return the token, or raise `ConfigError` if it is easily guessed."""
    if token is not None:
        token = strip_token("token", token)
    if token is not None and len(token) < 16:
        raise ConfigError(
            f"the token has {len(token)} characters: it must have 16 or more, such as secrets.token_urlsafe() gives"
        )
    return token


def has_token(headers: Mapping[str, str], token: str) -> bool:
    """Whether a request has the token. The comparison takes constant time."""
    kind, _, given = headers.get("authorization", "").partition(" ")
    return kind.lower() == "bearer" and hmac.compare_digest(_encoded(given.strip()), _encoded(token))


_IS_CLIENT_MESSAGE: Final = "this process is a client of the cluster: ask a process that runs a node"


async def answer_command(node: Calls[Any], request: Request, token: str | None) -> Answer:
    """Carry out the command `request.path`, one of `COMMANDS`, if the request has the token."""
    if token is None:
        return text_answer(403, "commands are off here: give the admin application a token= to turn them on")
    if not has_token(request.headers, token):
        return text_answer(401, "send the token in the header 'Authorization: Bearer TOKEN'", WWW_Authenticate="Bearer")
    if not isinstance(node, Node):
        return text_answer(409, _IS_CLIENT_MESSAGE)
    try:
        arguments = await _read_arguments(request)
        return json_answer(200, await COMMANDS[request.path](node, arguments))
    except ValueError as error:  # this includes ConfigError and invalid JSON
        return text_answer(400, str(error))
    except RecursionError:  # raised by the JSON parser, or by the checks of the parsed value
        return text_answer(400, "the body's lists or objects are nested too deeply")
    except TimeoutError as error:
        return _failed_command(504, error)
    except (MembershipError, TransferError, SnapshotError) as error:
        return _failed_command(409, error)
    except RaftError as error:
        return _failed_command(503, error)


async def _transfer(node: Node[Any], arguments: dict[str, Any]) -> dict[str, Any]:
    return {"leader": await node.transfer_leader(**_allow_only(arguments, "to"))}


async def _snapshot(node: Node[Any], arguments: dict[str, Any]) -> dict[str, Any]:
    return {"index": await node.snapshot(timeout=node.config.membership_timeout, **_allow_only(arguments))}


async def _change_members(node: Node[Any], arguments: dict[str, Any]) -> dict[str, Any]:
    if not isinstance(_allow_only(arguments, "changes", "force").get("changes"), list):
        raise ConfigError('the body must have the form {"changes": [{"promote": 4}, ...]}')
    if not isinstance(force := arguments.get("force", False), bool):
        raise ConfigError("force must be true or false")
    done = await node.change_members(map(_parse_change, arguments["changes"]), force=force)
    return {"index": done.index, "ids": done.ids, "members": sorted(done.members)}


COMMANDS: Final[Mapping[str, Callable[[Node[Any], dict[str, Any]], Awaitable[dict[str, Any]]]]] = {
    "leader": _transfer,
    "members": _change_members,
    "snapshot": _snapshot,
}
"""Requests that change something, by their paths. They need POST."""


def _parse_change(change: Any) -> Change:
    """Parse a change of a member. Unknown keys are an error."""
    match change:
        case {"add": id, "address": address, **rest} if rest.keys() <= {"metadata"}:
            return AddLearner(id, address, change.get("metadata"))
        case {"update": id, **rest} if rest.keys() <= {"address", "metadata"}:
            return UpdateMember(id, change.get("address"), change.get("metadata"))
        case {"promote": id, **rest} if not rest:
            return Promote(id)
        case {"demote": id, **rest} if not rest:
            return Demote(id)
        case {"remove": id, **rest} if not rest:
            return Remove(id)
        case _:
            raise ConfigError(
                f'{safe_repr(change)} is not a change: {{"add": id, "address": "host:port"}}, {{"promote": id}}, '
                '{"demote": id}, {"remove": id} and {"update": id, "address": "host:port"} are; '
                '"add" and "update" take "metadata" too'
            )


async def _read_arguments(request: Request) -> dict[str, Any]:
    body = b""
    async for part in request.body:
        body += part
        if len(body) > _BODY_MAX:
            raise ConfigError(f"the body is longer than {_BODY_MAX} bytes")
    arguments: Any = json.loads(body or b"{}")
    if not isinstance(arguments, dict):
        raise ConfigError("the body must be a JSON object, or empty")
    return cast("dict[str, Any]", arguments)


def _allow_only(arguments: dict[str, Any], *names: str) -> dict[str, Any]:
    unknown = sorted(set(arguments) - set(names))
    if unknown:
        raise ConfigError(f"{', '.join(unknown)}: this command takes {' and '.join(names) or 'no arguments'}")
    return arguments


def _failed_command(status: int, error: BaseException) -> Answer:
    outcome = error.outcome if isinstance(error, RaftError) else None
    return json_answer(status, {"error": str(error), "outcome": None if outcome is None else outcome.value})


def _encoded(text: str) -> bytes:
    return text.encode("utf-8", "surrogateescape")


# Locks, groups and metrics

_SEARCHED_MAX: Final = 10_000
"""The maximum number of locks that one search reads. Reading that many blocks the event loop for some milliseconds."""
_SHOWN_MAX: Final = 100


async def answer_locks(node: Calls[Any], search: str) -> Answer:
    """Return the lock holders with `search` in their `kind`, `name`, `who` or `note`, and how many there are."""
    try:
        held = await node.locks(limit=_SEARCHED_MAX)
    except RaftError as error:
        return json_answer(503, {"error": str(error)})
    wanted = search.casefold()
    found = [it for it in held if wanted in f"{it.kind} {it.name} {it.who} {it.note}".casefold()]
    shown_locks = with_holder_text(dataclasses.asdict(it) for it in found[:_SHOWN_MAX])
    return json_answer(
        200, {"locks": shown_locks, "found": len(found), "held": len(held), "more": len(held) == _SEARCHED_MAX}
    )


async def answer_groups(node: Calls[Any], query: Mapping[str, str]) -> Answer:
    """Return up to `_SHOWN_MAX` groups with `search` in the name, as this node knows them, and how many match."""
    if not isinstance(node, Node):
        return text_answer(409, _IS_CLIENT_MESSAGE)
    order = cast("GroupOrder", query.get("order", "name"))
    try:
        groups, found = await node._groups.list_groups(
            query.get("kind") or None, query.get("search", ""), order, _SHOWN_MAX
        )
    except ConfigError as error:
        return text_answer(400, str(error))
    except RaftError as error:
        return json_answer(503, {"error": str(error)})
    listed = [{**dataclasses.asdict(it), "size_bytes": it.size_bytes} for it in groups]
    return json_answer(200, {"groups": listed, "found": found})


def answer_metrics(node: Calls[Any], accept: str) -> Answer:
    """Return the metrics in a format that the scraper accepts, or an error that says what to install."""
    try:
        from ..prometheus import RaftCollector  # first, because its ImportError says what to install
    except ImportError as error:
        return text_answer(501, str(error))
    from prometheus_client import CollectorRegistry
    from prometheus_client.exposition import choose_encoder

    registry = CollectorRegistry()
    registry.register(RaftCollector(node))
    encode, content_type = choose_encoder(accept)
    return Answer(200, encode(registry), {"Content-Type": content_type, "Cache-Control": "no-store"})


# The dashboard's files

_ICONS: Final = ("icon.svg", "icon-bad.svg", "icon-late.svg", "icon-well.svg")
_SCRIPTS: Final = (
    "choices",
    "dashboard",
    "format",
    "groups",
    "locks",
    "names",
    "plot",
    "series",
    "streams",
    "tables",
    "verdict",
    "view",
)

FILES: Final = {
    "dashboard.css": "text/css; charset=utf-8",
    **dict.fromkeys(_ICONS, "image/svg+xml"),
    **{f"{name}.js": "text/javascript; charset=utf-8" for name in _SCRIPTS},
}
"""Content types by file name."""

_POLICY: Final = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; base-uri 'none'; form-action 'none'; "
    "frame-ancestors 'none'; connect-src 'self'"
)


def answer_page(mount: str, nodes: Iterable[str]) -> Answer:
    """Return the dashboard. It contains the path of this application, which is the same on the other nodes."""
    page = _read("dashboard.html").replace(b"{{ mount }}", html.escape(mount).encode())
    policy = " ".join([_POLICY, *sorted({_as_source(node) for node in nodes})])
    return Answer(200, page, _headers("text/html; charset=utf-8") | {"Content-Security-Policy": policy})


def _as_source(url: str) -> str:
    """Return the source expression with which a Content-Security-Policy permits requests to the origin `url`."""
    # The policy's grammar has no IPv6 addresses, and browsers ignore them. So such an origin can be permitted only
    # by permitting its whole scheme, such as "http:".
    scheme, _, host = url.partition("//")
    return scheme if host.startswith("[") else url


def answer_file(name: str) -> Answer:
    return Answer(200, _read(name), _headers(FILES[name]))


def _headers(content_type: str) -> dict[str, str]:
    # Browsers must ask for the files again each time, because they change with the version of aioraft. They are small.
    return {
        "Content-Type": content_type,
        "Cache-Control": "no-cache",
        "X-Content-Type-Options": "nosniff",
        "Referrer-Policy": "no-referrer",
    }


@functools.cache
def _read(name: str) -> bytes:
    return (importlib.resources.files("aioraft._web") / "page" / name).read_bytes()


# Which pages may read the answers
#
# The dashboard of one node also reads from the other nodes, so that it continues when its own node is gone. A browser
# permits this only if the other nodes agree (CORS). They allow the origins that the members have as "http" and
# "admin" in their metadata, and those that the application passes as `origins`. Other pages in the same browser can
# read nothing.

_ORIGIN: Final = re.compile(r"https?://[a-z0-9._-]+(:\d+)?|https?://\[[0-9a-f:.]+\](:\d+)?")
_IPV6: Final = re.compile(r"^\[(.*)\]")
_DEFAULT_PORTS: Final = {"http": ":80", "https": ":443"}


def origin(url: str) -> str | None:
    """Return the origin of an HTTP URL (scheme, host and port) as browsers write it, or None for other text."""
    try:
        parts = urllib.parse.urlsplit(url.lower())
        host = parts.netloc.rpartition("@")[2].removesuffix(_DEFAULT_PORTS.get(parts.scheme, " "))
        host = _IPV6.sub(lambda found: f"[{ipaddress.IPv6Address(found[1]).compressed}]", host)
    except ValueError:
        return None
    found = f"{parts.scheme}://{host}"
    return found if _ORIGIN.fullmatch(found) else None


def member_urls(node: Calls[Any]) -> dict[int, str]:
    """Return the HTTP addresses in the members' metadata, by the members' ids, without a slash at the end."""
    urls = {number: metadata.get("http", "").rstrip("/") for number, metadata in _metadata(node).items()}
    return {number: url for number, url in urls.items() if origin(url)}


def member_origins(node: Calls[Any]) -> set[str]:
    urls = (metadata.get(key, "") for metadata in _metadata(node).values() for key in ("http", "admin"))
    return {found for url in urls if (found := origin(url))}


def is_allowed_origin(node: Calls[Any], request_origin: str, extra_origins: frozenset[str]) -> bool:
    """Whether the origin `request_origin` belongs to the cluster, or is one of `extra_origins`."""
    known = member_origins(node) | extra_origins
    # A page that was opened at localhost counts as the one at 127.0.0.1 or [::1].
    return any(
        request_origin.replace("//localhost", local, 1) in known for local in ("//localhost", "//127.0.0.1", "//[::1]")
    )


def _metadata(node: Calls[Any]) -> dict[int, dict[str, str]]:
    try:
        status = node.status()
    except RaftError:  # it is not started
        return {}
    return {status.id: status.metadata} | {peer.id: peer.metadata for peer in status.peers}


def strip_token(what: str, token: str) -> str:
    """Return `token` without white space around it, and warn if there was any: files and secrets often end with a
    newline.
    """
    if token.strip() != token:
        warnings.warn(
            f"{what} begins or ends with white space, which no client can send: that space is ignored",
            stacklevel=caller_stacklevel(),
        )
    return token.strip()


_STEADY_CLOCK: Final = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)
"""A clock that never jumps, and continues while the machine sleeps: BOOTTIME on Linux, MONOTONIC on macOS."""
_INTERVAL_S: Final = 1.0
_SAMPLES_MAX: Final = 900
_LEADERSHIPS_MAX: Final = 50


class Recorder:
    """Records the state of one node every second, and at each change of the leader. It begins when it is first used.

    All readers share the newest state. A slow reader skips some states, so none are queued for it.
    """

    _all: Final = weakref.WeakKeyDictionary[Calls[Any], "Recorder"]()

    def __init__(self) -> None:
        """Private: use `of`."""
        self.is_leaving = False
        """Whether the node's process is about to end, so that no new requests should be sent to it."""
        self.has_signal_handlers = False
        """Whether the module `_shutdown` handles the signals that end the process, and then ends the event streams."""
        self.is_server_listening: Callable[[], bool] = lambda: True
        """Whether the web server still accepts connections. If not, the server is waiting for the streams of events
        to end, so `_refresh_state` ends them."""
        self._has_ended = False
        self._task: asyncio.Task[None] | None = None
        # Both kinds of records are timed by `_STEADY_CLOCK`, so that they stay in order if the machine's time is set.
        self._samples: collections.deque[dict[str, Any]] = collections.deque(maxlen=_SAMPLES_MAX)
        self._leaderships: collections.deque[dict[str, Any]] = collections.deque(maxlen=_LEADERSHIPS_MAX)
        self._steady_epoch_s = 0.0
        """The Unix time at which the steady clock was 0."""
        self._latency = Histogram()
        self._state: dict[str, Any] = {}
        self._newest_event = b""
        self._updated = asyncio.Event()

    @classmethod
    def of(cls, node: Calls[Any]) -> Recorder:
        """Return the `Recorder` of `node`. It begins to record at the first call inside a running loop."""
        recorder = cls._all.get(node)
        if recorder is None:
            recorder = cls._all[node] = cls()
        if recorder._task is None and not recorder._has_ended:
            with contextlib.suppress(RuntimeError):  # no loop yet
                recorder._task = asyncio.get_running_loop().create_task(recorder._record_forever(node))
        return recorder

    def end(self) -> None:
        """End all streams of events: a server waits for its connections before it closes."""
        self._has_ended = True
        if self._task is not None:
            self._task.cancel()
        self._publish()

    async def events(self) -> AsyncIterator[bytes]:
        """Yield everything that is recorded, and then each new state, as server-sent events."""
        while not self._newest_event and not self._has_ended:
            await self._updated.wait()
        if self._has_ended:
            return
        sent = self._newest_event
        yield b"retry: 1000\n" + _encode_event({**self._state, "samples": self._with_unix_times(self._samples)})
        while not self._has_ended:
            if sent is self._newest_event:
                await self._updated.wait()
            else:
                sent = self._newest_event
                yield sent

    # Recording

    async def _record_forever(self, node: Calls[Any]) -> None:
        loop = asyncio.get_running_loop()
        changes: LeadershipChanges | None = None
        due_s = loop.time()
        while True:
            try:
                async with asyncio.timeout_at(due_s):
                    changes = changes or node.leadership()
                    self._record_leader(await anext(changes))
            except TimeoutError:
                due_s = loop.time() + _until_full_second_s()
                self._record_sample(node)
            except (StopAsyncIteration, RaftError):  # the node has not started yet, or has ended: try again
                changes = None
                if self._leaderships and self._leaderships[-1]["leader"] is not None:
                    self._record_leader(Leadership(self._leaderships[-1]["term"], None))
                await asyncio.sleep(_INTERVAL_S)
            await self._refresh_state(node)

    def _record_leader(self, leadership: Leadership) -> None:
        self._leaderships.append({"at": time.clock_gettime(_STEADY_CLOCK), **dataclasses.asdict(leadership)})

    def _record_sample(self, node: Calls[Any]) -> None:
        """Record the commit index, and how long this node's proposals have taken since the last sample."""
        latency = node.metrics().proposals.latency
        took = latency.since(self._latency)
        self._latency = latency
        sample = {"at": time.clock_gettime(_STEADY_CLOCK), "commit": node.status().commit, "latencies": took.counts}
        self._samples.append(sample)

    def _with_unix_times(self, records: Iterable[dict[str, Any]]) -> list[dict[str, Any]]:
        """Return the records with their times converted from the steady clock to Unix time."""
        return [{**record, "at": self._steady_epoch_s + record["at"]} for record in records]

    async def _refresh_state(self, node: Calls[Any]) -> None:
        if not self.is_server_listening():
            self.end()
        try:
            state, clients = report(node), dataclasses.asdict(node.metrics().clients)
        except RaftError as error:
            state, clients = {"trouble": str(error)}, {}
        now = time.time()
        self._steady_epoch_s = now - time.clock_gettime(_STEADY_CLOCK)
        self._state = {
            "now": now,
            "node": state,
            "locks": with_holder_text(await lock_holders(node)),
            "clients": clients,
            "is_leaving": self.is_leaving,
            "leaderships": self._with_unix_times(self._leaderships),
            "latency_bounds_s": self._latency.bounds_s,
        }
        self._newest_event = _encode_event({**self._state, "samples": self._with_unix_times(list(self._samples)[-1:])})
        self._publish()

    def _publish(self) -> None:
        updated, self._updated = self._updated, asyncio.Event()
        updated.set()


def _until_full_second_s() -> float:
    """Return the time until the next sample. All nodes take it at the same moment, so that their samples can be
    compared.
    """
    left_s = _INTERVAL_S - time.time() % _INTERVAL_S
    return left_s if left_s > _INTERVAL_S / 2 else left_s + _INTERVAL_S  # timers may fire a little early


def _encode_event(data: dict[str, Any]) -> bytes:
    return b"data: " + json.dumps(data, separators=(",", ":")).encode() + b"\n\n"


# By default load balancers and Kubernetes wait a second for a probe. `readyz` should answer within that time, also
# when it has to say why the node is not ready.
_READY_TIMEOUT_S: Final = 0.5
_HOLDERS_MAX: Final = 100
"""The maximum number of lock holders in the state that is sent to the dashboard every second."""


def report(node: Calls[Any]) -> dict[str, Any]:
    """Return the figures of `Status`, and what `aioraft status` adds to them. Never waits; raises `NodeClosedError`."""
    status = node.status()
    obstacle = node._core.obstacle if status.role == "client" else None
    if obstacle is not None:  # the figures are from the node that served this client before
        peers = tuple(dataclasses.replace(peer, connected=False) for peer in status.peers)
        status = dataclasses.replace(status, leader=None, peers=peers)
    troubles = describe_disconnected_peers(status)
    # Only the most urgent trouble is reported.
    trouble = (
        (obstacle and f"no node serves this client: {obstacle}")
        or _why_unavailable(status)
        or (status.difference and f"the copies of the state differ: {status.difference}")
        or (troubles and f"node {status.id} is not connected to {troubles}")
        or status.memory_trouble
        or status.out_of_reach
        or status.certificates_trouble
    )
    return {
        "cluster": node.cluster,
        "version": __version__,
        "trouble": trouble,
        **dataclasses.asdict(status),
        "voters": status.voters,
        "voters_connected": status.voters_connected,
        "failures_tolerated": status.failures_tolerated,
    }


async def lock_holders(node: Calls[Any]) -> list[dict[str, Any]]:
    """Return up to `_HOLDERS_MAX` holders of locks in the cluster, as far as the node knows."""
    try:
        async with asyncio.timeout(_READY_TIMEOUT_S):
            return [dataclasses.asdict(held) for held in await node.locks(limit=_HOLDERS_MAX)]
    except (RaftError, TimeoutError):  # the node is not started, or has ended; or a client is not connected
        return []


async def why_not_ready(node: Calls[Any]) -> str | None:
    """Return why a node should get no requests; None if a leader has confirmed that the node has caught up."""
    try:
        reason = _why_unavailable(node.status())
        if reason is None:
            await node.ready(timeout=_READY_TIMEOUT_S)
        return reason
    except ReadTimeoutError:
        return _why_read_timed_out(node.status())
    except RaftError as error:  # not started, closed, or stopped
        return str(error)


def _why_unavailable(status: Status) -> str | None:
    if status.role in ("closed", "stopped"):
        return f"node {status.id} is {status.role}"
    if status.leader is None:
        who = "this client" if status.role == "client" else f"node {status.id}"
        return f"{who} knows of no leader: {why_no_leader(status)}"
    return None


def _why_read_timed_out(status: Status) -> str:
    behind = status.commit - status.python_applied
    if behind > 0:
        return f"node {status.id} has not caught up: {behind} committed entries wait to be applied"
    return _why_unavailable(status) or (
        f"node {status.id} got no answer from the leader, node {status.leader}, within {_READY_TIMEOUT_S:g} s"
    )


def with_holder_text(locks: Iterable[dict[str, Any]]) -> list[dict[str, Any]]:
    """Add each holder's id as a string. JavaScript rounds integers above 2^53, so that several clients could
    get the same id.
    """
    return [{**lock, "holder_text": str(lock["holder"])} for lock in locks]


SLOW_READER_S: Final = 5.0
"""A client that takes longer than this to accept a part of an answer is disconnected."""


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    method: str
    """The HTTP method in upper case."""
    mount: str
    """Where the application is mounted, with a slash at its end."""
    path: str
    """The rest of the path after `mount`."""
    headers: Mapping[str, str]
    """The headers, by their names in lower case."""
    body: AsyncIterator[bytes]
    """The parts of the body, as they arrive."""
    query: Mapping[str, str] = dataclasses.field(default_factory=dict[str, str])
    """The parameters after the "?"."""


@dataclasses.dataclass(frozen=True, slots=True)
class Answer:
    status: int
    body: bytes | AsyncIterator[bytes]
    """The whole body, or a stream, which is sent until it ends or the client disconnects."""
    headers: dict[str, str]


def text_answer(status: int, text: str, **headers: str) -> Answer:
    """Answer with a sentence. `headers`: an underscore stands for a hyphen."""
    named = {name.replace("_", "-"): value for name, value in headers.items()}
    body = f"{text}\n".encode(errors="backslashreplace")  # an error may quote a lone surrogate from JSON
    return Answer(status, body, {"Content-Type": "text/plain; charset=utf-8", **named})


def json_answer(status: int, value: Any) -> Answer:
    return Answer(status, json.dumps(value).encode() + b"\n", {"Content-Type": "application/json"})


RETRY_AFTER_S: Final = 1
"""The value of Retry-After. An election takes about as long."""

_log: Final = logging.getLogger("aioraft.web")

_TRY_AGAIN: Final = "the cluster cannot answer this at the moment: try again"
_CHECK_FIRST: Final = "it is not known yet whether this was done: check before you repeat it"

STATUSES: Final[tuple[tuple[type[RaftError], int, str], ...]] = (
    (OutcomeUnknownError, 504, _CHECK_FIRST),
    (LockLostError, 504, _CHECK_FIRST),
    (SnapshotTimeoutError, 504, _CHECK_FIRST),
    (TransferTimeoutError, 504, _CHECK_FIRST),
    (ProposalTooLargeError, 413, "this is larger than the cluster accepts"),
    (MemoryLimitError, 507, "the cluster has no room for this data"),
    (Compacted, 410, "these entries are no longer stored: read the current state, then continue from there"),
    (MembershipTimeoutError, 503, _TRY_AGAIN),
    (AppliedWithoutResultError, 409, "this was done already, and its result is not known here"),
    (SnapshotError, 409, "a snapshot cannot be taken now"),
    (TransferError, 409, "no other node can lead now"),
    (MembershipError, 409, "the members cannot be changed like that now"),
    (LockTimeoutError, 503, "a lock that this request needs is held: try again"),
    (NotCommittedError, 503, _TRY_AGAIN),
    (ReadTimeoutError, 503, _TRY_AGAIN),
    (NodeClosedError, 503, _TRY_AGAIN),
    (FatalError, 503, _TRY_AGAIN),
)
"""The status and the text for each error. The first class that matches counts, except that an unknown outcome is always
504. Any other error is a mistake of the application: for that the web server answers 500, and logs the traceback."""


@dataclasses.dataclass(frozen=True, slots=True)
class Refusal:
    """The answer to an error, independent of the web framework."""

    status: int
    text: str
    """One sentence and a newline."""
    headers: dict[str, str]


def refusal_for(error: RaftError) -> Refusal | None:
    """Return the answer for an error that no handler has caught, and log the error. None if the web server must handle
    it.
    """
    found = next(((status, text) for kind, status, text in STATUSES if isinstance(error, kind)), None)
    if found is None:
        return None
    status, text = (504, _CHECK_FIRST) if error.outcome is Outcome.UNKNOWN else found
    _log.warning("a request was answered with %d: %s: %s", status, type(error).__name__, error)
    return Refusal(status, f"{text}\n", {"Retry-After": str(RETRY_AFTER_S)} if status == 503 else {})
