"""`UnswitchedLogs`: counts the logs of a node that wait for `aioraft switch`, for its status."""

from __future__ import annotations

from collections.abc import Callable

from ...._core import DriverHandle


class UnswitchedLogs:
    """A node may have thousands of logs, so each reports only itself, and the total is kept up to date."""

    def __init__(self, shared_condition: Callable[[], object]) -> None:
        """`shared_condition` says whether the node may use the registry by itself, which depends on all its logs.

        Whether one log needs the switch depends on that, so all are asked again when it changes.
        """
        self._shared_condition = shared_condition
        self._last_condition: object = None
        self._needs: dict[Callable[[], bool], bool] = {}
        """For each log that has objects outside of the registry: the function that asks it, and its last answer."""
        self._count = 0

    def report(self, node_driver: DriverHandle, needs_switch: Callable[[], bool], *, has_objects_outside: bool) -> None:
        """Count one log anew. It is identified by its function `needs_switch`."""
        count_before = self._count
        self._count -= self._needs.pop(needs_switch, False)
        if has_objects_outside:
            self._needs[needs_switch] = needs_switch()
            self._count += self._needs[needs_switch]
        if self._needs and self._last_condition != self._shared_condition():
            self._last_condition = self._shared_condition()
            self._needs = {ask: ask() for ask in self._needs}
            self._count = sum(self._needs.values())
        if self._count != count_before:
            node_driver.set_unswitched(self._count)
