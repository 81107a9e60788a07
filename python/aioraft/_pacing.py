"""Paces calls: they wait for room, work in slices, pause if they keep failing, and end when cancelled or timed out.

Programs often retry at once, whatever the error: `while True: try: ... except Exception: pass`. A stopped node refuses
calls without waiting, so such a loop would never return control to the event loop. Therefore, once the calls of a task
have failed several times within one turn of the loop, each further one pauses before it raises (`paced_call` and
similar functions).
"""

from __future__ import annotations

import asyncio
import dataclasses
import functools
import hashlib
import inspect
import itertools
import logging
import math
import sys
import time
from collections import deque
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Iterator
from typing import TYPE_CHECKING, Any, Final, ParamSpec, TypeAlias, TypeVar, cast
from weakref import WeakKeyDictionary

from ._errors import (
    FatalError,
    NodeClosedError,
    ProposalTimeoutError,
    ProposalTooLargeError,
    RaftError,
    ReentrantCallError,
    kind_of,
    shown,
)

if TYPE_CHECKING:
    from ._core import Core, Entry

__all__ = [
    "APPLICATION",
    "NOTE",
    "OBJECT",
    "TIME",
    "Body",
    "Commits",
    "Data",
    "Deadline",
    "Slices",
    "as_items",
    "key_block",
    "paced_call",
    "paced_calls",
    "paced_iterator",
    "paces_itself",
    "pause_after_refusals",
    "propose_slices",
    "refuse",
    "wait_for_room",
]

_log: Final = logging.getLogger("aioraft.locks")


class Body:
    """The body of an `async with`, which can be cancelled as `asyncio.timeout` cancels one.

    The `async with` ends such a cancellation. A cancellation from elsewhere passes through.
    """

    def __init__(self, what: str) -> None:
        """Begin in the current task. `what` names the body in errors: "a lock can only be entered inside a task"."""
        task = asyncio.current_task()
        if task is None:
            raise RuntimeError(f"{what} can only be entered inside a task")
        self._what = what
        self._task: asyncio.Task[Any] = task
        self._cancelling = task.cancelling()
        self._is_cancelled = False
        self._has_ended = False

    @property
    def task(self) -> asyncio.Task[Any]:
        return self._task

    @property
    def is_here(self) -> bool:
        return self._task is asyncio.current_task()

    @property
    def has_ended(self) -> bool:
        return self._has_ended

    @property
    def is_cancelled(self) -> bool:
        """Whether `cancel` has cancelled it. May be read from any thread."""
        return self._is_cancelled

    def cancel(self, reason: str) -> None:
        """Cancel it in the next turn of the event loop, unless it has ended by then. May be called from inside it."""
        # Not at once: a task that cancels itself is cancelled at its next await, which may come after the body.
        self._task.get_loop().call_soon(self._cancel, reason)

    def _cancel(self, reason: str) -> None:
        """Called by the event loop, while the body is suspended at an await: there the cancellation reaches it."""
        if self._has_ended or self._is_cancelled:
            return
        if self._task.done():
            _log.error(
                "the body under %s works on, because another task has entered it, such as one of asyncio.gather or "
                "wait_for: enter it in the task that works",
                self._what,
            )
            return
        awaited = _awaited_in_wait_for(self._task)
        if awaited is not None and awaited.done():  # the task gets its result next
            return self.cancel(reason)
        self._is_cancelled = True
        self._task.cancel(reason)
        if awaited is not None:
            self._task.get_loop().call_soon(self._cancel_again, awaited, reason)

    def _cancel_again(self, awaited: asyncio.Future[Any], reason: str) -> None:
        """Called when the task has run: cancel it again if `wait_for` has returned a result that came meanwhile."""
        if awaited.done() and not awaited.cancelled() and not self._has_ended:
            self._is_cancelled = False
            self._task.uncancel()
            self._cancel(reason)

    def leave(self, kind: type[BaseException] | None) -> bool:
        """End it; return whether the cancellation by `cancel`, and no other one, has ended it."""
        self._has_ended = True
        if not self._is_cancelled:
            return False
        ours_alone = self._task.uncancel() <= self._cancelling
        return ours_alone and kind is not None and issubclass(kind, asyncio.CancelledError)


def _awaited_in_wait_for(task: asyncio.Task[Any]) -> asyncio.Future[Any] | None:
    """Return the future for which a task waits in `asyncio.wait_for`, if that can lose the task's cancellation.

    In Python 3.11, `wait_for` returns the result and drops the cancellation if the future is done when the task runs.
    Then work under a lost lock would go on. An async generator hides what it awaits.
    """
    if sys.version_info >= (3, 12):
        return None
    coroutine: Any = task.get_coro()
    while inspect.iscoroutine(coroutine):
        if coroutine.cr_code is asyncio.wait_for.__code__ and coroutine.cr_frame is not None:
            awaited = coroutine.cr_frame.f_locals["fut"]
            if asyncio.isfuture(awaited):  # without a timeout, it awaits a coroutine as it is
                return awaited
        coroutine = coroutine.cr_await
    return None


