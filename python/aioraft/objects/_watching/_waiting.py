"""Classes with which an object waits for changes.

`Waiters`: tasks that wait until a command wakes them. `Changes`: the latest changes of a `Dict`, which `Watch` reads.
"""

from __future__ import annotations

import asyncio
import bisect
import dataclasses
import enum
from collections import OrderedDict, deque
from collections.abc import Awaitable, Callable, Hashable, Iterator, Mapping, MutableMapping
from itertools import groupby, islice
from operator import itemgetter
from types import TracebackType
from typing import Any, Final, Generic, TypeAlias, TypeVar, cast

from ..._binding._runtime._failure_backoff import with_failure_backoff
from ..._binding._runtime._transaction_context import TRANSACTIONS
from ..._binding._wire._entries import epoch_of
from ..._core import DriverHandle
from .._classes._replicated import Replicated
from .._tables._scan import first_page, page_of
from .._tables._table import Table
from ._prefix_index import Prefixes


class Waiters:
    """Tasks of this node that wait until a command wakes them. Create it in `__init__`, as a `Local` attribute."""

    __slots__ = ("_owner", "waiting")

    def __init__(self, owner: Replicated) -> None:
        self._owner = owner
        self.waiting: OrderedDict[asyncio.Future[None], None] = OrderedDict()
        """The futures of the waiting tasks, in arrival order."""

    @with_failure_backoff
    async def wait(self) -> None:
        """Wait for `wake`, which wakes tasks in arrival order. Then check the object again.

        Raises `NodeClosedError` or `FatalError` when the node stops.
        """
        home = self._owner._home
        if home._aioraft_open_log is None or home._backend is None:
            raise home._aioraft_refusal("Waiters.wait")
        check_wait(self._owner, "Waiters.wait")
        future = home._backend.future()
        self.waiting[future] = None
        try:
            await future
            if home._progress.is_partly_applied:
                await home._progress.wait_until_fully_applied()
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


class Limit:
    """As `asyncio.timeout`, but the code goes on after its block without an error. It can be used again."""

    def __init__(self, seconds: float | None) -> None:
        self._seconds = seconds
        self._is_open = False

    async def __aenter__(self) -> None:
        self._timeout, self._is_open = await asyncio.timeout(self._seconds).__aenter__(), True

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> bool:
        self._is_open = False
        try:
            await self._timeout.__aexit__(kind, error, traceback)
        except TimeoutError:
            return True
        return isinstance(error, TimeoutError) and self._timeout.expired()

    def end(self) -> None:
        """End the block now, if a task is in it."""
        if self._is_open and not self._timeout.expired():
            self._is_open = False  # each further call would put the end off
            self._timeout.reschedule(-1)


T = TypeVar("T")
Awaited = TypeVar("Awaited", bound="Replicated")


def current(owner: Awaited) -> Awaited:
    """Return the object at which to wait for changes of `owner`: another one once its replica of a group has moved."""
    log = owner._home._aioraft_log
    route = owner._home._aioraft_route
    if log is None or route is None or not log.base.can_move or (route.is_remote and route.is_open):
        return owner
    return cast(Awaited, log.current().own(owner))


def check_wait(owner: Replicated, what: str) -> None:
    """Raise `ConfigError` in a transaction's function, whose snapshot never changes and whose writes are not sent."""
    if (transactions := TRANSACTIONS.get()) is not None and (log := owner._home._aioraft_log) is not None:
        transactions.check_read(log.id, what, "wait before or after the transaction")


def wait_at(owner: Awaited, wait: Callable[[Awaited], Awaitable[T]]) -> Awaitable[T]:
    """Run `wait` on the `current` object, through `Log.wait`, which follows a replica that moves."""
    log = owner._home._aioraft_log
    return wait(owner) if log is None else log.base.wait(lambda: wait(current(owner)))


V = TypeVar("V")

_KEPT: Final = 10_000
_KEPT_BYTES: Final = 16 * 1024 * 1024
"""Limits on the changes that are kept for readers: their number, and the bytes of their entries. A reader that is
further behind starts again with the whole content."""

_SAVED_CHARS: Final = 32 * 1024
"""Limits the keys of these changes that a snapshot has. It has no old values, which would reach backups."""

_WHOLE_PAGES: Final = 4
"""How many pages of the whole content one step has at first."""

_index_of: Final = itemgetter(0)


class _Gone(enum.Enum):
    GONE = "gone"


class _Unknown(enum.Enum):
    VALUE = "value"
    """Stands for the value of a change that is restored from a snapshot, which has only its key."""


DELETED: Final = _Gone.GONE
"""Marks a deleted key. None would not do, since it may be a value."""

_Change: TypeAlias = tuple[int, str, V | _Gone | _Unknown, int]
"""The index of a change's entry, its key, its value, and the entry's size if it is that entry's first change."""


