"""`Held`: one object of the catalog, with the shapes of its values."""

from __future__ import annotations

import functools
from collections.abc import Iterable, Iterator
from typing import Any

from .._codec._lineage import SHAPES_MAX, Lineage, Link, lineage_of, split
from .._codec._shapes import shape_of
from .._codec._translation import Misfit, NeedsReader
from .._codec._values import decoder
from .._wire._catalog import NO_LIMITS, STAMP_MIN, UNCHECKED, Declaration, Limits
from ..objects._declarations import declaration_of, held_class, value_hint
from ..objects._kept import KeptValues, value_in
from ..objects._replicated import Replicated, Schema, schema_of
from ..objects._table import Table
from ._former_callers import FormerView
from ._views import UntypedView, View

__all__ = ["Held", "link_of"]


def link_of(declaration: Declaration, parent: int) -> Link:
    return Link(declaration.stamp, declaration.values, declaration.generation, parent)


@functools.lru_cache(1024)
def _view(kind: Any, held: Schema, lineage: Lineage, number: int, declared: Schema | None) -> View:
    view: View = kind(held, lineage, number, declared)
    return view


class Held:
    """Its state is in the application's own instance if that has this kind and these keys, and otherwise in another."""

    __slots__ = ("current", "keys", "kind", "lineage", "own", "schema", "tables", "target")

    def __init__(self, kind: str, keys: bytes, links: Iterable[Any], current: int, declared: Replicated | None) -> None:
        self.kind, self.keys = kind, keys
        self.lineage = lineage_of(tuple(Link(*it) for it in links))
        self.current = current
        """The shape of the node that has started last. It becomes the parent of the next new shape."""
        self.schema = schema_of(held_class(kind, keys))
        own = None if declared is None else declaration_of(declared._schema())
        self.own = own if own is not None and self.matches(own) else None
        """This build's declaration, if `target` is the application's instance."""
        self.target: Replicated = held_class(kind, keys)() if declared is None or self.own is None else declared
        names: tuple[str, ...] = getattr(self.target, "_value_tables", ())
        self.tables = {name: KeptValues(self.schema.tables[name], self.lineage) for name in names}

    def save(self) -> tuple[Any, ...]:
        """Return the first arguments of the constructor."""
        return self.kind, self.keys, self.lineage.links, self.current

    def matches(self, declaration: Declaration) -> bool:
        return (declaration.kind, declaration.keys) == (self.kind, self.keys)

    @property
    def limits(self) -> Limits:
        return getattr(self.target, "_cache_limits", NO_LIMITS)

    def set_limits(self, limits: Limits) -> None:
        if self.kind in ("Dict", "Topic"):
            vars(self.target)["_cache_limits"] = limits if any(limits) else NO_LIMITS

    @property
    def usual(self) -> Link:
        """The shape in which this node serves callers without one."""
        return self.lineage.links[self.current] if self.own is None else link_of(self.own, self.current)

    def with_shapes(self, declarations: Iterable[Declaration]) -> Lineage:
        """Return the lineage after `Registration.declarations`."""
        lineage, parent = self.lineage, self.current
        for it in declarations:
            if it.stamp not in lineage.numbers and len(lineage.links) < SHAPES_MAX:
                lineage = lineage.extended(link_of(it, parent))
            parent = lineage.numbers.get(it.stamp, parent)
        return lineage

    def register(self, declarations: Iterable[Declaration]) -> None:
        self.lineage = self.with_shapes(declarations)
        for values in self.tables.values():
            values.lineage = self.lineage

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

    def values(self) -> Iterator[bytes]:
        for name in self.tables:
            table: Table[Any, Any] = getattr(self.target, name)
            yield from (bytes(value_in(row)) for _, row in table._under(""))

    def why_misread(self, lineage: Lineage, passed: set[int]) -> str | None:
        """Return why this build, whose shape is the last of `lineage`, cannot read a value that the nodes can.

        `passed` collects the hashes of the values that it has read, so that a second verdict takes little time.
        """
        number, hint = len(lineage.links) - 1, value_hint(self.target._schema())
        own, read = shape_of(hint), decoder(hint)
        if not any(lineage.migrating((it,), number, own).has_doubts for it in range(len(self.lineage.links))):
            return None
        for stored in self.values():
            tag, data = split(stored)
            try:
                if hash(stored) not in passed and (translation := lineage.migrating(tag, number, own)).has_doubts:
                    read(translation.of(data))
                    passed.add(hash(stored))
            except ValueError as problem:
                if self._was_readable(tag, data):
                    return str(problem)
        return None

    def why_writes_misread(self, lineage: Lineage, stamp: int) -> str | None:
        """As `why_misread`, for the values that the build with this stamp has yet to write."""
        if (writer := self.lineage.numbers.get(stamp)) is None:  # it was refused, or is being judged too
            return None
        reading = lineage.migrating((writer,), len(lineage.links) - 1, shape_of(value_hint(self.target._schema())))
        # Jobs and messages pass through, so the stored ones do not show which values are in use.
        return next(iter(reading.refusals + (reading.narrowings if self.kind in ("Queue", "Topic") else [])), None)

    def _was_readable(self, tag: tuple[int, ...], data: bytes) -> bool:
        try:
            self.lineage.translation(tag, self.current).of(data)
        except Misfit as problem:
            return isinstance(problem, NeedsReader)
        return True
