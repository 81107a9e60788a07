"""`Scan`: iterates over an object of any size, a page at a time. Subscribers and watchers get such pages too."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from typing import Any, Final, TypeVar

from ..._binding._errors import UnreadableValueError
from ._table import Table

T = TypeVar("T")

PAGE_ROWS: Final = 500
_PAGE_BYTES: Final = 256 << 10
_SCALED_BYTES_MAX: Final = 64 << 20
"""Any number of pages must fit into one message."""


def first_page(rows: Iterable[tuple[T, int]], scale: int = 1) -> tuple[list[T], bool]:
    """Take rows, each given with its bytes, until they fill `scale` pages. Return them, and whether more may follow."""
    page: list[T] = []
    budget_bytes = min(scale * _PAGE_BYTES, _SCALED_BYTES_MAX)
    for row, size_bytes in rows:
        page.append(row)
        if (budget_bytes := budget_bytes - size_bytes) <= 0 or len(page) == scale * PAGE_ROWS:
            return page, True
    return page, False


def page_of(
    table: Table[Any, Any], prefix: str, after: Any, end: str | None = None, *, reverse: bool = False, scale: int = 1
) -> tuple[list[Any], Any]:
    """Return the keys of the next page, and the last of them if more may follow."""
    keys = table._sorted_keys(prefix, after, scale * PAGE_ROWS, end, reverse=reverse)
    keys, is_full = first_page(((key, len(str(key)) + len(table._find(key) or b"")) for key in keys), scale)
    return keys, keys[-1] if is_full else None


class Scan(AsyncIterator[T]):
    """The iterator that `scan` returns.

    Unlike a generator, it needs no closing, and can go on after an error. Its cursor is valid on every node.
    """

    def __init__(
        self,
        fetch: Callable[[Any], Awaitable[tuple[Any, Any]]],
        items_of: Callable[[Any], Iterable[T]],
        after: object = None,
    ) -> None:
        self._fetch = fetch
        self._items_of = items_of
        self._cursor = after
        self._page = deque[T]()
        self._has_more = True

    async def __anext__(self) -> T:
        await self._fill()
        if not self._page:
            raise StopAsyncIteration
        return self._page.popleft()

    async def next_page(self) -> deque[T]:
        """Return a whole page, or an empty one at the end. For `aioraft.sync`, where each call switches threads."""
        await self._fill()
        page, self._page = self._page, deque[T]()
        return page

    async def _fill(self) -> None:
        while self._has_more and not self._page:
            await asyncio.sleep(0)  # a node answers stale reads, and those of a transaction, without waiting
            try:
                self._take(*await self._fetch(self._cursor))
            except UnreadableValueError as error:
                if error.rest is not None:
                    self._take(*error.rest)
                    error.rest = None
                raise

    def _take(self, page: Any, cursor: object) -> None:
        self._page.extend(self._items_of(page))
        self._cursor, self._has_more = cursor, cursor is not None
