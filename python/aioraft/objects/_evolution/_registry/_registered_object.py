"""`Held`: one object of the catalog, with the shapes of its values."""

from __future__ import annotations

import functools
from collections.abc import Iterable, Iterator
from typing import Any

from ...._binding._codec._shapes import shape_of
from ..._classes._replicated import Replicated, Schema, schema_of
from .._describe._field_identity import describe, mended, shape_in
from .._describe._keys import key_form, key_problems
from .._convert._history import SHAPES_MAX, Lineage, Link, lineage_of
from ..._collections._dict import Dict
from ._declaring import declaration_of, held_class, key_hint, value_hint
from .._convert._stored_values import EncodedValues, value_in
from ..._tables._table import Table
from ..._topics._topic import Topic
from ..._wire._registry import NO_LIMITS, STAMP_MIN, UNCHECKED, Declaration, Limits
from ._former_clients import FormerView
from ._adapters import UntypedView, View


def link_of(declaration: Declaration, parent: int, *, is_mended: bool = True) -> Link:
    return Link(declaration.stamp, mended(declaration.values, is_so=is_mended), declaration.generation, parent)


def _extended(lineage: Lineage, parent: int, declarations: Iterable[Declaration]) -> Lineage:
    for it in declarations:
        if it.stamp not in lineage.numbers and len(lineage.links) < SHAPES_MAX:
            lineage = lineage.extended(link_of(it, parent, is_mended=lineage.is_mended))
        parent = lineage.numbers.get(it.stamp, parent)
    return lineage


@functools.lru_cache(256)
def _as_meant(lineage: Lineage, parent: int, declarations: tuple[Declaration, ...]) -> Lineage:
    plain = _extended(lineage, parent, declarations)
    if plain is lineage or lineage.is_mended:
        return plain
    meant, new = _extended(lineage.mended(), parent, declarations), range(len(lineage.links), len(plain.links))
    return plain if all(plain.meaning(it) == meant.meaning(it) for it in new) else meant


@functools.lru_cache(1024)
def _view(kind: Any, held: Schema, lineage: Lineage, number: int, declared: Schema | None) -> View:
    view: View = kind(held, lineage, number, declared)
    return view


