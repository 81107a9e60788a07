"""Splits SQL into tokens, statements and function calls, and quotes names.

SQLite's authorizer does not report everything that a statement does, so several rules have to read its text. All of
them use this tokenizer. It accepts any text. Its results decide the outcomes of entries and the stored digests, so they
must be the same in every release.

A *token* is spelled as in the SQL. A *word* is a token in upper case.
"""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

TOKEN: Final = re.compile(
    r"""
    --[^\n]* | /\*.*?(?:\*/|\Z) | \ufeff
    | ( (?:'[^']*')+ | (?:"[^"]*")+ | (?:`[^`]*`)+ | \[[^\]]*\] | [:@\#]?[\w$\x80-\U0010ffff]+ | \S )
    """,
    re.VERBOSE | re.DOTALL | re.ASCII,
)
"""Group 1 is a string, a name, a named placeholder, or one other character. It is None for a comment, and for a byte
order mark between tokens. As in SQLite, a name may contain any non-ASCII character, even a space."""

_BEFORE_TABLE_NAME: Final = frozenset({"TABLE", "EXISTS", "INTO", "ON", "REFERENCES", "."})


class FunctionCall(NamedTuple):
    name: str
    """The token before the parenthesis, as `unquoted` returns it; empty if that is the name of a table."""
    literals: list[str]
    """The strings with which its second and later arguments begin, as `unquoted` returns them."""
    is_recomputed: bool
    """Whether it is part of an index or a generated column, which SQLite computes again for a stored row."""


def tokens_of(sql: str) -> list[str]:
    """Return the tokens, without comments."""
    return list(filter(None, TOKEN.findall(sql)))


def has_sql(text: str) -> bool:
    """Whether the text has anything but comments and semicolons."""
    return any(token[1] not in (None, ";") for token in TOKEN.finditer(text))


def split_script(script: str) -> Iterator[str]:
    """Yield each statement, and then the remaining text. A semicolon in the body of a trigger does not end it."""
    begin = 0
    for token in TOKEN.finditer(script):
        if token[0] == ";" and sqlite3.complete_statement(script[begin : token.end()].replace("\ufeff", " ")):
            yield script[begin : token.end()]
            begin = token.end()
    yield script[begin:]


def function_calls(names: Sequence[str], words: Sequence[str]) -> Iterator[FunctionCall]:
    """Yield the function calls in a schema change, so that rules can reject those that would make replicas diverge.

    Examples are `random()` in a default, and a date function in an index. SQLite would run these only at a later write,
    so they must be found in the text. This is no parser: it yields a `FunctionCall` for every pair of parentheses,
    inner ones first, and callers look only at the names that they know.

    `names` are the statement's tokens as `unquoted` returns them, and `words` are the same tokens in upper case.
    """
    is_index = "INDEX" in words[1:3]
    defines_columns = "TABLE" in words[1:2] and "SELECT" not in words
    open_calls: list[FunctionCall] = []
    for position, word in enumerate(words):
        if word == "(":
            # In `CREATE TABLE date (...)`, the name before the parenthesis is that of a table, and not of a function.
            name = "" if words[position - 2] in _BEFORE_TABLE_NAME else names[position - 1]
            begins_generated_column = defines_columns and words[position - 1] == "AS"
            is_inside_recomputed = bool(open_calls) and open_calls[-1].is_recomputed
            open_calls.append(FunctionCall(name, [], is_index or begins_generated_column or is_inside_recomputed))
        elif open_calls and word == ")":
            yield open_calls.pop()
        elif open_calls and word[0] in "'\"" and words[position - 1] == ",":
            # A quoted argument after the first may be a modifier of a date function, such as 'localtime'.
            open_calls[-1].literals.append(names[position])


def quoted(name: str) -> str:
    """Return a name as an SQL identifier in double quotes."""
    return '"' + name.replace('"', '""') + '"'


def unquoted(token: str) -> str:
    """Return a name or a string without its quotes, in lower case."""
    quote = token[0]
    if quote == "[":
        return folded(token[1:-1])
    if quote in "'\"`":
        return folded(token[1:-1].replace(2 * quote, quote))
    return folded(token)


def folded(name: str) -> str:
    """Return a name in lower case, as SQLite compares it: only ASCII letters change."""
    return name.encode().lower().decode()
