"""`UnknownFields`: the rows of a custom class's `Table` that have fields which this build lacks (rule E9).

The table has each row as this build reads it, so the replicas of one build are equal. The *full row*, with all its
fields, is kept beside it for a build that has those fields again. A migration of its type discards it. `Table`,
snapshots and announcements call the full rows "originals".
"""

from __future__ import annotations

import contextlib
import functools
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from ...._binding._codec._schemas import Schema
from ...._binding._codec._values import encoder
from ...._core import Rows
from .._describe._encoding import describe, describe_loaded, parse_description, schema_digest, with_gate
from ._schema_history import Revision, history_of
from ._schema_prefix import prefix_of, split_prefix
from ._translation import Misfit
from ._value_traversal import is_map


@functools.lru_cache(1024)
def drops_fields(stored: Schema, local: Schema) -> bool:
    """Whether this build's type `local` lacks a field of the loaded schema `stored`."""
    unknown_fields = UnknownFields(local)  # its revision 0
    number = unknown_fields.revision_of(stored)
    return unknown_fields.history.translation((number,), 0).drops_fields


class UnknownFields:
    """The full rows of one table, by their keys."""

    def __init__(self, local: Schema, revisions: Iterable[Any] = ()) -> None:
        """`local` is this build's type of the rows, and `revisions` is from a snapshot."""
        self.rows = Rows()
        """Each full row, with a prefix that names its schema in `history`."""
        self.history = history_of(tuple(Revision(*revision) for revision in revisions))
        """The schemas of the full rows. This history is local to the node, and not replicated."""
        self._local_revision = self._find_or_add(describe(local))
        self._entry: object = None
        """The entry whose command is running. The next two attributes are about that command."""
        self._keys_read: set[Any] = set()
        self._offered = defaultdict[bytes, deque[bytes]](deque)
        """The full rows among its arguments, by the row that this build makes of each."""

    def revision_of(self, stored: Schema) -> int:
        """Return the number of another build's schema in `history`, and add it if it is new."""
        return self._find_or_add(describe_loaded(stored))

    def _find_or_add(self, description: bytes) -> int:
        """Return the number of a schema in `history`.

        A new one is its own parent, so its fields are matched by name.
        """
        fingerprint = _fingerprint_of(description)
        if fingerprint not in self.history.numbers:
            number = len(self.history.revisions)
            self.history = self.history.extended(Revision(fingerprint, with_gate(description, is_open=True), 0, number))
        return self.history.numbers[fingerprint]

    def keep(self, key: Any, full_row: bytes | None, row: bytes) -> None:
        """Record that `row` replaces `full_row`. If `row` lacks some of its fields, keep a full row that has them."""
        written = whole = prefix_of((self._local_revision,)) + row
        if full_row is not None:
            with contextlib.suppress(TypeError, ValueError):  # it is not clear where those fields belong
                whole = self.history.merge(full_row, written)
        if whole == written:
            self.rows.remove(key)
        else:
            self.rows.put(key, whole)

    def as_row(self, full_row: bytes) -> bytes | None:
        """Return a full row in this build's type. None if it does not fit, as when it needs a migration."""
        writers, data = split_prefix(full_row)
        try:
            return self.history.translation(writers, self._local_revision).of(data)
        except Misfit:
            return None

    # Inside a command. A node that still has the fields applies it too, and the results should agree.

    def _begin(self, entry: object) -> None:
        """Forget what an earlier command has read and offered, if `entry` is a new one."""
        if entry is not self._entry:
            self._entry = entry
            self._keys_read.clear()
            self._offered.clear()

    def offer(self, entry: object, arguments: Any, sent: Schema, reencode: Callable[[bytes], bytes]) -> None:
        """Remember the arguments of a command, which it may store as rows. Their sender's rows have the schema `sent`.

        `reencode` returns a value as this build would store it, or unchanged if it is no row. `on_put` recognises it by
        that.
        """
        self._begin(entry)
        prefix = prefix_of((self.revision_of(sent),))
        for data in map(encoder(), _containers_in(arguments)):
            self._offered[reencode(data)].append(prefix + data)

    def on_read(self, entry: object, key: Any) -> None:
        """Record that the running command has read a row, so that writing it back keeps its unknown fields."""
        self._begin(entry)
        self._keys_read.add(key)

    def on_put(self, entry: object, key: Any, row: bytes) -> None:
        """Update the full row of a key that the running command has written."""
        self._begin(entry)
        offered = self._offered.get(row)
        full_row: bytes | None
        if offered:  # the row is one of the arguments
            full_row = offered.popleft()
        elif key in self._keys_read:  # the command has changed the row, as a node with all fields would have
            full_row = self.rows.get(key)
        else:  # it has replaced the row, which drops the fields on such a node too
            full_row = None
        self.keep(key, full_row, row)

    def shift(self, is_moved: Callable[[int], bool], distance: int) -> None:
        """Follow the rows of a list to their new positions."""
        positions, _ = self.rows.page(0, len(self.rows))
        moved = {position: self.rows.get(position) or b"" for position in positions if is_moved(position)}
        for position in moved:
            self.rows.remove(position)
        self.rows.extend([position + distance for position in moved], [*moved.values()])


@functools.lru_cache(1024)
def _fingerprint_of(description: bytes) -> int:
    """Return a number that identifies a schema in the history of some `UnknownFields`, which snapshots store."""
    return int.from_bytes(schema_digest(parse_description(description))[:6])


def _containers_in(value: Any) -> Iterator[Any]:
    """Yield all maps and lists in a decoded value, itself included. Any of them may be a record that becomes a row."""
    if is_map(value) or value.__class__ is list:
        yield value
        for part in value.values() if is_map(value) else value:
            yield from _containers_in(part)
