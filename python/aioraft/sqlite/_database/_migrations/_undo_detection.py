"""Estimates from its text whether SQL undoes other SQL. This decides where names and comments leave doubt.

The patterns here search an *outline*, which is the SQL in a uniform spelling: see `_outline`. A *cut* is an offset
in an outline, which divides it into the original SQL and the SQL that may undo it.
"""

from __future__ import annotations

import bisect
import functools
import itertools
import re
import sys
from collections.abc import Iterator
from typing import Final, TypeAlias

from ..._sql_tokenizer import next_token, scan, tokens_of, unquoted

_Target: TypeAlias = tuple[str, str]
"""A table is (name, ""), and a column is (table, name)."""

# These match the result of `_outline`. The groups of the first four are a `_Target`.
_CREATES_TABLE: Final = re.compile(r"; create (?:virtual )?table (?:if not exists )?(\S+)()")
_ADDS_COLUMN: Final = re.compile(r"; alter table (\S+) add (?:column )?(\S+)")
_DROPS_TABLE: Final = re.compile(r"; drop table (?:if exists )?(\S+)()")
_DROPS_COLUMN: Final = re.compile(r"; alter table (\S+) drop (?:column )?(\S+)")
_DEFINITION: Final = re.compile(r"; create table (?:if not exists )?(\S+)[^;]*")
_CONSTRAINT: Final = re.compile(r" (check|unique|not null|references) ")
_PRIMARY_KEY: Final = re.compile(r" primary key ")
_READS_TABLE: Final = re.compile(r" (?:from|join)(?= (\S+) )")
_WORD: Final = re.compile(r" (\S*)(?= )")
_REMOVES: Final = re.compile(r"; (?=(drop|delete|alter table \S+ drop) )")
_BUILDS: Final = re.compile(r"; (?=(create|insert|replace|update|with|alter table \S+ (add|rename)) )")

_SPACE: Final = re.compile(r"\s")

_FIRST_WORDS_OF_UNDO: Final = frozenset({"drop", "delete", "alter", "begin", "pragma"})

_HEAD_WORDS: Final = 7
"""Enough of a statement for the patterns that tell what it removes or builds."""

_NEVER: Final = sys.maxsize
"""An offset after every cut."""


def removes_data(sql: str) -> bool:
    """Whether any statement is a DROP or a DELETE, or drops a column."""
    return _REMOVES.search(_outline(sql)) is not None


def only_removes(sql: str) -> bool:
    """Whether the SQL removes something, and neither creates nor writes anything."""
    outline = _outline(sql)
    return _REMOVES.search(outline) is not None and _BUILDS.search(outline) is None


def undoes(sql: str, original: str) -> bool:
    """Whether `sql` only removes things, including a table or column that `original` creates but does not read."""
    first_token = _first_token(sql, 0)
    if first_token is None or first_token[0].lower() not in _FIRST_WORDS_OF_UNDO:
        return False
    outline = _outline(sql)
    dropped = _last_drops(outline)
    if not dropped or _BUILDS.search(outline):
        return False
    original = _outline(original)
    return any(target in dropped and len(original) in cuts for target, cuts in _unread_cuts(original).items())


class DividedScript:
    """Tells what the SQL after any comment of a script does. An `offset` is the start or the end of a comment.

    A script can have thousands of comments, so it is not read again for each. Most scripts raise no question that
    needs their outline, so that is made on demand.
    """

    def __init__(self, sql: str) -> None:
        self.sql = sql
        self._gap = range(0)
        """The offsets between the last comment that `undoes_at` was given and the next token."""
        self._may_undo_after_gap = False

    def has_sql_before(self, offset: int) -> bool:
        return self._sql_extent.start < offset

    def has_sql_after(self, offset: int) -> bool:
        return offset < self._sql_extent.stop

    def removes_data_after(self, offset: int) -> bool:
        """Return `removes_data(sql[offset:])`."""
        return self._index.removes_data(self._index.position_at(offset))

    def undoes_at(self, offset: int, *, allow_assertions: bool) -> bool:
        """Return `undoes(sql[offset:], sql[:offset])`.

        With `allow_assertions`, a table that only seems to check a query's rows does not count.
        """
        if offset not in self._gap:
            token = _first_token(self.sql, offset)
            self._gap = range(offset, _NEVER if token is None else token.start())
            self._may_undo_after_gap = token is not None and token[0].lower() in _FIRST_WORDS_OF_UNDO
        return self._may_undo_after_gap and self._index.undoes(self._index.position_at(offset), allow_assertions)

    @functools.cached_property
    def _sql_extent(self) -> range:
        """The offsets from the first token to the last one, apart from semicolons."""
        start = _NEVER
        stop = 0
        for token in scan(self.sql):
            if token[1] not in (None, ";"):
                start = min(start, token.start())
                stop = token.end()
        return range(start, stop)

    @functools.cached_property
    def _index(self) -> _OutlineIndex:
        return _OutlineIndex(self.sql)


