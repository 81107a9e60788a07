"""`Lineage`: the shapes that the values of one ready-made object have had, by their numbers (rule E6).

A stored value is its writer's bytes, after a *tag* with the number of that writer's shape. If it has kept fields of an
earlier value, the numbers of their shapes follow. Values of shape 0 need no tag.
"""

from __future__ import annotations

import functools
import itertools
import struct
import zlib
from typing import Any, Final, NamedTuple, TypeAlias

from ._conversion import builtin
from ._descent import fingerprint, inherit, shape_in, swaps
from ._merging import Merging, combined
from ._migrating import Migrating
from ._shapes import Shape
from ._translation import Manner, Translation
from ._values import encoder

__all__ = [
    "NIL",
    "SHAPES_MAX",
    "Lineage",
    "Link",
    "Tag",
    "is_tagged",
    "lineage_of",
    "prefix_of",
    "split",
    "tagged",
    "unpack_lineage",
]

Tag: TypeAlias = tuple[int, ...]

SHAPES_MAX: Final = 4096

NIL: Final = b"\xc0"

_TAGGED: Final = b"\xdc\x00\x02\xc4"
"""An array of two items, of which the first is `bytes`. msgspec writes a shorter header, so no value begins so."""


def tagged(tag: Tag, data: bytes) -> bytes:
    return struct.pack(f">4sB{len(tag)}H", _TAGGED, 2 * len(tag), *tag) + data


def prefix_of(tag: Tag) -> bytes:
    """Return what a stored value with this tag begins with."""
    return b"" if tag == (0,) else tagged(tag, b"")


def is_tagged(stored: bytes) -> bool:
    return stored.startswith(_TAGGED)


def split(stored: bytes) -> tuple[Tag, bytes]:
    if not stored.startswith(_TAGGED):
        return (0,), stored
    return struct.unpack_from(f">{stored[4] // 2}H", stored, 5), stored[5 + stored[4] :]


class Link(NamedTuple):
    """A shape, as snapshots have it."""

    stamp: int
    """What callers name it by."""
    described: bytes
    generation: int
    """What clients of former releases name it by: the number of its migrations."""
    parent: int
    """The number of the shape from which its fields descend; its own if there is none."""


class Lineage:
    """It never changes, so the objects of thousands of groups share one, with its translations."""

    def __init__(self, links: tuple[Link, ...]) -> None:
        self.links = links
        self.numbers = {link.stamp: number for number, link in enumerate(links)}
        self.shapes = [shape_in(link.described) for link in links]
        descents = [(self.shapes[it.parent], self.shapes[at]) for at, it in enumerate(links) if it.parent != at]
        for parent, child in descents:
            inherit(parent, child)
        unions = {frozenset(it.name for it in part.members if it.name) for root in self.shapes for part in root.walk()}
        self._rivals = {pair for names in unions for pair in itertools.permutations(names, 2)}
        self._rivals |= {pair for it in descents for names in swaps(*it) for pair in itertools.permutations(names, 2)}
        self._merging = Merging(self._rivals)
        self.has_names = any(unions)
        """False if all values are of builtin types, without migrations."""
        self.may_have_tags = self.has_names or len(links) > 1
        self.shape = functools.cache(self._shape)
        self.translation = functools.cache(self._translation)
        self.migrating = functools.cache(self._migrating)
        self._tag_over = functools.cache(self._find_tag_over)

    def extended(self, link: Link) -> Lineage:
        return lineage_of((*self.links, link))

    @functools.cached_property
    def packed(self) -> bytes:
        """For a reader that has to convert values itself."""
        return zlib.compress(encoder()(self.links))

    def _shape(self, tag: Tag) -> Shape:
        first = self.shapes[tag[0]]
        return first if len(tag) == 1 else combined(first, self.shape(tag[1:]), self._rivals)

    def _translation(self, tag: Tag, reader: int, manner: Manner = Manner.PLAIN) -> Translation:
        return Translation(self.shape(tag), self.shapes[reader], self._rivals, manner)

    def _migrating(
        self, tag: Tag, reader: int, own: Shape, manner: Manner = Manner.PLAIN, kind: type[Migrating] = Migrating
    ) -> Migrating:
        """`own` is the type of this build that has the number `reader`."""
        declared = dict(zip(self.shapes[reader].walk(), own.walk(), strict=True))
        return kind(self.shape(tag), self.shapes[reader], self._rivals, declared, manner)

    def over(self, stored: bytes, written: bytes) -> bytes:
        """Return what to store when a value is overwritten. Raises `Misfit`."""
        (old, before), (new, after) = split(stored), split(written)
        if len(new) == 1:
            translation = self.translation(old, new[0])
            if not (translation.drops_fields or translation.lacks_migration):
                return written
        value: Any = builtin(after)
        merged = self._merging.merge(builtin(before), self.shape(old), value, self.shape(new))
        return written if merged is value else tagged(self._tag_over(old, new[0]), encoder()(merged))

    def _find_tag_over(self, old: Tag, writer: int) -> Tag:
        """Leave out the shapes that add no field, so that a tag does not grow with every release."""
        tag = writer, *old
        for position in range(len(old), 0, -1):
            shorter = tag[:position] + tag[position + 1 :]
            if fingerprint(self.shape(shorter)) == fingerprint(self.shape(tag)):
                tag = shorter
        return tag

    def equals(self, stored: bytes, expected: bytes) -> bool:
        """Whether the writer of `expected` reads `stored` as an equal value. Raises `Misfit`."""
        if stored == expected:
            return True
        (old, before), (new, after) = split(stored), split(expected)
        if NIL in (before, after):
            return before == after
        if new[1:]:  # the fields that it lacks do not count
            new, after = split(self.over(stored, expected))
        seen = self.translation(old, new[0], Manner.CANONICAL).builtin(before)
        return bool(seen == self.translation(new, new[0], Manner.CANONICAL).builtin(after))


lineage_of: Final = functools.lru_cache(256)(Lineage)


@functools.lru_cache(64)
def unpack_lineage(packed: bytes) -> Lineage:
    return lineage_of(tuple(Link(*it) for it in builtin(zlib.decompress(packed))))
