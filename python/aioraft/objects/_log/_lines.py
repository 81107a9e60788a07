"""`Lines`: lets the transactions of one process that change the same keys run one after the other, the oldest first.

Otherwise all of them would run again whenever one commits. Lines only save work: the log decides on conflicts.
"""

from __future__ import annotations

import asyncio
import heapq
from typing import Final

from .._wire._ranges import Range
from .._wire._transactions import KEYS, PREFIX, RANGE, Read

_TURN_MAX_S: Final = 1.0
"""After this time the next transaction goes on too. The function that has the turn may be waiting for it."""

Turn = asyncio.Future[None]
"""Done once the turn has come."""


class Line:
    def __init__(self, read: Read) -> None:
        self.read = read
        self.holder: Turn | None = None
        self.waiting: list[tuple[tuple[int, int], int, Turn]] = []
        self.timer: asyncio.TimerHandle | None = None


class Lines:
    def __init__(self) -> None:
        self.by_read: dict[Read, Line] = {}
        self._ranges: dict[Line, Range] = {}
        """The range of the last transaction that has joined. That of a first or last page moves with each commit."""

    def find(self, read: Read) -> Line | None:
        if read in self.by_read or read[1] not in (PREFIX, RANGE, KEYS):
            return self.by_read.get(read)
        low, high = Range.of(read)
        overlapping = (line for line, it in self._ranges.items() if low < it.high and it.low < high)
        return next((line for line in overlapping if line.read[0] == read[0]), None)

    def join(self, read: Read, age: tuple[int, int]) -> tuple[Line, Turn]:
        """Always call `leave` afterwards."""
        turn: Turn = asyncio.get_running_loop().create_future()
        line = self.find(read) or self.by_read.setdefault(read, Line(read))
        if read[1] in (PREFIX, RANGE, KEYS):
            self._ranges[line] = Range.of(read)
        heapq.heappush(line.waiting, (age, id(turn), turn))
        if line.holder is None:
            self._pass_on(line)
        elif line.timer is None:
            line.timer = turn.get_loop().call_later(_TURN_MAX_S, self._pass_on, line)
        return line, turn

    def leave(self, line: Line, turn: Turn) -> None:
        turn.cancel()
        if line.holder is turn:
            self._pass_on(line)

    def _pass_on(self, line: Line) -> None:
        if line.timer is not None:
            line.timer.cancel()
        while line.waiting:
            _, _, turn = heapq.heappop(line.waiting)
            if not turn.done():
                turn.set_result(None)
                line.holder = turn
                line.timer = turn.get_loop().call_later(_TURN_MAX_S, self._pass_on, line) if line.waiting else None
                return
        line.holder = None
        del self.by_read[line.read]
        self._ranges.pop(line, None)