class _OutlineIndex:
    """Where a script removes, builds and undoes things. A `position` is the number of tokens before a comment."""

    def __init__(self, sql: str) -> None:
        self._token_starts = [token.start() for token in scan(sql) if token[1]]
        outline = _outline(sql)
        self._words = outline.split(" ")[1:]
        self._cuts = list(itertools.accumulate((len(word) + 1 for word in self._words), initial=len("; ")))
        self._last_removal = _last_start(_REMOVES, outline)
        self._last_build = _last_start(_BUILDS, outline)
        self._unread_cuts = _unread_cuts(outline)
        self._assertion_cuts = _assertion_cuts(outline)
        self._last_drops = _last_drops(outline)
        # Consecutive comments have the same position, and the words after it may be long.
        self.removes_data = functools.cache(self._removes_data)
        self.undoes = functools.cache(self._undoes)
        self._undoing_positions = functools.cache(self._find_undoing_positions)

    def position_at(self, offset: int) -> int:
        return bisect.bisect_left(self._token_starts, offset)

    def _removes_data(self, position: int) -> bool:
        return self._cuts[position] <= self._last_removal or _REMOVES.match(self._head(position)) is not None

    def _undoes(self, position: int, allow_assertions: bool) -> bool:
        cut = self._cuts[position]
        head = self._head(position)
        if cut <= self._last_build or _BUILDS.match(head):
            return False
        if position in self._undoing_positions(allow_assertions):
            return True
        drop = _DROPS_TABLE.match(head) or _DROPS_COLUMN.match(head)
        if drop is None:
            return False
        return any(cut in cuts for cuts in self._undoable_cuts((drop[1], drop[2]), allow_assertions))

    def _head(self, position: int) -> str:
        """Return the first words after a comment. They count as a new statement, even without a semicolon."""
        return " ".join([";", *self._words[position : position + _HEAD_WORDS]])

    def _find_undoing_positions(self, allow_assertions: bool) -> set[int]:
        """Return the positions after which a semicolon begins a statement that undoes something."""
        spans = sorted(
            (cuts.start, min(cuts.stop, last_drop + 1))
            for target, last_drop in self._last_drops.items()
            for cuts in self._undoable_cuts(target, allow_assertions)
        )
        positions: set[int] = set()
        covered = 0
        for start, stop in spans:
            first = max(covered, bisect.bisect_left(self._cuts, start))
            covered = max(covered, bisect.bisect_left(self._cuts, stop))
            positions.update(range(first, covered))
        return positions

    def _undoable_cuts(self, target: _Target, allow_assertions: bool) -> Iterator[range]:
        """Yield the cuts after which it would be an undo to drop the target."""
        unread = self._unread_cuts.get(target, range(0))
        assertion = self._assertion_cuts.get(target) if allow_assertions else None
        if assertion:
            yield range(unread.start, min(unread.stop, assertion.start))
            yield range(max(unread.start, assertion.stop), unread.stop)
        else:
            yield unread


def _unread_cuts(outline: str) -> dict[_Target, range]:
    """Return the cuts before which each target is created, but not read. Dropping a helper that was read is no undo.

    A column counts as read when its name occurs again.
    """
    table_reads: dict[str, int] = {}
    for read in _READS_TABLE.finditer(outline):
        table_reads.setdefault(read[1], read.end(1))
    first_mentions: dict[str, int] = {}
    second_mentions: dict[str, int] = {}
    for word in _WORD.finditer(outline):
        if word.start() > first_mentions.setdefault(word[1], word.end()):
            second_mentions.setdefault(word[1], word.end())

    cuts: dict[_Target, range] = {}
    for created in itertools.chain(_CREATES_TABLE.finditer(outline), _ADDS_COLUMN.finditer(outline)):
        table, column = created.groups()
        first_read = second_mentions.get(column, _NEVER) if column else table_reads.get(table, _NEVER)
        cuts.setdefault((table, column), range(created.end(), first_read))
    return cuts


def _assertion_cuts(outline: str) -> dict[_Target, range]:
    """Return the cuts before which each table is filled from a query, and has a constraint but no primary key."""
    fills = _first_fills(outline)
    cuts: dict[_Target, range] = {}
    for definition in _DEFINITION.finditer(outline):
        table = definition[1]
        start = max(fills.get(table, _NEVER), _first_end(_CONSTRAINT, definition))
        cuts.setdefault((table, ""), range(start, _first_end(_PRIMARY_KEY, definition)))
    return cuts


def _first_fills(outline: str) -> dict[str, int]:
    """Return for each table where a SELECT first follows its name after INTO, within one statement."""
    fills: dict[str, int] = {}
    tables: list[str] = []
    for previous, word in itertools.pairwise(_WORD.finditer(outline)):
        if word[1] == "select":
            while tables:
                fills.setdefault(tables.pop(), word.end())
        elif ";" in word[1]:
            tables.clear()
        if previous[1] == "into":
            tables.append(word[1])
    return fills


def _last_drops(outline: str) -> dict[_Target, int]:
    """Return where the last statement begins that drops each target."""
    drops = itertools.chain(_DROPS_TABLE.finditer(outline), _DROPS_COLUMN.finditer(outline))
    return {(drop[1], drop[2]): drop.start() for drop in drops}


def _last_start(pattern: re.Pattern[str], outline: str) -> int:
    """Return where the last match begins; -1 if there is none."""
    return max((found.start() for found in pattern.finditer(outline)), default=-1)


def _first_end(pattern: re.Pattern[str], within: re.Match[str]) -> int:
    """Return where the first match inside another match ends."""
    found = pattern.search(within.string, within.start(), within.end())
    return _NEVER if found is None else found.end()


def _first_token(sql: str, offset: int) -> re.Match[str] | None:
    """Return the first token from `offset` on, apart from comments."""
    while (token := next_token(sql, offset)) is not None and token[1] is None:
        offset = token.end()
    return token


def _outline(sql: str) -> str:
    """Return the tokens in lower case and without quotes, between spaces. A semicolon precedes each statement."""
    words = [_SPACE.sub("_", unquoted(token)) for token in tokens_of(sql)]
    return " ".join([";", *words, ";"])
