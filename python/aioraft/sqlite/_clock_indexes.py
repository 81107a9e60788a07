"""Finds the indexes that would read the clock for some row (rule E31).

SQLite computes a row's index entries again to change or delete that row. A date function reads the text 'now' as the
current time, so it then gives another key, and the index is corrupt. SQLite's own functions reject such a row. The
writer's replacements cannot, because a Python function does not know from where it is called.

An index computes its expressions, its WHERE clause, and the VIRTUAL columns that it uses. A STORED column is computed
only when its row is written. No entry's outcome depends on this module, so its rules may change.
"""

from __future__ import annotations

import contextlib
import functools
import itertools
import re
import sqlite3
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple, TypeAlias

from ._date_rules import DATE_FUNCTIONS
from ._sql_tokenizer import folded, split_script, tokens_of, unquoted

_Tokens: TypeAlias = "list[str | _Tokens]"
"""Tokens in lower case. A nested list stands for a pair of parentheses, and has the tokens between them."""

_NUMERIC_TYPES: Final = frozenset({"int", "integer", "real"})
_NUMERIC_MODIFIERS: Final = (["'unixepoch'"], ["'julianday'"])
"""With one of these as its first modifier, a function returns NULL unless its time value is a number."""
_CLOCK_LITERALS: Final = frozenset({"now", "subsec", "subsecond"})
_ARITHMETIC: Final = ("+", "-", "*", "/", "%")

_VIRTUAL_COLUMN: Final = 2
"""A value of `hidden` in `PRAGMA table_xinfo`."""

_UNDEFINED_NAME: Final = re.compile(r"no such (function|collation sequence): (.*)")


class ClockIndex(NamedTuple):
    """An index in which a date function may get the text 'now'."""

    name: str
    table: str
    function: str

    def describe(self) -> str:
        """Return the problem, and what to write instead."""
        return (
            f"the index {self.name} on {self.table} computes {self.function}() of a value that may be the text 'now', "
            "and such a row would corrupt it. Index the column itself and search it by range, or index substr(column, "
            f"1, 10), or a STORED generated column. For numbers, add the modifier 'unixepoch' or 'julianday'"
        )


def clock_indexes(cursor: sqlite3.Cursor) -> Iterator[ClockIndex]:
    """Yield the indexes of a database that would read the clock, including those of UNIQUE constraints."""
    indexes = _text_rows(
        cursor,
        "SELECT CAST(i.name AS BLOB), CAST(ifnull(i.sql, '') AS BLOB), CAST(t.name AS BLOB), CAST(t.sql AS BLOB) "
        "FROM sqlite_master AS i JOIN sqlite_master AS t ON t.name = i.tbl_name "
        "WHERE i.type = 'index' AND t.type = 'table' ORDER BY i.name",
    )
    for name, index_sql, table_name, table_sql in indexes:
        if not (_calls_date_function(index_sql) or _calls_date_function(table_sql)):
            continue
        table = _Table(cursor, table_name, table_sql)
        keys = _text_rows(cursor, "SELECT CAST(name AS BLOB) FROM pragma_index_info(?) WHERE name NOT NULL", name)
        # What precedes the first parenthesis only names the index and its table.
        expressions = list(itertools.dropwhile(lambda token: isinstance(token, str), _parse(index_sql)))
        function = table.function_reading_clock(expressions, [folded(key) for (key,) in keys])
        if function is not None:
            yield ClockIndex(name, table_name, function)


@functools.lru_cache(maxsize=16)
def clock_index_after(scripts: tuple[str, ...]) -> ClockIndex | None:
    """Return an index that would read the clock once all these versions of a schema have run; None if there is none."""
    scripts = tuple(script for script in scripts if "\0" not in script)  # such a version cannot run
    if not any(map(_calls_date_function, scripts)):
        return None
    with contextlib.closing(sqlite3.connect(":memory:", isolation_level=None)) as db:
        for statement in itertools.chain.from_iterable(map(split_script, scripts)):
            words = [token.upper() for token in tokens_of(statement)[:2]]
            if words[:1] in (["CREATE"], ["ALTER"], ["DROP"]) and "TRIGGER" not in words:
                _try_to_define(db, statement)
        return next(clock_indexes(db.cursor()), None)


def _try_to_define(db: sqlite3.Connection, statement: str) -> None:
    """Run a schema change, with stand-ins for the application's functions and collations.

    An error is ignored here. It is reported when the version runs.
    """
    stand_ins = set[str]()
    while True:
        try:
            db.execute(statement)
        except sqlite3.Error as error:
            undefined = _UNDEFINED_NAME.search(str(error))
            if undefined is None or undefined[0] in stand_ins:
                return
            stand_ins.add(undefined[0])
            if undefined[1] == "function":
                db.create_function(undefined[2], -1, lambda *_: None, deterministic=True)
            else:
                db.create_collation(undefined[2], lambda _left, _right: 0)
        else:
            return


