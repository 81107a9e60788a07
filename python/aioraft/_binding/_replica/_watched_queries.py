"""`WatchedQueries`: asks a state machine the questions of `Calls.watch` again after each batch of entries."""

from __future__ import annotations

import asyncio
import dataclasses
import functools
from collections.abc import Callable
from typing import Final, Protocol

from ..._core import DriverHandle, QueryCaller
from .._database import UNFINISHED
from .._errors import RaftError
from .._runtime._futures import ignore_failure
from .._runtime._tasks import shielded, start_task
from .._wire._outcomes import digest_of, outcome_of
from .._wire._query_result import Answer
from .._wire._result_pickles import pickle_result
from ._database_queries import DatabaseQueries
from ._watch_refresh import Progress, RefreshRounds
from ._watch_result_cache import AnswerCache

_LINGER_S: Final = 1.0
"""How long an answer stays without a watcher. Its watchers usually return at once, and then need no new query."""

_PICKLE_BYTES_MIN: Final = 64 << 10
_PICKLE_BYTES_PER_ENCODED_BYTE: Final = 16
"""A pickle that is longer than these allow has more than the answer in it. The watchers then get builtin types."""


class Copy(Progress, Protocol):
    """What the watches need of their `Replica`, whose module imports this one."""

    def running_driver(self) -> DriverHandle: ...
    async def wait_until_readable(self, stale: bool, seconds: float | None) -> None: ...


@dataclasses.dataclass
class _Result:
    """What one run of `query` has returned."""

    value: object
    """It may be a part of the state, so it is valid only until the next entry."""
    outcome: bytes

    @functools.cached_property
    def pickled(self) -> bytes | None:
        return pickle_result(self.value, _PICKLE_BYTES_MIN + _PICKLE_BYTES_PER_ENCODED_BYTE * len(self.outcome))


class _Watched:
    """One question with its last answer, which all its watchers share."""

    def __init__(self, question: bytes) -> None:
        self.question = question
        self.applied_index = -1
        """The index at which the query has last run."""
        self._digest = b""
        self._cache = AnswerCache[_Result]()
        self.waiters: dict[asyncio.Future[None], None] = {}
        self.watchers: dict[QueryCaller | None, int] = {}
        """How many each caller has. None stands for the tasks of this process."""
        self.in_thread: asyncio.Task[None] | None = None
        """The query's run in a thread. No other begins meanwhile, so the answers are in order (rule C11)."""
        self._is_from_thread = False
        self.expiry: asyncio.TimerHandle | None = None

    def has_no_watcher(self) -> bool:
        """Called by another thread while the query blocks the loop, which keeps the watchers from changing."""
        return all(caller is not None and caller.has_given_up() for caller in self.watchers)

    def lacks_answer(self, seen: bytes) -> bool:
        """Whether the answer is news for this watcher, but is no longer cached."""
        return self._digest != seen and self._cache.answer is None

    def is_current(self, asked_index: int, applied_index: int) -> bool:
        """Under steady writes a thread never catches up, so its answer need only be as new as the watcher's request."""
        return self.applied_index >= asked_index if self._is_from_thread else self.applied_index == applied_index

    def news(self, seen: bytes, *, wants_pickle: bool) -> Answer | None:
        """Return the last answer, unless its digest is `seen`."""
        result = self._cache.answer
        if result is None or self._digest == seen:
            return None
        return Answer(self.applied_index, result.outcome, self._digest, result.pickled if wants_pickle else None)

    def record(self, value: object, applied_index: int, *, is_wanted: bool, is_from_thread: bool) -> None:
        """Wake the watchers if the answer has changed. Cache it then, or if it `is_wanted`."""
        outcome = outcome_of(value)
        self.applied_index, self._is_from_thread = applied_index, is_from_thread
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
        """The query has raised. Its watchers run it again, and get the exception from that run."""
        self.applied_index = -1
        self.wake()

    def wake(self) -> None:
        for waiter in self.waiters:
            if not waiter.done():
                waiter.set_result(None)


