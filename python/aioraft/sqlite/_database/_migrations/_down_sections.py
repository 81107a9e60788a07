"""Separates the up section of a migration's script from its down section, which must never run.

Other tools keep the SQL that reverts a migration, its *down section*, in the same file. The comment that begins a
section is its *marker*.
"""

from __future__ import annotations

import functools
import re
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from ...._binding._errors import ConfigError
from ..._sql_tokenizer import scan
from ._plan import Defect
from ._undo_detection import DividedScript

_DIRECTIVE: Final = re.compile(
    r"--+[ \t]*(migrate:|\+goose |\+migrate )(?P<direction>up|down)\b(\s+(\w+:\w+|notransaction))*\W*(?P<prose>.*)",
    re.IGNORECASE | re.DOTALL,
)
"""The markers of dbmate, goose and sql-migrate. Release 0.4.0 rejects a script with such a down marker, so cutting it
there changes no recorded digest."""

_DOWN_HEADING: Final = re.compile(
    r"--+[ \t]*(!?downs?( migration)?|//@undo|(create above\W*)?drop below)[ \t\r:-]*", re.IGNORECASE
)
"""The markers of Play, MyBatis, tern and others. They are rejected, because some could also be a mere heading."""

_HEADING: Final = re.compile(
    r"\W*((goose|migrate|migration)\W+)?(?P<word>\w+)( migration| script| section|( \w+:\w+)+)?\W*", re.IGNORECASE
)
"""Also matches informal headings such as `-- === ROLLBACK ===`, which release 0.4.0 does not notice."""

_UNDO_WORD: Final = re.compile(r"\b(down|downgrade|roll ?back|undo|revert|reverse)\b", re.IGNORECASE)

_ANNOUNCEMENT: Final = re.compile(
    rf"\bto {_UNDO_WORD.pattern}|\b(below|following|this (file|part|section)|script here)\b|:[^\w:]*$", re.IGNORECASE
)
"""Shows that a sentence introduces the SQL after it, as in `-- Run this to roll back`."""

_HEADING_WORDS_MAX: Final = 3

_STATEMENT_NEXT: Final = re.compile(r"\W*^[ \t]*\w", re.MULTILINE)
"""Matches unless another comment with words comes first, such as an undo statement that is commented out."""

_SUBSTITUTION: Final = re.compile(r"--\s*\+goose\s+ENVSUB\s+ON\s*", re.IGNORECASE)


class _Comment(NamedTuple):
    """An SQL comment, with its offsets in the script."""

    text: str
    start: int
    end: int
    begins_line: bool
    continues_prose: bool
    """Whether the previous line is a comment that ends in the middle of a sentence."""


def up_section(name: str, script: str) -> str:
    """Return the script without its down sections. Raises `ConfigError` if it is not clear where they are."""
    sections: list[str] = []
    # This is the offset at which the current up section began, and None inside a down section.
    start: int | None = 0
    has_up_marker = False
    has_down_marker = False
    for comment in _comments(script):
        directive = _DIRECTIVE.fullmatch(comment.text)
        if directive is None or not comment.begins_line:
            continue
        if directive["direction"].lower() == "up":
            has_up_marker = True
            if start is None and directive["prose"]:
                raise _unclear_section(name, comment)
            if start is None:
                start = comment.end
        elif start is not None and not directive["prose"]:
            has_down_marker = True
            sections.append(script[start : comment.start])
            start = None
    if start is not None:
        sections.append(script[start:])

    # A section's last statement needs no semicolon.
    sql = "\n;".join(sections) if has_up_marker else script
    # Any down marker that remains is one at which the script cannot safely be cut.
    expects_down_marker = not has_down_marker and (has_up_marker or _has_up_heading(sql))
    divided = DividedScript(sql)
    for comment in _comments(sql):
        if comment.begins_line and _is_down_marker(comment, divided, is_expected=expects_down_marker):
            raise _unclear_section(name, comment)
    return sql


def defects_in_script(name: str, sql: str) -> Iterator[Defect]:
    """Yield a defect for each informal down marker and each ENVSUB of goose. `sql` is the result of `up_section`.

    A defect keeps pending migrations from running, unless the database has already run one of its `passed_with`.
    """
    script = DividedScript(sql)
    has_up_heading = functools.cache(lambda: _has_up_heading(sql))
    for comment in _comments(sql):
        if _SUBSTITUTION.fullmatch(comment.text):
            problem = f"migration {name!r} uses ENVSUB, but environment variables are not substituted"
            yield Defect(name, problem, "write their values into the SQL", passed_with=(name,))
        elif _is_informal_marker(comment, script, has_up_heading):
            problem = f"migration {name!r} seems to have a down section after {comment.text[:80]!r}"
            remedy = "remove that section. If it should run, or has run in another database, remove only the comment"
            yield Defect(name, problem, remedy, passed_with=(name,))


