"""Encodes the `ttl` of a `Dict` for an entry.

It is a float in every format, and earlier releases refuse a negative one. So dates and "keep" are negative numbers, far
beyond any that a mistaken subtraction gives.
"""

from __future__ import annotations

import datetime
from typing import Final, Literal, NamedTuple

from ..._binding._config import as_seconds

_KEEP: Final = -(2.0**1000)
_DATE_FACTOR: Final = -(2.0**900)
"""A power of two, so that no digit of a timestamp is lost."""
_DATE_MAX: Final = 253_402_300_799.0
"""The last second that a `datetime` can have in UTC."""


class Date(NamedTuple):
    """A `ttl` that is a date, as a Unix timestamp. A `datetime` would round it."""

    wall_time: float


def ttl_on_wire(ttl: object) -> object:
    """Return a `ttl` argument as an entry carries it. Raises ValueError."""
    if isinstance(ttl, datetime.datetime):
        if ttl.utcoffset() is None:
            raise ValueError("its ttl is a date without a time zone: give it one, as datetime.now(UTC) does")
        return min(max(ttl.timestamp(), 1.0), _DATE_MAX) * _DATE_FACTOR
    return _KEEP if isinstance(ttl, str) and ttl == "keep" else as_seconds(ttl)


def ttl_from_wire(ttl: float) -> float | Date | Literal["keep"]:
    """Reverse `ttl_on_wire`. A negative number that encodes nothing is returned as it is."""
    if ttl > 0:
        return ttl
    if _DATE_MAX * _DATE_FACTOR <= ttl <= _DATE_FACTOR:
        return Date(ttl / _DATE_FACTOR)
    return "keep" if ttl == _KEEP else ttl
