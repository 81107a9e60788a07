"""Decides whether a data directory has lost its SQLite database (rule D5). Only the main log can have one."""

from __future__ import annotations

import contextlib
import pathlib
import sqlite3
from typing import Final

from aioraft._binding._cluster._state_machine_folder import FOLDER_NAME
from aioraft.sqlite._inspection import Findings, has_sqlite_layout, inspect_database, read_applied_index
from aioraft.sqlite._integrity import primary_code
from aioraft.sqlite._machine import FILE_NAME

from ._database_check import DatabaseCheck

_CANNOT_REBUILD: Final = (
    "the node cannot rebuild it from its log. Put the right file back, or move the directory state-machine away and "
    "run `aioraft replay DATA_DIR --from NODE`. After a quorum loss, recover another node, or restore a backup"
)
_CAN_REBUILD: Final = "move the directory state-machine away, and the node rebuilds it"
_REBUILDING: Final = "rebuild the file as in docs/operations/recovery.md#a-damaged-sqlite-database"
_SALVAGE: Final = (
    "the node can serve the readable rows, but a write that reaches the damage stops it, and backups and new members "
    f"fail until you stop the node and {_REBUILDING}"
)
_SALVAGE_BEFORE_START: Final = f"the node cannot start until you {_REBUILDING}"


def applied_index(data_dir: str) -> int:
    """Return the last entry in the database of a stopped node; 0 if that is unknown."""
    return read_applied_index(pathlib.Path(data_dir, FOLDER_NAME, FILE_NAME))


def check_database(data_dir: str, *, is_sqlite: bool, required_index: int) -> DatabaseCheck:
    """Check the database of a stopped node.

    `required_index` is the entry that the database must have reached; 0 if the node can rebuild all of it.
    """
    path = pathlib.Path(data_dir, FOLDER_NAME, FILE_NAME)
    try:
        # Release 0.3.0 does not record the kind of its state machine.
        if not is_sqlite and not has_sqlite_layout(path.parent):
            return DatabaseCheck()
        findings = inspect_database(path)
    except (OSError, sqlite3.Error) as error:
        advice = "run this as the user that runs the node, and check the disk"
        if primary_code(error) == sqlite3.SQLITE_BUSY:
            advice = "stop the program that has it open"
        return DatabaseCheck(unchecked=f"cannot read {path}: {error}; {advice}", is_unreadable=True)
    if findings is None:
        if not is_sqlite:  # a custom state machine uses the same file names
            return DatabaseCheck()
        findings = Findings()

    # This comes first, because `recover --force` must not accept an outdated file for being corrupt as well.
    if findings.applied_index is not None and findings.applied_index < required_index:
        found = _describe_position(path, findings.applied_index)
        if findings.corruption is not None:
            found = f"is damaged ({findings.corruption}) and {found}"
        return DatabaseCheck(
            damage=f"{path} {found}, but must have the state up to entry {required_index}: {_CANNOT_REBUILD}"
        )
    if findings.corruption is not None:
        corruption = f"{path} is damaged ({findings.corruption})"
        if required_index:
            can_start = findings.can_be_opened and findings.applied_index is not None
            return DatabaseCheck(
                damage=f"{corruption}: {_CANNOT_REBUILD}",
                corruption=corruption,
                after_force=_SALVAGE if can_start else _SALVAGE_BEFORE_START,
            )
        return DatabaseCheck(damage=f"{corruption}: {_CAN_REBUILD}", corruption=corruption, after_force=_CAN_REBUILD)
    if findings.unchecked is not None:
        return DatabaseCheck(unchecked=f"{path} cannot be fully checked here: {findings.unchecked}")
    return DatabaseCheck()


def _describe_position(path: pathlib.Path, index: int) -> str:
    """Say how far an outdated database has come. `index` is its last entry, or 0 if it records none."""
    if index:
        return f"ends at entry {index}"
    with contextlib.suppress(OSError):
        if path.stat().st_size > 0:  # it may have all the data, as after a dump that has lost only the position
            return "has no log position (table aioraft_position)"
    return "is missing or empty"