@dataclasses.dataclass(frozen=True, slots=True)
class Update(Generic[V]):
    """The changes made by one log entry, or the full contents. The values are the reader's own copies."""

    index: int
    """The index of the entry: `watch(prefix, after=index)` continues after it, on any node."""
    items: Mapping[str, V]
    """Keys that were put, with their values."""
    gone: frozenset[str]
    """Keys that were deleted, or have expired."""
    is_whole: bool
    """Whether `items` holds the full contents, superseding all earlier updates."""

    def into(self, mirror: MutableMapping[str, V]) -> None:
        """Apply the update to a copy of the content."""
        if self.is_whole:
            mirror.clear()
        for key in self.gone:
            mirror.pop(key, None)
        mirror.update(self.items)


@dataclasses.dataclass(slots=True)
class Cursor:
    """How far a reader of the keys with a prefix has come."""

    prefix: str
    position: int | None
    """The reader has all changes up to the entry with this index. None: it has nothing."""
    last_key: str | None = None
    """While it reads the whole content: the last key of the last page."""
    page_scale: int = 1
    """Multiplies the size of pages. It doubles if too much has changed between two pages, so that the reading ends."""
    is_behind: bool = False
    """Whether its last step at this node has filled a page with changes."""


class _Readers(Waiters):
    """The readers that wait for the next change under one prefix."""

    __slots__ = ("prefix", "quiet_through")

    def __init__(self, owner: Replicated, prefix: str) -> None:
        super().__init__(owner)
        self.prefix = prefix
        self.quiet_through: int | None = None
        """Once they are woken: nothing has concerned them up to this index."""