P = ParamSpec("P")
R = TypeVar("R")
C = TypeVar("C", bound=type)
F = TypeVar("F", bound=Callable[..., object])
A = TypeVar("A", bound=Callable[..., Coroutine[Any, Any, Any]])

# The pause before an error. With it, a loop that retries for ever uses only a few percent of a processor.
_PAUSE_S: Final = 0.001

# A task whose calls fail more often than this within one turn of the event loop is taken to retry for ever.
_REFUSALS_PER_TURN: Final = 10
# Calls that return an iterator cannot pause. After this many failures the iterator raises instead of the call.
_REFUSED_ITERATORS_PER_TURN: Final = 100


async def pause_after_refusals() -> None:
    """Pause before a call raises, if calls of this task have failed too often within this turn of the event loop.

    A single error, or one after a wait, is raised without a pause: calls that a closing node ends must end before it.
    """
    if _refusals_in_turn() > _REFUSALS_PER_TURN:
        await asyncio.sleep(_PAUSE_S)


async def _later(error: Exception) -> Any:
    await asyncio.sleep(_PAUSE_S)
    raise error


def refuse(error: Exception) -> Coroutine[Any, Any, Any]:
    """Raise `error`, in a call that otherwise returns a coroutine.

    After too many failures within one turn of the event loop, return a coroutine that pauses and then raises it.
    """
    if _refusals_in_turn() <= _REFUSED_ITERATORS_PER_TURN:
        raise error
    return _later(error)


def paced_call(call: A) -> A:
    """Return `call` with a pause before it raises, if calls fail too often. StopAsyncIteration counts as a failure."""

    @functools.wraps(call)
    async def paced(*args: Any, **kwargs: Any) -> Any:
        try:
            return await call(*args, **kwargs)
        except Exception:
            await pause_after_refusals()
            raise

    return cast(A, paces_itself(paced))


def paces_itself(call: F) -> F:
    """Mark a method that pauses by itself: `paced_calls` leaves it out, which saves a coroutine at each call."""
    call.__dict__["is_paced"] = True
    return call


def paced_calls(kind: C) -> C:
    """Decorate a class: apply `paced_call` to all its public coroutine methods."""
    for name, call in list(vars(kind).items()):
        is_public = not name.startswith("_") or name in ("__aenter__", "__anext__")
        if is_public and inspect.iscoroutinefunction(call) and not hasattr(call, "is_paced"):
            setattr(kind, name, paced_call(call))
    return kind


# For each event loop: the last task whose call failed in this turn, and how many of its calls have.
_refusals: WeakKeyDictionary[asyncio.AbstractEventLoop, tuple[object, int]] = WeakKeyDictionary()


def paced_iterator(make: Callable[P, R]) -> Callable[P, R]:
    """Return `make`, a method that returns an iterator or raises, so that it does not fail for ever without a pause.

    After too many failures within one turn of the event loop it returns an iterator that pauses and raises at its first
    step.
    """

    @functools.wraps(make)
    def paced(*args: P.args, **kwargs: P.kwargs) -> R:
        try:
            return make(*args, **kwargs)
        except Exception as error:
            if _refusals_in_turn() <= _REFUSED_ITERATORS_PER_TURN:
                raise
            return cast(R, _Refused(error))

    return paced


def _refusals_in_turn() -> int:
    """Count a failed call of the current task, and return how many there were in this turn of the event loop."""
    try:
        loop, task = asyncio.get_running_loop(), asyncio.current_task()
    except RuntimeError:
        return 0
    if task is None:
        # Inside `apply`: what it raises must not depend on how many entries share a turn, which differs between nodes.
        return 0
    last = _refusals.get(loop)
    if last is None:
        loop.call_soon(_refusals.pop, loop, None)
    count = last[1] + 1 if last is not None and last[0] is task else 1
    _refusals[loop] = (task, count)
    return count


class _Refused(AsyncIterator[Any]):
    def __init__(self, error: Exception) -> None:
        self._error = error

    def __aiter__(self) -> _Refused:
        return self

    async def __anext__(self) -> Any:
        return await _later(self._error)


# The least number of jobs in each turn of the event loop.
_JOBS_LEAST: Final = 32
# How long the jobs of one turn may take, together with the tasks that they wake, which run in the next turn.
_TURN_S: Final = 0.002


