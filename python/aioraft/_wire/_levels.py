"""Which release of aioraft has added a command of a ready-made object: its level (`engine/level.rs`, rule R1)."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from typing import TypeVar

__all__ = ["level_of", "since_level"]

F = TypeVar("F", bound=Callable[..., object])

_levels: dict[Callable[..., object], int] = {}


def since_level(level: int) -> Callable[[F], F]:
    """Mark a command, below its `@command`. No node proposes it while a member's release has a lower level."""

    def mark(function: F) -> F:
        _levels[function] = level
        return function

    return mark


def level_of(function: Callable[..., object]) -> int:
    """Return the level that a command needs; 0 if it has no mark."""
    return _levels.get(inspect.unwrap(function), 0)  # a command with keyword-only arguments is wrapped