class Held:
    """Its state is in the application's own instance if that has this kind and these keys, and otherwise in another."""

    __slots__ = ("current", "keys", "kind", "lineage", "members", "own", "schema", "tables", "target")

    def __init__(self, kind: str, keys: bytes, links: Iterable[Any], current: int, declared: Replicated | None) -> None:
        self.kind, self.keys = kind, keys
        self.lineage = lineage_of(tuple(Link(*it) for it in links))
        self.current = current
        """The shape of the node that has started last. It becomes the parent of the next new shape."""
        self.members: tuple[int, ...] = ()
        """The shapes of all members, or none. A write drops the fields whose removal each declares (rule E14)."""
        self.schema = schema_of(held_class(kind, keys))
        own = None if declared is None else declaration_of(declared._schema())
        self.own = own if own is not None and self.matches(own) else None
        """This build's declaration, if `target` is the application's instance."""
        self.target: Replicated = held_class(kind, keys)() if declared is None or self.own is None else declared
        names: tuple[str, ...] = getattr(self.target, "_value_tables", ())
        self.tables = {name: EncodedValues(self.schema.tables[name], self.lineage) for name in names}

    def save(self) -> tuple[Any, ...]:
        """Return the first arguments of the constructor."""
        return self.kind, self.keys, self.lineage.links, self.current

    def matches(self, declaration: Declaration) -> bool:
        return (declaration.kind, key_form(declaration.keys)) == (self.kind, key_form(self.keys))

    @property
    def limits(self) -> Limits:
        return getattr(self.target, "_cache_limits", NO_LIMITS)

    def set_limits(self, limits: Limits) -> None:
        if isinstance(target := self.target, Dict | Topic):
            target._cache_limits = limits if any(limits) else NO_LIMITS

    @property
    def usual(self) -> Link:
        """The shape in which this node serves callers without one."""
        return self.lineage.links[self.current] if self.own is None else link_of(self.own, self.current)

    def with_shapes(self, declarations: Iterable[Declaration]) -> Lineage:
        """Return the lineage after `Registration.declarations`, and after a mend if they need one."""
        path = (*declarations,)
        has_other_members = any(it.keys != self.keys and self.matches(it) for it in path)  # format 6 would skip it
        return _as_meant(self.lineage.mended() if has_other_members else self.lineage, self.current, path)

    def register(self, declarations: Iterable[Declaration]) -> None:
        self.update(_extended(self.lineage, self.current, declarations), self.members)

    def add_member(self, stamp: int) -> None:
        """A member has started, perhaps with a build that needs a removed field. A shape that is not in the lineage
        yet will inherit the removals of its parent.
        """
        if self.members and (number := self.lineage.numbers.get(stamp)) is not None:
            self.update(self.lineage, tuple(sorted({*self.members, number})))

    def update(self, lineage: Lineage, members: tuple[int, ...]) -> None:
        self.lineage, self.members = lineage, members
        for values in self.tables.values():
            values.lineage, values.members = lineage, members

    def view(self, lineage: Lineage, generation: int, *, preferred: int = 0) -> View | None:
        """Return the view for callers that name `generation`. Those without a stamp get the shape `preferred`, if that
        is given; an entry must not depend on it.
        """
        declared = None if self.own is None else self.target._schema()
        if generation >= STAMP_MIN:
            kind, number = UntypedView if generation & UNCHECKED else View, lineage.numbers.get(generation & ~UNCHECKED)
        else:
            numbers = lineage.numbers.get(preferred, self.current), *reversed(range(len(lineage.links)))
            kind, number = FormerView, next((it for it in numbers if lineage.links[it].generation == generation), None)
        return None if number is None else _view(kind, self.schema, lineage, number, declared)

    @property
    def has_outdated_keys(self) -> bool:
        """Whether `keys` is of a build that was rolled back. It must follow `current`, to judge the next build."""
        own = self.own
        return own is not None and own.keys != self.keys and own.stamp == self.lineage.links[self.current].stamp

    def key_problems(self) -> Iterator[str | None] | None:
        """Check that this build's enums or literals continue those in the nodes' keys. None if they are equal."""
        if self.own is None or self.own.keys == self.keys:
            return None
        own = shape_in(describe(shape_of(key_hint(self.target._schema()))))
        return key_problems(self.keys, own, self.stored_keys())

    def stored_keys(self) -> Iterator[Any]:
        """Return the present ones. Later changes do not affect them."""
        target: Any = self.target
        if self.kind == "Set":
            return (key for keys, _ in target.elements._snapshot() for key in keys)
        return (row[0] for _, row in target._items._under("")) if self.kind == "Map" else iter(())

    def values(self) -> Iterator[bytes]:
        """Return the present ones. Later changes do not affect them."""
        tables: list[Table[Any, Any]] = [getattr(self.target, name) for name in self.tables]
        return (bytes(value_in(row)) for rows in [it._under("") for it in tables] for _, row in rows)

    def why_writes_misread(self, lineage: Lineage, stamp: int) -> str | None:
        """Return why this build, whose shape is the last of `lineage`, cannot read what another one may yet write."""
        if (writer := self.lineage.numbers.get(stamp)) is None:  # it was refused, or is being judged too
            return None
        reading = lineage.migrating((writer,), len(lineage.links) - 1, shape_of(value_hint(self.target._schema())))
        return next(iter(reading.refusals + (reading.narrowings if self.has_passing_values else [])), None)

    @property
    def has_passing_values(self) -> bool:
        """Jobs and messages pass through, so the stored ones do not show which values are in use."""
        return self.kind in ("Queue", "Topic")
