"""`MigrationTracker`: reports the latest, the running and the failed migration of one replica, for its status."""

from __future__ import annotations

import sqlite3
from collections.abc import Callable
from typing import Final, NamedTuple

from ..._binding._wire._entries import plain_index
from ..._binding._wire._status import MigrationStatus

_NAME_CHARS_MAX: Final = 80

_COUNT: Final = "SELECT count(*) FROM aioraft_migration"

# An UPDATE may store any value as a name, including text that is not UTF-8.
_READ_HISTORY: Final = """
    SELECT count(*), (SELECT substr(CAST(name AS BLOB), 1, 1000) FROM aioraft_migration ORDER BY rowid DESC LIMIT 1)
    FROM aioraft_migration
"""


class _Attempt(NamedTuple):
    """A migration that has begun on this replica, and may be running, or may have succeeded or failed."""

    name: str
    entry_index: int
    count_before: int
    """How many migrations had succeeded before it."""


class MigrationTracker:
    """Takes all outcomes from the table of migrations, so they also hold after a restart or a restore.

    `apply` could not report them: it may be interrupted or repeated, and it returns before the commit.
    """

    def __init__(self) -> None:
        self._attempt: _Attempt | None = None
        """The last migration that has begun. It is the only attribute that the writer's thread sets."""
        self._applied_index: int | None = None
        """The index at which the following were read."""
        self._count = 0
        self._latest: str | None = None

    def begin(self, writer: sqlite3.Connection, name: str, index: int) -> None:
        """Record that a migration begins. Called inside `apply`, on any thread."""
        [(count,)] = writer.execute(_COUNT).fetchall()
        self._attempt = _Attempt(_displayed(name), index, count)

    def status(self, get_reader: Callable[[], sqlite3.Connection], applied_index: int) -> MigrationStatus:
        """Return the status as of `applied_index`. This is called on the event loop, and never waits for the writer."""
        if applied_index != self._applied_index:
            self._read_history(get_reader, applied_index)
        attempt = self._attempt
        if attempt is None:
            return MigrationStatus(latest=self._latest)
        if plain_index(applied_index) < plain_index(attempt.entry_index):
            return MigrationStatus(latest=self._latest, running=attempt.name, index=attempt.entry_index)
        # The entry is applied, but has added no row to the table of migrations, so it has failed.
        if applied_index == self._applied_index and self._count == attempt.count_before:
            return MigrationStatus(latest=self._latest, failed=attempt.name, index=attempt.entry_index)
        return MigrationStatus(latest=self._latest)

    def _read_history(self, get_reader: Callable[[], sqlite3.Connection], applied_index: int) -> None:
        """Read the number of migrations that have run, and the name of the latest one."""
        try:
            cursor = get_reader().cursor()
            cursor.row_factory = None  # the application shares this connection
            [(count, name)] = cursor.execute(_READ_HISTORY).fetchall()
        except sqlite3.Error:  # as during a restore; the next heartbeat tries again
            return
        self._applied_index = applied_index
        self._count = count
        self._latest = None if name is None else _displayed(name.decode(errors="replace"))


def _displayed(name: str) -> str:
    """Shorten a name, and replace the characters that could forge a log line or control a terminal."""
    if len(name) > _NAME_CHARS_MAX:
        name = name[: _NAME_CHARS_MAX - 3] + "..."
    return "".join(character if character.isprintable() else "?" for character in name)
