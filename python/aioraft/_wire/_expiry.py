"""The `ttl` of a `Dict` in an entry. It is a float in every format, and former releases refuse a negative one. So dates
and "keep" are negative numbers, far beyond any that a mistaken subtraction gives.
"""

from __future__ import annotations

import datetime
from typing import Final

from .._config import as_seconds

__all__ = ["KEEP", "date_in", "ttl_on_wire"]

KEEP: Final = -(2.0**1000)
_DATE_FACTOR: Final = -(2.0**900)
"""A power of two, so that no digit of a timestamp is lost."""
_DATE_MAX: Final = 253_402_300_799.0
"""The last second that a `datetime` can have in UTC."""


def ttl_on_wire(ttl: object) -> object:
    """Raises ValueError."""
    if isinstance(ttl, datetime.datetime):
        if ttl.utcoffset() is None:
            raise ValueError("its ttl is a date without a time zone: give it one, as datetime.now(UTC) does")
        return min(max(ttl.timestamp(), 1.0), _DATE_MAX) * _DATE_FACTOR
    return KEEP if isinstance(ttl, str) and ttl == "keep" else as_seconds(ttl)


def date_in(ttl: float) -> float | None:
    """Return the seconds since the Unix epoch, if this is a date."""
    return ttl / _DATE_FACTOR if _DATE_MAX * _DATE_FACTOR <= ttl <= _DATE_FACTOR else None
