"""`FormerView`: for clients of former releases, which name only the number of their migrations, and not their shape."""

from __future__ import annotations

import functools
from typing import Any

from .._codec._conversion import builtin
from .._codec._lineage import prefix_of, split, tagged
from .._codec._pairing import is_map
from .._codec._shapes import TAG, UNSET_KEY
from .._codec._translation import Manner
from ._views import UntypedView

__all__ = ["FormerView"]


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

    @property
    def has_one_shape(self) -> bool:
        return len(self._candidates) == 1

    def take(self, data: bytes) -> bytes:
        fitting = (it for it in self._candidates if self.has_one_shape or self._problem(it, data) is None)
        number, *_ = numbers = [*fitting] or self._candidates
        for it in numbers:
            whole = self._canonical(it, data)
            if whole == data or _count_fields(builtin(whole)) == _count_fields(builtin(data)):
                return prefix_of((it,)) + whole
        return tagged((number, number), data)

    def check(self, data: bytes) -> None:
        if all(self._problem(it, data) is not None for it in self._candidates):
            super().check(data)

    def show(self, stored: bytes) -> bytes:
        if self.has_one_shape:
            return super().show(stored)
        tag, data = split(stored)
        return self.lineage.translation(tag, self.number, self.manner).of(data)


def _count_fields(value: Any) -> int:
    if is_map(value):
        return sum(1 + _count_fields(it) for key, it in value.items() if key not in (TAG, UNSET_KEY))
    return sum(1 + _count_fields(it) for it in value) if value.__class__ is list else 0
