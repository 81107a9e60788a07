"""`Wakeups`: wakes one waiter for each item or free slot of a queue, and another if that one does not use it."""

from __future__ import annotations

import asyncio
import math
from collections import deque
from collections.abc import Callable
from typing import Final

from ..._binding._runtime import runtime
from .._classes._replicated import Replicated
from .._watching._waiting import Waiters

_TURN_S: Final = 0.5
"""How long a waiter has for its command, before the next one is woken."""

_HESITATION_S: Final = 0.01, 0.06
"""The range of the time for which a node that hesitates leaves a unit to the other nodes."""


class Wakeups:
    """The tasks and clients that wait at this node for a *unit*, such as an item.

    Each woken waiter proposes a command, so only one gets a *turn* for each unit. Turns are not replicated, and reserve
    nothing. If waiters of several nodes collide, these nodes *hesitate*: each waits for a random time before it wakes
    a waiter. The first that finds the unit unused stops hesitating.
    """

    def __init__(self, owner: Replicated, count_units: Callable[[], float]) -> None:
        self._owner = owner
        self._count_in_state = count_units
        self._waiters = Waiters(owner)
        self._ends: deque[float] = deque()
        """When each open turn ends."""
        self._last_end = -math.inf
        self._lapsed = 0
        """How many turns have ended since a unit was last used. As many more are given, so that a hundred waiters of a
        process that hangs take seven rounds, not a hundred."""
        self._hesitates = False
        self._left_to_others: float | None = None
        """During a hesitation: how many of the units at its beginning are unused."""
        self._timer: asyncio.Handle | None = None

    async def wait(self, timeout_s: float | None = None) -> None:
        """Wait for a turn. A caller that gives up after `timeout_s` waits half of that for the turns of others."""
        units = self._count_units()
        if units == math.inf:
            return
        if self._count_free() > len(self._waiters.waiting):
            return self._open_turn()
        if units > 0 and timeout_s is not None:
            try:
                async with asyncio.timeout(timeout_s / 2):
                    return await self._wait_in_line()
            except TimeoutError:
                if self._count_units() > 0:
                    return
        await self._wait_in_line()

    async def _wait_in_line(self) -> None:
        while True:
            if self._timer is None and self._count_units() > 0:
                self._timer = asyncio.get_running_loop().call_soon(self._give_turns)
            await self._waiters.wait()
            if self._count_units() > 0:
                return

    def wake(self) -> None:
        """Report that there may be more units. The turns are given after the current entries, which may use them."""
        if self._waiters.waiting and self._left_to_others is None:
            if self._timer is not None:
                self._timer.cancel()
            self._timer = asyncio.get_running_loop().call_soon(self._give_turns)

    def note_used(self, count: int = 1) -> None:
        """Record that a command has used units.

        If it has used the turns of others too, their misses are no collisions.
        """
        self._lapsed = 0
        for _ in range(min(count, len(self._ends))):
            self._ends.popleft()
        if count > 1:
            self._last_end = -math.inf
        if self._left_to_others is not None:
            self._left_to_others -= count

    def note_missed(self) -> None:
        """Record that a command has found no unit."""
        self._ends.clear()
        self._hesitates |= runtime.monotonic() < self._last_end

    def pass_on(self) -> None:
        """Give a turn that its waiter does not use to the next waiter."""
        if self._ends:
            self._ends.popleft()
        self.wake()

    def _count_units(self) -> float:
        """Return the number of units. A replica that has ended has none: if its group has moved, its state is gone."""
        driver = self._owner._home._progress.driver
        return self._count_in_state() if driver is None or driver.stopped is None else 0

    def _count_free(self) -> float:
        """Return how many turns can be given now."""
        now, units = runtime.monotonic(), self._count_units()
        while self._ends and self._ends[0] <= now:
            self._ends.popleft()
            self._lapsed += 1
        return units + self._lapsed - len(self._ends) if units > 0 else 0

    def _open_turn(self) -> None:
        self._last_end = runtime.monotonic() + _TURN_S
        self._ends.append(self._last_end)

    def _give_turns(self) -> None:
        loop, waiting = asyncio.get_running_loop(), self._waiters.waiting
        if self._left_to_others is not None and self._left_to_others > 0:
            self._hesitates = False
        self._timer = self._left_to_others = None
        free = int(min(self._count_free(), len(waiting)))
        if self._hesitates and free > 0:
            self._left_to_others = self._count_units()
            self._timer = loop.call_later(runtime.random.uniform(*_HESITATION_S), self._give_turns)
            return
        for _ in range(free):
            self._open_turn()
            self._waiters.wake(1)
        if waiting and self._ends:
            self._timer = loop.call_later(self._ends[0] - runtime.monotonic(), self._give_turns)
