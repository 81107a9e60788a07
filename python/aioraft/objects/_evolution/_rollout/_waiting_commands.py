"""`WaitingCommands`: the calls that wait for a member's build, for display."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

from ...._binding._runtime import runtime
from ..._classes._methods import Method
from ..._log._backend import CHECK_AGAIN_S

_SILENCE_S: Final = 4 * CHECK_AGAIN_S
"""A waiting call is checked again and again. So it has ended after this time without a check, even if its client has
died."""


class WaitingCommands:
    def __init__(self) -> None:
        self._checks: dict[str, tuple[float, float, Callable[[], str]]] = {}
        """The times of the first and the last failed check of each command, and what explains the last."""

    def note(self, method: Method, explain: Callable[[], str]) -> None:
        command, now = f"{method.target._name}.{method.command}", runtime.monotonic()
        first, last, _ = self._checks.get(command, (now, now, explain))
        self._checks[command] = first if now - last < _SILENCE_S else now, now, explain

    def __iter__(self) -> Iterator[tuple[str, float, str]]:
        """Yield each command with its seconds and its reason. Most first calls wait a moment: those are left out."""
        now = runtime.monotonic()
        self._checks = {command: it for command, it in self._checks.items() if now - it[1] < _SILENCE_S}
        for command, (first, last, explain) in self._checks.items():
            if last - first >= CHECK_AGAIN_S:
                yield command, now - first, explain()
