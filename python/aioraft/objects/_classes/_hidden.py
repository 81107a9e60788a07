"""A state of which this process has no current copy raises an error when it is read, and never shows a stale value.

That promise leaves no plainer way than to give the object a subclass. The program holds the object, so no proxy can
take its place. Deleted attributes would show the defaults of its class, and a check in that class would slow down every
command on the nodes.
"""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable
from typing import Never

from ..._errors import FatalError
from ._replicated import Replicated, attributes_of


class _FieldOnNodes:
    """Replaces a field of the state on a client, and raises an error when it is used."""

    def __init__(self, what: str) -> None:
        self._what = what

    def __get__(self, target: object, kind: type) -> Never:
        raise AttributeError(f"{self._what} is on the nodes, and this process has no copy of it: read it by a query")

    def __set__(self, target: object, value: object) -> Never:
        raise AttributeError(f"{self._what} is on the nodes: change it by a command")


def hide_state(target: Replicated) -> None:
    """Make the replicated fields of an object raise AttributeError."""
    _override(target, _without_state)


def hide_machine(machine: object) -> None:
    """Make the attributes of a state machine raise `FatalError`."""
    with contextlib.suppress(TypeError):  # its class allows no subclass
        _override(machine, _outdated)


def _override(target: object, subclass_of: Callable[[type], type]) -> None:
    object.__setattr__(target, "__class__", subclass_of(type(target)))


@functools.cache  # one subclass per class, not per object, because `attributes_of` never frees a class
def _without_state(kind: type) -> type:
    fields = {name: _FieldOnNodes(f"{kind.__name__}.{name}") for name in attributes_of(kind).state}
    names = {"__module__": kind.__module__, "__qualname__": kind.__qualname__, "__doc__": kind.__doc__}
    return type(kind.__name__, (kind,), {**names, **fields})


@functools.cache
def _outdated(kind: type) -> type:
    def refuse(machine: object, name: str) -> object:
        if name.startswith("__"):
            return object.__getattribute__(machine, name)
        raise FatalError(
            f"{kind.__name__}.{name}: this copy of the group's state has moved or was replaced: call the group's "
            "query(), or take its state again",
            False,
        )

    return type(kind.__name__, (kind,), {"__slots__": (), "__getattribute__": refuse, "__repr__": object.__repr__})
