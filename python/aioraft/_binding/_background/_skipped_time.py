"""What `aioraft.testing.advance` needs of timers and consumers, which may belong to any thread of this process."""

from __future__ import annotations

from typing import Final, Protocol
from weakref import WeakKeyDictionary

from ._loops import Loops


class Calendar(Protocol):
    """The time of a cluster under test."""

    skipped_ns: int

    def covers(self, home: Loops) -> bool: ...


# Dictionaries, because `keyrefs` is safe while another thread adds a key. Iterating over a WeakSet is not.
calendars: Final = WeakKeyDictionary[Calendar, None]()
"""Empty outside of tests."""
followers: Final = WeakKeyDictionary[object, None]()
"""All timers and consumers."""


def skipped_ns(home: Loops) -> int:
    """Return how far tests have moved the calendar of this node's or client's cluster."""
    found = (reference() for reference in calendars.keyrefs())
    return sum(calendar.skipped_ns for calendar in found if calendar is not None and calendar.covers(home))
