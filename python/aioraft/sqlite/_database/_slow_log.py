"""`SlowLog`: warns about the reads and writes that take over a second."""

from __future__ import annotations

import collections
import contextlib
import itertools
import logging
import threading
from collections.abc import Sequence
from typing import Final, Literal, NamedTuple

from ..._binding._runtime import runtime
from ._format import Request, Step
from ._redaction import redact

SLOW_S: Final = 1.0

_INTERVAL_S: Final = 10.0
_WARNINGS_PER_INTERVAL: Final = 3
"""Each is about a different statement, so that one frequent statement does not hide the others."""

_NAME_CHARS_MAX: Final = 200

_log: Final = logging.getLogger("aioraft.sqlite")


class _TimedStatement(NamedTuple):
    """The total time and the number of executions of one SQL text within a request."""

    position: int
    """The position of its first step in the request, from 0."""
    sql: str
    duration_s: float
    execution_count: int


class SlowLog:
    """Logs slow requests at a limited rate. Any thread may use it.

    A database has one for reads and one for writes, so that neither hides the other.
    """

    def __init__(self, kind: Literal["read", "write"]) -> None:
        self._kind = kind
        self._lock = threading.Lock()
        """Protects the following attributes. It is not held while log handlers run."""
        self._warned_at_s: dict[str, float] = {}
        self._suppressed_count = 0

    def report(self, request: Request, times_s: Sequence[float], index: int | None = None) -> None:
        """Log a slow request that has just ended.

        `times_s`: when it began, and when each successful step ended. `index`: the log index of a write.
        """
        # An exception from a log handler or filter would become the entry's outcome, on this node only (rule E17).
        with contextlib.suppress(Exception):
            self._warn(request, times_s, index)

    def _warn(self, request: Request, times_s: Sequence[float], index: int | None) -> None:
        """Log one line with the request's duration and its slowest statement, unless the rate limit suppresses it."""
        now_s = runtime.monotonic()
        slowest = _slowest_statement(request.steps, [*times_s, now_s])
        # `redact` replaces the literal values, which must not reach the log.
        sql = redact(slowest.sql)
        suppressed_count = self._admit(sql, now_s)
        if suppressed_count is None:
            return

        duration_s = now_s - times_s[0]
        fields: dict[str, object] = {"duration_ms": round(duration_s * 1000, 1), "sql": sql}
        summary: str = self._kind
        if index is not None:
            fields["index"] = index
            summary += f" in entry {index}"
        if request.migration is not None:
            name = request.migration[0][:_NAME_CHARS_MAX]
            fields["migration"] = name
            summary += f" (migration {name!r})"
        summary += f" took {duration_s:.1f} s"
        is_finished = len(times_s) > len(request.steps)
        if not is_finished:
            summary += " and did not finish"  # the error is left out, because SQLite quotes values in some
        if len(request.steps) > 1:
            summary += f", with {slowest.duration_s:.1f} s in statement {slowest.position + 1} of {len(request.steps)}"
        if slowest.execution_count > 1:
            summary += f", for {slowest.execution_count} executions"
        # A write that drops a table ends with a check of all foreign keys.
        checks_s = now_s - times_s[-1]
        if is_finished and checks_s > slowest.duration_s:
            summary += f", and {checks_s:.1f} s in the final checks"
        if suppressed_count:
            summary += f" ({suppressed_count} more since the last warning)"
        _log.warning("a slow SQL %s: %s", summary, sql, extra={"aioraft": fields})

    def _admit(self, sql: str, now_s: float) -> int | None:
        """Return the number of warnings suppressed since the last one, or None to suppress this one too."""
        with self._lock:
            recent = {text: at_s for text, at_s in self._warned_at_s.items() if now_s - at_s < _INTERVAL_S}
            if sql in recent or len(recent) >= _WARNINGS_PER_INTERVAL:
                self._suppressed_count += 1
                return None
            self._warned_at_s = {**recent, sql: now_s}
            suppressed_count = self._suppressed_count
            self._suppressed_count = 0
            return suppressed_count


def _slowest_statement(steps: Sequence[Step], times_s: Sequence[float]) -> _TimedStatement:
    """Return the SQL that took longest. Steps with the same SQL count together: a batch may be slow only in sum."""
    if not steps:  # a migration that only turns foreign keys off still has them checked
        return _TimedStatement(0, "", 0.0, 0)
    durations_s = [ended_s - began_s for began_s, ended_s in itertools.pairwise(times_s)]
    total_s_by_sql = collections.defaultdict[str, float](float)
    for step, duration_s in zip(steps, durations_s, strict=False):
        total_s_by_sql[step.sql] += duration_s
    sql = max(total_s_by_sql, key=total_s_by_sql.__getitem__)
    positions = [position for position, step in enumerate(steps) if step.sql == sql]
    execution_count = sum(len(steps[position].bindings) for position in positions)
    return _TimedStatement(positions[0], sql, total_s_by_sql[sql], execution_count)
