"""`EmbeddedDatabase`: what a node needs of a state machine's database to keep its event loop responsive.

`aioraft.sqlite` implements this without asyncio. The node decides what runs when, and on which thread.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Sequence
from typing import Any, Final, Protocol

from .._core import Entry


class _Unfinished(enum.Enum):
    UNFINISHED = enum.auto()


UNFINISHED: Final = _Unfinished.UNFINISHED
"""Stands in for the answer to a query that was interrupted, or has not run."""


class PinnedRead(Protocol):
    """One query on the state as it was when this was created."""

    has_outgrown_wal: bool
    """Whether the database has interrupted it because it kept too many changes from being checkpointed."""

    def run(self, question: bytes) -> object:
        """Return the answer or `UNFINISHED`, and release the state. Call this once, from any thread."""

    def interrupt(self) -> None:
        """End `run` at its current or next statement. Call this from any thread, at any time."""


class EmbeddedDatabase(Protocol):
    query_threads: int
    """How many queries may run in threads at a time."""

    def apply_step(self, entries: Sequence[Entry]) -> list[Any]:
        """Apply entries for about 10 ms, at least one, without an fsync. Return their outcomes."""
        ...

    def needs_checkpoint(self) -> bool: ...

    def checkpoint(self) -> None:
        """Wait for the disk, while only queries may run. If that fails, the next entry raises the error."""

    def query_until(self, question: bytes, must_stop: Callable[[], bool]) -> object:
        """Return the answer or `UNFINISHED`. After a few milliseconds, another thread begins to poll `must_stop`."""

    def pin(self) -> PinnedRead:
        """Begin a read of the current state."""
        ...
