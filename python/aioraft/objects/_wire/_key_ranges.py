"""Ranges of keys, as transactions read them. Verdicts depend on this code, so later releases must keep its results."""

from __future__ import annotations

import bisect
import sys
from collections.abc import Iterable
from typing import Final, NamedTuple

from ._transactions import KEY_CHARS_MAX, PREFIX, Read

_LAST_CHARACTER: Final = chr(sys.maxunicode)
_END: Final = _LAST_CHARACTER * (KEY_CHARS_MAX + 1)
"""Follows every shortened key."""


class Range(NamedTuple):
    """The shortened keys from `low` on, and before `high`."""

    low: str
    high: str

    @classmethod
    def under(cls, prefix: str) -> Range:
        return cls(prefix[:KEY_CHARS_MAX], _beyond(prefix[:KEY_CHARS_MAX]))

    @classmethod
    def of(cls, read: Read) -> Range:
        """Return the range of a read with one of the `RANGE_SCOPES`. This reverses `as_key`."""
        key = str(read.key)
        if read.scope == PREFIX:
            return cls.under(key)
        length, ends = ord(key[:1] or "\0"), key[1:]
        return cls(ends[:length], ends[length:] or _END)

    def as_key(self) -> str:
        """Return the key of a `Read`."""
        return chr(len(self.low)) + self.low + ("" if self.high == _END else self.high or "\0")

    def from_on(self, key: str) -> Range:
        """Return the part of this range that begins at `key`."""
        return Range(max(self.low, key[:KEY_CHARS_MAX]), self.high)

    def before(self, key: str) -> Range:
        """Return the part of this range that may have keys before `key`."""
        return Range(self.low, min(self.high, key if len(key) <= KEY_CHARS_MAX else _beyond(key[:KEY_CHARS_MAX])))


class Ranges:
    """Finds a read that covers a key, in logarithmic time."""

    def __init__(self, reads: Iterable[Read]) -> None:
        self._lows: list[str] = []
        self._highs: list[tuple[str, Read]] = []
        """The upper end of each range, with its read.

        They ascend too: a range that lies within an earlier one is left out.
        """
        for read in sorted(reads, key=Range.of):
            low, high = Range.of(read)
            if not self._highs or high > self._highs[-1][0]:
                self._lows.append(low)
                self._highs.append((high, read))

    def covering(self, key: object) -> Read | None:
        """Return a read whose range contains `key`, or None."""
        at = bisect.bisect_right(self._lows, text := str(key)) - 1
        return self._highs[at][1] if at >= 0 and text < self._highs[at][0] else None


def _beyond(prefix: str) -> str:
    """Return the first text after all that begin with `prefix`."""
    if not (stem := prefix.rstrip(_LAST_CHARACTER)):
        return _END
    return stem[:-1] + ("\ue000" if stem[-1] == "\ud7ff" else chr(ord(stem[-1]) + 1))  # no key has a surrogate
