"""`SnapshotPace`: decides how much of the event loop a snapshot in chunks may use (rule P4).

A call takes several turns of the loop, and waits in each for a slice of the snapshot. So slices are short, with pauses
between them. But the log is compacted only after the snapshot, and could fill the disk meanwhile. So a snapshot that
falls behind the log's growth gets long slices without pauses, which also slows the writers down. So does a
*live* snapshot, for which all entries wait.
"""

from __future__ import annotations

from typing import Final

from ..._core import DriverHandle
from .._runtime import runtime

_SLICE_MIN_S: Final = 0.00025
_SLICE_MAX_S: Final = 0.004
_SLICE_SHARE: Final = 0.25
"""Within these limits, a slice takes this share of the CPU time that other tasks have used since the last one."""

_PAUSE_S: Final = 0.001
"""The pause after a slice while commands are applied. A saturated loop needs that long for a turn anyway."""

_LEAD_OVER_LOG: Final = 4
"""A snapshot is behind unless it has written this many times as much as the log has since it began."""


class SnapshotPace:
    """The pace of one snapshot. Call `begin_slice` and `end_slice` in turn, on the event loop."""

    def __init__(self, driver: DriverHandle, *, is_live: bool) -> None:
        self._driver = driver
        self._is_live = is_live
        self.written_bytes = 0
        """The size of the chunks so far. The reader of the chunks adds to it."""
        self._applied_index = driver.applied
        self._log_bytes = driver.log_bytes
        self._log_growth_bytes = 0
        self._cpu_after_slice_s = runtime.work_time()

    def begin_slice(self) -> float:
        """Return for how many seconds to read chunks now."""
        log_bytes = self._driver.log_bytes
        self._log_growth_bytes += max(log_bytes - self._log_bytes, 0)  # a purge makes the log smaller
        self._log_bytes = log_bytes
        if self._is_urgent():
            return _SLICE_MAX_S
        others_cpu_s = runtime.work_time() - self._cpu_after_slice_s
        return min(max(_SLICE_SHARE * others_cpu_s, _SLICE_MIN_S), _SLICE_MAX_S)

    def end_slice(self) -> float:
        """Return the seconds until the next slice, or 0 for the loop's next turn."""
        self._cpu_after_slice_s = runtime.work_time()
        has_applied = self._driver.applied != self._applied_index
        self._applied_index = self._driver.applied
        return _PAUSE_S if has_applied and not self._is_urgent() else 0.0

    def _is_urgent(self) -> bool:
        return self._is_live or self.written_bytes < _LEAD_OVER_LOG * self._log_growth_bytes
