"""`Commits`: the iterator over the entries that a node has applied.

It takes entries that were just applied from `DriverHandle.wait_entries`, and older ones from the log on disk, with
`read_applied`. The high bits of an index are its *epoch*, which a forced recovery of the cluster increases. So a
position among the entries that were lost in a recovery is never mistaken for a new one.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Coroutine
from typing import NamedTuple

from ..._core import DriverHandle, Entry
from .._errors import Compacted, NodeClosedError, ReentrantCallError
from .._runtime._failure_backoff import with_failure_backoff
from .._runtime._futures import failure_of, has_succeeded, ignore_failure
from .._runtime._tasks import start_task, until_done
from .._wire._entries import epoch_of
from ._cluster_tracker import ClusterTracker
from ._leadership import wait_until_leader_known
from ._log import Log
from ._route import Route
from ._subscription_start import SubscriptionStart

_READ_BYTES = 256 * 1024

_HOW_TO_RESUME = (
    "Resume from the current state: query() it together with the last entry.index that apply saw, and continue with "
    "commits(after=max(that index, error.restart)). Resuming from `restart` alone would repeat entries that the "
    "state already includes (docs/guide/log.md#resuming-after-log-compaction)"
)


class _LogRead(NamedTuple):
    """A request to the driver for the entries after an index."""

    driver: DriverHandle
    after: int
    applied: int
    """The driver's applied index when the request was made."""
    result: asyncio.Future[tuple[list[Entry], int]]

    @property
    def needs_retry(self) -> bool:
        """Whether it has failed for a cause that may have passed, such as a timeout. `Compacted` is an answer."""
        if not self.result.done() or has_succeeded(self.result):
            return False
        return not isinstance(failure_of(self.result), Compacted)


