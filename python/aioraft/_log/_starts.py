"""`Start`: where an iteration "from now on" begins (rule C7).

A linearizable read that begins after the call covers all that was acknowledged before. It might also cover a later
write, so this process sends no write that the iteration would yield until one such read has ended. A write through
another node or client makes that read on its own route: it must not wait for a reader that is cut off.
"""

from __future__ import annotations

import asyncio
import contextvars
import weakref
from collections.abc import Awaitable, Callable
from typing import Any, Final, Protocol, TypeAlias

from .._runtime import runtime
from .._runtime._pacing import Deadline
from ._fences import LogId
from ._route import Compound, Plain, Request, Route, Target, not_sent_error

__all__ = ["STARTING", "Start", "reads_before", "wait_for_starts"]


class Log(Protocol):
    """What a start needs of a log, whose module imports this one."""

    id: LogId
    route: Route
    starts: dict[str | None, Start]


Read: TypeAlias = Callable[[Any, Target | None], Awaitable[Any]]
"""Takes a log, and returns the position of its object; with None, its own. It is linearizable, and has no deadline."""

STARTING: Final[dict[weakref.ref[Log], int]] = {}
"""The logs that have `starts`, on any thread, with the id of their process. Usually empty."""


class Start:
    """Its reads are tasks of their own, so writes do not depend on whether the iteration runs, or is cancelled."""

    def __init__(self, log: Log, target: Target | None, read: Read) -> None:
        self._log, self._name, self._read = log, _name_of(target), read
        self._earlier = log.starts.get(self._name)
        """A read for this start also serves that one, so a write waits for one read however many iterations begin."""
        self._found: list[tuple[Log, Any]] = []
        """The positions that were read, each with the log that has read it. Any thread may append one."""
        self._reads: dict[Log, asyncio.Task[None]] = {}
        self.is_asked = False
        """Whether a read has begun. Until then, further iterations can share this start."""
        self.own_read = self._read_through(log, target)
        self.own_read.add_done_callback(self._end)
        log.starts[self._name] = self
        STARTING[weakref.ref(log, lambda it: STARTING.pop(it, None))] = runtime.pid()

    @classmethod
    def now(cls, log: Log, target: Target | None, read: Read) -> Start:
        """Return a start for the messages of `target`; with None, for the commands of the state machine."""
        newest = log.starts.get(_name_of(target))
        return cls(log, target, read) if newest is None or newest.is_asked else newest

    @property
    def position(self) -> Any:
        """None until a read has ended. The lowest one counts, since later reads may cover the released writes."""
        return min((at for log, at in self._found if _is_same(log, self._log)), default=None)

    def _holds_back(self, log: Log) -> bool:
        return _is_same(log, self._log) is not False and not any(_is_same(log, it) for it, _ in self._found)

    def _read_through(self, log: Log, target: Target | None) -> asyncio.Task[None]:
        async def read() -> None:
            self.is_asked = True
            self._note(log, await self._read(log, target))

        if log not in self._reads or self._reads[log].done():
            self._reads[log] = task = asyncio.create_task(read(), context=contextvars.Context())
            task.add_done_callback(lambda it: it.cancelled() or it.exception())  # the iteration may be gone
        return self._reads[log]

    def _note(self, log: Log, position: Any) -> None:
        chain: list[Start] = [self]
        while (earlier := chain[-1]._earlier) is not None:
            chain.append(earlier)
        for start in reversed(chain):  # this one last, because it releases the writes of other threads
            start._found.append((log, position))
            if log is self._log:
                start._earlier = None

    def _end(self, _: object) -> None:
        starts = self._log.starts
        newest = starts.get(self._name)
        while newest is not None and newest.own_read.done():
            newest = newest._earlier
        if newest is not None:
            starts[self._name] = newest
        elif starts.pop(self._name, None) and not starts:
            del STARTING[weakref.ref(self._log)]


def reads_before(log: Log, request: Request) -> list[asyncio.Task[None]]:
    """Return the reads that must end before `request` is sent, and begin those that `log` has to make."""
    return [
        start._read_through(log, target)
        for find_log, pid in STARTING.copy().items()
        if pid == runtime.pid() and (other := find_log()) is not None
        for name, target in _targets_of(request).items()
        if (start := other.starts.get(name)) is not None and start._holds_back(log)
    ]


async def wait_for_starts(reads: list[asyncio.Task[None]], deadline: Deadline) -> float | None:
    """Return the seconds that are left. If a read fails because its route has ended, the write gets its own error."""
    if (await asyncio.wait(reads, timeout=deadline.seconds()))[1]:
        raise not_sent_error("the proposal", "no leader has answered in time; check that a majority is connected")
    return deadline.seconds()


def _name_of(target: Target | None) -> str | None:
    return None if target is None else str(target._name)


def _targets_of(request: Request) -> dict[str | None, Target | None]:
    if isinstance(request, Compound):
        return {it.target._name: it.target for it in request.methods}
    return {None: None} if isinstance(request, Plain) else {request[0]._name: request[0]}


def _is_same(log: Log, other: Log) -> bool | None:
    """Clients learn no identity of their cluster, so a member with the same id and address stands for it.

    None if a new client has yet to learn the members. It asks for them before its first read.
    """
    if log.id.home is other.id.home or log.id.group != other.id.group:
        return log.id == other.id
    ours, theirs = _members(log), _members(other)
    return not ours.isdisjoint(theirs) if ours and theirs else None


def _members(log: Log) -> set[tuple[int, str]]:
    status = log.route.of_first_group.started_core().status()
    return {(it["id"], it["address"]) for it in status["peers"] + [status] * (status["role"] != "client")}