class WatchedQueries:
    """The questions for whose answers tasks and clients wait at one copy."""

    def __init__(
        self, copy: Copy, driver: DriverHandle, query: Callable[[bytes], object], database: DatabaseQueries | None
    ) -> None:
        self._copy, self._core, self._machine_query, self._database = copy, driver, query, database
        self._watched: dict[bytes, _Watched] = {}
        self._rounds = RefreshRounds(copy, self._outdated, self._refresh)
        self._is_following = False
        self._loop = asyncio.get_running_loop()

    async def next(
        self, question: bytes, seen: bytes, after: int, *, wants_pickle: bool, caller: QueryCaller | None = None
    ) -> Answer:
        """See `Route.next_answer`."""
        watched = self._enter(question, caller)
        try:
            # Not a wait for the index `after`: a client may have that from a cluster that was recreated since.
            await self._copy.wait_until_readable(self._copy.running_driver().applied >= after, None)
            asked_index = self._core.applied
            while True:
                is_missing = watched.lacks_answer(seen)
                needs_run = is_missing or not watched.is_current(asked_index, self._core.applied)
                if needs_run and (in_thread := self._run(watched, is_wanted=is_missing)) is not None:
                    await shielded(in_thread)
                elif (answer := watched.news(seen, wants_pickle=wants_pickle)) is not None:
                    return answer
                else:
                    await self._wait_for_change(watched)
                self._copy.running_driver()
                await self._copy.wait_until_readable(True, None)
        finally:
            self._leave(watched, caller)

    def _run(self, watched: _Watched, *, is_wanted: bool = False) -> asyncio.Task[None] | None:
        """Run the query, and raise what it raises. If it runs in a thread, return the task that waits for that."""
        if watched.in_thread is not None:
            return watched.in_thread
        question, database = watched.question, self._database
        try:
            self._core.begin_query(question)
            value = (
                self._machine_query(question) if database is None else database.begin(question, watched.has_no_watcher)
            )
        finally:
            self._core.end_query()
        if database is not None and value is UNFINISHED:
            watched.in_thread = start_task(self._run_in_thread(database, watched, is_wanted=is_wanted))
            ignore_failure(watched.in_thread)
        else:
            watched.record(value, self._core.applied, is_wanted=is_wanted, is_from_thread=False)
        return watched.in_thread

    async def _run_in_thread(self, database: DatabaseQueries, watched: _Watched, *, is_wanted: bool) -> None:
        try:
            watched.record(*await database.finish_watched(watched.question), is_wanted=is_wanted, is_from_thread=True)
        except Exception:
            watched.invalidate()
            raise
        finally:
            watched.in_thread = None
        self._rounds.schedule()

    def _enter(self, question: bytes, caller: QueryCaller | None) -> _Watched:
        watched = self._watched[question] = self._watched.get(question) or _Watched(question)
        watched.watchers[caller] = watched.watchers.get(caller, 0) + 1
        if watched.expiry is not None:
            watched.expiry.cancel()
            watched.expiry = None
        return watched

    def _leave(self, watched: _Watched, caller: QueryCaller | None) -> None:
        watched.watchers[caller] -= 1
        if not watched.watchers[caller]:
            watched.watchers.pop(caller)
        if not watched.watchers:
            watched.expiry = self._loop.call_later(_LINGER_S, self._forget, watched)

    def _forget(self, watched: _Watched) -> None:
        del self._watched[watched.question]
        if watched.in_thread is not None:
            watched.in_thread.cancel()

    async def _wait_for_change(self, watched: _Watched) -> None:
        self._follow()
        if watched.applied_index != self._core.applied:  # entries were applied while a thread ran the query
            self._rounds.schedule()
        waiter: asyncio.Future[None] = self._loop.create_future()
        watched.waiters[waiter] = None
        try:
            await waiter
        finally:
            del watched.waiters[waiter]

    def _follow(self) -> None:
        """Have `_on_applied` called after the next batch."""
        if not self._is_following:
            self._core.wait_applied(self._core.applied).add_done_callback(self._on_applied)
            self._is_following = True

    def _on_applied(self, applied: asyncio.Future[None]) -> None:
        self._is_following = False
        try:
            applied.result()
            if any(watched.waiters for watched in self._watched.values()):
                self._follow()
                self._rounds.schedule()
        except RaftError:
            for watched in self._watched.values():
                watched.wake()  # each watcher finds out that the copy has ended

    def _outdated(self) -> list[_Watched]:
        awaited = [watched for watched in self._watched.values() if watched.waiters and watched.in_thread is None]
        return [watched for watched in awaited if watched.applied_index != self._core.applied]

    def _refresh(self, watched: _Watched) -> None:
        if not watched.waiters or watched.applied_index == self._core.applied:
            return
        try:
            self._copy.running_driver()
            self._run(watched)
        except Exception:
            watched.invalidate()
