"""Turns a backup into a plain SQLite file."""

from __future__ import annotations

import contextlib
import itertools
import pathlib
import sqlite3
from collections.abc import Iterator
from typing import Final, NamedTuple

from ... import _core
from ..._binding._errors import ConfigError
from ..._binding._wire._entries import APPLICATION
from .._machine import FILE_NAME
from .._transactions import INTERNAL_TABLES
from ._errors import ConstraintViolation
from ._format import BACKOFF_TABLE, MIGRATION_TABLE
from ._import import MAGIC, count_rows
from ._machine import Database

_ENTRIES_PER_TRANSACTION: Final = 16

_NEEDS_APPLICATION_CODE: Final = (
    "it is a point-in-time backup of your own state machine, whose commands only your code can apply: use "
    "aioraft.replay_backup"
)


class Export(NamedTuple):
    """The result of `export_backup`: the new file, and the number of rows in each of its tables."""

    path: pathlib.Path
    row_counts: dict[str, int]
    replay_errors: list[str]
    """The errors of replayed commands that the cluster may not have had: they can depend on the release of SQLite."""


def export_backup(backup: str, folder: pathlib.Path) -> Export:
    """Write the database into the empty `folder`. Raises `ConfigError` if the backup has none."""
    # `chunks` is the backup's snapshot. `tail` has the entries after it, and exists only in a point-in-time backup.
    chunks, _, _, tail = _core.open_backup(backup, None)
    path = folder / FILE_NAME
    first = b"" if chunks is None else next(chunks, b"")
    if chunks is None or not first.startswith(MAGIC):
        raise ConfigError("its state is not a SQLite database: read replicated objects with `aioraft export`")
    with path.open("wb") as file:
        file.writelines(itertools.chain([first], chunks))
    errors = [] if tail is None else _replay(tail, folder)
    with contextlib.closing(sqlite3.connect(path, isolation_level=None)) as db:
        db.execute("PRAGMA journal_mode = DELETE").fetchall()
        # The table of migrations stays, because they would otherwise run again after an import.
        for name in (*INTERNAL_TABLES, BACKOFF_TABLE):
            db.execute(f"DROP TABLE IF EXISTS {name}")
        return Export(path, count_rows(db), errors)


def _replay(tail: Iterator[_core.Entry], folder: pathlib.Path) -> list[str]:
    """Apply the entries of a point-in-time backup to the database in `folder`, and return the `replay_errors`."""
    with contextlib.closing(sqlite3.connect(folder / FILE_NAME)) as db:
        # Only a `Database` has the table of migrations.
        if not db.execute("SELECT 1 FROM sqlite_master WHERE name = ?", [MIGRATION_TABLE]).fetchall():
            raise ConfigError(_NEEDS_APPLICATION_CODE)
    machine = Database()
    errors: list[str] = []
    commands = (entry for entry in tail if entry.kind == APPLICATION)
    machine.open_folder(folder)
    try:
        while entries := list(itertools.islice(commands, _ENTRIES_PER_TRANSACTION)):
            failures = (outcome for outcome in machine.apply_batch(entries) if isinstance(outcome, Exception))
            # A constraint violation depends only on the data, so the cluster has had it too.
            errors += (str(failure) for failure in failures if not isinstance(failure, ConstraintViolation))
    finally:
        machine.close_folder()
    return errors
