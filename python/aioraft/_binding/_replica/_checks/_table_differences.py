"""`TableDifferences`: remembers which tables of a database differ from each peer's (rule E24).

Replicas compare their rows one *range* at a time, which may cover several tables or a part of one. A *pass* is a series
of ranges that covers the whole database. A node's `History` names the last snapshot that it has received.
"""

from __future__ import annotations

import json
from collections.abc import Container, Mapping
from typing import Final, NamedTuple

from ..._embedded_database import START, UNREADABLE, Position, RangeDigests
from ._apply_failures import History

_NAMED_TABLES_MAX: Final = 5


class ScannedRange(NamedTuple):
    """What this node has found in a range, as of the entry `at`."""

    at: int
    start: Position
    end: Position | None
    digests: RangeDigests


class _EqualUpTo(NamedTuple):
    """Says that the rows of a table before some position were equal.

    A position has none if they differed, or if some were skipped.
    """

    pass_began_at: int | None
    """The index of the pass's first range, if all earlier tables were equal too."""


class TableDifferences:
    """A table differs until a series of ranges finds all its rows equal, or until one of the two replicas
    is replaced.
    """

    def __init__(self, stored: bytes = b"{}") -> None:
        """`stored` is what `encode` has returned in the previous run."""
        self._found_at: dict[int, dict[str, int]] = {int(peer): tables for peer, tables in json.loads(stored).items()}
        """For each peer, the tables that differ, each with the last index at which it did."""
        self._progress: dict[int, dict[Position, _EqualUpTo]] = {}
        """For each peer, the start and the end of its last range. The next one repeats it, or follows it."""

    def encode(self) -> bytes:
        """Return the known differences as JSON, for the next run."""
        return json.dumps(self._found_at, separators=(",", ":")).encode()

    def describe(self, spellings: Mapping[str, str]) -> dict[int, tuple[str, int]]:
        """Return for each diverged peer a phrase that names the tables, and the last index at which one differed.

        `spellings` has the name of each table as the user writes it.
        """
        return {
            peer: (_name_tables([spellings.get(table, table) for table in sorted(found)]), max(found.values()))
            for peer, found in self._found_at.items()
            if found
        }

    def compare(self, peer: int, scanned: ScannedRange, theirs: RangeDigests) -> int | None:
        """Compare our digests of a range with the peer's, and update which tables differ.

        If this range ends a pass in which everything was equal, return the index at which that pass began; otherwise
        None.

        A `Position` is a table and the key `after` which it continues, which is None at the table's start. A table
        stops differing only once an unbroken series of equal ranges has covered it from its first row to its last.
        """
        start = scanned.start
        end = scanned.end
        ours = scanned.digests
        found = self._found_at.setdefault(peer, {})
        before = _EqualUpTo(scanned.at) if start == START else self._progress.get(peer, {}).get(start)
        tables = {*ours.tables, *theirs.tables, *(table for table in found if table >= start.table)}
        equal_from_start: set[str] = set()
        for table in tables:
            is_equal = _is_equal(table, ours, theirs)
            if is_equal is False:
                found[table] = scanned.at
            elif is_equal and (before is not None or table != start.table or start.after is None):
                equal_from_start.add(table)
                if ours.finishes(table):
                    found.pop(table, None)

        is_all_equal = ours == theirs and equal_from_start.issuperset(ours.tables)
        pass_began_at = before.pass_began_at if before is not None and is_all_equal else None
        progress = self._progress[peer] = {} if before is None else {start: before}
        if end is None:
            return pass_began_at
        if end.after is None or end.table in equal_from_start:
            progress[end] = _EqualUpTo(pass_began_at)
        return None

    def handle_peer_snapshot(self, peer: int, history: History) -> None:
        """Forget the differences from `peer` if it has since received the state of this node, or of one that agrees
        with it.
        """
        # `source` is the node that has sent the peer its last snapshot (0 if unknown), and `replaced_at` is its index.
        if history.source and not self._found_at.get(history.source):
            self._forget_through(peer, history.replaced_at)

    def handle_own_snapshot(self, history: History) -> None:
        """After a restore: forget the earlier differences if the snapshot came from a peer from which this node
        differed.

        The rows that differed are gone then. In any case, the progress of the current pass no longer counts.
        """
        self._progress.clear()
        # `source` is the node that has sent this node its last snapshot, and `replaced_at` is that snapshot's index.
        if any(index <= history.replaced_at for index in self._found_at.get(history.source, {}).values()):
            for peer in self._found_at:
                self._forget_through(peer, history.replaced_at)

    def keep_members(self, members: Container[int]) -> None:
        """Forget the differences from nodes that are no longer members."""
        self._found_at = {peer: found for peer, found in self._found_at.items() if peer in members}

    def _forget_through(self, peer: int, index: int) -> None:
        """Forget the differences from `peer` that were last found at `index` or before."""
        self._found_at[peer] = {table: at for table, at in self._found_at.get(peer, {}).items() if at > index}


def _is_equal(table: str, ours: RangeDigests, theirs: RangeDigests) -> bool | None:
    """Return whether the rows of a table in one range are equal on both replicas; None if one has not read them."""
    # A replica's range may have used up its budget before this table.
    if not (ours.reaches(table) and theirs.reaches(table)):
        return None
    if table not in ours.tables or table not in theirs.tables:
        return (table in ours.tables) == (table in theirs.tables)
    digests = {ours.tables[table], theirs.tables[table]}
    # `UNREADABLE` marks a corrupt table, which always differs. None marks one that a replica has skipped.
    if UNREADABLE in digests:
        return False
    return None if None in digests else len(digests) == 1


def _name_tables(tables: list[str]) -> str:
    """Return a phrase that names the first few of these tables, for the status."""
    if len(tables) == 1:
        return f"table {tables[0]!r}"
    more = f" and {len(tables) - _NAMED_TABLES_MAX} more" if len(tables) > _NAMED_TABLES_MAX else ""
    return f"the content of tables {', '.join(map(repr, tables[:_NAMED_TABLES_MAX]))}{more}"
