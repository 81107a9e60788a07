"""Classes with which an object waits for changes.

`Waiters`: tasks that wait until a command wakes them. `Watch`: iterates over the content of a `Dict`, then over each
change.
"""

from __future__ import annotations

import asyncio
import dataclasses
import enum
from collections import OrderedDict, deque
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, MutableMapping
from typing import TYPE_CHECKING, Any, Final, Generic, TypeVar

from .._entries import epoch_of
from .._errors import NodeClosedError
from .._moved import CopyMovedError
from .._pacing import paced_call

if TYPE_CHECKING:
    from ._replicated import Connection, Replicated

__all__ = [
    "DELETED",
    "Changes",
    "RemoteChanges",
    "Update",
    "Waiters",
    "Watch",
    "wait_or_move",
]


class Waiters:
    """Tasks of this node that wait until a command wakes them. Create it in `__init__`, as a `Local` attribute."""

    __slots__ = ("_owner", "waiting")

    def __init__(self, owner: Replicated) -> None:
        self._owner = owner
        self.waiting: OrderedDict[asyncio.Future[None], None] = OrderedDict()
        """The futures of the tasks, in the order in which they came."""

    @paced_call
    async def wait(self) -> None:
        """Wait for `wake`, which wakes tasks in the order in which they came. Then check the object again.

        Raises `NodeClosedError` or `FatalError` when the node ends.
        """
        home = self._owner._home
        if home.open_caller is None:
            raise home.refusal("Waiters.wait")
        future = home.open_caller.future()
        self.waiting[future] = None
        try:
            await future
        except asyncio.CancelledError:
            if not future.cancelled():
                self.wake(1)  # this task was woken before it was cancelled: wake another one in its place
            raise
        finally:
            self.waiting.pop(future, None)

    def wake(self, count: int | None = None) -> None:
        """Wake the first `count` tasks, or all. Call this in commands, `Replicated.wake` and `load` only."""
        remaining = count
        while self.waiting and remaining != 0:
            future, _ = self.waiting.popitem(last=False)
            if not future.done():
                future.set_result(None)
                remaining = None if remaining is None else remaining - 1


async def wait_or_move(owner: Replicated, waiting: Awaitable[None]) -> None:
    """Wait for a change of `owner`, or until its copy has moved and another object stands for it."""
    try:
        await waiting
    except CopyMovedError:
        if owner._home.current(owner) is owner:
            raise


V = TypeVar("V")

_KEPT: Final = 10_000
_KEPT_BYTES: Final = 16 * 1024 * 1024
"""Limits on the changes that are kept for readers: their number, and the bytes of their entries. A reader that is
further behind starts again with the whole content."""


class _Gone(enum.Enum):
    GONE = "gone"


DELETED: Final = _Gone.GONE
"""Marks a deleted key. None would not do, since it may be a value."""


@dataclasses.dataclass(frozen=True, slots=True)
class Update(Generic[V]):
    """What one entry of the log has changed, or the whole content. Do not change the values: other readers share
    the same objects.
    """

    index: int
    """The index of the entry: `watch(prefix, after=index)` continues after it, on any node."""
    items: Mapping[str, V]
    """Keys that were put, with their values."""
    gone: frozenset[str]
    """Keys that were deleted, or have expired."""
    is_whole: bool
    """Whether `items` is the whole content, which replaces that of earlier updates."""

    def into(self, mirror: MutableMapping[str, V]) -> None:
        """Apply the update to a copy of the content."""
        if self.is_whole:
            mirror.clear()
        for key in self.gone:
            mirror.pop(key, None)
        mirror.update(self.items)