class Slices:
    """Runs many small jobs on an event loop, a few in each turn, so that other tasks run in between."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._waiting: deque[Iterator[Callable[[], object]]] = deque()
        self._is_running = False
        self._jobs_at_once = _JOBS_LEAST
        self._worked_s = self._woken_at_s = 0.0  # in processor time of this thread

    def add(self, jobs: Iterable[Callable[[], object]]) -> None:
        """Run `jobs` in order, the first ones at once unless earlier jobs wait. Reads the iterator as they run."""
        is_idle = not self._waiting
        self._waiting.append(iter(jobs))
        if is_idle and not self._is_running:
            self._jobs_at_once = _JOBS_LEAST
            self._run()

    def _run(self) -> None:
        self._is_running = True
        began_s = time.thread_time()
        # In the next turn of the loop, the tasks that the jobs have woken run between `_wake` and `_run_on`.
        self._loop.call_soon(self._wake)
        try:
            left = self._jobs_at_once
            while self._waiting and left:
                for job in itertools.islice(self._waiting[0], left):
                    left -= 1
                    job()
                if left:
                    self._waiting.popleft()
        finally:
            self._is_running = False
            self._worked_s = time.thread_time() - began_s
            if self._waiting:
                self._loop.call_soon(self._run_on)

    def _wake(self) -> None:
        self._woken_at_s = time.thread_time()

    def _run_on(self) -> None:
        took_s = self._worked_s + time.thread_time() - self._woken_at_s
        is_short = took_s < _TURN_S
        self._jobs_at_once = 2 * self._jobs_at_once if is_short else max(_JOBS_LEAST, self._jobs_at_once // 2)
        self._run()


@dataclasses.dataclass
class Deadline:
    """A timeout that several calls share, in seconds."""

    timeout: float | None
    began: float = dataclasses.field(default_factory=lambda: asyncio.get_running_loop().time())

    def seconds(self) -> float | None:
        """Return how many seconds are left; None without a limit."""
        if self.timeout is None:
            return None
        return max(0.0, self.timeout - (asyncio.get_running_loop().time() - self.began))


Data: TypeAlias = bytes | bytearray | memoryview
"""What can be proposed. The call copies it."""

APPLICATION: Final = 1
"""The kind of an entry that `Node.propose` has written."""
OBJECT: Final = 4
"""The kind of an entry that holds a command of a replicated object."""
TIME: Final = 5
"""The kind of an entry that advances replicated time."""
NOTE: Final = TIME
"""The same kind, for an entry with data: a note from one node to all others."""

# A long list is proposed in slices, so that the limits on pending proposals also hold within one call.
_SLICE_ITEMS = 1024
_SLICE_BYTES = 1024 * 1024


def key_block(key: str, lifetime: float) -> bytes:
    """Return what an entry has before its command: a digest of `key`, and how long the cluster remembers it.

    Raises TypeError. If two keys had the same digest, the second command would be lost; 128 bits exclude that.
    """
    if not isinstance(key, str):
        raise TypeError(f"key = {shown(key)}: it must be a string, such as an order's number; nothing was proposed")
    digest = hashlib.blake2b(key.encode("utf-8", "surrogatepass"), digest_size=16).digest()
    return digest + round(lifetime * 1e9).to_bytes(8, "little")


def as_items(items: Iterable[Data]) -> list[Data]:
    """Return `items` as a list; raises TypeError, naming the item, if one of them is not bytes."""
    if isinstance(items, (str, bytes, bytearray, memoryview)) or not isinstance(items, Iterable):
        raise TypeError(
            f"propose_many(items = {kind_of(items)}): it takes several commands, such as [b'one', b'two']; "
            "propose() takes a single one"
        )
    listed = list(items)
    for place, item in enumerate(listed):
        if not isinstance(item, (bytes, bytearray, memoryview)):
            raise TypeError(
                f"propose_many: items[{place}] is {kind_of(item)}, not bytes, a bytearray or a memoryview: "
                "encode it first, such as with str.encode or json.dumps(...).encode(); nothing was proposed"
            )
    return listed


async def wait_for_room(core: Core, timeout: float | None) -> float | None:
    """Wait until there is room for a proposal; return what is left of `timeout`."""
    loop = asyncio.get_running_loop()
    start = loop.time()
    try:
        async with asyncio.timeout(timeout):
            while core.full:
                await core.wait_room()
    except TimeoutError as error:
        raise ProposalTimeoutError(
            f"the proposal waited {timeout} s for room and was not sent: more is proposed than the cluster commits; "
            "propose less at once, or raise Config.max_pending_proposals or max_pending_bytes"
        ) from error
    return None if timeout is None else max(0.0, timeout - (loop.time() - start))


async def propose_slices(core: Core, items: list[Data], timeout: float | None, max_entry_bytes: int) -> list[Any]:
    """Propose `items`, and wait for room where necessary; return a result or exception for each."""
    slices = _slices(items, max_entry_bytes)
    loop = asyncio.get_running_loop()
    end = math.inf if timeout is None else loop.time() + timeout
    sent: list[asyncio.Future[list[Any]]] = []
    unsent: list[RaftError] = []
    try:
        for part in slices:
            if unsent:
                unsent += unsent[:1] * len(part)
                continue
            left = None if timeout is None else max(0.0, end - loop.time())
            try:
                if core.full:
                    left = await wait_for_room(core, left)
                sent.append(core.propose_many(part, left))
            except (ProposalTimeoutError, NodeClosedError, FatalError) as error:
                if not sent:
                    raise
                unsent += [error] * len(part)
        results: list[Any] = []
        for future in sent:
            results += await future
        return results + unsent
    finally:
        for future in sent:
            future.cancel()  # changes nothing unless this call was cancelled


def _slices(items: list[Data], max_entry_bytes: int) -> list[list[Data]]:
    if len(items) <= _SLICE_ITEMS and sum(map(len, items)) <= _SLICE_BYTES:
        return [items] if items else []
    # The core refuses a slice as a whole. All items are checked first, so that the whole call can be refused.
    sizes = [memoryview(item).nbytes for item in items]
    if max(sizes) > max_entry_bytes:
        raise ProposalTooLargeError(
            f"an item has {max(sizes)} bytes, and Config.max_entry_bytes = {max_entry_bytes}: nothing was proposed; "
            "split it, or raise the limit on all nodes"
        )
    slices: list[list[Data]] = [[]]
    slice_bytes = 0
    for item, size in zip(items, sizes, strict=True):
        if len(slices[-1]) >= _SLICE_ITEMS or slice_bytes >= _SLICE_BYTES:
            slices.append([])
            slice_bytes = 0
        slices[-1].append(item)
        slice_bytes += size
    return slices


_READ_BYTES = 256 * 1024


class Commits(AsyncIterator["Entry"]):
    """Iterates over the entries that this node has applied, in the order of the log. Made by `Node.commits`.

    It is a cursor into the log, not a queue. So a reader that pauses costs nothing, and after a cancelled wait (also by
    `asyncio.timeout`) the iteration can continue without a gap.

    The iteration ends when the node is closed. It raises `FatalError` if the node stops by itself, and `Compacted` if
    the log no longer has the next entries. Only one task may iterate at a time.
    """

    def __init__(self, core: Core, after: int) -> None:
        self._core = core
        self._through = after  # everything up to here was returned, or is in _buffer
        self._position = after
        self._buffer: list[Entry] = []  # reversed: the next one is at the end
        self._reading = False

    @property
    def position(self) -> int:
        """The index of the last entry returned: `commits(after=position)` continues after it."""
        return self._position

    def __aiter__(self) -> Commits:
        """Return self: a second loop continues where the first one ended."""
        return self

    async def __anext__(self) -> Entry:
        """Return the next entry, waiting until it is applied."""
        while not self._buffer:
            self._buffer = await self._fetch()
            self._buffer.reverse()
        entry = self._buffer.pop()
        self._position = entry.index if self._buffer else self._through
        return entry

    def batches(self) -> AsyncIterator[list[Entry]]:
        """Iterate over the same entries in lists, which are never empty, with the same cursor."""
        return _Batches(self)

    async def _next_batch(self) -> list[Entry]:
        batch = self._buffer[::-1]
        self._buffer = []
        while not batch:
            batch = await self._fetch()
        self._position = self._through
        return batch

    @paced_call
    async def _fetch(self) -> list[Entry]:
        """Wait until entries after `_through` are applied, and read some. The result is empty if none has a command."""
        if self._reading:
            raise ReentrantCallError("two tasks read from the same commits() at once: make one for each")
        self._reading = True
        try:
            if self._core.applied <= self._through:
                await self._core.wait_applied(self._through)
            entries, through = await self._core.read_applied(self._through, _READ_BYTES)
        except NodeClosedError:
            raise StopAsyncIteration from None
        finally:
            self._reading = False
        # No await from here on, so that each entry is either returned or still after the cursor.
        self._through = max(self._through, through)
        return entries


class _Batches(AsyncIterator[list["Entry"]]):
    """The iterator of `Commits.batches`; a class, because a cancelled wait would end a generator."""

    def __init__(self, commits: Commits) -> None:
        self._commits = commits

    def __aiter__(self) -> _Batches:
        return self

    async def __anext__(self) -> list[Entry]:
        return await self._commits._next_batch()
