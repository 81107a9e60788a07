"""Estimates from its text whether SQL undoes other SQL. This decides where names and comments leave doubt.

The patterns here search an *outline*, which is the SQL in a uniform spelling: see `_outline`.
"""

from __future__ import annotations

import re
from typing import Final

from ..._sql_tokenizer import TOKEN, tokens_of, unquoted

# These match the result of `_outline`. A table is (name, ""), and a column is (table, name).
_CREATES_TABLE: Final = re.compile(r"; create (?:virtual )?table (?:if not exists )?(\S+)()")
_ADDS_COLUMN: Final = re.compile(r"; alter table (\S+) add (?:column )?(\S+)")
_DROPS_TABLE: Final = re.compile(r"; drop table (?:if exists )?(\S+)()")
_DROPS_COLUMN: Final = re.compile(r"; alter table (\S+) drop (?:column )?(\S+)")
_CONSTRAINT: Final = re.compile(r" (check|unique|not null|references) ")
_REMOVES: Final = re.compile(r"; (drop|delete|alter table \S+ drop) ")
_BUILDS: Final = re.compile(r"; (create|insert|replace|update|with|alter table \S+ (add|rename)) ")


def removes_data(sql: str) -> bool:
    """Whether any statement is a DROP or a DELETE, or drops a column."""
    return _REMOVES.search(_outline(sql)) is not None


def only_removes(sql: str) -> bool:
    """Whether the SQL removes something, and neither creates nor writes anything."""
    outline = _outline(sql)
    return _REMOVES.search(outline) is not None and _BUILDS.search(outline) is None


def undoes(sql: str, original: str, *, allow_assertions: bool = False) -> bool:
    """Whether `sql` only removes things, including a table or column that `original` creates but does not read.

    With `allow_assertions`, a table that only seems to check a query's rows does not count.
    """
    # This is called for many comments of a script, so it must not read all of a long one each time.
    first_word = next((token[1].lower() for token in TOKEN.finditer(sql) if token[1]), "")
    if first_word not in ("drop", "delete", "alter", "begin", "pragma"):
        return False
    outline = _outline(sql)
    dropped = {*_DROPS_TABLE.findall(outline), *_DROPS_COLUMN.findall(outline)}
    if not dropped or _BUILDS.search(outline):
        return False
    original = _outline(original)
    created = {*_CREATES_TABLE.findall(original), *_ADDS_COLUMN.findall(original)}
    if allow_assertions:
        dropped = {(table, column) for table, column in dropped if column or not _is_assertion(table, original)}
    return any(not _is_read(table, column, original) for table, column in dropped & created)


def _is_read(table: str, column: str, outline: str) -> bool:
    """Whether the outline reads the column, or the table if `column` is empty. Dropping such a helper is no undo."""
    if column:
        return outline.count(f" {column} ") > 1
    return f" from {table} " in outline or f" join {table} " in outline


def _is_assertion(table: str, outline: str) -> bool:
    """Whether the outline fills the table from a query, and the table has a constraint but no primary key."""
    name = re.escape(table)
    definition = re.search(rf"; create table (if not exists )?{name} [^;]*", outline)
    if definition is None or " primary key " in definition[0] or not _CONSTRAINT.search(definition[0]):
        return False
    return re.search(rf" into {name} ([^;]* )?select ", outline) is not None


def _outline(sql: str) -> str:
    """Return the tokens in lower case and without quotes, between spaces. A semicolon precedes each statement."""
    words = [re.sub(r"\s", "_", unquoted(token)) for token in tokens_of(sql)]
    return " ".join([";", *words, ";"])
