"""Which tables and columns replicas compare, and the statements that read them in the order of their keys.

Whatever can differ between equal replicas is left out: the text of the schema, statistics, virtual columns, and the
indexes behind virtual tables, whose layout depends on the batches and the release.
"""

from __future__ import annotations

import contextlib
import sqlite3
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from ._sql_normalization import sql_digest
from ._sql_tokenizer import folded, quoted
from ._virtual_tables import INDEX_SUFFIXES, RTREE_INDEX, VIRTUAL_TABLES, module_of

_INTERNAL_TABLES: Final = frozenset({"aioraft_position", "aioraft_schema"})

_STORED_COLUMN_KINDS: Final = (0, 3)
"""Values of `hidden` in `PRAGMA table_xinfo`: ordinary columns, and generated ones that are stored."""


class KeyColumn(NamedTuple):
    """One column of the key by which a table is read in order."""

    name: str
    collation: str = ""
    """The COLLATE clause."""
    is_descending: bool = False

    @property
    def expression(self) -> str:
        return f"{self.name} {self.collation}"

    @property
    def follows(self) -> str:
        """The operator that selects later values."""
        return "<" if self.is_descending else ">"


class OrderedTable(NamedTuple):
    """The SQL fragments for reading a table in the order of its key, and for resuming after any row."""

    source: str
    """The FROM clause."""
    key: Sequence[KeyColumn]
    columns: Sequence[str]
    """The columns that are selected after the key."""

    def statements(self, after: Sequence[str] = ()) -> Iterator[tuple[str, int]]:
        """Yield the statements that return all rows after a key, and how many of its values each one takes.

        `after` has the SQL of that key's parameters. Each row begins with its key. A comparison of row values would
        need only one statement, but cannot mix ASC and DESC.
        """
        if not after:
            yield self._select(["1"], self.key), 0
        for depth in reversed(range(len(after))):
            conditions = [f"{self.key[number].expression} = {after[number]}" for number in range(depth)]
            last = self.key[depth]
            conditions.append(f"{last.expression} {last.follows} {after[depth]}")
            yield self._select(conditions, self.key[depth:]), depth + 1

    def last_key_statement(self) -> str:
        """Return a query for the key of the table's last row."""
        backwards = [column._replace(is_descending=not column.is_descending) for column in self.key]
        return self._replace(columns=())._select(["1"], backwards) + " LIMIT 1"

    def _select(self, conditions: Sequence[str], order: Sequence[KeyColumn]) -> str:
        """Return the query for the key and the columns of the rows that meet all `conditions`, sorted by `order`."""
        values = ", ".join([*(column.expression for column in self.key), *self.columns])
        terms = ", ".join(column.expression + (" DESC" if column.is_descending else "") for column in order)
        return f"SELECT {values} FROM {self.source} WHERE {' AND '.join(conditions)} ORDER BY {terms}"  # noqa: S608


