"""`PauseGrace`: keeps a ready node ready while its entries wait for a slow write or a snapshot (rule H8).

Every node runs the same write at the same time, and snapshots can overlap, so none may pass the read barrier of a
readiness probe. All of them would leave the load balancer at once, although their stale reads and their other handlers
still work.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
from typing import Final

from ..._core import DriverHandle
from .._errors import RaftError
from .._runtime import runtime
from .._runtime._tasks import start_task

_SLOW_S: Final = 0.25
"""A shorter pause does not explain why a probe has timed out."""

_AFTER_PAUSE_S: Final = 1.0
"""How long the grace outlasts a pause, for the writes that have queued behind it."""

_CONFIRMATION_S: Final = 0.4
"""How long the leader may take to confirm this node, and how long its confirmation counts."""

_LAG_ELECTION_TIMEOUTS: Final = 10
"""For how many election timeouts, and at least seconds, the node may lag. A stall takes as long (rule H4)."""


class PauseGrace:
    """Decides whether a node stays ready although a probe has found that it has not caught up.

    A *pause* is the time in which entries wait for a slow write or a checkpoint in a thread, or for a snapshot that
    reads the live state.
    """

    def __init__(self, election_timeout_s: float) -> None:
        self.is_ready = False
        """Whether the node has been ready, and has failed no probe since."""
        self._lag_limit_s = _LAG_ELECTION_TIMEOUTS * max(election_timeout_s, 1.0)
        self._paused_at_s: float | None = None
        self._is_snapshot = False
        """Whether the current pause is for a snapshot. That may take any time, and is no stall."""
        self._grace_until_s = -math.inf
        self._confirmation: asyncio.Task[None] | None = None
        self._confirmed_at_s = -math.inf
        self._target_index = 0
        """A read index that the node must apply within `_lag_limit_s`. A series of slow writes is no stall, so only
        this shows that the node falls behind."""
        self._target_set_s = -math.inf

    def begin_pause(self) -> None:
        self._paused_at_s = runtime.monotonic()

    def end_pause(self) -> None:
        now_s = runtime.monotonic()
        if self._paused_at_s is not None and now_s - self._paused_at_s >= _SLOW_S:
            self._grace_until_s = now_s + _AFTER_PAUSE_S
        self._paused_at_s = None

    def on_snapshot_pause(self, is_paused: bool) -> None:
        """Begin or end a pause for a snapshot. The driver calls this."""
        self._is_snapshot = is_paused
        if is_paused:
            self.begin_pause()
            return
        now_s = runtime.monotonic()
        duration_s = 0.0 if self._paused_at_s is None else now_s - self._paused_at_s
        self.end_pause()
        if duration_s >= _SLOW_S:
            # The other nodes have kept committing, so the backlog has grown with the length of the pause.
            self._grace_until_s = max(self._grace_until_s, now_s + min(duration_s, self._lag_limit_s))
            self._target_set_s = now_s

    def handle_failed_probe(self, driver: DriverHandle) -> bool | None:
        """Return whether the node stays ready; None if the probe should ask again in a moment.

        If no pause explains the failure, the node must catch up before it is ready again.
        """
        if not self._may_explain_lag():
            self.is_ready = False
        return self.is_ready and self.excuses_lag(driver)

    def excuses_lag(self, driver: DriverHandle) -> bool | None:
        """Return whether only a healthy pause delays this node, and its leader still confirms it; None if that is
        not known yet.
        """
        status = driver.status()
        if not self._may_explain_lag() or status["leader"] is None or status["stall"] is not None:
            return False
        now_s = runtime.monotonic()
        if now_s - self._confirmed_at_s > _CONFIRMATION_S:
            if self._confirmation is None or self._confirmation.done():
                self._confirmation = start_task(self._confirm(driver))
            return None
        is_far_behind = driver.applied < self._target_index and now_s - self._target_set_s > self._lag_limit_s
        if is_far_behind and not self._is_snapshot:
            return False
        is_pause_slow = self._paused_at_s is not None and now_s - self._paused_at_s >= _SLOW_S
        return True if is_pause_slow or self._has_slow_pause_just_ended() else None

    def _may_explain_lag(self) -> bool:
        return self._paused_at_s is not None or self._has_slow_pause_just_ended()

    def _has_slow_pause_just_ended(self) -> bool:
        return runtime.monotonic() < self._grace_until_s

    async def _confirm(self, driver: DriverHandle) -> None:
        """Ask the leader for a read index. Only a leader that has a quorum answers."""
        with contextlib.suppress(RaftError):
            read_index = await driver.read_index(_CONFIRMATION_S)
            self._confirmed_at_s = runtime.monotonic()
            if driver.applied >= self._target_index:
                self._target_index = read_index
                self._target_set_s = self._confirmed_at_s
