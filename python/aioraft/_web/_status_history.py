"""`Recorder` keeps the last 15 minutes of the node's state, so a dashboard that is opened after a failure shows what
led to it.
"""

from __future__ import annotations

import asyncio
import collections
import contextlib
import dataclasses
import json
import sys
import time
import weakref
from collections.abc import AsyncIterator, Callable, Iterable
from typing import Any, Final

from .._binding._cluster._calls import Calls
from .._binding._cluster._public_errors import public_text
from .._binding._errors import RaftError
from .._binding._log._leadership import Leadership, LeadershipChanges
from .._binding._runtime._accept_sync_nodes import SyncCalls, post_to, unwrapped
from .._binding._wire._metrics import Histogram, Metrics
from ._report import lock_holders, report

_INTERVAL_S: Final = 1.0
_SAMPLES_MAX: Final = 900
_LEADERSHIPS_MAX: Final = 50


class Recorder:
    """Records the state of one node every second, and at each change of the leader. It begins when it is first used.

    All readers share the newest state. A slow reader skips some states, so none are queued for it.
    """

    _all: Final = weakref.WeakKeyDictionary[Calls[Any] | SyncCalls, "Recorder"]()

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
        # Both kinds of records are timed by `_steady_s`, so that they stay in order if the machine's time is set.
        self._samples: collections.deque[dict[str, Any]] = collections.deque(maxlen=_SAMPLES_MAX)
        self._leaderships: collections.deque[dict[str, Any]] = collections.deque(maxlen=_LEADERSHIPS_MAX)
        self._steady_epoch_s = 0.0
        """The Unix time at which the steady clock was 0."""
        self._latency = Histogram()
        self._node_id = 0
        self._state: dict[str, Any] = {}
        self._newest_event = b""
        self._updated = asyncio.Event()

    @classmethod
    def of(cls, node: Calls[Any] | SyncCalls) -> Recorder:
        """Return the `Recorder` of `node`. It records in the node's loop, from the first call while that runs."""
        recorder = cls._all.get(node) or cls._all.setdefault(node, cls())
        post_to(node, lambda: recorder._begin(node))
        return recorder

    def _begin(self, node: Calls[Any] | SyncCalls) -> None:
        if self._task is None and not self._has_ended:
            with contextlib.suppress(RuntimeError):  # no loop yet
                self._task = asyncio.get_running_loop().create_task(self._record_forever(node))

    @classmethod
    def forget(cls, node: Calls[Any] | SyncCalls) -> None:
        """Let `of` make a new `Recorder`, for a node that starts again."""
        cls._all.pop(node, None)

    @classmethod
    def forget_if_ended(cls, node: Calls[Any] | SyncCalls) -> None:
        """Call `forget` if the streams of events have ended. This is for a node that outlives its application."""
        if (recorder := cls._all.get(node)) is not None and recorder._has_ended:
            cls.forget(node)

    @classmethod
    def forget_ended_loops(cls) -> None:
        """Forget the recorders whose loops are closed. Their tasks never end, and would keep their nodes in `_all`."""
        for node, recorder in list(cls._all.items()):
            if recorder._task is not None and recorder._task.get_loop().is_closed():
                cls.forget(node)

    def end(self) -> None:
        """End all streams of events: a server waits for its connections before it closes. In the node's loop only."""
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

    async def _record_forever(self, given: Calls[Any] | SyncCalls) -> None:
        loop = asyncio.get_running_loop()
        changes: LeadershipChanges | None = None
        due_s = loop.time()
        while True:
            node: Calls[Any] = unwrapped(given)
            try:
                async with asyncio.timeout_at(due_s):
                    changes = changes or node.leadership()
                    self._record_leader(await anext(changes))
            except TimeoutError:
                due_s = loop.time() + _until_full_second_s()
                self._record_sample(node._node_or_self())
            except (StopAsyncIteration, RaftError):  # the node has not started yet, or has ended: try again
                changes = None
                if self._leaderships and self._leaderships[-1]["leader"] is not None:
                    self._record_leader(Leadership(self._leaderships[-1]["term"], None))
                await asyncio.sleep(_INTERVAL_S)
            await self._refresh_state(node._node_or_self())

    def _record_leader(self, leadership: Leadership) -> None:
        self._leaderships.append({"at": _steady_s(), **dataclasses.asdict(leadership)})

    def _record_sample(self, node: Calls[Any]) -> None:
        """Record the commit index, the number of writes, the groups' rate, and this node's latest latencies."""
        status, latency = node.status(), _own_metrics(node).proposals.latency
        if (node_id := 0 if status.role == "client" else status.id) != self._node_id:  # these are other counters
            self._node_id, self._latency = node_id, Histogram()
        took = latency.since(self._latency)
        self._latency = latency
        sample = {"at": _steady_s(), "commit": status.commit, "latencies": took.counts}
        if (writes := node._core.metrics()["writes"]) is not None:
            sample["writes"] = writes
        if status.group_health is not None:
            sample["group_commits_per_s"] = status.group_health.commits_per_s
        self._samples.append(sample)

    def _with_unix_times(self, records: Iterable[dict[str, Any]]) -> list[dict[str, Any]]:
        """Return the records with their times converted from the steady clock to Unix time."""
        return [{**record, "at": self._steady_epoch_s + record["at"]} for record in records]

    async def _refresh_state(self, node: Calls[Any]) -> None:
        if not self.is_server_listening():
            self.end()
        try:
            state, clients = report(node), dataclasses.asdict(_own_metrics(node).clients)
        except RaftError as error:
            state, clients = {"trouble": public_text(error)}, {}
        now = time.time()
        self._steady_epoch_s = now - _steady_s()
        self._state = {
            "now": now,
            "node": state,
            "locks": await lock_holders(node),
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


def _own_metrics(node: Calls[Any]) -> Metrics:
    """Return the metrics without what `Node` adds, which takes a call for each of thousands of groups."""
    return Calls[Any].metrics(node)


def _until_full_second_s() -> float:
    """Return the time until the next sample. All nodes take it at the same time, so that their samples can be
    compared.
    """
    left_s = _INTERVAL_S - time.time() % _INTERVAL_S
    return left_s if left_s > _INTERVAL_S / 2 else left_s + _INTERVAL_S  # timers may fire a little early


def _encode_event(data: dict[str, Any]) -> bytes:
    return b"data: " + json.dumps(data, separators=(",", ":")).encode() + b"\n\n"


def _steady_s() -> float:
    """A clock that never jumps, and continues while the machine sleeps: BOOTTIME on Linux, MONOTONIC on macOS."""
    if sys.platform == "win32":
        return time.perf_counter()
    return time.clock_gettime(getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC))
