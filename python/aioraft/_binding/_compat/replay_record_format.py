"""Keeps the stored check of a replay readable for earlier releases. Otherwise a replay would fail after a rollback.

A *check* has two digests for each part of the state: first one of its declared type, then one of its content. A part is
*revised* if earlier releases reach another state there after the same commands. They must not compare it.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, TypeAlias

_Parts: TypeAlias = Mapping[str, Sequence[int]]

REVISED: Final = 2**40
"""Added to the digest of a revised part's type, to mark that part."""


def parts_for_check(parts: _Parts) -> dict[str, _Parts]:
    """Return the keys of a check that hold these digests.

    The revised parts go under a key that earlier releases ignore, since they would take them for changed types.
    """
    return {
        "parts": {part: digest for part, digest in parts.items() if digest[0] < REVISED},
        "revised": {part: digest for part, digest in parts.items() if digest[0] >= REVISED},
    }


def parts_in_check(check: Mapping[str, _Parts], ours: _Parts) -> _Parts:
    """Return the digests in a stored check, undoing `parts_for_check`.

    Leave out the parts that are revised in `ours`, the current digests, but were not when the check was stored.
    """
    parts = {**check.get("parts", {}), **check.get("revised", {})}
    return {part: digest for part, digest in parts.items() if part not in ours or ours[part][0] != digest[0] + REVISED}