class _Table:
    """The columns of one table, as far as they decide whether an expression can read the clock."""

    def __init__(self, cursor: sqlite3.Cursor, name: str, sql: str) -> None:
        tokens = _parse(sql)
        body = next(token for token in tokens if isinstance(token, list))
        is_strict = "strict" in tokens[tokens.index(body) :]
        columns = _text_rows(
            cursor,
            "SELECT CAST(name AS BLOB), CAST(type AS BLOB), CAST(hidden AS BLOB) FROM pragma_table_xinfo(?)",
            name,
        )
        self._numeric_columns = set[str]()
        self._virtual_columns: dict[str, _Tokens] = {}
        """The expression of each VIRTUAL column."""
        # The definitions of the columns come first, and those of the table's constraints follow.
        for (column, declared_type, hidden), definition in zip(columns, _split_at_commas(body), strict=False):
            if int(hidden) == _VIRTUAL_COLUMN:
                self._virtual_columns[folded(column)] = [definition[definition.index("as") + 1]]
            elif is_strict and folded(declared_type) in _NUMERIC_TYPES:
                self._numeric_columns.add(folded(column))

    def function_reading_clock(self, expressions: _Tokens, columns: Sequence[str]) -> str | None:
        """Return a date function that may read the clock when SQLite computes these expressions and columns."""
        unvisited = dict(self._virtual_columns)
        pending: list[_Tokens] = [expressions, *(unvisited.pop(column) for column in columns if column in unvisited)]
        while pending:
            tokens = pending.pop()
            for token, following in itertools.pairwise([*tokens, ""]):
                if isinstance(token, list):
                    pending.append(token)
                elif isinstance(following, list):
                    if unquoted(token) in DATE_FUNCTIONS and self._may_read_clock(unquoted(token), following):
                        return unquoted(token)
                elif not token.startswith("'") and unquoted(token) in unvisited:
                    pending.append(unvisited.pop(unquoted(token)))
        return None

    def _may_read_clock(self, function: str, tokens: _Tokens) -> bool:
        """Whether a call of a date function may get 'now' as a time value. An omitted one means the same."""
        arguments = _split_at_commas(tokens)
        positions = DATE_FUNCTIONS[function]
        if len(arguments) <= positions[-1]:
            return True
        modifiers = arguments[positions[-1] + 1 :]
        if modifiers and modifiers[0] in _NUMERIC_MODIFIERS:
            return False
        return not all(self._is_never_now(arguments[position]) for position in positions)

    def _is_never_now(self, expression: _Tokens) -> bool:
        """Whether the expression is known to give a number or a fixed date for every row."""
        match expression:
            case [str(literal)] if literal.startswith("'"):
                return unquoted(literal) not in _CLOCK_LITERALS
            case [str(name)]:
                return name[0].isdigit() or unquoted(name) in self._numeric_columns
            case [str(whole), ".", str(_)]:
                return whole.isdigit()
            case ["cast", [*_, "as", str(type_name)]]:
                return type_name in _NUMERIC_TYPES
            case [str(function), list()]:
                # The inner call is checked too. Only `strftime` can return any text.
                return function in DATE_FUNCTIONS and function != "strftime"
            case _:
                return _is_arithmetic(expression)


def _is_arithmetic(expression: _Tokens) -> bool:
    """Whether the expression has a binary arithmetic operator outside of parentheses, and so gives a number."""
    if "case" in expression:
        return False
    for before, operator, after in zip(expression, expression[1:], expression[2:], strict=False):
        follows_operand = isinstance(before, list) or before not in ("|", ">")
        if operator in _ARITHMETIC and follows_operand and after != ">":  # `->` extracts JSON
            return True
    return False


def _calls_date_function(sql: str) -> bool:
    """A quick test, which most schemas fail."""
    return any(after == "(" and unquoted(name) in DATE_FUNCTIONS for name, after in itertools.pairwise(tokens_of(sql)))


def _parse(sql: str) -> _Tokens:
    """Return the tokens of a statement that SQLite has accepted."""
    open_lists: list[_Tokens] = [[]]
    for text in tokens_of(sql):
        if text == "(":
            inner: _Tokens = []
            open_lists[-1].append(inner)
            open_lists.append(inner)
        elif text == ")":
            open_lists.pop()
        else:
            open_lists[-1].append(folded(text))
    return open_lists[0]


def _split_at_commas(tokens: _Tokens) -> list[_Tokens]:
    runs = itertools.groupby(tokens, key=lambda item: item == ",")
    return [list(run) for is_comma, run in runs if not is_comma]


def _text_rows(cursor: sqlite3.Cursor, sql: str, *parameters: str) -> list[list[str]]:
    """Run a query whose values are all blobs, and decode them. That works with any `text_factory`."""
    return [[value.decode(errors="replace") for value in row] for row in cursor.execute(sql, parameters).fetchall()]
