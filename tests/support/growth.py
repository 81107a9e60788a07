"""Detects work that takes more than linear time, where its steps cannot be counted."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from typing import Final

_LENGTH_FACTOR: Final = 4
_TIME_FACTOR_MAX: Final = 8
"""Between the factors of linear time (4) and of quadratic time (16)."""

_CONCLUSIVE_S: Final = 1.0
_LENGTH_MAX: Final = 4_000_000


def pumped(parts: Sequence[str], length: int) -> str:
    """Return a text of about `length` characters. Every second part is repeated, and `{}` in it counts from 0."""
    count = max(1, length // sum(len(_repeated(part, 1)) for part in parts[1::2]))
    return "".join(_repeated(part, count) if position % 2 else part for position, part in enumerate(parts))


def _repeated(part: str, count: int) -> str:
    if "{}" not in part:
        return part * count
    return "".join(part.replace("{}", f"{number:06}") for number in range(count))


def is_superlinear(read: Callable[[str], object], parts: Sequence[str], *, length: int = 1000) -> bool:
    """Whether the CPU time of `read` grows much faster than the `pumped` text, at every step up to a second.

    Linear work passes at the first step, within milliseconds. If noise spoils that step, it passes at a later one. So
    a busy machine can hide a fault for one run, but cannot fail sound code.
    """
    previous_s = _cpu_time_s(read, pumped(parts, length))
    while length < _LENGTH_MAX:
        length *= _LENGTH_FACTOR
        spent_s = _cpu_time_s(read, pumped(parts, length))
        if spent_s <= _TIME_FACTOR_MAX * previous_s:
            return False
        if spent_s > _CONCLUSIVE_S:
            return True
        previous_s = spent_s
    return False


def _cpu_time_s(read: Callable[[str], object], text: str) -> float:
    began_s = time.thread_time()
    read(text)
    return time.thread_time() - began_s