def _is_down_marker(comment: _Comment, script: DividedScript, *, is_expected: bool) -> bool:
    """Whether the comment is another tool's down marker, with SQL after it.

    If it could also be prose, that SQL must remove data, unless an up marker or heading has made it `is_expected`.
    """
    directive = _DIRECTIVE.fullmatch(comment.text)
    if directive is not None and directive["direction"].lower() == "down":
        may_be_prose = bool(directive["prose"])
    elif _DOWN_HEADING.fullmatch(comment.text):
        may_be_prose = comment.continues_prose and comment.text.strip("-: \t\r") in ("down", "drop below")
    else:
        return False
    if may_be_prose and not is_expected:
        return script.removes_data_after(comment.end)
    return script.has_sql_after(comment.end)


def _is_informal_marker(comment: _Comment, script: DividedScript, has_up_heading: Callable[[], bool]) -> bool:
    """Whether an informal comment, such as `-- === ROLLBACK ===`, seems to begin a down section."""
    if not _UNDO_WORD.search(comment.text):
        return False
    # The comment is a marker if the SQL after it only drops what the SQL before it has created.
    is_remark = _is_remark(comment)
    if script.undoes_at(comment.end, allow_assertions=is_remark):
        return True
    # Otherwise it must be a heading: the counterpart of an up heading, or one between SQL and its removal.
    word = _heading_word(comment)
    if is_remark or not _UNDO_WORD.fullmatch(word):
        return False
    if word.startswith("down") and not comment.continues_prose and has_up_heading():
        return script.has_sql_after(comment.end)
    return (
        script.has_sql_before(comment.start)
        and _STATEMENT_NEXT.match(script.sql, comment.end) is not None
        and script.removes_data_after(comment.end)
    )


def _is_remark(comment: _Comment) -> bool:
    """Whether a comment only mentions its undo word in a sentence, as in `-- A failed CHECK causes a rollback`."""
    if _ANNOUNCEMENT.search(comment.text):
        return False
    words = re.findall(r"\w+", comment.text)
    if comment.continues_prose and words[0].islower() and comment.text.rstrip().endswith("."):
        return True  # the last line of a wrapped sentence
    is_heading = len(words) <= _HEADING_WORDS_MAX or _HEADING.fullmatch(comment.text) is not None
    return not is_heading and _UNDO_WORD.match(" ".join(words)) is None


def _has_up_heading(sql: str) -> bool:
    """Whether the script has a comment such as `-- Up`, which suggests that a down section follows."""
    return any(_heading_word(comment) in ("up", "ups", "upgrade") for comment in _comments(sql))


def _heading_word(comment: _Comment) -> str:
    """Return the main word of a comment such as `-- == Down ==`, in lower case; empty if it is not a heading."""
    heading = _HEADING.fullmatch(comment.text)
    return "" if heading is None else heading["word"].lower()


def _comments(script: str) -> Iterator[_Comment]:
    """Yield the comments outside parentheses. The others describe a column or a value."""
    depth = 0
    previous_end = 0
    prose_end: int | None = None
    last_comment_start = max(script.rfind("--"), script.rfind("/*"))
    for token in scan(script):
        if token.start() > last_comment_start:  # a dump may have megabytes without a comment
            return
        text = token[0]
        if text in ("#", "\ufeff"):  # Play's markers begin with #
            continue
        if text == "(":
            depth += 1
        elif text == ")":
            depth -= 1
        elif text == ";":
            depth = 0
        # `scan` leaves the first group empty for a comment.
        elif token[1] is None and depth <= 0:
            line_breaks = script.count("\n", previous_end, token.start())
            begins_line = line_breaks > 0 or previous_end == 0
            continues_prose = line_breaks == 1 and previous_end == prose_end
            yield _Comment(text, token.start(), token.end(), begins_line, continues_prose)
            if begins_line and text.rstrip()[-1].isalpha() and not _HEADING.fullmatch(text):
                prose_end = token.end()
        previous_end = token.end()


def _unclear_section(name: str, comment: _Comment) -> ConfigError:
    """Return the error for a script whose down section, at `comment`, cannot safely be cut off."""
    return ConfigError(
        f"migration {name!r} has a down section, which would run too, at {comment.text[:80]!r}: remove that section, "
        "or mark the sections with the lines `-- migrate:up` and `-- migrate:down`"
    )
