"""`PollingTurns`: of the calls that wait for the same thing, only a few check again and again whether it has come.

A waiting call checks again after each entry, and a check looks at its arguments, so calls cannot share one. Thousands
of them would leave no time for other calls, nor for the entries that end the wait. So a call needs a turn to check
again, and gets one when an earlier call has been sent, or has given up.
"""

from __future__ import annotations

import asyncio
from typing import Final, Self

_TURNS: Final = 8


class PollingTurns:
    """The turns of the calls that wait for one thing."""

    def __init__(self, *, ends_for_all: bool = True) -> None:
        """`ends_for_all`: once one call may go on, the others probably may too. That holds when a deployment ends, but
        not when memory becomes free.
        """
        self._ends_for_all = ends_for_all
        self._free = asyncio.Semaphore(_TURNS)
        self._calls = 0
        """How many calls have a turn, or wait for one."""

    async def take(self) -> None:
        self._calls += 1
        try:
            await self._free.acquire()
        except asyncio.CancelledError:
            self._leave()
            raise

    def give_back(self, *, goes_on: bool) -> None:
        self._free.release()
        if goes_on and self._ends_for_all:
            self._free.release()  # the turns double with each round of checks, so that a long backlog drains quickly
        self._leave()

    def _leave(self) -> None:
        self._calls -= 1
        if not self._calls:  # the next wait begins with few turns again
            self._free = asyncio.Semaphore(_TURNS)


class Turn:
    """The turn of one call. Leaving its `with` block gives it back, if it was taken."""

    def __init__(self) -> None:
        self._taken_from: PollingTurns | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, error_class: type[BaseException] | None, *_: object) -> None:
        if self._taken_from is not None:
            self._taken_from.give_back(goes_on=error_class is None)

    async def take(self, turns: PollingTurns) -> None:
        """Wait for one of these turns. A call keeps the first that it gets, so two never wait for each other's."""
        if self._taken_from is None:
            await turns.take()
            self._taken_from = turns
