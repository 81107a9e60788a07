"""`FormerView`: for clients of former releases, which name only the number of their migrations, and not their shape."""

from __future__ import annotations

import functools
from typing import Any

from ...._binding._codec._shapes import TAG, UNSET_KEY, Shape
from ...._binding._codec._values import builtin, encoder
from .._convert._history import prefix_of, split, tagged
from .._describe._pairing import is_map, member_of, over_parts
from .._convert._translation import Manner
from ._adapters import UntypedView


class FormerView(UntypedView):
    """It shows all stored fields, and takes a value that fits any shape with as many migrations as its own.

    A field that such a value lacks counts as unknown to its writer, so it stays when the value replaces another.
    """

    manner = Manner.GENEROUS

    @functools.cached_property
    def _candidates(self) -> list[int]:
        """Newest first. They must not depend on `number`, which is the shape of this host's build."""
        links = self.lineage.links
        return [at for at in reversed(range(len(links))) if links[at].generation == links[self.number].generation]

    @functools.cached_property
    def _has_renames(self) -> bool:
        return any(_former_names(part) for it in self._candidates for part in self.lineage.shapes[it].walk())

    @property
    def has_one_shape(self) -> bool:
        return len(self._candidates) == 1 and not self._has_renames

    def _renamed(self, number: int, data: bytes) -> bytes:
        """Return a value with the names that its fields have in a shape."""
        return encoder()(_rename(builtin(data), self.lineage.shapes[number])) if self._has_renames else data

    def _problem(self, number: int, data: bytes) -> str | None:
        return super()._problem(number, self._renamed(number, data))

    def take(self, data: bytes) -> bytes:
        fitting = (it for it in self._candidates if self.has_one_shape or self._problem(it, data) is None)
        number, *_ = numbers = [*fitting] or self._candidates
        for it in numbers:
            whole = self._canonical(it, sent := self._renamed(it, data))
            if whole == sent or _count_fields(builtin(whole)) == _count_fields(builtin(sent)):
                return prefix_of((it,)) + whole
        return tagged((number, number), self._renamed(number, data))

    def check(self, data: bytes) -> None:
        if all(self._problem(it, data) is not None for it in self._candidates):
            super().check(data)

    def show(self, stored: bytes) -> bytes:
        if self.has_one_shape:
            return super().show(stored)
        tag, data = split(stored)
        return self.lineage.translation(tag, self.number, self.manner).of(data)


def _former_names(record: Shape) -> dict[str, str]:
    """Return the present key of each renamed field, by its first one."""
    return {it.key: key for key, it in record.origins.items() if it.key not in record.parts}


def _rename(value: Any, shape: Shape) -> Any:
    """A field that has different values under its two names keeps both, and so does not fit."""
    if shape.kind == "union":
        member, bare = member_of(shape, value)
        return value if member is None or bare is not value else _rename(value, member)
    if shape.kind == "record" and is_map(value):
        for first, key in _former_names(shape).items():
            if first in value and (key not in value or value[key] == value[first]):
                value[key] = value.pop(first)
    return over_parts(shape, {key: functools.partial(_rename, shape=it) for key, it in shape.parts.items()})(value)


def _count_fields(value: Any) -> int:
    if is_map(value):
        return sum(1 + _count_fields(it) for key, it in value.items() if key not in (TAG, UNSET_KEY))
    return sum(1 + _count_fields(it) for it in value) if value.__class__ is list else 0
