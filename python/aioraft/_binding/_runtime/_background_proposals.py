"""`BackgroundProposals`: the proposals that a node makes by itself in each of its groups, a few groups at a time (rule G3).

After a start, a node writes a note and a request for digests into every log. Each wakes its group on all nodes. If
thousands woke at once, their heartbeats would leave no time for the application's calls.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, Final, TypeAlias

Chore: TypeAlias = Callable[[], "asyncio.Future[Any] | None"]
"""Proposes something and returns its future, or returns None if there is nothing to wait for."""

AT_ONCE: Final = 32

_TURN_MAX_S: Final = 1.0
"""After this time a chore holds back no others: its group may have no majority."""


class BackgroundProposals:
    """Runs chores at once, unless `AT_ONCE` others are pending."""

    __slots__ = ("_pending", "_timer", "_waiting")

    def __init__(self) -> None:
        self._pending: set[asyncio.Future[Any]] = set()
        self._waiting: list[Chore] = []
        """The newest goes first: it may be of a new group, whose first call waits for it."""
        self._timer: asyncio.TimerHandle | None = None

    def add(self, chore: Chore) -> None:
        self._waiting.append(chore)
        self._continue()

    def _continue(self) -> None:
        while self._waiting and len(self._pending) < AT_ONCE:
            if (proposed := self._waiting.pop()()) is not None:
                self._pending.add(proposed)
                proposed.add_done_callback(self._finish)
        if self._waiting and self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(_TURN_MAX_S, self._give_up, set(self._pending))

    def _finish(self, proposed: asyncio.Future[Any]) -> None:
        self._pending.discard(proposed)
        self._continue()

    def _give_up(self, overdue: set[asyncio.Future[Any]]) -> None:
        self._pending -= overdue
        self._timer = None
        self._continue()
