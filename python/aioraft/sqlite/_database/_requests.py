"""Turns a caller's statements into a request. Whatever could depend on a node's Python is decided here."""

from __future__ import annotations

import datetime
import enum
import math
import sqlite3
import uuid
from collections.abc import Iterable, Mapping, Sequence, Sized
from typing import Any, Final, NamedTuple, cast

import msgspec

from ..._binding._errors import describe_type
from .._added_constraints import AddedConstraint
from .._sql_normalization import parse_pragma
from .._transactions import Isolation
from ._dumps import SCHEMA_TABLES, creates_counters, creates_statistics, enforcement_of_dump, inserts_statistics
from ._errors import note_row
from ._format import Bindings, Enforcement, Request, Step, encode_request
from ._statement_analysis import ALLOW_RECURSION, ROW_CHANGES, Analysis, analyze, statements_in
from ._values import Statement

_INTEGERS: Final = range(-(2**63), 2**63)
_UNCHANGED_TYPES: Final = frozenset({type(None), str, bytes})

_TRUE_VALUES: Final = ("1", "on", "yes", "true")
_FALSE_VALUES: Final = ("0", "off", "no", "false")
"""How a pragma's value can be spelled."""

_WITHOUT_FOREIGN_KEYS: Final = Isolation.WITHOUT_FOREIGN_KEYS
"""Python 3.11 is slow to look up the member of an enum."""


class RequestBuilder(msgspec.Struct, kw_only=True, gc=False):
    """Collects the steps of one request. Its methods raise a `sqlite3.Error` or TypeError for what cannot be sent."""

    is_write: bool
    isolation: Isolation = Isolation.BATCHED
    steps: list[Step] = []
    comments: Mapping[int, Enforcement] | None = None
    """The result of `_enforcement_comments` for a script. `encode` computes that of a batch."""
    migration: tuple[str, str] | None = None
    """The name and digest under which to record the write."""

    def add(
        self, sql: str, all_parameters: Iterable[object], expect: int | None = None, *, recursive: bool = False
    ) -> RequestBuilder:
        """Add a statement that runs once for each item of `all_parameters`, and return this builder."""
        if not isinstance(sql, str):
            raise TypeError(f"the SQL is {describe_type(sql)}: it must be a str")
        if expect is not None and (type(expect) is not int or not 0 <= expect < 2**63):
            raise TypeError("expect must be a number of rows, or None")
        if recursive:
            # The nodes accept a recursive query in a write only if its text has this comment.
            sql = ALLOW_RECURSION + sql
        elif type(sql) is not str:  # a subclass, such as a `StrEnum`
            sql = str.__str__(sql)
        return self.add_analyzed(analyze(sql), all_parameters, expect)

    def add_analyzed(self, statement: Analysis, all_parameters: Iterable[object], expect: int | None) -> RequestBuilder:
        """Like `add`, for a statement that is analyzed already. It must be allowed in this kind of request."""
        if self.is_write:
            statement.require_write()
        elif not statement.is_read:
            statement.require_read()
        # A statement such as a schema change needs its own transaction. The strictest need holds for the request.
        if statement.isolation:
            self.isolation = max(self.isolation, statement.isolation)
            # A database may have run this migration already, so only the nodes reject it.
            if self.migration is None:
                _check_added_constraint(statement)
        step = Step(statement.sql, [], expect)
        for given in all_parameters:
            try:
                step.bindings.append(_bindings(statement, given))
            except sqlite3.Error as error:
                row_count = len(all_parameters) if isinstance(all_parameters, Sized) else None
                note_row(error, len(step.bindings), row_count)
                raise
        if statement.names_own_column and _has_merge_command(step):
            self.isolation = max(self.isolation, Isolation.ALONE)
        self.steps.append(step)
        return self

    def add_all(self, statements: Iterable[Statement]) -> RequestBuilder:
        """Add each of the application's `Statement` objects, and return this builder."""
        for statement in statements:
            if not isinstance(statement, Statement):
                raise TypeError(f"each argument must be a Statement, not {describe_type(statement)}")
            self.add(statement.sql, [statement.parameters], statement.expect, recursive=statement.recursive)
        return self

    def encode(self) -> bytes:
        """Return the command or query."""
        steps = self._commented_steps() if self.isolation is _WITHOUT_FOREIGN_KEYS else self.steps
        try:
            return encode_request(Request(steps, self.migration), self.isolation)
        except UnicodeEncodeError as cause:
            error = sqlite3.DataError("a parameter has a lone surrogate, which is not valid text: pass bytes")
            self._note_row_with_text(error, cause.object)
            raise error from None

    def _commented_steps(self) -> list[Step]:
        """Return the steps, with the comments that tell the nodes where foreign keys are enforced."""
        comments = self.comments
        if comments is None:
            statements = [analyze(step.sql) for step in self.steps]
            comments = _enforcement_comments(statements, [Enforcement.ON] * len(statements))
        steps = self.steps.copy()
        for position, enforcement in comments.items():
            steps[position] = msgspec.structs.replace(steps[position], sql=enforcement.value + steps[position].sql)
        return steps

    def _note_row_with_text(self, error: sqlite3.Error, text: str) -> None:
        """Add a note to `error` that names the first row of parameters that contains `text`."""
        for step in self.steps:
            for position, bindings in enumerate(step.bindings):
                values = bindings if isinstance(bindings, list) else bindings.values()
                if text in values:
                    note_row(error, position, len(step.bindings))
                    return


