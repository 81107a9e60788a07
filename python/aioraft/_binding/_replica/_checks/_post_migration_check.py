"""`PostMigrationCheck`: after a migration, keeps requesting a comparison until all replicas are known to have one
state.

In a comparison, each node sends a *report* with the digests of its state through the log.
"""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import Callable, Iterable
from typing import Final

_BACKOFF_FIRST_S: Final = 1.0
"""The backoff between the first request and the second. It doubles with each further one."""

_BACKOFF_MAX_S: Final = 20.0


class PostMigrationCheck:
    """Tracks the members whose reports this node still needs, with a timer for the next request.

    Its own report is among them, because the peers need that one. An idle log has no comparisons, so one lost request,
    report or repair would otherwise leave the replicas diverged for good.
    """

    __slots__ = ("_backoff_s", "_has_answer", "_on_due", "_timer", "shown", "unsettled")

    def __init__(self, on_due: Callable[[], None]) -> None:
        """`on_due` is the bound method that requests a comparison again. The timer does not keep its object alive."""
        self.unsettled: set[int] = set()
        """The members whose reports are still needed."""
        self.shown: set[int] = set()
        """The peers in `unsettled` whose reports are overdue, and which so appear in the status."""
        self._has_answer = False
        """Whether any peer's report has arrived."""
        self._on_due = weakref.WeakMethod(on_due)
        self._backoff_s = _BACKOFF_FIRST_S
        self._timer: asyncio.TimerHandle | None = None

    def add(self, members: Iterable[int]) -> None:
        """Wait for the reports of these members too."""
        self.unsettled.update(members)

    def settle(self, member: int, *, is_peer: bool) -> None:
        """Stop waiting for `member`, whose report has arrived. `is_peer` is False for this node's own report."""
        self._has_answer |= is_peer
        self.unsettled.discard(member)
        self.shown.discard(member)

    def review(self, node: int, peers: dict[int, bool]) -> bool:
        """Stop waiting for members that no longer count, mark the rest as overdue, and return whether to request again.

        `node` is this node's ID, and `peers` says for each other member whether it is connected. Once this node's
        report is in the log, an absent peer finds it there when it returns, or sends a request itself.
        """
        ignores_absent = self._has_answer and node not in self.unsettled
        counted = {peer for peer, is_connected in peers.items() if is_connected or not ignores_absent}
        self.unsettled &= (counted | {node}) if peers else set()
        self.shown = self.unsettled - {node}
        return any(peers.get(member, True) for member in self.unsettled)

    def schedule_retry(self, loop: asyncio.AbstractEventLoop) -> None:
        """Start the timer for `on_due`, unless it is running or no report is missing. The backoff doubles each time."""
        if self._timer is None and self.unsettled:
            self._timer = loop.call_later(self._backoff_s, self._fire)
            self._backoff_s = min(2 * self._backoff_s, _BACKOFF_MAX_S)

    def _fire(self) -> None:
        """The timer's callback: call `on_due` if a report is still missing."""
        self._timer = None
        if self.unsettled and (on_due := self._on_due()) is not None:
            on_due()
