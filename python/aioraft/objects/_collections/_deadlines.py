"""`Deadlines` tracks when the keys of an object are due, and sets the object's timer for the earliest."""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import Final, Generic, TypeVar

from ..._binding._config import Duration, as_seconds
from .._classes._replicated import Replicated
from .._tables._table import Table

K = TypeVar("K", bound=str | int)

_SHARED_S: Final = 0.125
_SHARED_KEYS_MAX: Final = 500
"""In a quiet log, keys that are due within this time share the entry that advances replicated time. Handling this many
takes a few milliseconds."""


def check_positive(seconds: float) -> None:
    if not 0 < seconds < math.inf:
        raise ValueError(f"{seconds} seconds: it must be a positive number")


class Deadlines(Generic[K]):
    """Calls `wake` of an object when the next of its keys is due. Create it in `__init__`, as a `Local` attribute.

    The times themselves are in a `Table` of the object, so that snapshots contain them. While no commands arrive, keys
    that follow each other closely are handled together, up to 0.125 seconds late.
    """

    def __init__(self, owner: Replicated, times: Table[K, float]) -> None:
        """`owner` must call `due` in its `wake`, and `restart` in its `load`."""
        self._owner = owner
        self._times = times
        times._rows.index_times()

    def set(self, key: K, seconds: Duration) -> None:
        """Make a key due in `seconds` seconds. Raises ValueError, and changes nothing, unless `seconds` is positive."""
        seconds = as_seconds(seconds)
        check_positive(seconds)
        self._times[key] = self._owner.now + seconds
        self._schedule_wake()

    def drop(self, key: K) -> None:
        """Remove a key's deadline, if it has one."""
        rows = self._times._rows
        if rows and rows.has(key):
            del self._times[key]
            self._schedule_wake()

    def due(self) -> Iterator[K]:
        """Remove the keys whose deadline has passed, and iterate over them, earliest first."""
        times, now = self._times, self._owner.now
        try:
            while (key := times._rows.first_due(now)) is not None:
                del times[key]
                yield key
        finally:
            if not self._owner._home._aioraft_is_frozen:  # otherwise the node has ended between two steps
                self._owner._quiet_until = times._rows.last_time(now + _SHARED_S, _SHARED_KEYS_MAX) or 0.0
                self._schedule_wake()

    def restart(self) -> None:
        """Rebuild the schedule from the times in the table."""
        self._owner._quiet_until = 0.0
        self._schedule_wake()

    def _schedule_wake(self) -> None:
        self._owner.wake_at(self._times._rows.first_time())
