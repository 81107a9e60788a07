"""`Follower`, the iterator of `Connection.follow`, and the `_Feed` that followers of the same rows share.

Writes run one at a time, and AUTOINCREMENT gives each row a higher ID than all earlier ones. So a reader's *position*
is an ID: it has seen every selected row up to that. A feed keeps a *window* of the newest rows, which one read at a
time extends. A follower that is behind the window reads its own pages until it reaches it.

A feed has no task of its own, and reads only while a follower waits. So it needs no closing, and holds no queue for a
slow follower.
"""

from __future__ import annotations

import asyncio
import bisect
import collections
import contextlib
import functools
import itertools
import operator
import sqlite3
import weakref
from collections.abc import AsyncIterator, Callable, Iterator
from typing import Any, Final, NamedTuple, Protocol, cast

from ..._binding._cluster._calls import Calls
from ..._binding._errors import (
    MissedMessagesError,
    NodeClosedError,
    ReadTimeoutError,
    UnreadableValueError,
    describe_type,
)
from ..._binding._log._cluster_tracker import ClusterTracker
from ..._binding._log._log import Log
from ..._binding._runtime._failure_backoff import back_off_after_failures
from ..._binding._runtime._shared_calls import SharedCalls
from ._follow_queries import ID_MAX, FollowedTable, Head, Selection
from ._format import Table
from ._requests import RequestBuilder
from ._row_types import convert_rows
from ._values import Parameters, Row

PAGE_ROWS_MAX: Final = 1000
PAGE_BYTES_MAX: Final = 1 << 20
"""Limits the text and blobs of a page, unless it has only one row. The window has the same limits as a page."""

_FIRST_PAGE_ROWS: Final = 16
"""The size of the rows is unknown at first."""

_BACKLOG_READS_MAX: Final = 4
"""How many pages behind its window a feed reads at a time, so that a crowd that reconnects leaves the node time."""

_RETRY_S: Final = 0.1


class _Source(Protocol):
    """What a follower needs of its `Connection`, whose module imports this one."""

    _node: Calls[Any]
    _migrated_log: Log | None

    async def _wait_for_migrations(self, timeout: None, default: None, /) -> object: ...
    async def _read(self, request: RequestBuilder, stale: bool, timeout: None, /) -> list[Table]: ...
    def watch(self, sql: str, parameters: Parameters, /) -> AsyncIterator[list[Row]]: ...


class _Item(NamedTuple):
    id: int
    row: Row
    """Shared by all followers, so each gets a copy."""
    size_bytes: int


class _Page(NamedTuple):
    """All selected rows from a reader's position up to the position `end`."""

    items: list[_Item]
    end: int


class Follower(AsyncIterator[Any]):
    """The iterator that `follow` returns. It is a class, because a cancelled wait or an error would end a generator."""

    def __init__(self, connection: _Source, selection: Selection, after: int, row: object) -> None:
        if not isinstance(after, int) or isinstance(after, bool):
            raise TypeError(f"after is {describe_type(after)}: it must be the ID of a row as an int, or 0")
        self._connection = connection
        self._selection = selection
        self._row = row
        self._position = max(int(after), -ID_MAX)
        """The position after the rows in `_buffer`."""
        self._buffer = collections.deque[_Item]()
        self._feed: _Feed | None = None

    async def __anext__(self) -> Any:
        """Return the next row. The iteration ends when the node is closed."""
        try:
            while not self._buffer:
                await self._fill_buffer()
            return self._take()
        except Exception as error:
            await back_off_after_failures()
            if isinstance(error, NodeClosedError):
                raise StopAsyncIteration from None
            raise

    def take_buffered(self) -> Iterator[Any]:
        """Yield the rows that need no wait. One that does not fit `row=` stays, for the next step to raise."""
        with contextlib.suppress(UnreadableValueError):
            while self._buffer:
                yield self._take()

    def _take(self) -> Any:
        """Return the first row of the buffer, and remove it unless its conversion raises."""
        [row] = convert_rows([self._buffer[0].row.copy()], self._row)
        self._buffer.popleft()
        return row

    async def _fill_buffer(self) -> None:
        """Wait for the next page, which may be empty."""
        position = self._position
        if self._feed is None:
            self._feed = await _Feed.join(self._connection, self._selection, position)
        page = await self._feed.page_after(position)
        if self._position == position:  # otherwise another task has taken this step meanwhile
            self._buffer.extend(page.items)
            self._position = page.end


