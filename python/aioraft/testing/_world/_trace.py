"""`Trace`: records the events of a run, which its report or its failure message lists."""

from __future__ import annotations

import collections
from typing import Final

_CALLS_PER_EVENT: Final = 3


class Trace:
    def __init__(self) -> None:
        self._sections: list[list[str]] = []
        """The lines for each event (a fault, a start or an exit): the last calls before it, and then the event itself.
        """
        self._calls = collections.deque[str](maxlen=_CALLS_PER_EVENT)

    def add_event(self, now_ns: int, event: str) -> None:
        self._sections.append([*self._calls, _line(now_ns, event)])
        self._calls.clear()

    def add_call(self, now_ns: int, call: str) -> None:
        self._calls.append(_line(now_ns, f"    {call}"))

    def events(self) -> list[str]:
        return [section[-1] for section in self._sections]

    def lines(self) -> list[str]:
        """Return the events, with the application's last calls before each."""
        return [line for section in self._sections for line in section]


def _line(now_ns: int, text: str) -> str:
    return f"{now_ns / 1e9:9.3f} s  {text}"
