"""Recognizes virtual tables, such as full-text indexes and R-trees, and their shadow tables.

A *shadow table* is an ordinary table in which a virtual table keeps its data. Its name is that of the virtual table,
with a suffix that depends on the module.
"""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Iterator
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

RTREES_DEPEND_ON_CONNECTION: Final = sqlite3.sqlite_version_info < (3, 44)
"""Whether the shape of an R-tree after a deletion depends on the earlier statements of the connection."""

_RTREE_PAGE_BYTES_MIN: Final = 4096
"""From this page size on, the nodes of any new R-tree have the same capacity."""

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


def rtree_warnings(cursor: sqlite3.Cursor, *, are_reset: bool) -> Iterator[str]:
    """Yield why the R-trees of the replicas may have different shapes, and so return rows in different orders.

    `are_reset` says whether the state machine resets the connection's state before it writes to one (rule E29).
    """
    definitions = cursor.execute("SELECT CAST(sql AS BLOB) FROM sqlite_master WHERE type = 'table' AND NOT rootpage")
    modules = [module_of(sql.decode(errors="replace")) for (sql,) in definitions.fetchall()]
    if not any(INDEX_SUFFIXES.get(module) == RTREE_INDEX for module in modules):
        return
    if RTREES_DEPEND_ON_CONNECTION and not are_reset:
        yield (
            f"with SQLite {sqlite3.sqlite_version}, the order of an R-tree's rows can differ between the nodes after a "
            "deletion: give each query of it in apply() an ORDER BY, even in INSERT ... SELECT, or use SQLite 3.44"
        )
    [(page_bytes,)] = cursor.execute("PRAGMA page_size").fetchall()
    if page_bytes < _RTREE_PAGE_BYTES_MIN:
        yield (
            f"with a page_size of {page_bytes}, the order of an R-tree's rows can differ from that on a node with "
            "another page_size: give each query of it in a write an ORDER BY, or keep that size on all nodes"
        )
