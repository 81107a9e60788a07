"""`PostMigrationCheck`: after a migration, a node asks for a comparison until it knows that its peers have come to its state."""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import Callable, Iterable
from typing import Final

_PAUSE_S: Final = 1.0
"""From the first request to the second. It doubles with each further one."""

_PAUSE_MAX_S: Final = 20.0


class PostMigrationCheck:
    """The members whose reports this node still needs. Its own is among them, because the peers need that one.

    An idle log has no comparisons. So one lost request, report or repair would leave the copies different for good.
    """

    __slots__ = ("_has_answer", "_on_due", "_pause_s", "_timer", "shown", "unsettled")

    def __init__(self, on_due: Callable[[], None]) -> None:
        """`on_due` is the method that asks again. The timer does not keep its object alive."""
        self.unsettled: set[int] = set()
        self.shown: set[int] = set()
        """Those of `unsettled` that are overdue, and so appear in the status."""
        self._has_answer = False
        self._on_due = weakref.WeakMethod(on_due)
        self._pause_s = _PAUSE_S
        self._timer: asyncio.TimerHandle | None = None

    def add(self, members: Iterable[int]) -> None:
        self.unsettled.update(members)

    def settle(self, member: int, *, is_peer: bool) -> None:
        self._has_answer |= is_peer
        self.unsettled.discard(member)
        self.shown.discard(member)

    def review(self, node: int, peers: dict[int, bool]) -> bool:
        """Return whether another request is worth it. `peers` says for each whether it is connected.

        Once this node's report is in the log, an absent peer finds it there when it returns, or asks by itself.
        """
        spares_absent = self._has_answer and node not in self.unsettled
        counted = {peer for peer, is_connected in peers.items() if is_connected or not spares_absent}
        self.unsettled &= counted | {node} if peers else set()
        self.shown = self.unsettled - {node}
        return any(peers.get(member, True) for member in self.unsettled)

    def remind(self, loop: asyncio.AbstractEventLoop) -> None:
        """Call `on_due` after the next pause."""
        if self._timer is None and self.unsettled:
            self._timer = loop.call_later(self._pause_s, self._fire)
            self._pause_s = min(2 * self._pause_s, _PAUSE_MAX_S)

    def _fire(self) -> None:
        self._timer = None
        if self.unsettled and (on_due := self._on_due()) is not None:
            on_due()
