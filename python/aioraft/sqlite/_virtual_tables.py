"""Recognizes virtual tables, such as full-text indexes and R-trees, and their shadow tables.

A *shadow table* is an ordinary table in which a virtual table keeps its data. Its name is that of the virtual table,
with a suffix that depends on the module.
"""

from __future__ import annotations

import re
import sqlite3
from typing import Final

from ._sql_normalization import normalised
from ._sql_tokenizer import folded

_FTS3_INDEX: Final = ("segments", "segdir", "docsize", "stat")
RTREE_INDEX: Final = ("node", "parent", "rowid")
INDEX_SUFFIXES: Final = {
    "fts3": _FTS3_INDEX,
    "fts4": _FTS3_INDEX,
    "fts5": ("data", "idx", "docsize", "config"),
    "rtree": RTREE_INDEX,
    "rtree_i32": RTREE_INDEX,
    "geopoly": RTREE_INDEX,
}
"""The suffixes of the shadow tables that hold a module's index. A full-text table has its documents in `_content`.
`PRAGMA table_list` would name the shadow tables, but only from SQLite 3.37 on, and only for loaded modules."""

SHADOW_SUFFIXES: Final = ("_content", *(f"_{suffix}" for suffixes in INDEX_SUFFIXES.values() for suffix in suffixes))

VIRTUAL_TABLES: Final = "SELECT name, sql FROM main.sqlite_master WHERE type = 'table' AND NOT rootpage"

_MODULE: Final = re.compile(r"\busing\W+(\w+)\W*?(?:\(|$)")


def module_of(create_statement: str) -> str:
    """Return the name after USING, in lower case; empty if there is none."""
    module = _MODULE.search(normalised(create_statement).lower())
    return module[1] if module else ""


def shadow_tables(cursor: sqlite3.Cursor) -> set[str]:
    """Return the names of the tables in which the virtual tables keep their data, in lower case."""
    names: set[str] = set()
    for name, sql in cursor.execute(VIRTUAL_TABLES).fetchall():
        suffixes: tuple[str, ...] = INDEX_SUFFIXES.get(module_of(sql), ())
        if "docsize" in suffixes and " CONTENT = " not in normalised(sql):  # a full-text table with its own documents
            # With the option `content=`, a table of this name would be the application's own.
            suffixes += ("content",)
        names.update(f"{folded(name)}_{suffix}" for suffix in suffixes)
    return names
