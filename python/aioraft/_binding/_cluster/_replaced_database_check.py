"""Keeps another state machine from replaying the commands of a `Database` (rule D7).

A `Database` compacts its log rarely, so often no snapshot shows a new build that the log is not its own. That build
would apply SQL commands as if they were its own. Its first snapshot would then keep the `Database` from starting again.

This is for a directory that a release before 0.7.0 has used last. Any other records its `MachineKind`.
"""

from __future__ import annotations

import contextlib
import pathlib
from typing import Final

from .._replica._machine_record import database_replaced_error
from .._runtime._sqlite_fork_gate import fork_gate
from .._wire._entries import plain_index
from ._state_machine_folder import FOLDER_NAME

_FILE_NAME: Final = "state.sqlite3"

# Only a `Database` has the table aioraft_migration. Without the application's own tables, it is left from a start that
# was refused or rolled back.
_POSITION_IF_USED: Final = """
    SELECT entry_index FROM aioraft_position
    WHERE EXISTS (SELECT 1 FROM sqlite_master WHERE name = 'aioraft_migration')
    AND EXISTS (SELECT 1 FROM sqlite_master WHERE tbl_name NOT GLOB 'aioraft_*' AND tbl_name NOT GLOB 'sqlite_*')
"""


def refuse_if_database_is_replaced(data_dir: str, snapshot_index: int) -> None:
    """Raise `FatalError` if the log after this index has commands that a `Database` has applied in `data_dir`.

    Call this for a state machine that has snapshots but no folder, before it takes one.
    """
    path = pathlib.Path(data_dir, FOLDER_NAME, _FILE_NAME)
    if path.exists() and plain_index(_last_applied_index(path)) > plain_index(snapshot_index):
        raise database_replaced_error(data_dir)


def _last_applied_index(path: pathlib.Path) -> int:
    """Return the index of the last entry in the `Database` at `path`; 0 for an unused one, and for any other file."""
    try:
        import sqlite3
    except ImportError:  # Python can be built without it
        return 0
    uri = f"{path.absolute().as_uri()}?mode=ro"
    with (
        fork_gate.inside(),
        contextlib.suppress(sqlite3.Error),
        contextlib.closing(sqlite3.connect(uri, uri=True)) as db,
    ):
        for (index,) in db.execute(_POSITION_IF_USED).fetchall():
            return int(index)
    return 0