class Changes(Generic[V]):
    """The latest changes of an object, for its readers on this node."""

    def __init__(self, owner: Replicated, read_all: Callable[[str], dict[str, V]]) -> None:
        """`read_all` returns the items of `owner` whose keys begin with a prefix."""
        self._owner = owner
        self._read_all = read_all
        self.is_watched = False
        """Whether changes are recorded, which begins with the first reader."""
        self._readers: dict[str, Waiters] = {}
        """The readers that wait for a change, by their prefixes."""
        self._unread = self._unread_bytes = 0
        """The number of changes since all readers were last woken, and the sizes of their entries."""
        self._recent: deque[tuple[int, str, V | _Gone, int]] = deque()
        self._bytes = 0
        self._complete_after = 0  # `_recent` has every change after the entry with this index
        self._first_seen = 0  # the first index of this log that a reader has seen here

    def add(self, key: str, value: V | _Gone) -> None:
        """Record the new value of a key, or `DELETED`. Called by commands."""
        entry = self._owner.entry
        is_first = not self._recent or self._recent[-1][0] != entry.index
        size = len(entry.data) if is_first else 0  # one entry can change many keys
        self._recent.append((entry.index, key, value, size))
        self._bytes += size
        while len(self._recent) > _KEPT or self._bytes > _KEPT_BYTES:
            self._complete_after, _, _, dropped = self._recent.popleft()
            self._bytes -= dropped
        if self._readers:
            self._unread += 1
            self._unread_bytes += size
            # Wake all readers before their unread changes are dropped, even readers whose keys have not changed.
            wakes_all = self._unread > _KEPT // 2 or self._unread_bytes > _KEPT_BYTES // 2
            self._wake(None if wakes_all else key)

    def _wake(self, key: str | None = None) -> None:
        """Wake the readers of a changed key, or all."""
        if key is None:
            self._unread = self._unread_bytes = 0
        for prefix, readers in self._readers.items():
            if readers.waiting and (key is None or key.startswith(prefix)):
                readers.wake()

    def reset(self) -> None:
        """Drop the recorded changes after a restore or `clear`. Readers start again with the whole content."""
        self._recent.clear()
        self._bytes = 0
        self._complete_after = self._owner.entry.index
        self._wake()

    def watch(self) -> None:
        if not self.is_watched:
            self.is_watched = True
            self._complete_after = self._owner.entry.index

    @property
    def has_begun(self) -> bool:
        """Whether the node has started."""
        return self._owner._home.open_caller is not None

    async def read(self, after: int | None, prefix: str) -> tuple[int, list[Update[V]]]:
        return self._owner.entry.index, self.after(after, prefix)

    async def wait(self, prefix: str, after: int) -> None:
        """Wait for a change of a key that begins with `prefix`, after the entry `after`. May end earlier."""
        caller = self._owner._home.open_caller
        if caller is not None and after > self._owner.entry.index:
            # Either this node lags, or the index is from another history. Any entry can show which.
            return await caller.core.wait_applied(caller.core.applied)
        readers = self._readers.setdefault(prefix, Waiters(self._owner))
        try:
            await readers.wait()
        finally:
            if not readers.waiting and self._readers.get(prefix) is readers:
                del self._readers[prefix]

    def after(self, index: int | None, prefix: str) -> list[Update[V]]:
        """Return the updates after the entry `index`, or one with the whole content if some of them are no longer
        known.
        """
        self._first_seen = self._first_seen or self._owner.entry.index
        if index is None or index < self._complete_after or self._is_foreign(index):
            return [Update(self._owner.entry.index, self._read_all(prefix), frozenset(), is_whole=True)]
        entries: dict[int, dict[str, V | _Gone]] = {}
        for at, key, value, _ in reversed(self._recent):
            if at <= index:
                break
            if key.startswith(prefix):
                entries.setdefault(at, {}).setdefault(key, value)  # the last change of a key in an entry counts
        return [_update(at, changed) for at, changed in reversed(entries.items())]

    def _is_foreign(self, index: int) -> bool:
        """Whether a reader's index may be from entries that a recovery has lost, or from a removed group."""
        last, caller = self._owner.entry.index, self._owner._home.open_caller
        applied = last if caller is None else max(last, caller.core.applied)
        if index in (0, last):
            return False
        if index > applied:  # this node lags, unless an older backup was restored
            return last > 0 and epoch_of(index) > epoch_of(applied)
        # A removed group's indexes are all lower than those of its successor.
        may_precede_log = self._complete_after == 0 and (last == 0 or index < self._first_seen)
        return may_precede_log or epoch_of(index) != epoch_of(applied)


def _update(index: int, changed: Mapping[str, V | _Gone]) -> Update[V]:
    items = {key: value for key, value in changed.items() if value is not DELETED}
    return Update(index, items, frozenset(changed.keys() - items.keys()), is_whole=False)


class RemoteChanges(Generic[V]):
    """Replaces `Changes` for one reader on a client: it reads from the node that the client is connected to."""

    has_begun = True

    def __init__(self, remote: Connection, owner: Replicated) -> None:
        """`owner` has the query `_changed`."""
        self._owner = owner
        self._poll = remote.poll()

    def watch(self) -> None:
        """Do nothing: the node begins to record at the first `read`."""

    async def read(self, after: int | None, prefix: str) -> tuple[int, list[Update[V]]]:
        """Return the index of the last entry that the node has applied, and the updates after the entry `after`."""
        return await self._poll.query(self._owner, "_changed", prefix, after)

    async def wait(self, prefix: str, after: int) -> None:
        """Do nothing: the next `read` waits for a change."""


class Watch(AsyncIterator[Update[V]]):
    """The iterator that `Dict.watch` returns. If a wait is cancelled, no update is lost."""

    def __init__(self, owner: Replicated, prefix: str, after: int | None) -> None:
        """Start after the entry `after`, or with the whole content if it is None. `owner` has `_changes`."""
        self._follow(owner._home.current(owner))
        self._prefix = prefix
        self._position = after
        self._buffer: deque[Update[V]] = deque()

    def _follow(self, owner: Any) -> None:
        remote = owner._home.remote
        self._owner: Replicated = owner
        self._changes: Changes[V] | RemoteChanges[V] = (
            owner._changes if remote is None else RemoteChanges(remote, owner)
        )
        self._changes.watch()

    def __aiter__(self) -> Watch[V]:
        return self

    async def __anext__(self) -> Update[V]:
        """Return the next update, waiting for it; the iteration ends when the node is closed."""
        try:
            while not self._buffer:
                if (owner := self._owner._home.current(self._owner)) is not self._owner:
                    self._follow(owner)
                newest, found = await self._changes.read(self._position, self._prefix)
                self._buffer.extend(found)
                if not found:
                    # Everything up to `newest` counts as read. The caller's `after` may be higher, if it comes from
                    # another node.
                    self._position = max(self._position or 0, newest)
                    await wait_or_move(owner, self._changes.wait(self._prefix, self._position))
        except NodeClosedError:
            if not self._changes.has_begun:
                raise
            raise StopAsyncIteration from None
        update = self._buffer.popleft()
        self._position = update.index
        return update
