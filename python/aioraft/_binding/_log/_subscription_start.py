"""`Start`: where an iteration "from now on" begins (rule C7).

A linearizable read that begins after the call covers all that was acknowledged before. It might also cover a later
write, so this process sends no write that the iteration would yield until one such read has ended. A write through
another node or client makes that read on its own route: it must not wait for a reader that is cut off.
"""

from __future__ import annotations

import asyncio
import contextvars
import weakref
from collections import Counter, OrderedDict
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final, Protocol, TypeAlias

from .._runtime import runtime
from .._runtime._deadline import Deadline
from .._runtime._futures import ignore_failure
from .._runtime._tasks import start_task
from ._fences import LogId
from ._route import Plain, Route, not_sent_error


class Log(Protocol):
    """What a start needs of a log, whose module imports this one."""

    id: LogId
    route: Route
    starts: dict[str | None, Start]
    held_writes: HeldWrites


Read: TypeAlias = Callable[[Any, Any], Awaitable[Any]]
"""Takes a log and a *subject*, which is what an iteration follows in that log, and returns the position of the subject.
None stands for the commands of the state machine. The read is linearizable, and has no deadline."""

STARTING: Final[dict[weakref.ref[Log], int]] = {}
"""The logs that have `starts` or `held_writes`, on any thread, with the id of their process. Usually empty."""


class Start:
    """Its reads are tasks of their own, so writes do not depend on whether the iteration runs, or is cancelled."""

    def __init__(self, log: Log, name: str | None, subject: object, read: Read) -> None:
        self._log, self._name, self._read = log, name, read
        self._earlier = log.starts.get(self._name)
        """A read for this start also serves that one, so a write waits for one read however many iterations begin."""
        self._found: list[tuple[Log, Any]] = []
        """The positions that were read, each with the log that has read it. Any thread may append one."""
        self._reads: dict[Log, asyncio.Task[None]] = {}
        self.is_asked = False
        """Whether a read has begun. Until then, further iterations can share this start."""
        self.own_read = self._read_through(log, subject)
        self.own_read.add_done_callback(self._end)
        log.starts[self._name] = self
        _register(log)

    @classmethod
    def now(cls, log: Log, name: str | None, subject: object, read: Read) -> Start:
        """Return a start for the subject with this name. Both are None for the commands of the state machine."""
        newest = log.starts.get(name)
        return cls(log, name, subject, read) if newest is None or newest.is_asked else newest

    @property
    def position(self) -> Any:
        """None until a read has ended. The lowest one counts, since later reads may cover the released writes."""
        return min((at for log, at in self._found if _is_same(log, self._log)), default=None)

    def _holds_back(self, log: Log) -> bool:
        return _is_same(log, self._log) is not False and not any(_is_same(log, it) for it, _ in self._found)

    def _read_through(self, log: Log, subject: object) -> asyncio.Task[None]:
        async def read() -> None:
            self.is_asked = True
            self._note(log, await self._read(log, subject))

        if log not in self._reads or self._reads[log].done():
            self._reads[log] = task = start_task(read(), context=contextvars.Context())
            ignore_failure(task)  # the iteration may be gone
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
        elif starts.pop(self._name, None) is not None:
            _register(self._log)


class HeldWrites:
    """The writes of one log that wait for starts. They leave in their order, and later ones to a subject follow."""

    def __init__(self) -> None:
        self.counts = Counter[str | None]()
        """How many have yet to resume, by the keys of `Log.starts`."""
        self._waiting = OrderedDict[asyncio.Future[None], list[asyncio.Task[None]]]()

    def must_wait(self, log: Log, request: object) -> bool:
        return bool(self.counts.keys() & _subjects_of(log, request) or _reads_before(log, request))

    async def wait(self, log: Log, request: object, deadline: Deadline) -> float | None:
        """Return the seconds that are left. If a read fails with its route, the write gets an error of its own."""
        loop, names = asyncio.get_running_loop(), Counter(_subjects_of(log, request).keys())
        self._waiting[turn := loop.create_future()] = _reads_before(log, request)
        self.counts += names
        _register(log)
        loop.call_soon(self._release)
        try:
            async with asyncio.timeout(deadline.seconds()):
                await turn
        except TimeoutError:
            reason = "no leader responded in time; check that a majority is connected"
            raise not_sent_error("the proposal", reason) from None
        finally:
            self.counts -= names
            _register(log)
            if self._waiting.pop(turn, None) is not None:
                self._release()
        return deadline.seconds()

    def _release(self, _: object = None) -> None:
        while self._waiting:
            turn, reads = next(iter(self._waiting.items()))
            if (read := next((it for it in reads if not it.done()), None)) is not None:
                read.remove_done_callback(self._release)
                return read.add_done_callback(self._release)
            del self._waiting[turn]
            if not turn.done():
                turn.set_result(None)


def _register(log: Log) -> None:
    if log.starts or log.held_writes.counts:
        STARTING[weakref.ref(log, lambda it: STARTING.pop(it, None))] = runtime.pid()
    else:
        STARTING.pop(weakref.ref(log), None)


def _reads_before(log: Log, request: object) -> list[asyncio.Task[None]]:
    """Return the reads that must end before `request` is sent, and begin those that `log` has to make."""
    return [
        start._read_through(log, subject)
        for find_log, pid in STARTING.copy().items()
        if pid == runtime.pid() and (other := find_log()) is not None
        for name, subject in _subjects_of(log, request).items()
        if (start := other.starts.get(name)) is not None and start._holds_back(log)
    ]


def _subjects_of(log: Log, request: object) -> Mapping[str | None, object]:
    backend = log.route.backend
    return {None: None} if backend is None or isinstance(request, Plain) else backend.subjects_of(request)


def _is_same(log: Log, other: Log) -> bool | None:
    """Clients learn no identity of their cluster, so a member with the same id and address stands for it.

    None if a new client has yet to learn the members. It asks for them before its first read.
    """
    if log.id.home is other.id.home or log.id.group != other.id.group:
        return log.id == other.id
    ours, theirs = _members(log), _members(other)
    return not ours.isdisjoint(theirs) if ours and theirs else None


def _members(log: Log) -> set[tuple[int, str]]:
    status = log.route.of_main_log.started_driver().status()
    return {(it["id"], it["address"]) for it in status["peers"] + [status] * (status["role"] != "client")}
