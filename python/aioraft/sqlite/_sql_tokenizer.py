"""Splits SQL into tokens, statements and function calls, and quotes names.

SQLite's authorizer does not report everything that a statement does, so several rules have to read its text. All of
them use this tokenizer. It accepts any text. Its results decide the outcomes of entries and the stored digests, so they
must be the same in every release. It runs on the event loop, so it must take linear time, even for malformed text.

A *token* is spelled as in the SQL. A *word* is a token in upper case.
"""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple


def _token_pattern(bracketed_name: str) -> re.Pattern[str]:
    """Group 1 is a string, a name, a named placeholder, or one other character.

    It is None for a comment, and for a byte order mark between tokens. As in SQLite, a name may contain any non-ASCII
    character, even a space.
    """
    return re.compile(
        rf"""
        --[^\n]* | /\*.*?(?:\*/|\Z) | \ufeff
        | ( (?:'[^']*')+ | (?:"[^"]*")+ | (?:`[^`]*`)+ | {bracketed_name} | [:@\#]?[\w$\x80-\U0010ffff]+ | \S )
        """,
        re.VERBOSE | re.DOTALL | re.ASCII,
    )


# An unclosed `[` is a token of one character, but it takes a search to the end of the text to find that out. That
# search must not be repeated for each further `[`. So `_TOKEN` matches all of the remaining text, which has no `]`, and
# `_TOKEN_WITHOUT_BRACKETS` splits that. Quotes need no such care: only the last of each kind can be unclosed.
_TOKEN: Final = _token_pattern(r"\[[^\]]*\]?")
_TOKEN_WITHOUT_BRACKETS: Final = _token_pattern(r"\[")

_UNFINISHED_TRIGGER: Final = "CREATE TRIGGER;"
"""Leaves `sqlite3.complete_statement` in the same state as any trigger does, up to a semicolon in its body."""

_OPENING_BY_CLOSING: Final = {"'": "'", '"': '"', "`": "`", "]": "[", "\n": "--"}

_BEFORE_TABLE_NAME: Final = frozenset({"TABLE", "EXISTS", "INTO", "ON", "REFERENCES", "."})


class FunctionCall(NamedTuple):
    name: str
    """The token before the parenthesis, as `unquoted` returns it; empty if that is the name of a table."""
    literals: list[str]
    """The strings with which its second and later arguments begin, as `unquoted` returns them."""
    is_recomputed: bool
    """Whether it is part of an index or a generated column, which SQLite computes again for a stored row."""


def scan(sql: str) -> Iterator[re.Match[str]]:
    """Yield the match of each token and each comment. Group 1 is the token, and None for a comment."""
    if "[" in sql and sql.rfind("[") > sql.rfind("]"):
        return _scan_with_unclosed_brackets(sql)
    return _TOKEN.finditer(sql)


def _scan_with_unclosed_brackets(sql: str) -> Iterator[re.Match[str]]:
    for token in _TOKEN.finditer(sql):
        if _is_unclosed_bracket(token[0]):
            yield from _TOKEN_WITHOUT_BRACKETS.finditer(sql, token.start())
        else:
            yield token


def next_token(sql: str, offset: int) -> re.Match[str] | None:
    """Return the first token or comment from `offset` on, as `scan` does.

    For an unclosed `[` this reads all of the remaining text, so a loop must end there.
    """
    token = _TOKEN.search(sql, offset)
    if token is not None and _is_unclosed_bracket(token[0]):
        return _TOKEN_WITHOUT_BRACKETS.match(sql, token.start())
    return token


def tokens_of(sql: str) -> list[str]:
    """Return the tokens, without comments."""
    tokens: list[str] = list(filter(None, _TOKEN.findall(sql)))
    if "[" in sql and tokens and _is_unclosed_bracket(tokens[-1]):
        tokens += filter(None, _TOKEN_WITHOUT_BRACKETS.findall(tokens.pop()))
    return tokens


def _is_unclosed_bracket(matched: str) -> bool:
    """Whether a match of `_TOKEN` is no token, but the rest of the text from an unclosed `[` on."""
    return matched[0] == "[" and matched[-1] != "]"


def has_sql(text: str) -> bool:
    """Whether the text has anything but comments and semicolons."""
    return any(token[1] not in (None, ";") for token in _TOKEN.finditer(text))


def split_script(script: str) -> Iterator[str]:
    """Yield each statement, and then the remaining text. A semicolon in the body of a trigger does not end it.

    Raises ValueError if a null character or a lone surrogate precedes a semicolon.
    """
    begin = 0
    checked_end = 0
    has_unclosed_quote = False
    for token in scan(script):
        if token[0] != ";":
            continue
        # SQLite gets only the text since the last semicolon, so that it does not read a long trigger again and again.
        part = script[checked_end : token.end()]
        if checked_end > begin:
            part = _UNFINISHED_TRIGGER + part
        checked_end = token.end()
        try:
            is_complete = _is_complete(part)
        except UnicodeEncodeError:
            # This error can be an entry's outcome. Its message must count the position from the statement's start.
            is_complete = _is_complete(script[begin:checked_end])
        if is_complete and not has_unclosed_quote:
            yield script[begin:checked_end]
            begin = checked_end
        elif not _is_complete(part + "END;"):
            # For SQLite, all later semicolons are inside that string or name.
            has_unclosed_quote = True
    yield script[begin:]


def _is_complete(sql: str) -> bool:
    return sqlite3.complete_statement(sql.replace("\ufeff", " "))


def closing_parentheses(sql: str) -> list[int | None]:
    """For each offset, return that of the first unmatched `)` among the tokens of `sql[offset:]`; None without one.

    An offset may be inside a string, from where the same text splits into other tokens. So one pass from the start
    cannot find all results. This works backwards, and derives each result from later ones.
    """
    closing: list[int | None] = [None] * (len(sql) + 1)
    # Where a comment or a quoted token would end if it began at the current offset, by its opening characters.
    ends = {"--": len(sql), "/*": len(sql)}
    for offset in reversed(range(len(sql))):
        char = sql[offset]
        if char == ")":
            closing[offset] = offset
        elif char == "(":
            partner = closing[offset + 1]
            closing[offset] = None if partner is None else closing[partner + 1]
        else:
            opening = sql[offset : offset + 2] if char in "-/" else char
            closing[offset] = closing[ends.get(opening, offset + 1)]
        if char in _OPENING_BY_CLOSING:
            ends[_OPENING_BY_CLOSING[char]] = offset + 1
        if sql.startswith("*/", offset + 1):  # not at `offset`, because `/*/` is not a whole comment
            ends["/*"] = offset + 3
    return closing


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
