"""`Commits` iterates over applied entries."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable

from .._core import Entry
from .._errors import NodeClosedError, ReentrantCallError
from .._runtime._pacing import paced_call
from .._wire._entries import epoch_of
from ._leadership import wait_until_leader_known
from ._log import Log
from ._route import Route
from ._starts import Start

_READ_BYTES = 256 * 1024


class Commits(AsyncIterator["Entry"]):
    """Iterates over the entries that this node has applied, in the order of the log. Made by `Node.commits`.

    It is a cursor into the log, not a queue. So a reader that pauses costs nothing, and after a cancelled wait (also by
    `asyncio.timeout`) the iteration can continue without a gap.

    The iteration ends when the node is closed. It raises `FatalError` if the node stops by itself, and `Compacted` if
    the log no longer has the next entries, or if the position is from entries that a recovery has lost, or from a
    removed group. Only one task may iterate at a time.
    """

    def __init__(self, log: Log, after: int | None) -> None:
        self._log = log
        self._core = log.core()
        self._start = Start.now(log, None, _read_index) if after is None else None
        after = self._core.applied if after is None else after
        self._fetched_index = after  # every entry up to this index was returned, or is in `_buffer`
        self._position = after
        self._buffer: list[Entry] = []  # reversed: the next one is at the end
        self._is_reading = False

    @property
    def position(self) -> int:
        """The index up to which all entries were returned: `commits(after=position)` continues from there.

        It can be higher than the index of the last entry returned, because the log also has entries without a command.
        Without `after`, it may be too low until the leader has told this node where the iteration begins.
        """
        return (self._start and self._start.position) or self._position

    def __aiter__(self) -> Commits:
        """Return self: a second loop continues where the first one ended."""
        return self

    async def __anext__(self) -> Entry:
        """Return the next entry, waiting until it is applied."""
        while not self._buffer:
            self._buffer = await self._fetch()
            self._buffer.reverse()
        entry = self._buffer.pop()
        self._position = entry.index if self._buffer else self._fetched_index
        return entry

    def batches(self) -> AsyncIterator[list[Entry]]:
        """Iterate over the same entries in lists, which are never empty, with the same cursor."""
        return _Batches(self)

    async def _next_batch(self) -> list[Entry]:
        batch = self._buffer[::-1]
        self._buffer = []
        while not batch:
            batch = await self._fetch()
        self._position = self._fetched_index
        return batch

    @paced_call
    async def _fetch(self) -> list[Entry]:
        """Wait until entries after `_fetched_index` are applied, and read some: [] if none has a command."""
        if self._is_reading:
            raise ReentrantCallError("two tasks read from the same commits() at once: make one for each task")
        self._is_reading = True
        try:
            if (start := self._start) is not None:
                await asyncio.shield(start.own_read)
                self._start, self._fetched_index, self._position = None, start.position, start.position
            return await self._log.wait(self._read)
        except NodeClosedError:
            raise StopAsyncIteration from None
        finally:
            self._is_reading = False

    async def _read(self) -> list[Entry]:
        if self._core.stopped is not None:  # it stays on a session when a copy arrives, whose log begins later
            self._core = self._log.core()
        applied = self._core.applied
        if applied <= self._fetched_index and epoch_of(applied) == epoch_of(self._fetched_index):
            await self._core.wait_applied(self._fetched_index)
        applied = self._core.applied
        entries, through = await self._core.read_applied(self._fetched_index, _READ_BYTES)
        if epoch_of(self._core.applied) != epoch_of(applied):
            return []  # the read did not know of the recovery yet, so the position was not checked
        if through == self._fetched_index and epoch_of(through) != epoch_of(applied):
            await self._core.wait_applied(applied)  # this node cannot check the position until it has caught up
        # No await from here on, so that each entry is either returned or still after the cursor.
        self._fetched_index = max(self._fetched_index, through)
        return entries


def _read_index(log: Log, _: object) -> Awaitable[int]:
    """It takes the route of commands, so a command that waits for it depends on no further node."""

    async def read(route: Route) -> int:
        core = route.started_core()
        if not (route.is_remote or log.id.group):  # a resting group may need the read to find its leader
            await wait_until_leader_known(core)  # unlike a pending read, this does not delay the node's close
        return await core.read_barrier(None)

    return log.wait(lambda: log.on_route(read))


class _Batches(AsyncIterator[list["Entry"]]):
    """The iterator of `Commits.batches`; a class, because a cancelled wait would end a generator."""

    def __init__(self, commits: Commits) -> None:
        self._commits = commits

    def __aiter__(self) -> _Batches:
        return self

    async def __anext__(self) -> list[Entry]:
        return await self._commits._next_batch()
