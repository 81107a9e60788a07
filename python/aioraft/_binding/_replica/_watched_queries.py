"""`WatchedQueries`: runs the queries of `Calls.watch` again after each batch of entries, and wakes their watchers.

A *watcher* is a task or client that waits for a query's answer to change. It passes `seen`, the digest of the last
answer that it got. `question` is the encoded query, and the *driver* is the Rust side of the replica.
"""

from __future__ import annotations

import asyncio
import dataclasses
import functools
from collections.abc import Callable
from typing import Final, Protocol

from ..._core import DriverHandle, QueryCaller
from .._embedded_database import UNFINISHED
from .._errors import RaftError
from .._runtime._futures import ignore_failure
from .._runtime._tasks import shielded, start_task
from .._wire._in_process_result_copy import pickle_result
from .._wire._outcomes import digest_of, outcome_of
from .._wire._watched_result import Answer
from ._database_queries import DatabaseQueries
from ._watch_refresh import Progress, RefreshRounds
from ._watch_result_cache import AnswerCache

_LINGER_S: Final = 1.0
"""How long an answer stays without a watcher. Its watchers usually return at once, and then need no new query."""

_PICKLE_BYTES_MIN: Final = 64 << 10
_PICKLE_BYTES_PER_ENCODED_BYTE: Final = 16
"""A pickle that is longer than these allow has more than the answer in it. The watchers then get builtin types."""


class WatchedReplica(Progress, Protocol):
    """What the watches need of their `Replica`, whose module imports this one."""

    def running_driver(self) -> DriverHandle:
        """Return the replica's driver. Raises if it has stopped or is closing."""
        ...

    async def wait_until_readable(self, stale: bool, seconds: float | None) -> None:
        """Wait until a read may see the state; unless `stale`, also for a read barrier."""
        ...


@dataclasses.dataclass
class _Result:
    """What one run of `query` has returned."""

    value: object
    """The returned object. It may be a part of the state, so it is valid only until the next entry."""
    outcome: bytes
    """The value, encoded as for a client."""

    @functools.cached_property
    def pickled(self) -> bytes | None:
        """A pickle of the value, from which local watchers get copies with the original classes; None if
        there is none.
        """
        return pickle_result(self.value, _PICKLE_BYTES_MIN + _PICKLE_BYTES_PER_ENCODED_BYTE * len(self.outcome))


class _WatchedQuery:
    """One watched query with its last answer, which all its watchers share."""

    def __init__(self, question: bytes) -> None:
        self.question = question
        self.applied_index = -1
        """The index at which the query has last run."""
        self._digest = b""
        self._cache = AnswerCache[_Result]()
        self.waiters: dict[asyncio.Future[None], None] = {}
        """The futures on which watchers currently wait for a change, as an ordered set."""
        self.watchers: dict[QueryCaller | None, int] = {}
        """How many watchers each client call has. None stands for the tasks of this process."""
        self.in_thread: asyncio.Task[None] | None = None
        """The query's run in a thread. No other begins meanwhile, so the answers are in order (rule C11)."""
        self._is_from_thread = False
        self.expiry: asyncio.TimerHandle | None = None

    def has_no_watcher(self) -> bool:
        """Return whether all watchers are clients that have given up, so that a long query can be interrupted.

        Called by another thread while the query blocks the loop, which keeps the watchers from changing.
        """
        return all(caller is not None and caller.has_given_up() for caller in self.watchers)

    def lacks_answer(self, seen: bytes) -> bool:
        """Whether the last answer differs from the one that a watcher has `seen`, but is no longer cached."""
        return self._digest != seen and self._cache.answer is None

    def is_current(self, asked_index: int, applied_index: int) -> bool:
        """Whether the last answer is new enough for a watcher that came at `asked_index`, if the replica is at
        `applied_index`.

        Under steady writes a thread never catches up, so its answer need only be as new as the watcher's request.
        """
        return self.applied_index >= asked_index if self._is_from_thread else self.applied_index == applied_index

    def answer_unless_seen(self, seen: bytes, *, wants_pickle: bool) -> Answer | None:
        """Return the last answer, unless its digest is `seen` or it is no longer cached."""
        result = self._cache.answer
        if result is None or self._digest == seen:
            return None
        return Answer(self.applied_index, result.outcome, self._digest, result.pickled if wants_pickle else None)

    def record(self, value: object, applied_index: int, *, is_wanted: bool, is_from_thread: bool) -> None:
        """Store what a run of the query has returned at `applied_index`, and wake the watchers if it has changed.

        An unchanged answer is cached again only if it `is_wanted`: a watcher has yet to get it.
        """
        # Answers are compared in their encoded form, because the value may be a part of the state that changes in
        # place.
        outcome = outcome_of(value)
        self.applied_index = applied_index
        self._is_from_thread = is_from_thread
        cached = self._cache.answer
        if cached is not None and cached.outcome == outcome:
            cached.value = value
            return
        digest = digest_of(outcome)
        if digest != self._digest or is_wanted:
            self._cache.put(_Result(value, outcome), len(outcome))
        if digest != self._digest:
            self._digest = digest
            self.wake()

    def invalidate(self) -> None:
        """Wake the watchers after the query has raised. They run it again, and get the exception from that run."""
        self.applied_index = -1
        self.wake()

    def wake(self) -> None:
        """Resume all waiting watchers, each of which then checks for a new answer."""
        for waiter in self.waiters:
            if not waiter.done():
                waiter.set_result(None)


