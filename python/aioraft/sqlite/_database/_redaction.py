"""`redact`: the form in which SQL appears in log messages and in the output of tools.

It keeps only keywords, names and operators. The Raft log also holds statements that SQLite has rejected, such as one
with an unescaped apostrophe. So the output ends wherever the text that follows may be part of a value.
"""

from __future__ import annotations

import re
from typing import Final

from .._sql_tokenizer import next_token

SHOWN_CHARS_MAX: Final = 500

SCANNED_CHARS_MAX: Final = 20_000
"""Bounds the cost of long comments and literals, which add little to the output."""

_HIDDEN: Final = "?"
_OMITTED: Final = "..."
_OPERATORS: Final = frozenset("(),;.+-*/%<>=!&|~")
_QUOTES: Final = ("'", '"')

_COMPOUND_VALUE: Final = re.compile(r"\.?\d(?:[eE][+-]\d|[\w.])*|\?\d*|[xX]'\w*'(?!')")
"""The values that the tokenizer splits: a number such as 1.e-5, a numbered placeholder, and a blob."""


def redact(sql: str) -> str:
    """Return one printable line without comments, in which `?` replaces each value and each double-quoted string.

    It ends with "..." if the rest is omitted. `sql` can be any text.
    """
    text = sql[:SCANNED_CHARS_MAX]
    shown = ""
    through_first_string = ""
    previous = ""
    previous_end = 0
    position = 0
    while (match := next_token(text, position)) is not None:
        position = match.end()
        token = match[1]
        if token is None:  # a comment
            continue
        if shown and match.start() > previous_end:
            shown += " "
        if token in _QUOTES:
            # Any earlier quote may be the unmatched one, as in 'the boys' room'.
            return _truncated(through_first_string or shown)

        replacement: str | None
        if (value := _COMPOUND_VALUE.match(text, match.start())) is not None:
            position = value.end()
            replacement = _HIDDEN
        else:
            replacement = _replacement(token, previous, next_char=text[position : position + 1])
        if replacement is None:
            return _truncated(through_first_string or shown)

        shown += replacement
        if len(shown) > SHOWN_CHARS_MAX:
            return _truncated(shown)
        if token.startswith(_QUOTES) and not through_first_string:
            through_first_string = shown
        previous = token.upper()
        previous_end = position
    if len(text) < len(sql):
        return _truncated(shown)
    return shown.rstrip("; ")


def _truncated(shown: str) -> str:
    return shown[:SHOWN_CHARS_MAX] + _OMITTED


def _replacement(token: str, previous: str, next_char: str) -> str | None:
    """Return what to show for a token, or None if it is unclear where the values around it begin and end."""
    if token in _OPERATORS:
        return token
    if token.startswith(_QUOTES):
        # SQLite has no backslash escapes, but the author of 'a \' b' may have expected them.
        has_escaped_quote = token[-2] == "\\" and previous != "ESCAPE"
        if has_escaped_quote or next_char.isalnum():  # as in 'O'Brien'
            return None
        return _HIDDEN
    if token.startswith((":", "@", "$")):
        # SQLite reads $name(') as one placeholder, unlike our tokenizer. In PostgreSQL, $tag$ begins a string.
        if next_char == "(" or "$" in token[1:]:
            return None
        return _HIDDEN
    if not _is_plain_name(token):
        return None
    if _is_literal_word(token.upper(), previous):
        return _HIDDEN
    return token


def _is_plain_name(token: str) -> bool:
    """Whether a token is an ordinary keyword or name, which may be shown.

    This rejects control characters, typographic quotes, and the brackets of ARRAY['value'].
    """
    name = token
    if token.startswith(("[", "`")):
        name = token[1:-1]
    return name.isprintable() and re.sub("[ $-]", "_", name.lstrip(" -")).isidentifier()


def _is_literal_word(word: str, previous: str) -> bool:
    """Whether an unquoted word is a value after the word `previous`, and so must be hidden."""
    if previous == "DEFAULT":  # SQLite takes a name for a string here
        return word not in ("VALUES", "ON")
    if word == "NULL":
        return previous not in ("IS", "NOT", "SET")
    return word in ("TRUE", "FALSE")
