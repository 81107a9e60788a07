"""`EmbeddedDatabase`: what a node needs of a state machine's database to keep its event loop responsive, and to compare
its rows with other replicas.

`aioraft.sqlite` implements this without asyncio. The node decides what runs when, and on which thread.

WAL is the database's write-ahead log, and a *checkpoint* copies it into the database file. An entry's *outcome* is its
result or its exception. A *range* is a run of rows that replicas hash and compare, and `question` is an encoded query.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple, Protocol

from .._core import Entry


class _Unfinished(enum.Enum):
    UNFINISHED = enum.auto()


UNFINISHED: Final = _Unfinished.UNFINISHED
"""Stands in for the answer to a query that was interrupted, or has not run."""


class ClockNeeded(Exception):
    """A query that was given no cluster time needs one. The node runs it again, and no caller gets this error."""

    def __init__(self, is_stale: bool) -> None:
        super().__init__("cluster_time() works only in a query that a node runs")
        self.is_stale = is_stale
        """Whether this is a stale read, which must not wait for a quorum."""


class PinnedRead(Protocol):
    """A read transaction for one query in a thread. It sees the state as it was when this was created."""

    has_outgrown_wal: bool
    """Whether the database has interrupted it because it kept too many changes from being checkpointed."""

    def run(self, question: bytes) -> object:
        """Run the query, release the state, and return the answer, or `UNFINISHED` if it was interrupted.

        Call this once, from any thread.
        """

    def release(self) -> object:
        """Release the state instead of calling `run`."""

    def interrupt(self) -> None:
        """End `run` at its current or next statement. Call this from any thread, at any time."""


class SlowWrite(Protocol):
    """One entry that is applied in a thread. Only `run` is called there."""

    def run(self, request_commit: Callable[[], None]) -> None:
        """Execute the entry, call `request_commit`, wait for `allow_commit`, and commit. Raises nothing."""

    def allow_commit(self) -> None:
        """Let `run` commit. The node calls this once it has paused the queries."""
        ...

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
        """Return the position right after the last row of `table`.

        Unlike the name of the next table, this skips no table that only a peer has.
        """
        return cls(f"{table}\0")


START: Final = Position("")


class RangeDigests(NamedTuple):
    """The result of hashing a range."""

    tables: dict[str, int | None]
    """A digest of each table's rows in the range; None if this replica cannot compare them."""
    next_table: str | None
    """The range finishes all tables with a lower name; None at the end of the database."""

    def finishes(self, table: str) -> bool:
        """Whether the range extends past the last row of `table`."""
        return self.next_table is None or table < self.next_table

    def reaches(self, table: str) -> bool:
        """Whether `tables` would have this table if it existed, provided that it is not before the range."""
        return table in self.tables or self.finishes(table)


class RowScanner(Protocol):
    """Hashes one range of rows at a time. An exception ends that scan."""

    spellings: dict[str, str]
    """What the user calls each name in `RangeDigests.tables`, as of the last scan."""

    def begin(self, start: Position, budget_bytes: int) -> None:
        """Begin a scan of the current state, from `start` on, for about `budget_bytes` of rows."""

    def proceed(self, until_s: float) -> tuple[RangeDigests, Position | None] | None:
        """Read rows until the monotonic time `until_s`. Return None if the range is not finished by then.

        Otherwise return its digests, and the start of the next range, which is None at the end of the database.
        """

    def cancel(self) -> None:
        """Abandon the scan, and release its read transaction."""


class EmbeddedDatabase(Protocol):
    """The database of a state machine, as the node sees it."""

    release: str
    """The release of the database library, for the status."""
    query_threads: int
    """How many queries may run in threads at a time."""
    can_share_reads: bool
    """Whether `share_read` may be called, because no query could tell the difference."""

    @property
    def scanner(self) -> RowScanner:
        """The scanner that hashes this database's rows, for the comparison with other replicas."""
        ...

    def apply_step(self, entries: Sequence[Entry]) -> list[object]:
        """Apply the first of these entries, for about 10 ms, without an fsync.

        Return an outcome for each that was applied. If there are none, the first entry needs `begin_slow_write`. Raises
        `DescriptorShortage` after a rollback.
        """
        ...

    def call_before_commits(self, record: Callable[[Sequence[Entry], Sequence[object]], object]) -> None:
        """From now on, call `record` before each commit, on its thread, with entries and the outcomes of the first."""

    def begin_slow_write(self, entry: Entry) -> SlowWrite:
        """Prepare to apply an entry in a thread. Until `finish_slow_write`, only queries may run beside it."""
        ...

    def finish_slow_write(self) -> object:
        """Call this once the write's thread has ended. Return the entry's outcome, or raise as `apply_step` does.

        This also raises if the write has not run.
        """

    def abandon(self) -> None:
        """In a forked child: refuse all later use of the connections, which belong to the parent. Close nothing."""
        ...

    def size_bytes(self) -> int:
        """Return the size of the database."""
        ...

    def snapshot_trouble(self) -> str | None:
        """Return how much disk space the last snapshot needed, as text, while that is not free; otherwise None.

        This never waits for the database.
        """

    def needs_checkpoint(self) -> bool:
        """Whether the WAL has grown enough that the node should call `checkpoint`."""
        ...

    def prepare_checkpoint(self) -> bool:
        """Begin the part of a checkpoint that entries need not wait for, in a thread.

        Return whether to call `checkpoint` now. Otherwise ask again after the next write.
        """
        ...

    def is_checkpoint_urgent(self) -> bool:
        """Whether the checkpoint that is due cannot wait for a running scan, which must then be abandoned."""
        ...

    def checkpoint(self) -> None:
        """Copy the WAL into the database file, and wait for the disk. Meanwhile only queries may run.

        If that fails, the next entry raises the error.
        """

    def query_until(self, question: bytes, must_stop: Callable[[], bool], now_s: float | None = None) -> object:
        """Run a query in the calling thread. Return its answer, or `UNFINISHED` if it was interrupted.

        After a few milliseconds, another thread begins to poll `must_stop`, and interrupts the query once that is true.
        `now_s` is the cluster time of the current state. Without it, the query may raise `ClockNeeded`.
        """

    def share_read(self) -> None:
        """Let the following calls of `query_until` share one read transaction.

        It ends before the state changes, and at `end_shared_read`. Until then, it keeps the WAL from being reset.
        """

    def end_shared_read(self) -> None:
        """End the read transaction of `share_read`, if there is one."""
        ...

    def pin(self, now_s: float | None = None) -> PinnedRead:
        """Begin a read transaction on the current state, for a query in a thread. `now_s` is as for `query_until`."""
        ...
