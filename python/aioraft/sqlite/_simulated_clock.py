"""`SimulatedClock`: makes 'now' the simulated time in reads. SQLite's own functions read the system clock."""

from __future__ import annotations

import contextlib
import functools
import sqlite3
from collections.abc import Callable
from typing import Any

from .._binding._runtime import runtime
from ._connections import Reader
from ._date_rules import DATE_FUNCTIONS, DATE_KEYWORDS
from ._deterministic_functions import call_date_function, date_text


class SimulatedClock:
    """Replaces the readers' date functions. Unlike those of the writer, these accept 'localtime' and 'utc'."""

    def __init__(self, configure: Callable[[Reader], None]) -> None:
        self._configure = configure
        self._builtins = sqlite3.connect(":memory:", check_same_thread=False)
        self._names = [name for name in DATE_FUNCTIONS if self._has_function(name)]
        # Only newer releases know that 'now' is in UTC already, so that the modifier 'utc' leaves it unchanged.
        [(is_marked_utc,)] = self._builtins.execute("SELECT datetime('now', 'utc') = datetime('now')")
        self._zone = "Z" if is_marked_utc else ""

    def close(self) -> None:
        self._builtins.close()

    def set_up_reader(self, reader: Reader) -> None:
        """Replace the date functions, and then run `configure`, which may register its own."""
        for name in self._names:
            # Indexes and generated columns take only deterministic functions.
            reader.create_function(name, -1, functools.partial(self._call, name), deterministic=True)
        for keyword, name in DATE_KEYWORDS.items():
            reader.create_function(keyword, 0, functools.partial(self._call, name), deterministic=True)
        self._configure(reader)
        # The views of an untrusted schema could not call Python functions. An authorizer may deny the pragma.
        with contextlib.suppress(sqlite3.DatabaseError):
            reader.execute("PRAGMA trusted_schema = ON")

    def _has_function(self, name: str) -> bool:
        """Whether this release of SQLite has the function. Older ones lack `unixepoch` and `timediff`."""
        try:
            self._builtins.execute(f"SELECT {name}(NULL, NULL)")
        except sqlite3.OperationalError:
            return False
        return True

    def _call(self, name: str, *arguments: object) -> Any:
        """Run SQLite's own date function `name`, with the simulated time in place of 'now'."""
        return call_date_function(self._builtins, name, arguments, self._now)

    def _now(self) -> str:
        return date_text(runtime.wall_ns() / 1e9) + self._zone
