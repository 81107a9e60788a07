"""Counts the dead-lettered ("failed") jobs of all queues, for the node's status.

The `Budget` knows which logs have changed, and reports to the driver about once a second. This count goes along with
that, so it needs neither a timer of its own, nor a walk over thousands of idle groups.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from ..._core import DriverHandle


class HasQueues(Protocol):
    """The replicated objects of one log: the main log's, or a group's."""

    @property
    def is_common(self) -> bool:
        """Whether every node has a replica of this log."""
        ...

    def is_led_here(self) -> bool:
        """Return whether this node is the log's leader."""
        ...

    def count_failed_jobs(self) -> int:
        """Return the number of dead-lettered jobs in all queues of this log."""
        ...


class DeadLetterCounts:
    """Keeps a count for each log, and recounts only the logs that have changed."""

    def __init__(self, driver: DriverHandle) -> None:
        self._driver = driver
        self._changed: set[HasQueues] = set()
        self._counts: dict[HasQueues, int] = {}
        """Only the logs that have failed jobs."""
        self._reported = 0, 0

    def note_change(self, log: HasQueues) -> None:
        """Have the next `report` recount this log's dead-lettered jobs."""
        self._changed.add(log)

    def forget(self, log: HasQueues) -> None:
        """Stop counting a log whose replica has ended."""
        self._changed.discard(log)
        self._counts.pop(log, None)

    def report(self) -> None:
        """Recount the changed logs, and pass the totals to the driver if they differ from the last ones.

        A group that only some nodes replicate is counted by its leader alone, so that a sum over the nodes has it once.
        """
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
            self._driver.set_failed_jobs(in_common_logs, in_led_groups)
