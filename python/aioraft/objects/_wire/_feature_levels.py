"""Marks the commands of ready-made objects that a later release of aioraft has added or changed.

A command's *level* identifies that release (`feature_level.rs`). A *gated* command has changed its behavior, which
takes effect at the entry `OPEN_COMMAND_GATE`.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable
from typing import Final, TypeVar

GATE_LEVEL: Final = 7
OPEN_COMMAND_GATE: Final = b"\x08format 7"
"""The header of the entry after which the `gated` commands do what this level says (rule R2). Earlier releases stop at
it. A new version of each command would not do: in the registry, format 6 skips the versions that it does not know.
The entry carries the random bytes behind `Home._draw_salt`."""

F = TypeVar("F", bound=Callable[..., object])

_levels: dict[Callable[..., object], int] = {}
_gated: set[Callable[..., object]] = set()


def since_level(level: int) -> Callable[[F], F]:
    """Mark a command, below its `@command`. No node proposes it while a member has a lower level (rule R1)."""

    def mark(function: F) -> F:
        _levels[function] = level
        return function

    return mark


def level_of(function: Callable[..., object]) -> int:
    """Return the level that a command needs; 0 if it has no mark."""
    return _levels.get(inspect.unwrap(function), 0)  # a command with keyword-only arguments is wrapped


def gated(function: F) -> F:
    """Mark a command, below its `@command`, that depends on `Home._is_gate_open`. Its first call opens that gate."""
    _gated.add(function)
    return function


def is_gated(function: Callable[..., object]) -> bool:
    return inspect.unwrap(function) in _gated