class Script(NamedTuple):
    """The statements of a migration, or of `aioraft sql`."""

    statements: list[Analysis]
    enforcements: list[Enforcement]
    """What the script's pragmas say about foreign keys, for each statement."""
    suspends_foreign_keys: bool
    """Whether a pragma turns them off, or defers them."""
    has_transaction: bool
    is_read: bool

    @classmethod
    def parse(cls, text: str) -> Script:
        """Split a script into its statements, and check each. Raises `sqlite3.Error`.

        A script is atomic anyway, so the BEGIN, COMMIT and pragmas of a dump or a table's rebuild are left out. So are
        a dump's statistics, which the nodes could never update.
        """
        kept: list[tuple[Analysis, Enforcement]] = []
        pragmas = _ForeignKeyPragmas()
        has_transaction = False
        is_in_transaction = False
        has_writable_schema = False
        has_statistics = False
        for statement in map(analyze, statements_in(text)):
            pragma, value = _pragma_in(statement)
            if statement.verb in ("BEGIN", "COMMIT", "END"):
                has_transaction = True
                is_in_transaction = statement.verb == "BEGIN"
            elif pragma == "writable_schema" and value is not None:
                has_writable_schema = True
            elif has_writable_schema and not SCHEMA_TABLES.isdisjoint(statement.written_tables):
                raise sqlite3.NotSupportedError(
                    "a script cannot write to sqlite_schema. For a dump with virtual tables, use `aioraft "
                    "import-sqlite`; to change a table, rebuild it"
                )
            elif creates_statistics(statement):
                has_statistics = True
            elif creates_counters(statement) or (has_statistics and inserts_statistics(statement)):
                continue
            elif pragma in ("foreign_keys", "defer_foreign_keys") and value is not None:
                pragmas.assign(pragma, value)
            else:
                kept.append((statement, pragmas.enforcement))
        if is_in_transaction:
            raise sqlite3.ProgrammingError("the script has a BEGIN without a COMMIT: it is incomplete, or rolls back")
        is_read = all(statement.is_read for statement, _ in kept)
        if not is_read:  # a write cannot commit with a broken foreign key
            kept = [pair for pair in kept if _pragma_in(pair[0])[0] != "foreign_key_check"]
        statements = [statement for statement, _ in kept]
        enforcements = [enforcement for _, enforcement in kept]
        return cls(statements, enforcements, pragmas.have_suspended, has_transaction, is_read)

    def as_write(self, migration: tuple[str, str] | None = None) -> RequestBuilder:
        """Return the request that runs all statements as one write. `migration` is its name and digest."""
        request = self.as_former_write(migration)
        enforcements = self.enforcements
        may_be_dump = self.has_transaction and not self.suspends_foreign_keys
        if may_be_dump and (enforcement := enforcement_of_dump(self.statements)) is not None:
            request.isolation = _WITHOUT_FOREIGN_KEYS
            enforcements = [enforcement] * len(self.statements)
        request.comments = _enforcement_comments(self.statements, enforcements)
        return request

    def as_former_write(self, migration: tuple[str, str] | None) -> RequestBuilder:
        """Return the request of release 0.6.0, in which a DROP TABLE or a pragma turns foreign keys off throughout."""
        isolation = _WITHOUT_FOREIGN_KEYS if self.suspends_foreign_keys else Isolation.BATCHED
        request = RequestBuilder(is_write=True, isolation=isolation, comments={}, migration=migration)
        for statement in self.statements:
            request.add_analyzed(statement, [()], None)
        return request


class _ForeignKeyPragmas:
    """The values that a script has given to `foreign_keys` and `defer_foreign_keys` so far."""

    def __init__(self) -> None:
        self._is_off = False
        self._is_deferred = False
        self.have_suspended = False

    def assign(self, pragma: str, value: str) -> None:
        if pragma == "foreign_keys":
            self._is_off = value in _FALSE_VALUES
        else:
            self._is_deferred = value in _TRUE_VALUES
        self.have_suspended |= self._is_off or self._is_deferred

    @property
    def enforcement(self) -> Enforcement:
        if self._is_off:
            return Enforcement.OFF
        return Enforcement.DEFERRED if self._is_deferred else Enforcement.ON


