"""`Story`: what a failure tells of its run."""

from __future__ import annotations

import collections
from typing import Final

_CALLS_PER_EVENT: Final = 3


class Story:
    def __init__(self) -> None:
        self._passages: list[list[str]] = []
        """Each ends with an event: a fault, a start or an end."""
        self._calls = collections.deque[str](maxlen=_CALLS_PER_EVENT)

    def add_event(self, now_ns: int, event: str) -> None:
        self._passages.append([*self._calls, _line(now_ns, event)])
        self._calls.clear()

    def add_call(self, now_ns: int, call: str) -> None:
        self._calls.append(_line(now_ns, f"    {call}"))

    def events(self) -> list[str]:
        return [it[-1] for it in self._passages]

    def lines(self) -> list[str]:
        """Return the events, with the application's last calls before each."""
        return [line for it in self._passages for line in it]


def _line(now_ns: int, text: str) -> str:
    return f"{now_ns / 1e9:9.3f} s  {text}"
