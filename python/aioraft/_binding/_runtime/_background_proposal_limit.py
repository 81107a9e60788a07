"""`BackgroundProposals`: limits how many of a node's groups make proposals of the node's own at a time (rule G3).

After a start, a node writes an announcement and a request for digests into every log. Each wakes its group from
hibernation on all nodes. If thousands woke at once, their heartbeats would leave no time for the application's calls.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, Final, TypeAlias

Propose: TypeAlias = Callable[[], "asyncio.Future[Any] | None"]
"""Proposes something and returns its future, or returns None if there is nothing to wait for."""

AT_ONCE: Final = 32

_TURN_MAX_S: Final = 1.0
"""After this time a pending proposal holds back no others: its group may have no majority."""


class BackgroundProposals:
    """Makes each proposal immediately, unless `AT_ONCE` others are in flight. Then it waits for one of them to end."""

    __slots__ = ("_pending", "_timer", "_waiting")

    def __init__(self) -> None:
        self._pending: set[asyncio.Future[Any]] = set()
        self._waiting: list[Propose] = []
        """The newest goes first: it may be of a new group, whose first call waits for it."""
        self._timer: asyncio.TimerHandle | None = None

    def add(self, propose: Propose) -> None:
        """Call `propose` now, or once fewer proposals are in flight."""
        self._waiting.append(propose)
        self._start_waiting()

    def _start_waiting(self) -> None:
        """Start waiting proposals up to the limit.

        If some still wait, set the timer that stops counting the pending ones.
        """
        while self._waiting and len(self._pending) < AT_ONCE:
            if (proposed := self._waiting.pop()()) is not None:
                self._pending.add(proposed)
                proposed.add_done_callback(self._finish)
        if self._waiting and self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(_TURN_MAX_S, self._release_overdue, set(self._pending))

    def _finish(self, proposed: asyncio.Future[Any]) -> None:
        """Free the slot of a proposal that has ended, and start the next one."""
        self._pending.discard(proposed)
        self._start_waiting()

    def _release_overdue(self, overdue: set[asyncio.Future[Any]]) -> None:
        """Free the slots of the proposals that have been pending for `_TURN_MAX_S`, without cancelling them."""
        self._pending -= overdue
        self._timer = None
        self._start_waiting()
