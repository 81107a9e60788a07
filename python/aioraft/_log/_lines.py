"""`Lines`: lets the transactions of one process that change the same key run one after the other, the oldest first.

Otherwise all of them would run again whenever one commits. Lines only save work: the log decides on conflicts.
"""

from __future__ import annotations

import asyncio
import heapq
from typing import Final

from .._wire._transactions import Read

__all__ = ["Lines", "Turn"]

_TURN_MAX_S: Final = 1.0
"""After this time the next transaction goes on too. The function that has the turn may be waiting for it."""

Turn = asyncio.Future[None]
"""Done once the turn has come."""


class _Queue:
    def __init__(self) -> None:
        self.holder: Turn | None = None
        self.waiting: list[tuple[tuple[int, int], int, Turn]] = []
        self.timer: asyncio.TimerHandle | None = None


class Lines:
    def __init__(self) -> None:
        self.by_read: dict[Read, _Queue] = {}

    def join(self, read: Read, age: tuple[int, int]) -> Turn:
        """Always call `leave` afterwards."""
        turn: Turn = asyncio.get_running_loop().create_future()
        line = self.by_read.setdefault(read, _Queue())
        heapq.heappush(line.waiting, (age, id(turn), turn))
        if line.holder is None:
            self._pass_on(read)
        elif line.timer is None:
            line.timer = turn.get_loop().call_later(_TURN_MAX_S, self._pass_on, read)
        return turn

    def leave(self, read: Read, turn: Turn) -> None:
        turn.cancel()
        if read in self.by_read and self.by_read[read].holder is turn:
            self._pass_on(read)

    def _pass_on(self, read: Read) -> None:
        line = self.by_read[read]
        if line.timer is not None:
            line.timer.cancel()
        while line.waiting:
            _, _, turn = heapq.heappop(line.waiting)
            if not turn.done():
                turn.set_result(None)
                line.holder = turn
                line.timer = turn.get_loop().call_later(_TURN_MAX_S, self._pass_on, read) if line.waiting else None
                return
        del self.by_read[read]
