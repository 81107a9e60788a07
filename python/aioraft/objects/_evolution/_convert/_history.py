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

from ...._binding._codec._shapes import Shape
from ...._binding._codec._values import builtin, encoder
from .._describe._field_identity import fingerprint, inherit, is_mended, is_removed, matching_keys, matching_records, mended, shape_in, swaps, unmatched_keys
from ._merging import BlockedEdit, Editing, Merging, combined, removed_by
from ._migrating import Migrating
from ._translation import Manner, Translation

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
        for at, link in enumerate(links):
            if link.parent != at:
                inherit(self.shapes[link.parent], self.shapes[at], is_mended=is_mended(link.described))
        self.is_mended = bool(links) and is_mended(links[0].described)
        """Whether its object has had the entry `MEND_TYPES`."""
        unions = {frozenset(it.name for it in part.members if it.name) for root in self.shapes for part in root.walk()}
        self._rivals = {pair for names in unions for pair in itertools.permutations(names, 2)}
        self._rivals |= {pair for it in descents for names in swaps(*it) for pair in itertools.permutations(names, 2)}
        self._merging = functools.cache(self._make_merging)
        self._editing = functools.cache(self._make_editing)
        self.lacks_fields = functools.cache(self._lacks_fields)
        self.has_names = any(unions)
        """False if all values are of builtin types, without migrations."""
        self.may_have_tags = self.has_names or len(links) > 1
        self.shape = functools.cache(self._shape)
        self.translation = functools.cache(self._translation)
        self.migrating = functools.cache(self._migrating)
        self._tag_over = functools.cache(self._find_tag_over)

    def extended(self, link: Link) -> Lineage:
        return lineage_of((*self.links, link))

    def mended(self) -> Lineage:
        """Let the declarations count that it has, and mark the first shape. Earlier renames keep their meaning."""
        return lineage_of(
            tuple(
                it._replace(described=mended(it.described)) if not at or _declares(self.shapes[at]) else it
                for at, it in enumerate(self.links)
            )
        )

    @functools.cached_property
    def needs_mend(self) -> bool:
        """Whether a declaration has no effect yet, as when a host with format 6 has entered it for a client."""
        numbers = [at for at, it in enumerate(self.shapes) if _declares(it)]
        return any(self.meaning(it) != self.mended().meaning(it) for it in numbers)

    def meaning(self, number: int) -> list[object]:
        """Return all that a mend may change for the callers with one shape."""
        found = list[object]()
        for old, new in (pair for it in self.shapes for pair in matching_records(it, self.shapes[number])):
            keys = matching_keys(old, new)
            swapped = [it for it in unmatched_keys(old, new) if (f"{old}.{it[0]}", f"{new}.{it[1]}") in self._rivals]
            found += keys, swapped, [it[:2] for it in new.origins.values()]
            has_code = new.traits.get("derives") or new.version > 1  # a hook or migration, which may set a field too
            found += new.past.targets & (old.parts.keys() - keys), has_code and new.past.added
            if new.traits.get("unknown") == "kept":
                found += (it for it in old.parts if it not in keys and is_removed(old, it, new))
        return found

    @functools.cached_property
    def removing(self) -> frozenset[int]:
        """The numbers of the shapes that declare the removal of a field which another one has."""
        shapes = self.mended().shapes if any(map(_declares, self.shapes)) else []
        declaring = [at for at, root in enumerate(shapes) if any(it.past.removed for it in root.walk())]
        return frozenset(at for at in declaring if any(removed_by([shapes[at]], it) for it in shapes))

    def takes_back(self, number: int) -> bool:
        """Whether the last shape continues a field of its parent whose removal the shape `number` declares."""
        parent = self.shapes[self.links[-1].parent]
        kept = {(old, key) for old, new in matching_records(parent, self.shapes[-1]) for key in matching_keys(old, new)}
        return not kept.isdisjoint(removed_by([self.shapes[number]], parent))

    def _lacks_fields(self, writer: int) -> bool:
        return any(self.translation((it,), writer).drops_fields for it in range(len(self.links)))

    def may_block_edits(self, writer: int) -> bool:
        """Whether a shape lacks a field within the items of a list, and does not declare its removal."""
        root = self.shapes[writer]
        listed = {part for it in root.walk() if it.kind == "list" for part in it.walk() if part.is_record}
        return bool(listed) and any(
            new in listed and key not in matching_keys(old, new) and not is_removed(old, key, new)
            for shape in self.shapes
            for old, new in matching_records(shape, root)
            for key in old.parts
        )

    def blocks_edits(self, stored: bytes, writer: int) -> str | None:
        """Return such a field, if it would refuse an edit of this value."""
        tag, data = split(stored)
        try:
            if self.translation(tag, writer).drops_fields:
                self._editing(tag, writer).check(builtin(data), self.shape(tag), self.shapes[writer])
        except (TypeError, ValueError) as problem:
            return problem.field if isinstance(problem, BlockedEdit) else None
        return None

    def _make_editing(self, tag: Tag, writer: int) -> Editing:
        return Editing(self._rivals, removed_by([self.shapes[writer]], self.shape(tag)))

    def _make_merging(self, tag: Tag, members: tuple[int, ...], *, keeps_defaults: bool) -> Merging:
        removed = removed_by([self.shapes[it] for it in members], self.shape(tag))
        return Merging(self._rivals, removed, keeps_defaults=keeps_defaults)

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

    def over(
        self, stored: bytes, written: bytes, members: tuple[int, ...] = (), *, keeps_defaults: bool = False
    ) -> bytes:
        """Return what to store when a value is overwritten. `members` is `Held.members`. Raises `Misfit`."""
        (old, before), (new, after) = split(stored), split(written)
        if len(new) == 1:
            translation = self.translation(old, new[0])
            if not (translation.drops_fields or translation.lacks_migration):
                return written
        value: Any = builtin(after)
        merging = self._merging(old, members, keeps_defaults=keeps_defaults)
        merged = merging.merge(builtin(before), self.shape(old), value, self.shape(new))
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


def _declares(root: Shape) -> bool:
    return any("added" in it.traits or "removed" in it.traits for it in root.walk())


lineage_of: Final = functools.lru_cache(256)(Lineage)


@functools.lru_cache(64)
def unpack_lineage(packed: bytes) -> Lineage:
    return lineage_of(tuple(Link(*it) for it in builtin(zlib.decompress(packed))))
