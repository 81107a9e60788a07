"""`Originals`: the rows of an application's `Table` that have fields which this build lacks (rule E9).

The table has each row as this build reads it, so the copies of one build are equal. The whole row waits beside it, for
a build that has those fields again. A migration of its type ends that.
"""

from __future__ import annotations

import contextlib
import functools
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from ...._binding._codec._shapes import Shape
from ...._binding._codec._values import encoder
from ...._core import Rows
from .._describe._field_identity import describe, describe_stored, fingerprint, mended, shape_in
from ._history import Link, lineage_of, prefix_of, split
from .._describe._pairing import is_map
from ._translation import Misfit


@functools.lru_cache(1024)
def drops_fields(stored: Shape, own: Shape) -> bool:
    originals = Originals(own)
    number = originals.number_of(stored)
    return originals.lineage.translation((number,), 0).drops_fields


class Originals:
    def __init__(self, own: Shape, links: Iterable[Any] = ()) -> None:
        """`own` is this build's type of the rows, and `links` is from a snapshot."""
        self.rows = Rows()
        self.lineage = lineage_of(tuple(Link(*it) for it in links))
        self._own = self._number_of(describe(own))
        self._entry: object = None
        self._read: set[Any] = set()
        self._offered = defaultdict[bytes, deque[bytes]](deque)

    def number_of(self, stored: Shape) -> int:
        return self._number_of(describe_stored(stored))

    def _number_of(self, described: bytes) -> int:
        if (stamp := _stamp_of(described)) not in self.lineage.numbers:
            self.lineage = self.lineage.extended(Link(stamp, mended(described), 0, len(self.lineage.links)))
        return self.lineage.numbers[stamp]

    def keep(self, key: Any, original: bytes | None, row: bytes) -> None:
        """`row` takes the place of the tagged row `original`. Keep what it lacks of that."""
        written = whole = prefix_of((self._own,)) + row
        with contextlib.suppress(TypeError, ValueError):  # it is not clear where those fields belong
            whole = written if original is None else self.lineage.over(original, written)
        if whole == written:
            self.rows.remove(key)
        else:
            self.rows.put(key, whole)

    def as_row(self, original: bytes) -> bytes | None:
        """Return an original in this build's type; None if that needs a migration."""
        tag, data = split(original)
        try:
            return self.lineage.translation(tag, self._own).of(data)
        except Misfit:
            return None

    # Inside a command. A node that still has the fields applies it too, and the results should agree.

    def _begin(self, entry: object) -> None:
        if entry is not self._entry:
            self._entry = entry
            self._read.clear()
            self._offered.clear()

    def offer(self, entry: object, arguments: Any, sent: Shape, reencode: Callable[[bytes], bytes]) -> None:
        """A build whose rows have the shape `sent` has written these arguments. The command may store some as rows."""
        self._begin(entry)
        prefix = prefix_of((self.number_of(sent),))
        for data in map(encoder(), _containers(arguments)):
            self._offered[reencode(data)].append(prefix + data)

    def note_read(self, entry: object, key: Any) -> None:
        self._begin(entry)
        self._read.add(key)

    def note_put(self, entry: object, key: Any, row: bytes) -> None:
        """A row that the command has read counts as changed, and any other as replaced."""
        self._begin(entry)
        offered = self._offered.get(row)
        self.keep(key, offered.popleft() if offered else self.rows.get(key) if key in self._read else None, row)

    def shift(self, moves: Callable[[int], bool], step: int) -> None:
        """The rows of a list have moved."""
        moved = [(it, self.rows.get(it) or b"") for it in self.rows.page(0, len(self.rows))[0] if moves(it)]
        for place, _ in moved:
            self.rows.remove(place)
        self.rows.extend([place + step for place, _ in moved], [row for _, row in moved])


@functools.lru_cache(1024)
def _stamp_of(described: bytes) -> int:
    return int.from_bytes(fingerprint(shape_in(described))[:6])


def _containers(value: Any) -> Iterator[Any]:
    if is_map(value) or value.__class__ is list:
        yield value
        for part in value.values() if is_map(value) else value:
            yield from _containers(part)
