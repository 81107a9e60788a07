"""`QueryClock`: the cluster time that the queries of a database see (rule T3).

That time is the timestamp of the last applied entry. An estimate from this machine's clock would run on through an
outage, and so get ahead of the next write. In an idle cluster the last entry is old, so the replica proposes a *tick*:
an empty note, which changes no state, needs no feature level, and works for read-only clients too.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
from typing import Final

from ..._core import DriverHandle
from .._errors import AppliedWithoutResultError, ProposalError, RaftError
from .._runtime import runtime
from .._runtime._shared_calls import SharedCalls
from .._runtime._tasks import start_task
from .._wire._entries import NOTE

LAG_MAX_S: Final = 0.1
"""How far the time of a linearizable read may lag. So a replica proposes about ten ticks per second at most."""

_INTERVAL_S: Final = 0.5
"""The time between the ticks for watches and stale reads, which do not wait for them."""

_TICK_TIMEOUT_S: Final = 5.0
_RETRY_S: Final = 0.1


class QueryClock:
    """The cluster time of one replica's state."""

    def __init__(self) -> None:
        self.applied_s: float | None = None
        """The timestamp of the last applied entry. None if there was none since the start, or since a restore."""
        self._floor_s = 0.0
        self._ticked_at_s = -math.inf
        """When the last applied tick was proposed, by the monotonic clock. Other entries prove nothing about the
        present, because a replica may apply them long after their commit."""
        self._ticks = SharedCalls[None]()
        self._is_tick_wanted = False
        self._ticker: asyncio.Task[None] | None = None

    def now_s(self, driver: DriverHandle) -> float:
        """Return the time for a query on the current state. It never decreases."""
        applied_s = driver.status()["timestamp_ns"] / 1e9 if self.applied_s is None else self.applied_s
        self._floor_s = max(self._floor_s, applied_s)
        return self._floor_s

    async def wait_until_current(self, driver: DriverHandle) -> None:
        """Wait until a recent tick is applied, however long that takes. Raises `RaftError` if the replica ends."""
        await self._wait_for_tick(driver, runtime.monotonic() - LAG_MAX_S)

    async def _wait_for_tick(self, driver: DriverHandle, since_s: float) -> None:
        """Wait until a tick is applied that was proposed at this monotonic time or later."""
        while self._ticked_at_s < since_s:
            await self._ticks.run(None, lambda: self._tick(driver))

    def schedule_tick(self, driver: DriverHandle) -> None:
        """Have one more tick applied soon. A watched query runs again after it, and so schedules the next."""
        self._is_tick_wanted = True
        if self._ticker is None:
            self._ticker = start_task(self._tick_while_wanted(driver), name="aioraft: tick of cluster time")

    def close(self) -> None:
        if self._ticker is not None:
            with contextlib.suppress(RuntimeError):  # the loop is closed
                self._ticker.cancel()

    async def _tick_while_wanted(self, driver: DriverHandle) -> None:
        """Serve `schedule_tick`. A call during a tick needs another: its query may have seen that one already."""
        with contextlib.suppress(RaftError):  # the end of the replica reaches each reader itself
            while self._is_tick_wanted:
                await asyncio.sleep(max(0.0, self._ticked_at_s + _INTERVAL_S - runtime.monotonic()))
                self._is_tick_wanted = False
                await self._wait_for_tick(driver, runtime.monotonic())
        self._ticker = None

    async def _tick(self, driver: DriverHandle) -> None:
        """Propose one tick, and record it if it is applied."""
        proposed_at_s = runtime.monotonic()
        try:
            await driver.propose(b"", _TICK_TIMEOUT_S, NOTE)
        except AppliedWithoutResultError:  # it is a part of a snapshot
            pass
        except ProposalError:
            await asyncio.sleep(_RETRY_S)
            return
        self._ticked_at_s = proposed_at_s
