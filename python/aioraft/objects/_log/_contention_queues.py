"""`WaitQueues`: the transactions of one process that change the same keys run one after the other, the oldest first.

Otherwise all of them would run again whenever one commits. The queues only save work: the log decides on conflicts.
"""

from __future__ import annotations

import asyncio
import heapq
from typing import Final, NamedTuple

from .._wire._key_ranges import Range
from .._wire._transactions import RANGE_SCOPES, Age, Read

_TURN_MAX_S: Final = 1.0
"""After this time the next transaction goes on too. The function that has the turn may be waiting for it."""

Turn = asyncio.Future[None]
"""Done once a transaction may run."""


class WaitQueue:
    """The transactions that contend for one read. One of them runs, and the others wait for their turns."""

    def __init__(self, read: Read) -> None:
        self.read = read
        """The read over which its first transaction has conflicted."""
        self.running: Turn | None = None
        self.waiting: list[tuple[Age, int, Turn]] = []
        """A heap. The number in the middle only keeps it from comparing futures."""
        self.timer: asyncio.TimerHandle | None = None
        """Ends the running transaction's turn, if others wait."""


class Place(NamedTuple):
    """A transaction's place in a queue."""

    queue: WaitQueue
    turn: Turn


class WaitQueues:
    """The wait queues of one log in this process, by their reads."""

    def __init__(self) -> None:
        self.by_read: dict[Read, WaitQueue] = {}
        self._ranges: dict[WaitQueue, Range] = {}
        """For the queues of ranges: that of the last transaction to join. A first or last page moves with each
        commit."""

    def find(self, read: Read) -> WaitQueue | None:
        """Return the queue of this read, or of a range that overlaps it if it is a range too."""
        if read in self.by_read or read.scope not in RANGE_SCOPES:
            return self.by_read.get(read)
        wanted = Range.of(read)
        for queue, queue_range in self._ranges.items():
            if queue.read.name == read.name and wanted.low < queue_range.high and queue_range.low < wanted.high:
                return queue
        return None

    def join(self, read: Read, age: Age) -> Place:
        """Add a transaction to the queue of `read`, creating it if need be. Always call `leave` afterwards."""
        turn: Turn = asyncio.get_running_loop().create_future()
        queue = self.find(read) or self.by_read.setdefault(read, WaitQueue(read))
        if read.scope in RANGE_SCOPES:
            self._ranges[queue] = Range.of(read)
        heapq.heappush(queue.waiting, (age, id(turn), turn))
        if queue.running is None:
            self._pass_turn(queue)
        elif queue.timer is None:
            queue.timer = turn.get_loop().call_later(_TURN_MAX_S, self._pass_turn, queue)
        return Place(queue, turn)

    def leave(self, place: Place) -> None:
        place.turn.cancel()  # if it still waits, `_pass_turn` skips it
        if place.queue.running is place.turn:
            self._pass_turn(place.queue)

    def _pass_turn(self, queue: WaitQueue) -> None:
        """Let the oldest waiting transaction run, or remove the queue if none waits."""
        if queue.timer is not None:
            queue.timer.cancel()
        while queue.waiting:
            _, _, turn = heapq.heappop(queue.waiting)
            if not turn.done():
                turn.set_result(None)
                queue.running = turn
                queue.timer = turn.get_loop().call_later(_TURN_MAX_S, self._pass_turn, queue) if queue.waiting else None
                return
        queue.running = None
        del self.by_read[queue.read]
        self._ranges.pop(queue, None)
