"""`Prefixes`: finds the readers of a key or subject, without visiting the others."""

from __future__ import annotations

from collections import Counter
from typing import Generic, TypeVar

T = TypeVar("T")


class Prefixes(Generic[T]):
    """A mapping from prefixes to values, which finds the values of all prefixes of a text."""

    def __init__(self, end: str | None = None) -> None:
        """No text goes on after the character `end`, so a prefix with it needs no search."""
        self.values: dict[str, T] = {}
        self._end = end
        self._lengths = Counter[int]()
        """How many of the other prefixes have each length."""

    def setdefault(self, prefix: str, value: T) -> T:
        if prefix not in self.values and prefix[-1:] != self._end:
            self._lengths[len(prefix)] += 1
        return self.values.setdefault(prefix, value)

    def remove(self, prefix: str) -> None:
        del self.values[prefix]
        if prefix[-1:] != self._end:
            self._lengths[len(prefix)] -= 1
            if not self._lengths[len(prefix)]:
                del self._lengths[len(prefix)]

    def matching(self, text: str) -> list[T]:
        found = [] if (value := self.values.get(text)) is None else [value]
        for length in self._lengths:
            if length < len(text) and (value := self.values.get(text[:length])) is not None:
                found.append(value)  # noqa: PERF401 - most topics have no prefix to try
        return found