class Changes(Generic[V]):
    """The latest changes of a `Dict`, for its readers on this node."""

    def __init__(self, owner: Replicated, items: Table[str, V]) -> None:
        self._items = items
        self._owner = owner
        self.is_watched = False
        """Whether changes are recorded, which begins with the first reader."""
        self.is_shared = False
        """Whether the other replicas record them too."""
        self._readers = Prefixes[_Readers]()
        self.shared_reads: MutableMapping[Hashable, Any] | None = None
        """For `Watch`, also on a client: the reads that some watcher has yet to take, by their places."""
        self._recent: deque[_Change[V]] = deque()
        self._bytes = 0
        self._complete_after = 0  # `_recent` has every change after the entry with this index
        self._first_seen = 0  # the first index of this log that was seen here

    def add(self, key: str, value: V | _Gone) -> None:
        """Record the new value of a key, or `DELETED`. Called by commands."""
        entry = self._owner.entry
        self._first_seen = self._first_seen or entry.index
        is_first = not self._recent or self._recent[-1][0] != entry.index
        size = len(entry.data) if is_first else 0  # one entry can change many keys
        self._recent.append((entry.index, key, value, size))
        self._bytes += size
        while len(self._recent) > _KEPT or self._bytes > _KEPT_BYTES:
            self._complete_after, _, _, dropped = self._recent.popleft()
            self._bytes -= dropped
        if self._readers.values:
            for readers in self._readers.matching(key):
                self._wake(readers, entry.index - 1)

    def _wake(self, readers: _Readers, quiet_through: int) -> None:
        self._readers.remove(readers.prefix)
        readers.quiet_through = quiet_through
        readers.wake()

    def reset(self) -> None:
        """Drop the recorded changes after a restore or `clear`. Readers start again with the whole content."""
        self._recent.clear()
        self._bytes = 0
        self._complete_after = self._owner.entry.index
        for readers in list(self._readers.values.values()):
            self._wake(readers, 0)

    def watch(self) -> None:
        if not self.is_watched:
            self.is_watched = True
            self._complete_after = self._owner.entry.index

    def share(self) -> None:
        """Record changes as the other replicas do, because a reader may come from one of them."""
        self.watch()
        self.is_shared = True
        self._first_seen = self._first_seen or self._owner.entry.index

    def save(self) -> tuple[int, dict[str, int]]:
        """Return an index, and the keys that have changed after it, each with its last change, the newest first.

        With these, a node that starts from a snapshot knows which of the readers before it have missed nothing.
        """
        changed, chars = dict[str, int](), 0
        for at, key, _, _ in reversed(self._recent):
            if key not in changed:
                if (chars := chars + len(key)) > _SAVED_CHARS:
                    return at, changed
                changed[key] = at
        return self._complete_after or self._first_seen, changed

    def restore(self, complete_after: int, changed: dict[str, int]) -> None:
        """Take the result of `save`."""
        self._recent = deque((at, key, _Unknown.VALUE, 0) for key, at in reversed(changed.items()))
        self._complete_after, self._bytes = complete_after, 0

    @property
    def has_values(self) -> bool:
        return bool(self._recent)

    @property
    def _driver(self) -> DriverHandle | None:
        """The node's driver; None until the node has started."""
        home = self._owner._home
        return None if home._aioraft_route is None or home._aioraft_open_log is None else home._aioraft_route.driver

    async def read(self, cursor: Cursor) -> tuple[list[Update[V]], str | None]:
        """Wait for an update, and return the result of `step`. Meanwhile `cursor` advances past other keys."""
        if not self.is_shared and self._driver is not None and (backend := self._owner._home._backend) is not None:
            self.watch()
            if (announced := backend.announce_watch(self._owner)) is not None and cursor.position is None:
                # Wait, so that the reader's first position is one that all replicas can continue.
                await asyncio.wait([announced])
        await self._owner._home._progress.wait_until_fully_applied()
        while not (found := self.step(cursor))[0]:
            driver = self._driver
            if driver is not None and (cursor.position or 0) > self._owner.entry.index:
                # Either this node lags, or the index is from another history. Any entry can show which.
                await driver.wait_applied(driver.applied)
                await self._owner._home._progress.wait_until_fully_applied()
            else:
                await self._wait(cursor)
        return found

    async def _wait(self, cursor: Cursor) -> None:
        prefix, position = cursor.prefix, max(cursor.position or 0, self._owner.entry.index)
        readers = self._readers.values.get(prefix) or self._readers.setdefault(prefix, _Readers(self._owner, prefix))
        try:
            await readers.wait()
        finally:
            last_whole = self._owner.entry.index - self._owner._home._progress.is_partly_applied
            quiet_through = last_whole if readers.quiet_through is None else readers.quiet_through
            cursor.position = max(position, quiet_through)
            if quiet_through:
                self._first_seen = min(self._first_seen or quiet_through, quiet_through)
            if not readers.waiting and readers.quiet_through is None:
                self._wake(readers, quiet_through)

    def step(self, cursor: Cursor) -> tuple[list[Update[V]], str | None]:
        """Return the next updates of a reader, and its next `Cursor.last_key`.

        The first page of the whole content is an update with `is_whole`. Each further page follows the changes since
        the page before, so all of them together give the content as of the last page.
        """
        self.watch()
        index, updates = self._owner.entry.index, None
        scale = _WHOLE_PAGES * cursor.page_scale
        if (recorded := self._recorded_after(cursor.position, cursor.prefix)) is not None:
            updates, cursor.is_behind = first_page(recorded, 1 if cursor.last_key is None else scale)
            if cursor.last_key is None or (cursor.is_behind and next(recorded, None)):
                return updates, cursor.last_key
        if (cursor.position or 0) > index:  # the earlier pages are from a node that is ahead
            updates = None
        items, last_key = self._page(cursor.prefix, None if updates is None else cursor.last_key, scale)
        return [*(updates or ()), Update(index, items, frozenset(), is_whole=updates is None)], last_key

    def _page(self, prefix: str, after: str | None, scale: int) -> tuple[dict[str, V], str | None]:
        """Return the items that follow the key `after`, and the last of their keys unless no more follow."""
        keys, last_key = page_of(self._items, prefix, after, scale=scale)
        if after is None and len(keys) == self._items._rows.count(prefix):
            return dict(self._items._under(prefix)), None
        return {key: self._items[key] for key in keys}, last_key

    def _recorded_after(self, index: int | None, prefix: str) -> Iterator[tuple[Update[V], int]] | None:
        self._first_seen = self._first_seen or self._owner.entry.index
        if index is None or index < self._complete_after or self._is_foreign(index):
            return None
        count = len(self._recent) - bisect.bisect(self._recent, index, key=_index_of)
        changes = [*islice(reversed(self._recent), count)][::-1]
        for _, key, value, _ in changes:
            if value is not _Unknown.VALUE:  # those of a snapshot come first
                break
            if key.startswith(prefix):
                return None
        return _updates(changes, prefix)

    def _is_foreign(self, index: int) -> bool:
        """Whether a reader's index may be from entries that a recovery has lost, or from a removed group."""
        last = self._owner.entry.index
        driver = self._driver
        applied = last if driver is None else max(last, driver.applied)
        if index in (0, last):
            return False
        if index > applied:  # this node lags, unless an older backup was restored
            return last > 0 and epoch_of(index) > epoch_of(applied)
        # A removed group's indexes are all lower than those of its successor.
        may_precede_log = self._complete_after == 0 and (last == 0 or index < self._first_seen)
        return may_precede_log or epoch_of(index) != epoch_of(applied)


def _updates(changes: list[_Change[V]], prefix: str) -> Iterator[tuple[Update[V], int]]:
    """Yield what each entry has changed under `prefix`, with the bytes that this counts for in a page."""
    for index, of_entry in groupby(changes, _index_of):
        last: dict[str, V | _Gone] = {}
        size_bytes = 0
        for _, key, value, entry_bytes in reversed([*of_entry]):
            size_bytes += entry_bytes
            if key.startswith(prefix) and value is not _Unknown.VALUE:
                last.setdefault(key, value)
        if last:
            items = {key: value for key, value in last.items() if value is not DELETED}
            gone = frozenset(last.keys() - items.keys())
            yield Update(index, items, gone, is_whole=False), size_bytes + sum(map(len, gone))
