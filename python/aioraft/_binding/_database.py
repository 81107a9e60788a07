"""`EmbeddedDatabase`: what a node needs of a state machine's database to keep its event loop responsive, and to
compare its rows with other replicas.

`aioraft.sqlite` implements this without asyncio. The node decides what runs when, and on which thread.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple, Protocol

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

    def release(self) -> object:
        """Release the state instead of calling `run`."""

    def interrupt(self) -> None:
        """End `run` at its current or next statement. Call this from any thread, at any time."""


class SlowWrite(Protocol):
    """One entry that is applied in a thread. Only `run` is called there."""

    def run(self, request_commit: Callable[[], None]) -> None:
        """Execute the entry, call `request_commit`, wait for `allow_commit`, and commit. Raises nothing."""

    def allow_commit(self) -> None: ...

    def interrupt(self) -> None:
        """End `run` without a change, unless its commit was allowed. The database can then only be closed."""


UNREADABLE: Final = -1
"""The digest of a corrupt table. It equals no digest, not even itself."""


class Position(NamedTuple):
    """A point in a database, whose tables are ordered by name, and their rows by key."""

    table: str
    after: str | None = None
    """Where the table continues, in the scanner's own encoding; None at its start."""

    @classmethod
    def after_table(cls, table: str) -> Position:
        """Unlike the name of the next table, this skips no table that only a peer has."""
        return cls(f"{table}\0")


START: Final = Position("")


class RangeDigests(NamedTuple):
    """The result of hashing a range."""

    tables: dict[str, int | None]
    """A digest of each table's rows in the range; None if this replica cannot compare them."""
    next_table: str | None
    """The range finishes all tables with a lower name; None at the end of the database."""

    def finishes(self, table: str) -> bool:
        return self.next_table is None or table < self.next_table

    def reaches(self, table: str) -> bool:
        """Whether `tables` would have this table if it existed, provided that it is not before the range."""
        return table in self.tables or self.finishes(table)


class RowScanner(Protocol):
    """Hashes one range of rows at a time. An exception ends that scan."""

    spellings: dict[str, str]
    """What the user calls each name in `RangeDigests.tables`, as of the last scan."""

    def begin(self, start: Position, budget_bytes: int) -> None:
        """Pin the current state."""

    def proceed(self, until_s: float) -> tuple[RangeDigests, Position | None] | None:
        """Read rows until this monotonic time. At the end, return the digests, and the start of the next range."""

    def cancel(self) -> None:
        """Release the state."""


class EmbeddedDatabase(Protocol):
    release: str
    query_threads: int
    """How many queries may run in threads at a time."""
    can_share_reads: bool
    """Whether `share_read` may be called, because no query could tell the difference."""

    @property
    def scanner(self) -> RowScanner: ...

    def apply_step(self, entries: Sequence[Entry]) -> list[Any]:
        """Apply entries for about 10 ms, without an fsync. Return their outcomes.

        If there are none, the first entry needs `begin_slow_write`. Raises `DescriptorShortage` after a rollback.
        """
        ...

    def begin_slow_write(self, entry: Entry) -> SlowWrite:
        """Until `finish_slow_write`, only queries may run beside it."""
        ...

    def finish_slow_write(self) -> object:
        """Call this after `SlowWrite.run`. Return the entry's outcome, or raise as `apply_step` does."""

    def size_bytes(self) -> int: ...

    def snapshot_trouble(self) -> str | None:
        """Say how much disk space the last snapshot needed, while that is not free. Never waits for the database."""

    def needs_checkpoint(self) -> bool: ...

    def is_checkpoint_urgent(self) -> bool:
        """Whether a scan must make way for the checkpoint that is due."""
        ...

    def checkpoint(self) -> None:
        """Wait for the disk, while only queries may run. If that fails, the next entry raises the error."""

    def query_until(self, question: bytes, must_stop: Callable[[], bool]) -> object:
        """Return the answer or `UNFINISHED`. After a few milliseconds, another thread begins to poll `must_stop`."""

    def share_read(self) -> None:
        """Let the following calls of `query_until` share one read transaction.

        It ends before the state changes, and at `end_shared_read`. Until then, it keeps the WAL from being reset.
        """

    def end_shared_read(self) -> None: ...

    def pin(self) -> PinnedRead:
        """Begin a read of the current state."""
        ...
