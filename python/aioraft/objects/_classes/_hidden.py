"""`hide_state`: for objects of which this process has no copy."""

from __future__ import annotations

import functools
from typing import Any, Never

from ._replicated import Replicated, schema_of

__all__ = ["hide_state"]


class _FieldOnNodes:
    """Replaces a field of the state on a client, and raises an error when it is used."""

    def __init__(self, what: str) -> None:
        self._what = what

    def __get__(self, target: object, kind: type) -> Never:
        raise AttributeError(f"{self._what} is on the nodes, and this process has no copy of it: read it by a query")

    def __set__(self, target: object, value: object) -> Never:
        raise AttributeError(f"{self._what} is on the nodes: change it by a command")


def hide_state(target: Replicated) -> None:
    """Make the fields of an object without a copy raise an error when used: their values would be outdated."""
    kind: Any = type(target)
    object.__setattr__(target, "__class__", _without_state(kind))


@functools.cache  # one subclass per class, not per object, because `schema_of` never frees a class
def _without_state(kind: Any) -> type:
    schema = schema_of(kind)
    fields = {name: _FieldOnNodes(f"{kind.__name__}.{name}") for name in [*schema.fields, *schema.tables]}
    names = {"__module__": kind.__module__, "__qualname__": kind.__qualname__, "__doc__": kind.__doc__}
    return type(kind.__name__, (kind,), {**names, **fields})
