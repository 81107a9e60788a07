"""Reads the text of SQL, as far as SQLite's authorizer does not say what a statement does."""

from __future__ import annotations

import functools
import hashlib
import re
import sqlite3
from collections.abc import Iterator
from typing import Final

_TOKEN: Final = re.compile(
    r"""
    (?P<comment> --[^\n]* | /\*.*?(?:\*/|\Z) | (?<![\w$])\ufeff )  # SQLite skips a BOM, except within a name
    | (?P<quoted> '[^']*' | "[^"]*" | `[^`]*` | \[[^\]]*\] )
    | [\w$]+
    | \S
    """,
    re.VERBOSE | re.DOTALL,
)

_NO_TEXT_DEFAULT: Final = re.compile(r"(NULL|TRUE|FALSE|VALUES|CURRENT_(DATE|TIME|TIMESTAMP))\b|\d|X'", re.IGNORECASE)

_REFUSED: Final = {
    re.compile(r"\b(OR|CONFLICT|RAISE \() ROLLBACK\b"): (
        "ROLLBACK as the answer to a conflict would undo the other commands of this node's batch too: use ABORT. A "
        "command that raises is undone anyway"
    ),
    re.compile(r"(?<!\bNOT )\bDEFERRABLE INITIALLY DEFERRED\b"): (
        "a deferred constraint is checked at the end of a batch, and each node has other batches: leave out INITIALLY "
        "DEFERRED"
    ),
}

TEMPORARY: Final = "what is temporary ends when one node restarts: leave out TEMP, or use a WITH clause"

_TEMPORARY_TRIGGER: Final = re.compile(r"CREATE TRIGGER (IF NOT EXISTS )?['\"`\[]?TEMP['\"`\]]? \.", re.IGNORECASE)
"""The authorizer is given the database of the trigger's table, not that of the trigger."""

_PRAGMA: Final = re.compile(r"pragma (?:main \. )?(\w+)(?: [=(] (\S+)|$)")

_READS_CLOCK: Final = re.compile(
    r"\b(DATE|TIME|DATETIME|JULIANDAY|UNIXEPOCH|TIMEDIFF) \( (\)|'(now|subsec\w*)')"
    r"|\b(STRFTIME|TIMEDIFF) \( ('[^']*' \)|\S+ , 'now')",
    re.IGNORECASE,
)
_DATE_CALL: Final = re.compile(r"(?<! ON )\b(DATE|TIME|DATETIME|JULIANDAY|UNIXEPOCH|STRFTIME|TIMEDIFF) \(")
_CLOCK_IN_INDEX: Final = (
    "an index or a generated column must give the same value at all times, or the file is damaged: leave 'now' out"
)


def normalised(sql: str) -> str:
    """Return `sql` without its comments, its layout and the case of its words."""
    words: list[str] = []
    for token in _TOKEN.finditer(sql):
        if token["comment"] or token[0] == ";":
            continue
        # SQLite reads `DEFAULT pending` as `DEFAULT 'pending'`.
        is_default = words[-1:] == ["DEFAULT"] and words[-2:-1] != ["SET"]
        is_text = token["quoted"] or (is_default and not _NO_TEXT_DEFAULT.match(sql, token.start()))
        words.append(token[0] if is_text else token[0].upper())
    return " ".join(words)


def sql_digest(sql: str) -> int:
    """Return a digest of the normalized `sql`. It is stored in the log, so it must be the same in every release."""
    return int.from_bytes(hashlib.blake2b(normalised(sql).encode(errors="surrogatepass"), digest_size=8).digest())


def _words(sql: str) -> str:
    """As `normalised`, but no text or quoted name can pass for a keyword."""
    return " ".join("?" if it["quoted"] else it[0].upper() for it in _TOKEN.finditer(sql) if not it["comment"])


@functools.lru_cache(maxsize=256)
def why_refused(sql: str) -> str | None:
    """Return why this statement would let the copies differ, or damage them; None if it would not."""
    words = _words(sql)
    if _TEMPORARY_TRIGGER.match(normalised(sql)):
        return TEMPORARY
    if any(map(_READS_CLOCK.search, _recomputed_parts(normalised(sql)))):
        return _CLOCK_IN_INDEX
    return next((reason for pattern, reason in _REFUSED.items() if pattern.search(words)), None)


def recomputes_date(sql: str) -> bool:
    """Whether this is an index, or has a generated column, that calls a date function."""
    return any(map(_DATE_CALL.search, _recomputed_parts(normalised(sql))))


def _recomputed_parts(statement: str) -> Iterator[str]:
    """Yield the expressions that SQLite computes again for a stored row. `statement` is normalised."""
    if statement.startswith(("CREATE INDEX ", "CREATE UNIQUE INDEX ")):
        yield statement
    elif statement.startswith(("CREATE TABLE ", "ALTER TABLE ")):
        for generated in re.finditer(r" AS \(", statement):
            depth = 1
            for token in _TOKEN.finditer(statement, generated.end()):
                depth += (token[0] == "(") - (token[0] == ")")
                if depth == 0:
                    yield statement[generated.end() : token.start()]
                    break


@functools.lru_cache(maxsize=128)
def is_plain(sql: str) -> bool:
    """A quick test, which nearly all statements pass: it changes no schema, and `why_refused` would find nothing."""
    capitals = sql.upper()
    return not ("ROLLBACK" in capitals or "CREATE" in capitals or "ALTER" in capitals or "DROP" in capitals)


@functools.lru_cache(maxsize=256)
def changes_schema(sql: str) -> bool:
    return _words(sql).startswith(("CREATE ", "ALTER ", "DROP "))


def first_word(sql: str) -> str:
    return _words(sql).partition(" ")[0]


def parse_pragma(sql: str) -> tuple[str, str | None]:
    """Return the name and the value of a pragma of the main database, in lower case. Other SQL has an empty name."""
    match = _PRAGMA.match(re.sub(r"['\"`\[\]]", "", normalised(sql).lower()))
    return ("", None) if match is None else (match[1], match[2])


def drops_table(script: str) -> bool:
    return "DROP TABLE " in _words(script)


def split_script(script: str) -> Iterator[str]:
    """Yield each statement. The body of a trigger has semicolons of its own."""
    begin = 0
    for token in _TOKEN.finditer(script):
        if token[0] == ";" and sqlite3.complete_statement(script[begin : token.end()].replace("\ufeff", " ")):
            yield script[begin : token.end()]
            begin = token.end()
    yield script[begin:]


def quoted(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'
