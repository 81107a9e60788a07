"""Reports on a node's state, and `Recorder`, which records the last 15 minutes for the dashboard.

So a dashboard that is opened after a failure shows what led to it.
"""

from __future__ import annotations

import asyncio
import collections
import contextlib
import dataclasses
import json
import time
import weakref
from collections.abc import AsyncIterator, Callable, Iterable
from typing import Any, Final

from .. import __version__
from .._calls import Calls
from .._errors import RaftError, ReadTimeoutError
from .._leadership import Leadership, LeadershipChanges
from .._metrics import Histogram
from .._status import Status, troubles_of, why_no_leader

__all__ = ["Recorder", "report", "why_not_ready"]


_STEADY: Final = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)
"""The clock that nothing sets, and that continues while the machine sleeps: Linux and macOS have it by these names."""
_INTERVAL_S: Final = 1.0
_SAMPLES: Final = 900
_LEADERSHIPS: Final = 50


class Recorder:
    """Records the state of one node every second, and at each change of the leader. It begins when it is first used.

    All readers share the newest state. A slow reader skips some states, so none are queued for it.
    """

    _all: Final = weakref.WeakKeyDictionary[Calls[Any], "Recorder"]()

    def __init__(self) -> None:
        """Private: use `of`."""
        self.is_leaving = False
        """The node's process is about to end: no new requests should be sent to it."""
        self.is_guarded = False
        """Whether the module `_leaving` handles the signals that end the process, and then ends the event streams."""
        self.is_served: Callable[[], bool] = lambda: True
        """Whether the web server still accepts connections. Otherwise it waits for the streams of events to end."""
        self._is_over = False
        self._following: asyncio.Task[None] | None = None
        # Their times are those of the steady clock, so that they stay in order if the machine's time is set.
        self._samples: collections.deque[dict[str, Any]] = collections.deque(maxlen=_SAMPLES)
        self._leaderships: collections.deque[dict[str, Any]] = collections.deque(maxlen=_LEADERSHIPS)
        self._steady_since_s = 0.0
        """The machine's time at 0 of the steady clock."""
        self._latency = Histogram()
        self._state: dict[str, Any] = {}
        self._newest = b""
        self._news = asyncio.Event()

    @classmethod
    def of(cls, node: Calls[Any]) -> Recorder:
        """Return the `Recorder` of `node`. It begins to record at the first call inside a running loop."""
        watch = cls._all.get(node)
        if watch is None:
            watch = cls._all[node] = cls()
        if watch._following is None and not watch._is_over:
            with contextlib.suppress(RuntimeError):  # no loop yet
                watch._following = asyncio.get_running_loop().create_task(watch._follow(node))
        return watch

    def end(self) -> None:
        """End all streams of events: a server waits for its connections before it closes."""
        self._is_over = True
        if self._following is not None:
            self._following.cancel()
        self._publish()

    async def events(self) -> AsyncIterator[bytes]:
        """Yield everything that is recorded, and then each new state, as server-sent events."""
        while not self._newest and not self._is_over:
            await self._news.wait()
        if self._is_over:
            return
        sent = self._newest
        yield b"retry: 1000\n" + _event({**self._state, "samples": self._dated(self._samples)})
        while not self._is_over:
            if sent is self._newest:
                await self._news.wait()
            else:
                sent = self._newest
                yield sent

    # Recording

    async def _follow(self, node: Calls[Any]) -> None:
        loop = asyncio.get_running_loop()
        changes: LeadershipChanges | None = None
        due_s = loop.time()
        while True:
            try:
                async with asyncio.timeout_at(due_s):
                    changes = changes or node.leadership()
                    self._note_leader(await anext(changes))
            except TimeoutError:
                due_s = loop.time() + _until_full_second_s()
                self._note_sample(node)
            except (StopAsyncIteration, RaftError):  # the node has not started yet, or has ended: try again
                changes = None
                if self._leaderships and self._leaderships[-1]["leader"] is not None:
                    self._note_leader(Leadership(self._leaderships[-1]["term"], None))
                await asyncio.sleep(_INTERVAL_S)
            await self._look(node)

    def _note_leader(self, leadership: Leadership) -> None:
        self._leaderships.append({"at": time.clock_gettime(_STEADY), **dataclasses.asdict(leadership)})

    def _note_sample(self, node: Calls[Any]) -> None:
        """Record the commit index, and how long this node's proposals have taken since the last sample."""
        latency = node.metrics().proposals.latency
        took = latency.since(self._latency)
        self._latency = latency
        sample = {"at": time.clock_gettime(_STEADY), "commit": node.status().commit, "latencies": took.counts}
        self._samples.append(sample)

    def _dated(self, records: Iterable[dict[str, Any]]) -> list[dict[str, Any]]:
        """Convert times to the machine's time."""
        return [{**record, "at": self._steady_since_s + record["at"]} for record in records]

    async def _look(self, node: Calls[Any]) -> None:
        if not self.is_served():
            self.end()
        try:
            state, clients = report(node), dataclasses.asdict(node.metrics().clients)
        except RaftError as error:
            state, clients = {"trouble": str(error)}, {}
        now = time.time()
        self._steady_since_s = now - time.clock_gettime(_STEADY)
        self._state = {
            "now": now,
            "node": state,
            "locks": with_texts(await holders(node)),
            "clients": clients,
            "is_leaving": self.is_leaving,
            "leaderships": self._dated(self._leaderships),
            "latency_bounds_s": self._latency.bounds_s,
        }
        self._newest = _event({**self._state, "samples": self._dated(list(self._samples)[-1:])})
        self._publish()

    def _publish(self) -> None:
        news, self._news = self._news, asyncio.Event()
        news.set()


