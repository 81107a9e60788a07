"""`SharedPolling` lets only a few of the calls that wait for the same change poll for it.

A waiting call checks again after each entry, and a check looks at its arguments, so calls cannot share one. Thousands
of them would leave no time for other calls, nor for the entries that end the wait. So a call needs a *turn*, one of a
few permits, to check again.

Calls share turns if their last checks have *seen* the same, such as the same builds on the same members. While the
calls with a turn see no change, the others would get their previous answers too. After a change, each call passes its
turn on, even if it must go on waiting. So every call checks once more: it may now be sent, or wait for other members.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Hashable
from typing import Final, Self

_TURNS: Final = 8


class _Waiters:
    """The calls that have seen the same."""

    def __init__(self) -> None:
        self.free_turns = asyncio.Semaphore(_TURNS)
        self.count = 0
        """How many calls have a turn, or wait for one."""


class SharedPolling:
    """The turns of the calls that wait for one kind of thing."""

    def __init__(self, *, ends_for_all: bool = True) -> None:
        """`ends_for_all`: once one call may go on, the others probably may too. That holds when a deployment ends, but
        not when memory becomes free.
        """
        self._ends_for_all = ends_for_all
        self._waiters = defaultdict[Hashable, _Waiters](_Waiters)

    async def take(self, seen: Hashable) -> None:
        waiters = self._waiters[seen]
        waiters.count += 1
        try:
            await waiters.free_turns.acquire()
        except asyncio.CancelledError:
            self._leave(seen)
            raise

    def give_back(self, seen: Hashable, *, goes_on: bool) -> None:
        free_turns = self._waiters[seen].free_turns
        free_turns.release()
        if goes_on and self._ends_for_all:
            free_turns.release()  # the turns double with each round of checks, so that a long backlog drains quickly
        self._leave(seen)

    def _leave(self, seen: Hashable) -> None:
        waiters = self._waiters[seen]
        waiters.count -= 1
        if not waiters.count:  # the next wait begins with few turns again
            del self._waiters[seen]


class Turn:
    """The turn of one call. Leaving its `with` block gives it back, if it was taken."""

    def __init__(self) -> None:
        self._taken: tuple[SharedPolling, Hashable] | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, error_class: type[BaseException] | None, *_: object) -> None:
        self.give_back(goes_on=error_class is None)

    async def take(self, polling: SharedPolling, seen: Hashable = None) -> None:
        """Wait for a turn among the calls that have seen the same. A call keeps it until it sees something else."""
        if self._taken != (polling, seen):
            self.give_back()
            await polling.take(seen)
            self._taken = polling, seen

    def give_back(self, *, goes_on: bool = False) -> None:
        """Pass the turn on, if this call has one. `goes_on`: its wait has ended."""
        if self._taken is not None:
            (polling, seen), self._taken = self._taken, None
            polling.give_back(seen, goes_on=goes_on)
