"""Makes the fields of an object raise in a process without a current replica, so that they never show stale values.

The only simple way to do that is to give the object a subclass. The program holds the object, so no proxy can
take its place. Deleted attributes would show the defaults of its class, and a check in that class would slow down every
command on the nodes.
"""

from __future__ import annotations

import functools
from typing import Never

from ._replicated import Replicated, attributes_of


class _FieldOnNodes:
    """Replaces a field of the state on a client, and raises an error when it is used."""

    def __init__(self, what: str) -> None:
        self._what = what

    def __get__(self, target: object, kind: type) -> Never:
        raise AttributeError(
            f"{self._what} is on the nodes, and this process has no replica of it: read it with a query"
        )

    def __set__(self, target: object, value: object) -> Never:
        raise AttributeError(f"{self._what} is on the nodes: change it with a command")


def hide_state(target: Replicated) -> None:
    """Make the replicated fields of an object raise AttributeError."""
    kind: type = type(target)
    object.__setattr__(target, "__class__", _without_state(kind))


@functools.cache  # one subclass per class, not per object, because `attributes_of` never frees a class
def _without_state(kind: type) -> type:
    fields = {name: _FieldOnNodes(f"{kind.__name__}.{name}") for name in attributes_of(kind).state}
    names = {"__module__": kind.__module__, "__qualname__": kind.__qualname__, "__doc__": kind.__doc__}
    return type(kind.__name__, (kind,), {**names, **fields})
