"""Protects FTS3 and FTS4 indexes from the length limit, and warns where that is not possible.

Such an index keeps all occurrences of a word in one blob. If a merge of segments makes that longer than the limit,
SQLite silently stores NULL. Most merges run at a savepoint or a commit, where the writer has no limit. But one can also
run within a caller's statement, whose limit is part of the format (rule E25). FTS5 splits its index into small pages.
"""

from __future__ import annotations

import contextlib
import logging
import re
import sqlite3
from collections.abc import Iterator
from typing import Final

from .._connections import Writer
from .._sql_normalization import normalised
from .._sql_tokenizer import folded, quoted
from .._virtual_tables import module_of
from ._format import VALUE_BYTES_MAX

_WARNING_BYTES: Final = VALUE_BYTES_MAX // 2
"""The size of a whole index that causes a warning. Finding its most frequent word would take a full scan."""

_CHANGES_PER_CHECK: Final = 1000
"""Each block that is written to an index counts as a changed row."""

_COMPUTED_CONTENT: Final = re.compile(r" (CONTENT|UNCOMPRESS) = ")

_log: Final = logging.getLogger("aioraft.sqlite")


def fts3_tables(db: sqlite3.Connection) -> dict[str, str]:
    """Return the definition of each FTS3 or FTS4 table, by its name in lower case."""
    virtual_tables = db.execute("SELECT name, sql FROM sqlite_master WHERE type = 'table' AND NOT rootpage")
    return {folded(name): sql for name, sql in virtual_tables if module_of(sql) in ("fts3", "fts4")}


def may_run_unlimited(db: sqlite3.Connection, table: str, command: str) -> bool:
    """Whether a command such as 'optimize' concerns an FTS3 or FTS4 index, and computes no application values.

    Such a command may run without the length limit. A rebuild may not if it reads its text from another table or
    through a function.
    """
    definition = fts3_tables(db).get(table)
    if definition is None:
        return False
    if command == "rebuild":
        return _COMPUTED_CONTENT.search(normalised(definition)) is None
    return command == "optimize" or command.startswith("merge=")


def size_warnings(db: sqlite3.Connection) -> Iterator[str]:
    """Yield a warning for each index that is large enough for one word to approach the length limit."""
    for table in fts3_tables(db):
        # `end_block` has a block number and the segment's size, which is negative during an incremental merge.
        segment_bytes = "abs(substr(end_block, instr(end_block, ' ')))"
        segments = quoted(f"{table}_segdir")
        [(index_bytes,)] = db.execute(f"SELECT total({segment_bytes}) FROM {segments}")  # noqa: S608
        if index_bytes > _WARNING_BYTES:
            yield (
                f"the FTS3 or FTS4 index of {table!r} exceeds 8 MiB. Once a single word takes 16 MiB of it (several "
                "million occurrences), a write can corrupt it, which can stop every node: migrate the table to FTS5"
            )


class IndexSizeMonitor:
    """Checks the `size_warnings` after every thousand changed rows, and logs each once in a node's run."""

    def __init__(self, writer: Writer) -> None:
        self._checked_at_rows = -_CHANGES_PER_CHECK
        self._writer = writer
        self._logged: set[str] = set()

    def check_if_due(self) -> None:
        """Log any new warning about an index's size, if enough rows have changed since the last check."""
        changed_rows = self._writer.changed_rows
        if 0 <= changed_rows - self._checked_at_rows < _CHANGES_PER_CHECK:  # the counter wraps at 32 bits
            return
        self._checked_at_rows = changed_rows
        # Nodes check at different entries, so an error must not become an outcome. The writer still records a fault.
        with contextlib.suppress(sqlite3.Error):
            for warning in size_warnings(self._writer):
                if warning not in self._logged:
                    self._logged.add(warning)
                    _log.warning("%s", warning)
