"""Checks and encodes the `ttl` of a `Dict`, and the durations of a `Queue`, for an entry.

A `ttl` is a float in every format, and earlier releases refuse a negative one. So dates and "keep" are negative
numbers, far beyond any that a mistaken subtraction gives.
"""

from __future__ import annotations

import datetime
import math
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
    if isinstance(ttl, str) and ttl == "keep":
        return _KEEP
    seconds = as_seconds(ttl)
    if isinstance(seconds, (int, float)) and not 0 < seconds < math.inf:
        is_encoded = ttl_from_wire(seconds) != seconds and not math.isnan(seconds)  # a call may be encoded again
        if not is_encoded:
            raise ValueError(f"its ttl is {seconds} seconds: give a positive, finite number, or None for no expiry")
    return seconds


def seconds_on_wire(name: str, duration: object) -> object:
    """Return the argument `name` of a queue's command as an entry carries it. Raises ValueError."""
    seconds = as_seconds(duration)
    if not isinstance(seconds, (int, float)):  # the codec refuses it
        return seconds
    if name == "delay" and seconds < 0:  # it is overdue, as after `delay=due - now`
        return 0.0
    if not least_seconds(name) <= seconds < math.inf:
        raise ValueError(f"its argument {name} is {seconds} seconds: give a positive, finite number")
    return seconds


def least_seconds(name: str) -> float:
    """Return the lowest valid value of the duration `name`. A lease must be longer than zero."""
    return 0.0 if name in ("delay", "keep") else math.ulp(0.0)


def ttl_from_wire(ttl: float) -> float | Date | Literal["keep"]:
    """Reverse `ttl_on_wire`. A negative number that encodes nothing is returned as it is."""
    if ttl > 0:
        return ttl
    if _DATE_MAX * _DATE_FACTOR <= ttl <= _DATE_FACTOR:
        return Date(ttl / _DATE_FACTOR)
    return "keep" if ttl == _KEEP else ttl
