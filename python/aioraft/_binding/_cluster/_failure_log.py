"""Logs a repeated failure of a worker's node only once.

Under `Node.from_env` the node starts again and again, and a rejected build fails in the same way each time.
"""

from __future__ import annotations

import contextvars
import logging
import math
from typing import Final, cast

from .._runtime import runtime

_STOPPED: Final = "%s has stopped: %s"
"""The message of `log_stop` in src/python/bridge/node/lifecycle.rs. Its arguments: the node or replica, and
the reason.
"""

_SAME_FAILURE_S: Final = 60.0
"""Several times the longest backoff between two starts. A reason that comes back later than this is a new failure."""


class LastFailure:
    """Why the node of a worker has last failed, so that the same reason is not logged at each start."""

    def __init__(self) -> None:
        self._reason = ""
        self._at = -math.inf

    def record(self, reason: str) -> bool:
        """Remember `reason` as the latest failure. Return whether it is a new one, which should be logged."""
        now = runtime.monotonic()
        is_new = reason != self._reason or now > self._at + _SAME_FAILURE_S
        self._reason = reason
        self._at = now
        return is_new


_LAST_FAILURE: Final = contextvars.ContextVar[LastFailure | None]("aioraft_last_failure", default=None)
"""Set by the task that starts a worker's node. The driver's callbacks inherit the context of that task."""


def log_stops_once(last_failure: LastFailure) -> None:
    """Let the nodes that the current task starts log their stop only if it is a new failure."""
    _LAST_FAILURE.set(last_failure)
    logging.getLogger("aioraft.node").addFilter(_filter_stop)  # a logger keeps each filter only once


def _filter_stop(record: logging.LogRecord) -> bool:
    """A logging filter: drop the record that a worker's node has stopped, if it repeats the last failure."""
    last_failure = _LAST_FAILURE.get()
    if record.msg != _STOPPED or last_failure is None:
        return True
    _, reason = cast("tuple[str, str]", record.args)
    return last_failure.record(reason)