class WatchedQueries:
    """The queries that tasks and clients watch at one replica."""

    def __init__(
        self,
        replica: WatchedReplica,
        driver: DriverHandle,
        query: Callable[[bytes], object],
        database: DatabaseQueries | None,
    ) -> None:
        self._replica = replica
        self._driver = driver
        self._machine_query = query
        self._database = database
        self._watched: dict[bytes, _WatchedQuery] = {}
        self._rounds = RefreshRounds(replica, self._outdated, self._refresh)
        self._is_subscribed = False
        self._loop = asyncio.get_running_loop()

    async def next(
        self, question: bytes, seen: bytes, after: int, *, wants_pickle: bool, caller: QueryCaller | None = None
    ) -> Answer:
        """Return the answer to a query once its digest differs from `seen`, at the log index `after` or later.

        With `wants_pickle`, the answer includes a pickle of the value. `caller` is the client, if it is one that waits.
        """
        watched = self._add_watcher(question, caller)
        try:
            # If the replica is behind, use a read barrier, not a wait for the index `after`: a client may have that
            # index from a cluster that was recreated since.
            stale = self._replica.running_driver().applied >= after
            await self._replica.wait_until_readable(stale, None)
            asked_index = self._driver.applied
            while True:
                is_missing = watched.lacks_answer(seen)
                needs_run = is_missing or not watched.is_current(asked_index, self._driver.applied)
                if needs_run and (in_thread := self._run(watched, is_wanted=is_missing)) is not None:
                    # Other watchers share this run, so the cancellation of one must not end it.
                    await shielded(in_thread)
                elif (answer := watched.answer_unless_seen(seen, wants_pickle=wants_pickle)) is not None:
                    return answer
                else:
                    await self._wait_for_change(watched)
                # This raises if the watcher was woken because the replica has ended.
                self._replica.running_driver()
                await self._replica.wait_until_readable(True, None)
        finally:
            self._remove_watcher(watched, caller)

    def _run(self, watched: _WatchedQuery, *, is_wanted: bool = False) -> asyncio.Task[None] | None:
        """Run the query, and raise what it raises. If it runs in a thread, return the task that waits for that."""
        if watched.in_thread is not None:
            return watched.in_thread
        question = watched.question
        database = self._database
        try:
            # While the driver knows that this query is running, its clients stay at this node even if it blocks the
            # loop.
            self._driver.begin_query(question)
            value = (
                self._machine_query(question) if database is None else database.begin(question, watched.has_no_watcher)
            )
        finally:
            self._driver.end_query()
        # `UNFINISHED` means that the query was too slow for the event loop, or needs the cluster time.
        if database is not None and value is UNFINISHED:
            watched.in_thread = start_task(self._run_in_thread(database, watched, is_wanted=is_wanted))
            ignore_failure(watched.in_thread)
        else:
            watched.record(value, self._driver.applied, is_wanted=is_wanted, is_from_thread=False)
        return watched.in_thread

    async def _run_in_thread(self, database: DatabaseQueries, watched: _WatchedQuery, *, is_wanted: bool) -> None:
        """Complete a slow query of a database in a thread, and record its answer. The state may have changed meanwhile,
        so schedule a refresh afterwards.
        """
        try:
            is_first = watched.applied_index < 0
            answer = await database.finish_watched(watched.question, watched.has_no_watcher, is_first=is_first)
            watched.record(*answer, is_wanted=is_wanted, is_from_thread=True)
        except Exception:
            watched.invalidate()
            raise
        finally:
            watched.in_thread = None
        self._rounds.schedule()

    def _add_watcher(self, question: bytes, caller: QueryCaller | None) -> _WatchedQuery:
        """Register a watcher of this query, and return the query's shared record, which is created if needed."""
        watched = self._watched[question] = self._watched.get(question) or _WatchedQuery(question)
        watched.watchers[caller] = watched.watchers.get(caller, 0) + 1
        if watched.expiry is not None:
            watched.expiry.cancel()
            watched.expiry = None
        return watched

    def _remove_watcher(self, watched: _WatchedQuery, caller: QueryCaller | None) -> None:
        """Unregister a watcher. After the last one, schedule the removal of the query."""
        watched.watchers[caller] -= 1
        if not watched.watchers[caller]:
            watched.watchers.pop(caller)
        if not watched.watchers:
            watched.expiry = self._loop.call_later(_LINGER_S, self._forget, watched)

    def _forget(self, watched: _WatchedQuery) -> None:
        """Remove a query that has had no watcher for `_LINGER_S`, and cancel its run in a thread."""
        del self._watched[watched.question]
        if watched.in_thread is not None:
            watched.in_thread.cancel()

    async def _wait_for_change(self, watched: _WatchedQuery) -> None:
        """Wait until the query's answer changes, the query raises, or the replica ends."""
        self._subscribe_to_next_batch()
        if watched.applied_index != self._driver.applied:  # entries were applied while a thread ran the query
            self._rounds.schedule()
        waiter: asyncio.Future[None] = self._loop.create_future()
        watched.waiters[waiter] = None
        try:
            await waiter
        finally:
            del watched.waiters[waiter]

    def _subscribe_to_next_batch(self) -> None:
        """Have `_on_applied` called after the next batch."""
        if not self._is_subscribed:
            # This future resolves when the applied index advances, and fails when the replica ends.
            self._driver.wait_applied(self._driver.applied).add_done_callback(self._on_applied)
            self._is_subscribed = True

    def _on_applied(self, applied: asyncio.Future[None]) -> None:
        """After a batch of entries: schedule a refresh if any watcher waits.

        If the replica has ended, wake them all.
        """
        self._is_subscribed = False
        try:
            applied.result()
            if any(watched.waiters for watched in self._watched.values()):
                self._subscribe_to_next_batch()
                self._rounds.schedule()
        except RaftError:
            for watched in self._watched.values():
                watched.wake()  # each watcher finds out that the replica has ended

    def _outdated(self) -> list[_WatchedQuery]:
        """Return the queries that have waiting watchers, have not run on the current state, and are not running now."""
        awaited = [watched for watched in self._watched.values() if watched.waiters and watched.in_thread is None]
        return [watched for watched in awaited if watched.applied_index != self._driver.applied]

    def _refresh(self, watched: _WatchedQuery) -> None:
        """Run a query again, unless it is current or no watcher waits any more. Its watchers handle any exception."""
        if not watched.waiters or watched.applied_index == self._driver.applied:
            return
        try:
            # This raises if the replica has ended, whose state must not be queried any more.
            self._replica.running_driver()
            self._run(watched)
        except Exception:
            watched.invalidate()
