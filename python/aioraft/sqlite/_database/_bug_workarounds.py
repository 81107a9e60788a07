"""Rewrites statements that would stop every node because of a bug in SQLite.

- The `snippet()` of FTS3 and FTS4 reports a NULL marker as a lack of memory, which cannot be told from a real one. It
  gets an empty marker instead, which is what NULL means in FTS5. Schema changes are left alone: their text is stored.
- In older releases, such as 3.40, an option of the trigram tokenizer without a value crashes the process. It gets an
  invalid value, which causes the same error as in later releases.

A rewrite must not change the outcome of any other statement, including its column names and its errors (rule E25).
"""

from __future__ import annotations

import itertools
import re
from collections.abc import Iterator, Sequence
from typing import Final

from .._sql_tokenizer import unquoted

# The argument keeps its neighboring tokens, which a syntax error quotes.
_MARKER_PREFIX: Final = "/*aioraft<*/ifnull(coalesce(NULL,"
_MARKER_SUFFIXES: Final = {",": ",NULL),'')/*>aioraft*/", ")": "),'')/*>aioraft*/"}
"""By the token that follows the argument."""

_BEFORE_EXPRESSION: Final = re.compile(
    r"[-+*/%&~,(=<>|]|SELECT|DISTINCT|ALL|WHERE|ON|HAVING|BY|AND|OR|NOT|IS|LIKE|GLOB|BETWEEN|CASE|WHEN|THEN|ELSE"
)
_AFTER_CTE_COLUMNS: Final = re.compile(r"AS (NOT )?(MATERIALIZED )?\(")

_TRIGRAM_WITHOUT_VALUE: Final = re.compile(r" *(porter +)*trigram( +\w+ +\w+)* +\w+ *")


def with_safe_snippets(sql: str, tokens: Sequence[re.Match[str]], words: Sequence[str]) -> str:
    """Return `sql` with each marker of `snippet()` wrapped, so that NULL becomes an empty string.

    The markers are its second to fourth arguments. `words` are the tokens in upper case.
    """
    # A quoted name may refer to a subquery's column by the text of its expression.
    if any(word[0] != "'" and "SNIPPET" in word and "(" in word for word in words):
        return sql
    insertions: list[tuple[int, str]] = []
    for start, end in _nullable_markers(words):
        insertions.append((tokens[start].start(), _MARKER_PREFIX))
        insertions.append((tokens[end].start(), _MARKER_SUFFIXES[words[end]]))
    parts: list[str] = []
    copied_end = 0
    for offset, text in sorted(insertions):
        parts += (sql[copied_end:offset], text)
        copied_end = offset
    return "".join(parts) + sql[copied_end:]


def original_column_name(name: str) -> str:
    """Remove the wrappers from a column's name. A column without AS is named after the text of its expression."""
    for inserted in (_MARKER_PREFIX, *_MARKER_SUFFIXES.values()):
        name = name.replace(inserted, "")
    return name


def _nullable_markers(words: Sequence[str]) -> Iterator[tuple[int, int]]:
    """Yield the token range of each marker in a call of `snippet()`, unless it is a literal string or number."""
    for delimiters in _argument_lists(words):
        position = delimiters[0] - 1
        if position < 1 or unquoted(words[position]) != "snippet":
            continue
        # A table or a common table expression may have this name too.
        if not _BEFORE_EXPRESSION.fullmatch(words[position - 1]):
            continue
        closing = delimiters[-1]
        if _AFTER_CTE_COLUMNS.match(" ".join(words[closing + 1 : closing + 5])):
            continue
        for comma, end in itertools.pairwise(delimiters[1:5]):
            start = comma + 1
            is_literal = end == start + 1 and words[start][0] in "'0123456789"
            if start < end and not is_literal:
                yield start, end


def _argument_lists(words: Sequence[str]) -> Iterator[list[int]]:
    """For each pair of parentheses, yield its positions, with those of its own commas between them.

    A list with an ORDER BY is left out, because that would be a malformed call. One pass serves all calls, however
    deeply they are nested.
    """
    open_lists: list[list[int]] = []
    ordered: set[int] = set()
    for position, word in enumerate(words):
        if word == "(":
            open_lists.append([position])
        elif not open_lists:
            continue
        elif word == ",":
            open_lists[-1].append(position)
        elif word == "ORDER":
            ordered.add(open_lists[-1][0])
        elif word == ")":
            delimiters = open_lists.pop()
            if delimiters[0] not in ordered:
                yield [*delimiters, position]


def with_safe_tokenizer(sql: str, tokens: Sequence[re.Match[str]], words: Sequence[str]) -> str:
    """Return a CREATE VIRTUAL TABLE with an invalid value for an option of the trigram tokenizer that has none."""
    names = [unquoted(word) for word in words]
    if ("using", "fts5") not in itertools.pairwise(names):
        return sql
    for position in range(2, len(words)):
        if names[position - 2 : position] != ["tokenize", "="]:
            continue
        options = names[position].replace("'", " ")
        if _TRIGRAM_WITHOUT_VALUE.fullmatch(options):
            closing_quote = tokens[position].end() - 1
            # The word "missing" becomes the option's value, which SQLite rejects with an ordinary error.
            return f"{sql[:closing_quote]} missing{sql[closing_quote:]}"
    return sql
