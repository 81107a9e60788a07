"""Keeps the check of a replay readable for former releases. Otherwise a replay would fail after a rollback.

A part of the state is *revised* if they reach another state there after the same commands. They must not compare it.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, TypeAlias

_Parts: TypeAlias = Mapping[str, Sequence[int]]

REVISED: Final = 2**40
"""Added to the number of a revised part's type."""


def parts_for_check(parts: _Parts) -> dict[str, _Parts]:
    """Put the revised parts under a key that former releases ignore, since they would take them for changed types."""
    return {
        "parts": {part: digest for part, digest in parts.items() if digest[0] < REVISED},
        "revised": {part: digest for part, digest in parts.items() if digest[0] >= REVISED},
    }


def parts_in_check(check: Mapping[str, _Parts], ours: _Parts) -> _Parts:
    """Undo `parts_for_check`. Leave out the parts that were revised since."""
    parts = {**check.get("parts", {}), **check.get("revised", {})}
    return {part: it for part, it in parts.items() if part not in ours or ours[part][0] != it[0] + REVISED}
