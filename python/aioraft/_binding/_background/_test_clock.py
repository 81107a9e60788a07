"""Lets `aioraft.testing.advance`, which skips time in tests, find the timers and consumers of this process.

They may belong to any thread. `cron` timers also add the skipped time to their wall clock.
"""

from __future__ import annotations

from typing import Final, Protocol
from weakref import WeakKeyDictionary

from ._handler_loops import Loops


class Calendar(Protocol):
    """The wall clock of a cluster under test, which is `skipped_ns` ahead of the real one."""

    skipped_ns: int

    def covers(self, loops: Loops) -> bool:
        """Return whether the node or client that owns these loops belongs to this calendar's cluster."""
        ...


# Dictionaries, because `keyrefs` is safe while another thread adds a key. Iterating over a WeakSet is not.
calendars: Final = WeakKeyDictionary[Calendar, None]()
"""The calendars of the clusters under test. Empty outside of tests."""
time_listeners: Final = WeakKeyDictionary[object, None]()
"""All timers and consumers, which `advance` must wake."""


def skipped_ns(loops: Loops) -> int:
    """Return how much time tests have skipped in the cluster of the node or client that owns `loops`."""
    found = (reference() for reference in calendars.keyrefs())
    return sum(calendar.skipped_ns for calendar in found if calendar is not None and calendar.covers(loops))