def _until_full_second_s() -> float:
    """Return the time until the next sample. All nodes take it at the same moment, so that their samples can be
    compared.
    """
    left_s = _INTERVAL_S - time.time() % _INTERVAL_S
    return left_s if left_s > _INTERVAL_S / 2 else left_s + _INTERVAL_S  # timers may fire a little early


def _event(data: dict[str, Any]) -> bytes:
    return b"data: " + json.dumps(data, separators=(",", ":")).encode() + b"\n\n"


# By default load balancers and Kubernetes wait a second for a probe: the reason should arrive within that time.
_READY_TIMEOUT_S: Final = 0.5
_HOLDERS: Final = 100
"""The highest number of lock holders in a state, which is sent every second."""


def report(node: Calls[Any]) -> dict[str, Any]:
    """Return the figures of `Status`, and what `aioraft status` adds to them. Never waits; raises `NodeClosedError`."""
    status = node.status()
    obstacle = node._core.obstacle if status.role == "client" else None
    if obstacle is not None:  # the figures are from the node that served this client before
        peers = tuple(dataclasses.replace(peer, connected=False) for peer in status.peers)
        status = dataclasses.replace(status, leader=None, peers=peers)
    troubles = troubles_of(status)
    # The most urgent one.
    trouble = (
        (obstacle and f"no node serves this client: {obstacle}")
        or _why_useless(status)
        or (status.difference and f"the copies of the state differ: {status.difference}")
        or (troubles and f"node {status.id} is not connected to {troubles}")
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


async def holders(node: Calls[Any]) -> list[dict[str, Any]]:
    """Return the first holders of locks in the cluster, as far as the node knows."""
    try:
        async with asyncio.timeout(_READY_TIMEOUT_S):
            return [dataclasses.asdict(held) for held in await node.locks(limit=_HOLDERS)]
    except (RaftError, TimeoutError):  # the node is not started, or has ended; or a client is not connected
        return []


async def why_not_ready(node: Calls[Any]) -> str | None:
    """Return why a node should get no requests; None if a leader has confirmed that the node has caught up."""
    try:
        known = _why_useless(node.status())
        if known is None:
            await node.ready(timeout=_READY_TIMEOUT_S)
        return known
    except ReadTimeoutError:
        return _why_late(node.status())
    except RaftError as error:  # not started, closed, or stopped
        return str(error)


def _why_useless(status: Status) -> str | None:
    if status.role in ("closed", "stopped"):
        return f"node {status.id} is {status.role}"
    if status.leader is None:
        who = "this client" if status.role == "client" else f"node {status.id}"
        return f"{who} knows of no leader: {why_no_leader(status)}"
    return None


def _why_late(status: Status) -> str:
    behind = status.commit - status.python_applied
    if behind > 0:
        return f"node {status.id} has not caught up: {behind} committed entries wait to be applied"
    return _why_useless(status) or (
        f"node {status.id} got no answer from the leader, node {status.leader}, within {_READY_TIMEOUT_S:g} s"
    )


def with_texts(locks: Iterable[dict[str, Any]]) -> list[dict[str, Any]]:
    """Add each holder's id as a string. JavaScript rounds integers above 2^53, so that several clients could
    get the same id.
    """
    return [{**lock, "holder_text": str(lock["holder"])} for lock in locks]