def _enforcement_comments(statements: Sequence[Analysis], wanted: Sequence[Enforcement]) -> dict[int, Enforcement]:
    """Return a comment for each row change whose enforcement differs from the previous one's, by position."""
    emptied = _emptied_before_drop(statements)
    comments: dict[int, Enforcement] = {}
    current = Enforcement.OFF
    for position, statement in enumerate(statements):
        enforcement = wanted[position]
        if position in emptied and enforcement is not Enforcement.OFF:
            enforcement = Enforcement.BEFORE_DROP
        # SQL that was copied from the table of migrations may begin with such a comment already.
        if statement.verb in ROW_CHANGES and (enforcement is not current or Enforcement.of(statement.sql)):
            comments[position] = current = enforcement
    return comments


def _emptied_before_drop(statements: Sequence[Analysis]) -> set[int]:
    """Return the position of each DELETE without WHERE whose table is dropped next. That is part of a rebuild."""
    positions: set[int] = set()
    deletions: dict[tuple[str, ...], int | None] = {}
    for position, statement in enumerate(statements):
        table = statement.written_tables[:1]
        if statement.drops_table and (deletion := deletions.get(table)) is not None:
            positions.add(deletion)
        deletions[table] = position if statement.may_truncate else None
    return positions


def _check_added_constraint(statement: Analysis) -> None:
    """Raise `sqlite3.NotSupportedError` for an ADD CONSTRAINT with the current time, even if its table is empty."""
    constraint = AddedConstraint.of(statement.sql) if statement.verb == "ALTER" else None
    if constraint is not None and (reason := constraint.why_refused()) is not None:
        raise sqlite3.NotSupportedError(reason)


def _has_merge_command(step: Step) -> bool:
    """Whether a step may be the command 'merge=' or 'automerge=' of FTS3 or FTS4, which needs its own transaction.

    A rollback does not undo that setting in the connection, and FTS3 creates a table for either command.
    """
    values: list[object] = [step.sql]
    for bindings in step.bindings:
        values += bindings if isinstance(bindings, list) else bindings.values()
    return any(isinstance(value, str) and "merge=" in value.lower() for value in values)


def _pragma_in(statement: Analysis) -> tuple[str, str | None]:
    """Return the name and the value of a pragma, in lower case. Any other statement has an empty name."""
    return parse_pragma(statement.sql) if statement.verb == "PRAGMA" else ("", None)


def _bindings(statement: Analysis, given: Any) -> Bindings:
    """Check the caller's parameters for one execution, and convert them to SQLite's types."""
    if type(given) is not tuple and type(given) is not list:
        if isinstance(given, Mapping):
            return _named_bindings(statement, cast("Mapping[str, object]", given))
        if isinstance(given, str | bytes | bytearray | memoryview) or not isinstance(given, Sequence):
            raise sqlite3.ProgrammingError("the parameters must be a list, a tuple or a dict: write one as [value]")
    if statement.placeholders:  # Python 3.11 would run this, and 3.14 would not
        raise sqlite3.ProgrammingError("named placeholders need a dict: with a list, write each as ?")
    values: list[Any] = [*given]
    for value in values:
        if not (type(value) in _UNCHANGED_TYPES or (type(value) is int and -(2**63) <= value < 2**63)):
            return list(map(_stored_value, values))
    return values


def _named_bindings(statement: Analysis, given: Mapping[str, object]) -> Bindings:
    """Return the values of the statement's placeholders. The mapping's other keys stay out of the log."""
    try:
        return {name: _stored_value(given[name]) for name in statement.placeholders}
    except KeyError as missing:
        raise sqlite3.ProgrammingError(f"there is no value for the placeholder {missing}") from None


def _stored_value(value: object) -> object:
    """Return a parameter as one of SQLite's five types."""
    match value:
        case None:
            return None
        case str():
            return str.__str__(value)
        case int():
            if int(value) not in _INTEGERS:
                raise sqlite3.DataError("a parameter does not fit a 64-bit integer: store it as text")
            return int(value)
        case float():
            if math.isnan(value):
                raise sqlite3.DataError("a parameter is NaN, which SQLite would store as NULL: pass None")
            return float(value)
        case bytes() | bytearray() | memoryview():
            return bytes(cast("bytes", value))
        case datetime.datetime() if value.utcoffset() is not None:
            return str(value.astimezone(datetime.UTC))  # so that the texts sort as the times do
        case datetime.date() | uuid.UUID():
            return str(value)
        case enum.Enum():
            return _stored_value(value.value)
        case _:
            raise sqlite3.ProgrammingError(
                f"a parameter is {describe_type(value)}, which is not supported: convert it to a str, int, float or "
                "bytes"
            )
