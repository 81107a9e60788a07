"""Parses durations with a unit, as they appear in environment variables, files and options of the command line."""

from __future__ import annotations

import datetime
import re
from typing import Final

_SECONDS_BY_UNIT: Final = {"ms": 0.001, "s": 1, "min": 60, "h": 3600, "d": 86_400}

UNITS: Final = "ms, s, min, h or d"
"""The accepted units, for error messages."""


def parse_duration(text: str) -> datetime.timedelta | None:
    """Parse a number with its unit, such as "2d" or "1.5 s". Return None for any other text, also for a bare number."""
    found = re.fullmatch(r"((?:[0-9]*\.)?[0-9]+)\s*([a-z]+)", text.strip())
    if found is None or found[2] not in _SECONDS_BY_UNIT:
        return None
    try:
        return datetime.timedelta(seconds=float(found[1]) * _SECONDS_BY_UNIT[found[2]])
    except OverflowError:  # the caller's check of the range refuses it
        return datetime.timedelta.max
