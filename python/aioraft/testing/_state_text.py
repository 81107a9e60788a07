"""Shows where the bytes of two states differ."""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from typing import Final


def digest(data: bytes) -> str:
    return hashlib.blake2b(data, digest_size=8).hexdigest()


SHOWN_BYTES: Final = 200


def format_difference(state: bytes, other: bytes) -> str:
    """Return the part of a state in which it differs from another one."""
    begin = _start_of_excerpt(state, other)
    part = state[begin : begin + SHOWN_BYTES]
    if part == state:
        return repr(state)
    return f"{part!r} from byte {begin} of {len(state)} (digest {digest(state)})"


def _start_of_excerpt(whole: Sequence[object], other: Sequence[object]) -> int:
    """Return a position shortly before the first difference."""
    differences = (at for at, (one, two) in enumerate(zip(whole, other, strict=False)) if one != two)
    return max(0, next(differences, min(len(whole), len(other))) - SHOWN_BYTES // 4)
