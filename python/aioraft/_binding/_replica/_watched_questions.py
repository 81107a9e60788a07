"""`WatchedQuestions`: asks a state machine the questions of `Calls.watch` again after each batch of entries."""

from __future__ import annotations

import asyncio
import dataclasses
import functools
from collections.abc import Callable
from typing import Final, Protocol

from ..._core import Core
from .._errors import RaftError
from .._wire._answers import Answer
from .._wire._outcomes import digest_of, outcome_of
from .._wire._pickles import pickle_result
from ._answer_cache import AnswerCache
from ._refresh_rounds import Progress, RefreshRounds

_LINGER_S: Final = 1.0
"""How long an answer stays without a watcher. Its watchers usually return at once, and then need no new query."""

_PICKLE_BYTES_MIN: Final = 64 << 10
_PICKLE_BYTES_PER_ENCODED_BYTE: Final = 16
"""A pickle that is longer than these allow has more than the answer in it. The watchers then get builtin types."""


class Copy(Progress, Protocol):
    """What the watches need of their `Replica`, whose module imports this one."""

    def running_core(self) -> Core: ...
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
        self.watchers = 0
        self.expiry: asyncio.TimerHandle | None = None

    def news(
        self, query: Callable[[bytes], object], applied_index: int, seen: bytes, *, wants_pickle: bool
    ) -> Answer | None:
        """Return the answer at this index, unless its digest is `seen`. Raises what the query raises."""
        is_missing = self._digest != seen and self._cache.answer is None
        if is_missing or applied_index != self.applied_index:
            self.run(query, applied_index, is_wanted=is_missing)
        result = self._cache.answer
        if result is None or self._digest == seen:
            return None
        return Answer(applied_index, result.outcome, self._digest, result.pickled if wants_pickle else None)

    def run(self, query: Callable[[bytes], object], applied_index: int, *, is_wanted: bool = False) -> None:
        """Run the query, and wake the watchers if its answer has changed. Cache it then, or if it `is_wanted`."""
        value = query(self.question)
        outcome = outcome_of(value)
        self.applied_index = applied_index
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

    def wake(self) -> None:
        for waiter in self.waiters:
            if not waiter.done():
                waiter.set_result(None)


class WatchedQuestions:
    """The questions for whose answers tasks and clients wait at one copy."""

    def __init__(self, copy: Copy, core: Core, query: Callable[[bytes], object]) -> None:
        self._copy, self._core, self._machine_query = copy, core, query
        self._watched: dict[bytes, _Watched] = {}
        self._rounds = RefreshRounds(copy, self._outdated, self._refresh)
        self._is_following = False
        self._loop = asyncio.get_running_loop()

    async def next(self, question: bytes, seen: bytes, after: int, *, wants_pickle: bool) -> Answer:
        """See `Route.next_answer`."""
        watched = self._enter(question)
        try:
            while True:
                # Not a wait for the index `after`: a client may have that from a cluster that has begun anew since.
                await self._copy.wait_until_readable(self._copy.running_core().applied >= after, None)
                answer = watched.news(self._query, self._core.applied, seen, wants_pickle=wants_pickle)
                if answer is not None:
                    return answer
                after = 0
                await self._wait_for_change(watched)
        finally:
            self._leave(watched)

    def _query(self, question: bytes) -> object:
        try:
            self._core.begin_query(question)
            return self._machine_query(question)
        finally:
            self._core.end_query()

    def _enter(self, question: bytes) -> _Watched:
        watched = self._watched[question] = self._watched.get(question) or _Watched(question)
        watched.watchers += 1
        if watched.expiry is not None:
            watched.expiry.cancel()
            watched.expiry = None
        return watched

    def _leave(self, watched: _Watched) -> None:
        watched.watchers -= 1
        if not watched.watchers:
            watched.expiry = self._loop.call_later(_LINGER_S, self._watched.pop, watched.question)

    async def _wait_for_change(self, watched: _Watched) -> None:
        self._follow()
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
        awaited = [watched for watched in self._watched.values() if watched.waiters]
        return [watched for watched in awaited if watched.applied_index != self._core.applied]

    def _refresh(self, watched: _Watched) -> None:
        if not watched.waiters or watched.applied_index == self._core.applied:
            return
        try:
            self._copy.running_core()
            watched.run(self._query, self._core.applied)
        except Exception:
            watched.wake()  # each watcher runs the query itself, and gets an exception of its own
