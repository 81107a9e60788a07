"""Warns about a snapshot that blocks the event loop, which delays every call of its process."""

from __future__ import annotations

import contextlib
import logging
import math
from collections.abc import Generator
from typing import Final

from ..._core import Capture
from .._runtime import runtime

_SLOW_S: Final = 0.1
"""A step of a snapshot that takes this long is slow. asyncio's debug mode has the same limit for callbacks."""

_INTERVAL_S: Final = 600.0
"""The shortest time between two warnings of a process, which may have thousands of groups."""

_SNAPSHOT_ADVICE: Final = (
    "Let snapshot() yield the state in small chunks: one long call such as pickle.dumps holds the GIL even in a "
    "thread. Commands then wait for the last chunk, unless the class copies its state first, and sets "
    "aioraft_snapshot_copies_state = True. In a Replicated class, keep large collections in a Table. See "
    "docs/advanced/state-machines.md#snapshots-and-log-compaction"
)
_MAKE_DURABLE_ADVICE: Final = "Let make_durable() return a function for its slow part, which then runs in a thread"

_log: Final = logging.getLogger("aioraft.snapshot")


class SlowSnapshotLog:
    """Times the steps that snapshots take on the event loop.

    A step that computes for long is the snapshot's fault. One that only waits for long may be: it may wait for a file,
    but also for the GIL or for a processor. So waiting is reported only if it happens in two consecutive snapshots.
    """

    def __init__(self) -> None:
        self._next_warning_at = -math.inf
        self._has_current_waited = False
        self._has_previous_waited = False

    def begin_snapshot(self) -> None:
        """Call this before the first step of each snapshot."""
        self._has_previous_waited = self._has_current_waited
        self._has_current_waited = False

    @contextlib.contextmanager
    def timing(self, capture: Capture) -> Generator[None]:
        """Surround one step of `capture`, and log a warning if it was slow."""
        began_at = runtime.monotonic()
        cpu_before_s = runtime.work_time()
        yield
        ended_at = runtime.monotonic()
        duration_s = ended_at - began_at
        if duration_s < _SLOW_S or ended_at < self._next_warning_at:
            return
        if runtime.work_time() - cpu_before_s < _SLOW_S:
            self._has_current_waited = True
            if not self._has_previous_waited:
                return
        self._next_warning_at = ended_at + _INTERVAL_S
        _log.warning(
            "the snapshot of index %d blocked the event loop for %.2f s, and all calls of this process waited. %s",
            capture.index,
            duration_s,
            _MAKE_DURABLE_ADVICE if capture.is_metadata_snapshot else _SNAPSHOT_ADVICE,
            extra={"aioraft": {"index": capture.index, "duration_ms": round(duration_s * 1000)}},
        )


slow_snapshots: Final = SlowSnapshotLog()
