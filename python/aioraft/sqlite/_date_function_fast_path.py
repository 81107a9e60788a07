"""Computes the date functions of one ISO 8601 time value in UTC, which is how most rows store a date.

Any other call needs a query on a second connection, which costs several times as much. A result here decides a write's
outcome, so it must equal SQLite's. Therefore only the values on which all releases of SQLite agree are accepted.
"""

from __future__ import annotations

import datetime
import sqlite3
from collections.abc import Callable
from typing import Final, TypeAlias

IsoFunction: TypeAlias = Callable[[str], str | int | float | None]
"""Returns None for a text that it leaves to SQLite."""

_DIGITS_TO_ZEROS: Final = bytes.maketrans(b"123456789", b"000000000")

_LAYOUTS: Final = frozenset(
    {b"0000-00-00"}
    | {
        b"0000-00-00" + separator + b"00:00:00" + fraction + zone
        for separator in (b" ", b"T")
        for fraction in (b"", b".000", b".000000")
        for zone in (b"", b"Z", b"+00:00")
    }
)
"""`fromisoformat` accepts further layouts, which SQLite rejects or reads differently."""

_YEAR_MIN: Final = 1600
"""Some releases compute a wrong day in the first centuries."""

_MICROSECOND_MAX: Final = 999_000
"""Some releases round to milliseconds, and so perhaps to the next second."""

_UNIX_EPOCH_ORDINAL: Final = datetime.date(1970, 1, 1).toordinal()
_UNIX_EPOCH_JULIAN_S: Final = 210_866_760_000
_DAY_S: Final = 86_400

_from_iso_format: Final = datetime.datetime.fromisoformat


def _parse(text: str) -> datetime.datetime | None:
    """Return the time value, or None unless it is certain that every release of SQLite reads it the same way."""
    if text.encode().translate(_DIGITS_TO_ZEROS) not in _LAYOUTS:
        return None
    if text[11:13] == "24":  # Python 3.14 would read this as the next day
        return None
    try:
        parsed = _from_iso_format(text)
    except ValueError:  # releases differ in what they make of February 30
        return None
    if parsed.year < _YEAR_MIN or parsed.microsecond > _MICROSECOND_MAX:
        return None
    if parsed.tzinfo is not None and parsed.tzinfo is not datetime.UTC:
        return None
    return parsed


def _date(text: str) -> str | None:
    """Compute SQL's `date(text)`, or return None to leave it to SQLite."""
    if _parse(text) is None:
        return None
    return text[:10]


def _time(text: str) -> str | None:
    """Compute SQL's `time(text)`, or return None to leave it to SQLite."""
    if _parse(text) is None:
        return None
    return text[11:19] or "00:00:00"


def _datetime(text: str) -> str | None:
    """Compute SQL's `datetime(text)`, or return None to leave it to SQLite."""
    time = _time(text)
    if time is None:
        return None
    return f"{text[:10]} {time}"


def _unixepoch(text: str) -> int | None:
    """Compute SQL's `unixepoch(text)`, or return None to leave it to SQLite."""
    parsed = _parse(text)
    if parsed is None:
        return None
    days = parsed.toordinal() - _UNIX_EPOCH_ORDINAL
    return days * _DAY_S + parsed.hour * 3600 + parsed.minute * 60 + parsed.second


def _julianday(text: str) -> float | None:
    """Compute SQL's `julianday(text)`, or return None to leave it to SQLite."""
    if "." in text:  # releases differ in how they round a fraction
        return None
    unix_s = _unixepoch(text)
    if unix_s is None:
        return None
    return (unix_s + _UNIX_EPOCH_JULIAN_S) / _DAY_S


ISO_FUNCTIONS: Final[dict[str, IsoFunction]] = {
    "date": _date,
    "time": _time,
    "datetime": _datetime,
    "julianday": _julianday,
}
if sqlite3.sqlite_version_info >= (3, 38):  # in an earlier release, the call must still fail
    ISO_FUNCTIONS["unixepoch"] = _unixepoch
