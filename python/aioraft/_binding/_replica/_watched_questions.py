"""`WatchedQuestions`: asks a state machine the questions of `Calls.watch` again after each batch of entries."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final, Protocol

from ..._core import Core
from .._errors import RaftError
from .._wire._answers import Answer
from .._wire._outcomes import digest_of, outcome_of
from .._wire._pickles import pickle_result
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


class _Watched:
    """One question with its last answer, which all its watchers share."""

    def __init__(self, question: bytes) -> None:
        self.question = question
        self.answer = Answer(-1, b"", b"")
        self.value: object = None
        """What `query` has returned. It may be a part of the state, so it is valid only until the next entry."""
        self.is_pickled = False
        self.waiters: dict[asyncio.Future[None], None] = {}
        self.watchers = 0
        self.expiry: asyncio.TimerHandle | None = None

    def refresh(self, query: Callable[[bytes], object], applied_index: int) -> None:
        """Run the query, unless it has run at this index. Raises what it raises."""
        if applied_index == self.answer.applied_index:
            return
        self.value = query(self.question)
        if (outcome := outcome_of(self.value)) == self.answer.outcome:
            self.answer = self.answer._replace(applied_index=applied_index)
        else:
            self.answer, self.is_pickled = Answer(applied_index, outcome, digest_of(outcome)), False
            self.wake()

    def add_pickle(self) -> None:
        """Call this right after `refresh`."""
        if not self.is_pickled:
            max_bytes = _PICKLE_BYTES_MIN + _PICKLE_BYTES_PER_ENCODED_BYTE * len(self.answer.outcome)
            self.answer, self.is_pickled = self.answer._replace(pickled=pickle_result(self.value, max_bytes)), True

    def wake(self) -> None:
        for waiter in self.waiters:
            if not waiter.done():
                waiter.set_result(None)


class WatchedQuestions:
    """The questions for whose answers tasks and clients wait at one copy."""

    def __init__(self, copy: Copy, core: Core, query: Callable[[bytes], object]) -> None:
        self._copy, self._core, self._query = copy, core, query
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
                watched.refresh(self._query, self._core.applied)
                if watched.answer.digest != seen:
                    if wants_pickle:
                        watched.add_pickle()
                    return watched.answer
                after = 0
                await self._wait_for_change(watched)
        finally:
            self._leave(watched)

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
        return [watched for watched in awaited if watched.answer.applied_index != self._core.applied]

    def _refresh(self, watched: _Watched) -> None:
        if not watched.waiters:
            return
        try:
            self._copy.running_core()
            watched.refresh(self._query, self._core.applied)
        except Exception:
            watched.wake()  # each watcher runs the query itself, and gets an exception of its own