class _Feed:
    """Reads one selection for all its followers in one start of a node or client. It lives as long as they do."""

    def __init__(self, connection: _Source, selection: Selection) -> None:
        self._connection = connection
        self._log = connection._node._log
        self._selection = selection
        self._table: FollowedTable | None = None
        self._cluster = ClusterTracker()
        self._why_ended: str | None = None
        """Set once IDs may have gone back. The positions of all followers of this feed are then void."""
        self._passed_id = 0
        """The highest position that any follower may have."""
        self._calls = SharedCalls[Any]()
        self._backlog_reads = asyncio.Semaphore(_BACKLOG_READS_MAX)
        self._page_rows = _FIRST_PAGE_ROWS
        # The window has all selected rows after the position `_start`, up to the position `_end`.
        self._window: list[_Item] = []
        self._window_bytes = 0
        self._start: int = -ID_MAX - 1
        self._end: int = self._start
        self._idle_head: Head | None = None
        """The head of the table, if the last read for the window has reached it."""
        self._heads: AsyncIterator[list[Row]] | None = None

    @classmethod
    async def join(cls, connection: _Source, selection: Selection, position: int) -> _Feed:
        """Return the feed for a new follower. Raises `MissedMessagesError` if the table has not reached `position`."""
        node = connection._node
        if connection._migrated_log is not node._log:
            await connection._wait_for_migrations(None, None)
        feeds = cast(
            "weakref.WeakValueDictionary[bytes, _Feed]",
            node._log.attachments.setdefault(cls, weakref.WeakValueDictionary[bytes, _Feed]()),
        )
        while True:
            feed = feeds.get(selection.key)
            if feed is None or feed._why_ended is not None:
                feed = feeds[selection.key] = cls(connection, selection)
            # If the feed ends here, that concerns only its earlier followers.
            with contextlib.suppress(MissedMessagesError):
                head = await feed._calls.run("head", feed._read_head)
                if position > head.issued_id:  # the shared read may have begun before that row was written
                    head = await feed._calls.run("head", feed._read_head)
                break
        if position > head.issued_id:
            raise MissedMessagesError(
                f"{selection.table} has used no ID above {head.issued_id}, so `after` is from another table, or from "
                "rows that a restore has lost: read the current state, and follow from there"
            )
        feed._passed_id = max(feed._passed_id, position)
        if feed._end < -ID_MAX:
            feed._start = feed._end = head.last_id
        if position > feed._end:  # it must not wait until a slower follower has moved the window that far
            feed._move_window(position)
        return feed

    async def page_after(self, position: int) -> _Page:
        """Return the next rows of a follower, and wait if there are none yet."""
        while True:
            self._raise_if_ended()
            if position < self._start:
                page: _Page = await self._calls.run(position, functools.partial(self._read_backlog, position))
                return page
            if position < self._end:
                return _Page(self._window[_first_after(self._window, position) :], self._end)
            await self._calls.run("window", self._extend_window)

    # The window

    def _move_window(self, position: int) -> None:
        self._window = []
        self._window_bytes = 0
        self._start = self._end = position
        self._idle_head = None

    async def _extend_window(self) -> None:
        """Wait until there are new selected rows, and add a page of them. Evict as many old ones as needed."""
        start = self._start
        while True:
            if self._idle_head is not None:
                await self._wait_for_change()
            page, head = await self._read_page(self._end, None)
            # A new follower may have moved the window meanwhile. The waiting ones are then behind it.
            items = page.items[_first_after(page.items, self._end) :]
            self._end = max(self._end, page.end)
            self._idle_head = head if self._end >= head.last_id else None
            if items or self._start != start:
                break
        old_count = len(self._window)
        self._window += items
        self._window_bytes += sum(item.size_bytes for item in items)
        evicted = 0
        while evicted < old_count and (
            len(self._window) - evicted > PAGE_ROWS_MAX or self._window_bytes > PAGE_BYTES_MAX
        ):
            self._start = self._window[evicted].id
            self._window_bytes -= self._window[evicted].size_bytes
            evicted += 1
        del self._window[:evicted]

    async def _wait_for_change(self) -> None:
        """Wait until the head may differ from `_idle_head`. A watch can lag, so only a read shows whether it does."""
        if self._heads is None:
            [step] = (await self._described_table()).head_request().steps
            self._heads = self._connection.watch(step.sql, step.bindings[0])
        try:
            while self._idle_head is not None:
                [head] = await anext(self._heads)
                if tuple(head.values()) != self._idle_head:
                    self._idle_head = None
        except (StopAsyncIteration, sqlite3.Error):  # the read raises the cause, if that lasts
            self._heads = self._idle_head = None

    # Reads

    async def _read_backlog(self, position: int) -> _Page:
        """Read a page that ends at the window or before. So a follower that catches up shares the later reads."""
        async with self._backlog_reads:
            page, _ = await self._read_page(position, self._start)
        return page

    async def _read_head(self) -> Head:
        _, head, _ = await self._read_with_head(FollowedTable.head_request)
        return head

    async def _read_page(self, after: int, through: int | None) -> tuple[_Page, Head]:
        """Read the first rows in this range of IDs. Their number follows from the size of the previous ones."""
        while True:
            limit = self._page_rows
            request = functools.partial(FollowedTable.page_request, after=after, through=through, limit=limit)
            try:
                table, head, [found] = await self._read_with_head(request)
                break
            except sqlite3.DataError:  # the result is too large
                if limit == 1:
                    raise
                self._page_rows = max(1, limit // 8)
        items = _items_of(found, table.id_column)
        totals_bytes = list(itertools.accumulate(item.size_bytes for item in items))
        if items:
            half_page_rows = len(items) * PAGE_BYTES_MAX // (2 * totals_bytes[-1])
            self._page_rows = max(1, min(half_page_rows, 8 * limit, PAGE_ROWS_MAX))
        kept = items[: max(1, bisect.bisect_right(totals_bytes, PAGE_BYTES_MAX))]
        if len(items) == limit or len(kept) < len(items):
            return _Page(kept, kept[-1].id), head
        return _Page(items, head.last_id if through is None else through), head

    async def _described_table(self) -> FollowedTable:
        if self._table is None:
            self._table = FollowedTable(self._selection, await self._read(self._selection.describe()))
        return self._table

    async def _read_with_head(
        self, request: Callable[[FollowedTable], RequestBuilder]
    ) -> tuple[FollowedTable, Head, list[Table]]:
        """Send a read that begins with `head_request`, and return the other results too.

        Raises `MissedMessagesError` if IDs may have gone back. After a migration of the table, this checks it again.
        """
        passed_id = self._passed_id  # a concurrent read may see a later state than this one
        while True:
            table = await self._described_table()
            try:
                heads, *others = await self._read(request(table))
            except sqlite3.OperationalError:
                self._table = None
                if (await self._described_table()).definition == table.definition:
                    raise
                continue
            head = Head(*heads.rows[0])
            if head.definition == table.definition:
                break
            self._table = None
        if self._cluster.has_changed(self._log.driver()):
            self._why_ended = "the cluster was restored, recovered or replaced"
        elif head.issued_id < passed_id:
            self._why_ended = f"its IDs have gone back from {passed_id} to {head.issued_id}"
        self._raise_if_ended()
        self._passed_id = max(self._passed_id, head.last_id)
        return table, head, others

    async def _read(self, request: RequestBuilder) -> list[Table]:
        """Make a linearizable read, however long that takes."""
        while True:
            if self._connection._node._log is not self._log:
                raise NodeClosedError("the node was closed, and started again")
            try:
                return await self._log.wait(lambda: self._connection._read(request, False, None))
            except ReadTimeoutError:  # the node has too many slow queries
                await asyncio.sleep(_RETRY_S)

    def _raise_if_ended(self) -> None:
        if self._why_ended is not None:
            raise MissedMessagesError(
                f"new rows of {self._selection.table} may reuse IDs that this follower has passed, because "
                f"{self._why_ended}: read the current state, and follow from there"
            )


def _first_after(items: list[_Item], position: int) -> int:
    """Return the index of the first item that a reader at `position` has not seen."""
    return bisect.bisect_right(items, position, key=operator.itemgetter(0))


def _items_of(found: Table, id_column: str) -> list[_Item]:
    items: list[_Item] = []
    for values in found.rows:
        row = dict(zip(found.columns, values))  # noqa: B905 - the keyword is slow
        size_bytes = sum([len(value) if type(value) in (str, bytes) else 8 for value in values])
        items.append(_Item(row[id_column], row, size_bytes))
    return items
