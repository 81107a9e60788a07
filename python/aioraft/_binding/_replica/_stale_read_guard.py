"""A state machine whose copy has ended raises an error when it is read, and never shows a stale value.

That promise leaves no plainer way than to give it a subclass. The program holds the state machine, so no proxy can take
its place, and a check in its class would slow down every command.
"""

from __future__ import annotations

import contextlib
import functools

from .._errors import FatalError


def hide_machine(machine: object) -> None:
    """Make the attributes of a state machine raise `FatalError`."""
    kind: type = type(machine)
    with contextlib.suppress(TypeError):  # its class allows no subclass
        object.__setattr__(machine, "__class__", _outdated(kind))


@functools.cache
def _outdated(kind: type) -> type:
    def refuse(machine: object, name: str) -> object:
        if name.startswith(("__", "_aioraft_")):
            return object.__getattribute__(machine, name)
        raise FatalError(
            f"{kind.__name__}.{name}: this replica of the group's state has moved or was replaced: call the group's "
            "query(), or get its state attribute again",
            False,
        )

    return type(kind.__name__, (kind,), {"__slots__": (), "__getattribute__": refuse, "__repr__": object.__repr__})
