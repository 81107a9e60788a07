"""The errors of `Connection`, and the form in which an SQL error travels from a node to its caller.

The nodes raise classes of their own. Declaring those of `sqlite3` would hold for the whole process, and so would change
what the clients of any other state machine receive.
"""

from __future__ import annotations

import dataclasses
import sqlite3
from typing import Final

from ..._binding._errors import RemoteError, UpgradeError
from ..._binding._state_machine import check_raises
from ..._binding._wire._declared_errors import revive

_ADVICE: Final = {
    "draw it before propose(), and put it into the command": "compute it in Python, and pass it as a parameter",
    "in query()": "in fetch()",
    ". A command that raises is undone anyway": "",
}
"""The replacements of `reworded`. The writer's messages are results of `SQLiteStateMachine.apply`, so they cannot be
changed at their source."""


class RowCountError(sqlite3.IntegrityError):
    """A statement changed or returned a different number of rows than its `expect`. Its batch changed nothing."""

    def __init__(self, position: int, expected: int, actual: int) -> None:
        super().__init__(position, expected, actual)
        self.position = position
        """The index of the statement in its batch, from 0."""
        self.expected = expected
        """The statement's `expect`."""
        self.actual = actual
        """The number of rows that it has changed or returned."""
        self.sqlite_errorcode = sqlite3.SQLITE_CONSTRAINT
        self.sqlite_errorname = "SQLITE_CONSTRAINT"

    def __str__(self) -> str:
        return f"the statement at position {self.position} has a row count of {self.actual}, not {self.expected}"


class MigrationError(UpgradeError):
    """A migration of this build failed, was edited after it had run, or cannot be run. The call was not made.

    If its SQL failed, that error is the `__cause__`, and the migration changed nothing.
    """

    def __init__(self, message: str, name: str) -> None:
        super().__init__(message, name)

    @property
    def name(self) -> str:
        """The name of the migration."""
        return str(self.args[1])


@dataclasses.dataclass(eq=False)
class SQLError(Exception):
    """What `Database` raises. It is not in `raises=`, because one node's SQLite may lack a function (rule H7)."""

    kind: str
    """The name of the class in `sqlite3`."""
    text: str
    code: tuple[int, str] | None = None
    """SQLite's error code, and its name."""
    position: int | None = None
    """Which statement of the request failed, from 0."""
    row_counts: tuple[int, int] | None = None
    """For a `RowCountError`, the expected and the actual count."""
    began_s: float = 0.0
    duration_s: float = 0.0
    """For a migration, the wall time of its entry, and how long it has blocked this node."""
    row_position: int | None = dataclasses.field(default=None, init=False, repr=False)
    """Which of the statement's bindings failed, from 0. 0.4.0 does not send it, and has the same `args` and `repr`."""

    def __str__(self) -> str:
        return f"{self.kind}: {self.text}"

    def _aioraft_log_summary(self) -> str:
        """Return what the node logs in place of this exception: a text without the application's values.

        Even "no such column" can quote a parameter, that of MATCH.
        """
        if self.text.startswith(("no such function: ", "no such module: ", "no such table: ")):
            return f"{self.kind}: {self.text!r}"
        return self.kind

    @staticmethod
    def of(error: sqlite3.Error, position: int | None = None, row_position: int | None = None) -> SQLError:
        """Convert an error of `sqlite3` to the exception that a node raises, and can send to the caller."""
        carrier = ConstraintViolation if isinstance(error, sqlite3.IntegrityError) else SQLError
        code = (error.sqlite_errorcode, error.sqlite_errorname) if hasattr(error, "sqlite_errorcode") else None
        row_counts = (error.expected, error.actual) if isinstance(error, RowCountError) else None
        # SQLite quotes values in some messages, and the nodes keep only short errors for retries.
        text = reworded(str(error)) if isinstance(error, sqlite3.NotSupportedError) else str(error)
        failure = carrier(type(error).__name__, text[:1000], code, position, row_counts)
        failure.row_position = row_position
        return failure

    def for_caller(self) -> sqlite3.Error:
        """Convert this back to an error of `sqlite3`, which the application's call raises."""
        if self.row_counts is not None:
            return RowCountError(self.position or 0, *self.row_counts)
        kind = getattr(sqlite3, self.kind, None)
        if not (isinstance(kind, type) and issubclass(kind, sqlite3.Error)):
            kind = sqlite3.DatabaseError
        error = kind(self.text)
        if self.code is not None:
            error.sqlite_errorcode, error.sqlite_errorname = self.code
        return error


class ConstraintViolation(SQLError):
    """The only declared error: it depends on the data alone."""


check_raises(SQLError)  # sends its attributes to clients


def note_row(error: sqlite3.Error, position: int, row_count: int | None) -> None:
    """Name the item of `executemany` that failed. `row_count` is None for an iterator that was not read to its end."""
    if row_count is None:
        error.add_note(f"in row {position + 1}")
    elif row_count > 1:
        error.add_note(f"in row {position + 1} of {row_count}")


def reworded(refusal: str) -> str:
    """Replace advice for the author of a state machine by that for the user of a `Connection`."""
    for for_machine, for_connection in _ADVICE.items():
        refusal = refusal.replace(for_machine, for_connection)
    return refusal


def sql_error_in(raised: BaseException | None) -> SQLError | None:
    """Return the SQL error that `apply` or `query` has raised, on this node or on a client's host; otherwise None."""
    if isinstance(raised, RemoteError):
        # An exhausted AUTOINCREMENT counter is reported by the base class, outside of `apply`.
        if raised.type.startswith("sqlite3."):
            return SQLError(raised.type.removeprefix("sqlite3."), str(raised))
        # A client gets the host's exception as a `RemoteError`, from which `revive` rebuilds the `SQLError`.
        raised = revive(raised, (SQLError,))
    if isinstance(raised, sqlite3.Error):
        return SQLError.of(raised)
    return raised if isinstance(raised, SQLError) else None