class Tables:
    """The compared tables of a database. The cursor must return text as `str`."""

    def __init__(self, cursor: sqlite3.Cursor) -> None:
        """List the tables to compare: all but the internal ones and the indexes of virtual tables."""
        self._cursor = cursor
        self._rtrees: set[str] = set()
        # One row for all names, because fetching each row has to wait for the GIL.
        stored = "SELECT group_concat(hex(name)) FROM main.sqlite_master WHERE type = 'table' AND rootpage"
        [(listed,)] = cursor.execute(stored).fetchall()
        spellings = [bytes.fromhex(name).decode(errors="replace") for name in (listed or "").split(",")]
        self.spellings = {folded(spelling): spelling for spelling in spellings}
        """The name to show for each lower-case name. The `_content` table of a full-text table has its owner's."""
        names = {name for name in self.spellings if not name.startswith("sqlite_") or name == "sqlite_sequence"}
        for spelling, sql in cursor.execute(VIRTUAL_TABLES).fetchall():
            name = folded(spelling)
            self.spellings[name] = spelling
            # A virtual table keeps its index in shadow tables, which have its name and one of these suffixes.
            suffixes = INDEX_SUFFIXES.get(module_of(sql))
            if suffixes is None:  # an extension's shadow tables can have any suffix
                names = {other for other in names if not other.startswith(f"{name}_")}
            else:
                names -= {f"{name}_{suffix}" for suffix in suffixes}
            # An R-tree is compared through the virtual table itself, and a full-text table through its `_content`
            # table.
            if suffixes is RTREE_INDEX:
                self._rtrees.add(name)
            elif suffixes is not None:
                self.spellings[f"{name}_content"] = spelling
        self.names = sorted((names - _INTERNAL_TABLES) | self._rtrees)
        """The compared tables, in lower case, because the members' schemas may differ in the case of a name."""

    def ordered(self, name: str) -> OrderedTable:
        """Return how to read a table in key order. Raises `sqlite3.NotSupportedError` if it has no usable key."""
        table = f"main.{quoted(name)}"
        if name == "sqlite_sequence":  # a counter at 0 is the same as none
            counters = "(SELECT lower(name) AS name, seq FROM main.sqlite_sequence WHERE seq)"
            return OrderedTable(counters, [KeyColumn("name")], ["seq"])
        if name in self._rtrees:  # it cannot be read in the order of its IDs, but its shadow table can
            source = f"main.{quoted(f'{name}_rowid')} AS ids CROSS JOIN {table} AS boxes ON boxes.rowid = ids.rowid"
            return OrderedTable(source, [KeyColumn("ids.rowid")], ["boxes.*"])

        described = self._cursor.execute(f"PRAGMA main.table_xinfo({quoted(name)})").fetchall()
        stored = {quoted(column): in_key for _, column, *_, in_key, kind in described if kind in _STORED_COLUMN_KINDS}
        columns = [column for column, in_key in stored.items() if not in_key]
        for _, index, _, origin, *_ in self._cursor.execute(f"PRAGMA main.index_list({quoted(name)})").fetchall():
            if origin == "pk":
                key = self._key_without_rowid(index)
                if key:
                    return OrderedTable(f"{table} INDEXED BY {quoted(index)}", key, columns)
                columns = [*stored]  # this primary key is not the rowid
        taken = {column.lower() for _, column, *_ in described}
        for alias in ("_rowid_", "rowid", "oid"):
            if alias not in taken:
                return OrderedTable(f"{table} NOT INDEXED", [KeyColumn(alias)], columns)
        raise sqlite3.NotSupportedError("its columns hide all names of its rowid")

    def _key_without_rowid(self, primary_index: str) -> list[KeyColumn]:
        """Return the primary key of a WITHOUT ROWID table, and nothing for another table."""
        parts = self._cursor.execute(f"PRAGMA main.index_xinfo({quoted(primary_index)})").fetchall()
        # Column -1 is the rowid, which the index has only if its table does.
        if any(column_number == -1 for _, column_number, *_ in parts):
            return []
        return [
            KeyColumn(quoted(column), f"COLLATE {quoted(collation)}", bool(is_descending))
            for _, _, column, is_descending, collation, is_key in parts
            if is_key
        ]


def comparable_content(cursor: sqlite3.Cursor) -> bytes:
    """Return the schema without its layout, and the rows that replicas compare, a line for each.

    Tests compare replicas by this text. A table that cannot be read in the order of a key is left out.
    """
    schema = cursor.execute("SELECT type, lower(name), sql FROM sqlite_master ORDER BY 1, 2").fetchall()
    lines = [f"CREATE {kind.upper()} {name}, with the SQL digest {sql_digest(sql or '')}" for kind, name, sql in schema]
    tables = Tables(cursor)
    for name in tables.names:
        with contextlib.suppress(sqlite3.NotSupportedError):
            for statement, _ in tables.ordered(name).statements():
                lines += (f"{name} {row!r}" for row in cursor.execute(statement))
    return "\n".join(lines).encode()
