"""`PassSchedule`: decides which range of a database's rows the replicas compare next, and when this node requests it.

A *pass* is a series of ranges that covers the whole database. A range's *budget* is its size in bytes.

Every replica follows the requests in the log, and so can continue a pass. The leader may be unable to: it may run an
older release, or have the checks turned off. The node that has sent the last request goes first.
"""

from __future__ import annotations

import math
from typing import Final

from ..._embedded_database import START, Position
from ..._wire._row_checks import RangeRequest
from ._paced_row_scan import BUDGET_MIN_BYTES

BUDGET_MAX_BYTES: Final = 4 << 20

RANGE_INTERVAL_S: Final = 2.0
"""The shortest time between two ranges. It limits the reads from the disk, and leaves time for checkpoints."""

_PASS_INTERVAL_S: Final = 20.0
_IDLE_PASS_INTERVAL_S: Final = 24 * 3600.0
"""The shortest time between the starts of two passes: if the state may have changed, and if not."""

_BYSTANDER_DELAY_S: Final = 10.0
"""A node without a result for the last range lets the others go first, so that a restart does not rewind their pass."""


class PassSchedule:
    """The progress of the current pass, as this node has seen it in the log. All times are monotonic seconds."""

    def __init__(self, now_s: float) -> None:
        self.needs_pass = True
        """Whether this node has changed its state or missed a range, since the last pass began."""
        self.budget_bytes = BUDGET_MAX_BYTES
        self._current: Position | None = None
        """The start of the last requested range."""
        self._next: Position | None = None
        """The start of the range to request next; None between two passes."""
        self._pass_began_s = -math.inf
        self._not_before_s = now_s
        self._delay_s = _BYSTANDER_DELAY_S
        """How much longer this node waits once a request is due, to let other nodes go first."""

    def seconds_until_request(self, now_s: float) -> float:
        """Return how long this node waits before it requests the next range, or the first one of a new pass."""
        due_s = max(now_s, self._not_before_s)
        if self._next is None:
            due_s = max(due_s, self._pass_began_s + (_PASS_INTERVAL_S if self.needs_pass else _IDLE_PASS_INTERVAL_S))
        return due_s - now_s + self._delay_s

    def make_request(self, applied_index: int) -> RangeRequest:
        """Return the request for the next range, which this node is about to propose."""
        self._delay_s = _BYSTANDER_DELAY_S  # for the next attempt, if this one is lost
        return RangeRequest(self._next or START, self.budget_bytes, applied_index)

    def begin_range(self, request: RangeRequest, now_s: float) -> None:
        """Record a request that any node has put into the log: it begins or continues a pass, and the next may be
        larger.

        If it skips rows, as far as this node has seen, another pass is needed.
        """
        # `START` is the position before the first table.
        if request.start == START:
            self.needs_pass = False
            self._pass_began_s = now_s
        elif request.start not in (self._current, self._next):
            self.needs_pass = True
        self._current = self._next = request.start
        self.budget_bytes = min(request.budget_bytes * 5 // 4, BUDGET_MAX_BYTES)
        self._not_before_s = now_s + RANGE_INTERVAL_S
        self._delay_s = _BYSTANDER_DELAY_S

    def continue_at(self, position: Position | None, delay_s: float) -> None:
        """Set the start of the next range, or None if the pass is complete, and this node's delay before
        requesting it.
        """
        self._next = position
        self._delay_s = delay_s

    def pause_until(self, time_s: float) -> None:
        """Request no range before this time, because a replica needs to pause after its last scan."""
        self._not_before_s = max(self._not_before_s, time_s)

    def shrink_below(self, request: RangeRequest) -> None:
        """Reduce the budget to a quarter of that of `request`, which was too large for a replica."""
        self.budget_bytes = max(min(self.budget_bytes, request.budget_bytes // 4), BUDGET_MIN_BYTES)
