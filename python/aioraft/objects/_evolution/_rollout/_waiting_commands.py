"""`WaitingCommands`: the calls that wait for a member's build, as operators see them."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from ...._binding._runtime import runtime
from ..._classes._methods import Method
from ..._log._backend import CHECK_AGAIN_S

_SILENCE_S: Final = 4 * CHECK_AGAIN_S
"""A waiting call is checked again and again. So it has ended after this time without a check, even if its client has
died."""


class _Wait(NamedTuple):
    first_check_at: float
    last_check_at: float
    explain: Callable[[], str]


class WaitingCommands:
    def __init__(self) -> None:
        self._waits: dict[str, _Wait] = {}

    def record(self, method: Method, explain: Callable[[], str]) -> None:
        """A check has found that a call must wait. `explain` is called only if an operator asks."""
        command, now = f"{method.target._name}.{method.command}", runtime.monotonic()
        wait = self._waits.get(command)
        is_same_wait = wait is not None and now - wait.last_check_at < _SILENCE_S
        self._waits[command] = _Wait(wait.first_check_at if wait and is_same_wait else now, now, explain)

    def __iter__(self) -> Iterator[tuple[str, float, str]]:
        """Yield each command with its seconds and its reason. Most first calls wait a moment: those are left out."""
        now = runtime.monotonic()
        self._waits = {command: wait for command, wait in self._waits.items() if now - wait.last_check_at < _SILENCE_S}
        for command, wait in self._waits.items():
            if wait.last_check_at - wait.first_check_at >= CHECK_AGAIN_S:
                yield command, now - wait.first_check_at, wait.explain()
