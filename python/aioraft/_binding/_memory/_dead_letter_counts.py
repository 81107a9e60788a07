"""`DeadLetterCounts`: counts the jobs that queues have set aside, for the node's status.

The `Budget` knows which logs have changed, and reports to the core about once a second. This count goes along with
that, so it needs neither a timer of its own, nor a walk over thousands of idle groups.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from ..._core import DriverHandle


class HasQueues(Protocol):
    """The objects of one log: the cluster's own, or that of a group."""

    @property
    def is_common(self) -> bool:
        """Whether every node has a copy."""
        ...

    def is_led_here(self) -> bool: ...

    def count_failed_jobs(self) -> int: ...


class DeadLetterCounts:
    def __init__(self, driver: DriverHandle) -> None:
        self._core = driver
        self._changed: set[HasQueues] = set()
        self._counts: dict[HasQueues, int] = {}
        """Only the logs that have failed jobs."""
        self._reported = 0, 0

    def note_change(self, log: HasQueues) -> None:
        self._changed.add(log)

    def forget(self, log: HasQueues) -> None:
        self._changed.discard(log)
        self._counts.pop(log, None)

    def report(self) -> None:
        """Tell the core of a new count. A group that only some nodes have is counted by its leader alone."""
        while self._changed:
            log = self._changed.pop()
            if count := log.count_failed_jobs():
                self._counts[log] = count
            else:
                self._counts.pop(log, None)
        in_common_logs = sum(count for log, count in self._counts.items() if log.is_common)
        in_led_groups = sum(count for log, count in self._counts.items() if not log.is_common and log.is_led_here())
        if (in_common_logs, in_led_groups) != self._reported:
            self._reported = in_common_logs, in_led_groups
            self._core.set_failed_jobs(in_common_logs, in_led_groups)
