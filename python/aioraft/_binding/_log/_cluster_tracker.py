"""`ClusterTracker`: notices that a reader's position is from a cluster that its client has left (rules M11, N1).

A restored cluster has higher indexes than its predecessor. But the successor of an in-memory cluster uses the same
indexes again, so a position alone does not show which log it is from.
"""

from __future__ import annotations

from ..._core import DriverHandle


class ClusterTracker:
    """Remembers the cluster of one reader."""

    def __init__(self) -> None:
        self._lineage = 0
        """Identifies that cluster; 0 until a driver has known one."""

    def has_changed(self, driver: DriverHandle) -> bool:
        """Return whether `driver` is in another cluster than at the first call, or the last `follow`."""
        lineage = driver.lineage
        self._lineage = self._lineage or lineage
        return lineage not in (0, self._lineage)

    def follow(self, driver: DriverHandle) -> bool:
        """As `has_changed`, but the reader belongs to the new cluster from now on."""
        has_changed = self.has_changed(driver)
        if has_changed:
            self._lineage = driver.lineage
        return has_changed
