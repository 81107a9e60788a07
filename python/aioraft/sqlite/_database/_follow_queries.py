"""The SQL of `Connection.follow`. It consists of ordinary reads, so the nodes know nothing about followers."""

from __future__ import annotations

import sqlite3
from collections.abc import Sequence
from typing import Final, NamedTuple

from ..._binding._errors import describe_type
from .._sql_tokenizer import folded, quoted, tokens_of
from ._format import Table
from ._requests import RequestBuilder
from ._values import Parameters

ID_MAX: Final = 2**63 - 1

_DEFINITION: Final = "SELECT sql FROM sqlite_master WHERE type = 'table' AND name = :table COLLATE NOCASE"
_COUNTER: Final = "SELECT max(CAST(seq AS INTEGER)) FROM sqlite_sequence WHERE name = :table COLLATE NOCASE"
_COLUMNS: Final = "SELECT name, pk FROM pragma_table_info(:table)"

_BOUNDS: Final = ("aioraft_after", "aioraft_through", "aioraft_limit")
"""The names of a page's own parameters, if those of the filter have names."""


class Selection(NamedTuple):
    """The rows that a follower wants."""

    table: str
    sql: str
    """Selects all of them."""
    bindings: list[object] | dict[str, object]
    key: bytes
    """Equal for equal selections. Python's own comparison would confuse the parameters 1 and 1.0."""

    @classmethod
    def of(cls, table: str, where: str | None, parameters: Parameters) -> Selection:
        """Check and copy the arguments of `follow`. Raises TypeError or a `sqlite3.Error`."""
        if not isinstance(table, str):
            raise TypeError(f"the table is {describe_type(table)}: it must be a name, as a str")
        if not isinstance(where, str | None):
            raise TypeError(f"where is {describe_type(where)}: it must be an SQL condition, as a str")
        sql = f"SELECT * FROM {quoted(table)}"  # noqa: S608
        if where is not None:
            sql += f" WHERE ({where}\n)"  # it may end in a comment
        request = RequestBuilder(is_write=False).add(sql, [parameters])
        return cls(table, sql, request.steps[0].bindings[0], request.encode())

    def describe(self) -> RequestBuilder:
        """Return the read whose answer `FollowedTable` takes."""
        table = [{"table": self.table}]
        request = RequestBuilder(is_write=False).add(_DEFINITION, table).add(_COLUMNS, table)
        # This raises for a wrong table or filter, with a message that counts only the caller's own parameters.
        return request.add(f"{self.sql} LIMIT 0", [self.bindings])


class Head(NamedTuple):
    """The end of a table at one moment."""

    last_id: int
    """The highest ID of a row, or 0."""
    counter: int
    """The counter of AUTOINCREMENT. It is higher if the last rows were deleted."""
    definition: str | None

    @property
    def issued_id(self) -> int:
        """SQLite gives each later row a higher ID than this."""
        return max(self.last_id, self.counter)


class FollowedTable:
    """Builds the reads for one selection and one definition of its table."""

    def __init__(self, selection: Selection, description: Sequence[Table]) -> None:
        """Raises a `sqlite3.Error` unless the table can be followed."""
        definitions, columns, _ = description
        self.definition: str = definitions.rows[0][0] if definitions.rows else ""
        # This is a reserved word, which only an INTEGER PRIMARY KEY may have.
        if "autoincrement" not in map(folded, tokens_of(self.definition)):
            raise sqlite3.NotSupportedError(
                f"follow() needs a table with an INTEGER PRIMARY KEY AUTOINCREMENT, which {selection.table} lacks. "
                "Without that, SQLite reuses the IDs of deleted rows, and a follower would skip the new ones"
            )
        self.id_column: str = next(name for name, is_key in columns.rows if is_key)
        self._selection = selection

    def head_request(self) -> RequestBuilder:
        """Return the read of a `Head`. It is the same for all filters, so a node runs their watches only once."""
        table = self._selection.table
        # Without its table, the name of a renamed column would be taken for a string.
        last_id = f"SELECT max(followed.{quoted(self.id_column)}) FROM {quoted(table)} AS followed"  # noqa: S608
        sql = f"SELECT ifnull(({last_id}), 0) AS last_id, ifnull(({_COUNTER}), 0) AS counter, ({_DEFINITION}) AS sql"
        return RequestBuilder(is_write=False).add(sql, [{"table": table}])

    def page_request(self, after: int, through: int | None, limit: int) -> RequestBuilder:
        """Return `head_request` with a second statement, for the first selected rows in this range of IDs."""
        bindings = self._selection.bindings
        bounds = (after, ID_MAX if through is None else through, limit)
        if isinstance(bindings, dict):
            bindings = bindings | dict(zip(_BOUNDS, bounds, strict=True))
            placeholders = [f":{name}" for name in _BOUNDS]
        else:
            bindings = [*bindings, *bounds]
            placeholders = ["?"] * len(bounds)
        row_id = f"followed.{quoted(self.id_column)}"
        sql = (
            f"SELECT * FROM ({self._selection.sql}) AS followed "  # noqa: S608
            f"WHERE {row_id} > {placeholders[0]} AND {row_id} <= {placeholders[1]} "
            f"ORDER BY {row_id} LIMIT {placeholders[2]}"
        )
        return self.head_request().add(sql, [bindings])
