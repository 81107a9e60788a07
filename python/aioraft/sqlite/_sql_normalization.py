"""Reduces SQL to a form without comments, layout and case, for digests and for rules that search for a phrase.

That form consists of *fragments*, which are the tokens of `_sql_tokenizer` with some of them split further. Stored
digests were computed from fragments, and they decide which entries `_refused_sql` rejects. So whole tokens cannot
replace them: see `_fragments` for the differences.
"""

from __future__ import annotations

import functools
import hashlib
import re
from collections.abc import Iterator
from typing import Final

from ._sql_tokenizer import scan

_QUOTES: Final = "'\"`["

_QUOTED_FRAGMENT: Final = re.compile(r"(.).*?\1", re.DOTALL)
_UNQUOTED_FRAGMENT: Final = re.compile(r"[\w$]+ | (?<=[\w$])\ufeff | [^\s\ufeff]", re.VERBOSE)

_NO_TEXT_DEFAULT: Final = re.compile(r"(NULL|TRUE|FALSE|VALUES|CURRENT_(DATE|TIME|TIMESTAMP))\b|\d|X'", re.IGNORECASE)
"""What can follow DEFAULT without being read as a string."""

_PRAGMA: Final = re.compile(r"pragma (?:main \. )?(\w+)(?: [=(] (\S+)|$)")


def _fragments(sql: str) -> Iterator[re.Match[str]]:
    """Yield the tokens without comments, with three kinds of them split further.

    - A quoted token at each doubled quote: `'it''s'` becomes `'it'` and `'s'`.
    - A placeholder after its prefix: `:name` becomes `:` and `name`.
    - A name around each non-ASCII character that is neither a letter nor a digit.

    Outside quotes, whatever Unicode counts as a space is dropped. So is a byte order mark, unless it follows a letter,
    a digit, `_` or `$`.
    """
    for token in scan(sql):
        text = token[1]
        # `scan` leaves the first group empty for a comment.
        if text is None:
            continue
        if text in "(),;" or (text.isascii() and text.isidentifier()):  # most tokens, which need no second search
            yield token
        elif text[0] not in _QUOTES:
            yield from _UNQUOTED_FRAGMENT.finditer(sql, token.start(), token.end())
        elif text[0] != "[" and 2 * text[0] in text:
            yield from _QUOTED_FRAGMENT.finditer(sql, token.start(), token.end())
        else:
            yield token


def normalised(sql: str) -> str:
    """Return `sql` without its comments, its semicolons, its layout and the case of its unquoted words."""
    words: list[str] = []
    previous = ""
    for fragment in _fragments(sql):
        word = fragment[0]
        if word == ";":
            continue
        # SQLite reads `DEFAULT pending` as `DEFAULT 'pending'`.
        is_default = previous == "DEFAULT" and words[-2:-1] != ["SET"]
        is_text = word[0] in _QUOTES or (is_default and not _NO_TEXT_DEFAULT.match(sql, fragment.start()))
        if not is_text:
            word = word.upper()
        words.append(word)
        previous = word
    return " ".join(words)


def sql_digest(sql: str) -> int:
    """Return a digest of the normalized `sql`. It is stored in the log, so it must be the same in every release."""
    return int.from_bytes(hashlib.blake2b(normalised(sql).encode(errors="surrogatepass"), digest_size=8).digest())


def unquoted_words(sql: str) -> str:
    """Return the fragments in upper case, with `?` for each quoted one, so that it cannot pass for a keyword."""
    words: list[str] = []
    for fragment in _fragments(sql):
        word = fragment[0]
        is_quoted = word[0] in _QUOTES and len(word) > 1
        words.append("?" if is_quoted else word.upper())
    return " ".join(words)


def first_word(sql: str) -> str:
    """Return the first keyword of a statement, in upper case; empty if it has only comments."""
    return unquoted_words(sql).partition(" ")[0]


@functools.lru_cache(maxsize=256)
def changes_schema(sql: str) -> bool:
    return unquoted_words(sql).startswith(("CREATE ", "ALTER ", "DROP "))


def drops_table(script: str) -> bool:
    return "DROP TABLE " in unquoted_words(script)


def parse_pragma(sql: str) -> tuple[str, str | None]:
    """Return the name and the value of a pragma of the main database, in lower case. Other SQL has an empty name."""
    match = _PRAGMA.match(re.sub(r"['\"`\[\]]", "", normalised(sql).lower()))
    return ("", None) if match is None else (match[1], match[2])
