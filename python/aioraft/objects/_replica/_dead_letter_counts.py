"""Counts the dead-lettered ("failed") jobs of all queues, for the node's status.

Each `MemoryGate` marks its log as changed, and the node's `Budget` calls `report` about once a second. So this count
needs neither a timer of its own, nor a walk over thousands of idle groups.
"""

from __future__ import annotations

from typing import Protocol

from ..._core import DriverHandle
from .._replica_context import ObjectContext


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

    def __init__(self) -> None:
        self.changed: dict[HasQueues, None] = {}
        """The logs that the next `report` recounts. Unlike a set, a dict takes a log without a method call."""
        self._counts: dict[HasQueues, int] = {}
        """Only the logs that have failed jobs."""
        self._reported = 0, 0

    @classmethod
    def of(cls, context: ObjectContext) -> DeadLetterCounts:
        """Return the counts that all logs of this node share. The first call starts their reports."""

        def create() -> DeadLetterCounts:
            counts = cls()
            context.budget.on_report.append(counts.report)
            return counts

        return context.shared_instance(cls, create)

    def forget(self, log: HasQueues) -> None:
        """Stop counting a log whose replica has ended."""
        self.changed.pop(log, None)
        self._counts.pop(log, None)

    def report(self, node_driver: DriverHandle) -> None:
        """Recount the changed logs, and pass the totals to the driver if they differ from the last ones.

        A group that only some nodes replicate is counted by its leader alone, so that a sum over the nodes has it once.
        """
        while self.changed:
            log, _ = self.changed.popitem()
            if count := log.count_failed_jobs():
                self._counts[log] = count
            else:
                self._counts.pop(log, None)
        in_common_logs = sum(count for log, count in self._counts.items() if log.is_common)
        in_led_groups = sum(count for log, count in self._counts.items() if not log.is_common and log.is_led_here())
        if (in_common_logs, in_led_groups) != self._reported:
            self._reported = in_common_logs, in_led_groups
            node_driver.set_failed_jobs(in_common_logs, in_led_groups)