class Commits(AsyncIterator["Entry"]):
    """Iterates over the entries that this node has applied, in log order. Returned by `Node.commits`.

    It is a cursor into the log, not a queue, so nothing accumulates for a reader that pauses: it keeps only the entries
    of its last read. After a cancelled wait (including by `asyncio.timeout`), the iteration can continue without a gap.

    The iteration ends when the node is closed. It raises `FatalError` if the node stops on a fatal error, and
    `Compacted` if the log no longer has the next entries, or if the position is from entries lost in a recovery, from a
    removed group, from a cluster that a client has left for its successor, or beyond the cluster's commit index. Only
    one task may iterate at a time.
    """

    def __init__(self, log: Log, after: int | None) -> None:
        self._log = log
        self._driver = log.driver()
        self._cluster: ClusterTracker | None = None
        """None on a node, which never changes its cluster."""
        if log.nearest.is_remote:
            self._cluster = ClusterTracker()
            self._cluster.follow(self._driver)
        self._start = SubscriptionStart[int].now(log, None, None, read_index) if after is None else None
        """Finds the first position of an iteration "from now on". None once that is known."""
        after = self._driver.applied if after is None else after
        self._fetched_index = after  # every entry up to this index was returned, or is in `_buffer`
        self._position = after
        self._buffer: list[Entry] = []  # reversed: the next one is at the end
        self._is_reading = False
        self._log_read: _LogRead | None = None
        self._is_ahead = after > self._driver.applied and after > self._driver.status()["commit"]
        """Whether the position has yet to be checked. This replica may lag, or the position is from another log."""
        self._commit_index: asyncio.Future[int] | None = None
        if self._is_ahead and asyncio._get_running_loop() is not None:
            _ = self._request_commit_index()  # now, because a new cluster may soon pass the position

    @property
    def position(self) -> int:
        """The index up to which all entries were returned: `commits(after=position)` continues from there.

        It can be higher than the index of the last entry returned, because the log also has entries without a command.
        Without `after`, it may be too low until this node has obtained the starting index from the leader.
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
        """Iterate over the same entries in non-empty lists, sharing the same cursor."""
        return _Batches(self)

    async def _next_batch(self) -> list[Entry]:
        """Return all buffered entries, or else wait for the next ones. The list is never empty."""
        batch = self._buffer[::-1]
        self._buffer = []
        while not batch:
            batch = await self._fetch()
        self._position = self._fetched_index
        return batch

    @with_failure_backoff
    async def _fetch(self) -> list[Entry]:
        """Wait until entries after `_fetched_index` are applied, and read some: [] if none has a command."""
        if self._is_reading:
            raise ReentrantCallError("two tasks read from the same commits() concurrently: create one per task")
        self._is_reading = True
        try:
            if self._start is not None:
                await self._move_to_start(self._start)
            if self._is_ahead:
                await self._check_position()
            if self._cluster is None:
                return await self._log.wait(self._read)
            if not self._cluster.has_changed(self._driver):
                entries = await self._log.wait(self._read)
                if not self._cluster.has_changed(self._driver):
                    return entries
            raise Compacted(
                f"the position {self._position} is from a cluster that has since been replaced",
                await self._log.wait(self._find_beginning),
            )
        except Compacted as error:
            raise Compacted(f"{error}. {_HOW_TO_RESUME}", error.restart) from None
        except NodeClosedError:
            raise StopAsyncIteration from None
        finally:
            self._is_reading = False

    async def _move_to_start(self, start: SubscriptionStart[int]) -> None:
        """Wait until the first position of an iteration "from now on" is known, and put the cursor there."""
        await until_done(start.own_read)
        start.own_read.result()  # raises if it has failed
        self._start = None
        self._fetched_index = self._position = start.position or 0

    def _request_commit_index(self) -> asyncio.Future[int]:
        """Return the read of the cluster's commit index. It is a separate task, so a cancelled wait can resume it."""
        if self._commit_index is None:
            self._commit_index = start_task(read_index(self._log, None))
            ignore_failure(self._commit_index)  # the iteration may be gone
        return self._commit_index

    async def _check_position(self) -> None:
        """Raise `Compacted` if no node can have given out the position. Waiting for it would skip entries."""
        barrier = self._request_commit_index()
        await until_done(barrier)
        commit_index = barrier.result()
        if self._position > commit_index:
            raise Compacted(
                f"the position {self._position} is beyond this cluster's commit index, which was {commit_index}: it "
                "is from another cluster, or this cluster was recreated",
                await self._log.wait(self._find_beginning),
            )
        self._is_ahead = False

    async def _find_beginning(self) -> int:
        """Return the lowest position from which this node's log can be read: 0 unless it was compacted."""
        self._follow_move()
        try:
            await self._driver.read_applied(0, 1)
        except Compacted as error:
            return error.restart
        return 0

    def _follow_move(self) -> None:
        """Switch to the log's current driver if ours has ended, as when a group's replica has moved to another node.

        The iterator stays on a running session when a replica arrives, because the log of that replica begins later.
        """
        if self._driver.stopped is not None:
            self._driver = self._log.driver()

    def _begin_or_resume_log_read(self) -> _LogRead:
        """Return the read of the entries after `_fetched_index`. One that a cancelled wait has left is resumed.

        The driver cannot withdraw a read. If each wait began its own, those of a reader with a short timeout would pile
        up there, and none would ever reach the reader.
        """
        read = self._log_read
        is_of_use = read is not None and read.driver is self._driver and read.after == self._fetched_index
        if read is None or not is_of_use or read.needs_retry:
            result = asyncio.ensure_future(self._driver.read_applied(self._fetched_index, _READ_BYTES))
            ignore_failure(result)  # the iteration may be gone
            read = self._log_read = _LogRead(self._driver, self._fetched_index, self._driver.applied, result)
        return read

    async def _read(self) -> list[Entry]:
        """Return the next applied entries, and advance `_fetched_index`. The list may be empty."""
        self._follow_move()
        applied = self._driver.applied
        # An iteration that has caught up takes the next entries as they are applied, which saves a read of the log. The
        # driver returns None if they must be read from there anyway, as when they are large.
        if applied <= self._fetched_index and epoch_of(applied) == epoch_of(self._fetched_index):
            just_applied = await self._driver.wait_entries(self._fetched_index)
            if just_applied is not None:
                entries, self._fetched_index = just_applied
                return entries
        return await self._read_from_log()

    async def _read_from_log(self) -> list[Entry]:
        """Read the entries after `_fetched_index` from the stored log, because the iteration is behind."""
        read = self._begin_or_resume_log_read()
        await until_done(read.result)
        self._log_read = None
        entries, through = read.result.result()
        applied = read.applied
        if epoch_of(self._driver.applied) != epoch_of(applied):
            return []  # the read did not know of the recovery yet, so the position was not checked
        if through == self._fetched_index and epoch_of(through) != epoch_of(applied):
            await self._driver.wait_applied(applied)  # this node cannot check the position until it has caught up
        # No await from here on, so that each entry is either returned or still after the cursor.
        self._fetched_index = max(self._fetched_index, through)
        return entries


def read_index(log: Log, _: object) -> Coroutine[object, None, int]:
    """Return the cluster's commit index, from a read barrier without a deadline. This is a `ReadPosition`.

    It takes the route of commands, so a command that waits for it depends on no further node.
    """

    async def read(route: Route) -> int:
        """Run the read barrier on one route."""
        driver = route.started_driver()
        if not (route.is_remote or log.id.group):  # a hibernating group may need the read to find its leader
            await wait_until_leader_known(driver)  # unlike a pending read, this does not delay the node's close
        return await driver.read_barrier(None)

    return log.wait(lambda: log.on_route(read))


class _Batches(AsyncIterator[list["Entry"]]):
    """The iterator of `Commits.batches`; a class, because a cancelled wait would end a generator."""

    def __init__(self, commits: Commits) -> None:
        self._commits = commits

    def __aiter__(self) -> _Batches:
        return self

    async def __anext__(self) -> list[Entry]:
        return await self._commits._next_batch()
