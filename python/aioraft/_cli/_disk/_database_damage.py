"""Decides whether a data directory has lost its SQLite database (rule D5). Only the main log can have one."""

from __future__ import annotations

import pathlib
import sqlite3
from typing import Final

from aioraft._binding._cluster._state_machine_folder import FOLDER_NAME
from aioraft.sqlite._inspection import Findings, has_sqlite_layout, inspect_database, read_applied_index
from aioraft.sqlite._machine import FILE_NAME

from .._command import CommandError, ExitStatus

_CANNOT_REBUILD: Final = (
    "the node cannot rebuild it from its log. Put the right file back, or move the directory state-machine away and "
    "run `aioraft replay DATA_DIR --from NODE`. After a quorum loss, recover another node, or restore a backup"
)


def applied_index(data_dir: str) -> int:
    """Return the last entry in the database of a stopped node; 0 if that is unknown."""
    return read_applied_index(pathlib.Path(data_dir, FOLDER_NAME, FILE_NAME))


def describe_damage(data_dir: str, *, is_sqlite: bool, required_index: int) -> str | None:
    """Return what is wrong with the database of a stopped node. Raises `CommandError` if it cannot be read.

    `required_index` is the entry that the database must have reached; 0 if the node can rebuild all of it.
    """
    path = pathlib.Path(data_dir, FOLDER_NAME, FILE_NAME)
    try:
        # Release 0.3.0 does not record the kind of its state machine.
        if not is_sqlite and not has_sqlite_layout(path.parent):
            return None
        findings = inspect_database(path)
    except (OSError, sqlite3.Error) as error:
        raise CommandError(
            f"cannot read {path}: {error}; run this as the user that runs the node, and check the disk",
            ExitStatus.UNREADABLE,
        ) from error
    if findings is None:
        if not is_sqlite:  # a custom state machine uses the same file names
            return None
        findings = Findings()

    if findings.corruption is not None:
        remedy = (
            _CANNOT_REBUILD if required_index else "move the directory state-machine away, and the node rebuilds it"
        )
        return f"{path} is damaged ({findings.corruption}): {remedy}"
    if findings.applied_index >= required_index:
        return None
    found = f"ends at entry {findings.applied_index}" if findings.applied_index else "is missing or empty"
    return f"{path} {found}, but must have the state up to entry {required_index}: {_CANNOT_REBUILD}"
