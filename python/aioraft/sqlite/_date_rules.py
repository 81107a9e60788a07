"""SQL's date functions, and the rules for their use in an index or a generated column.

SQLite *recomputes* such an expression for a stored row, so one that reads the clock corrupts the file. SQLite's own
date functions reject 'now' there at run time. The writer's replacements cannot, because a Python function does not know
from where it is called. So the text of the schema is checked, by two rules:

- `recomputes_now` finds a literal 'now'. Every `SQLiteStateMachine` rejects that.
- `is_recomputed_date` finds any date function, because a row may hold the text 'now'. Only `Database` rejects that.
  The logs of other state machines may have such statements, so `_clock_indexes` checks their schemas beforehand.
"""

from __future__ import annotations

import re
from typing import Final

from ._sql_tokenizer import FunctionCall, closing_parentheses

DATE_FUNCTIONS: Final = {
    "date": (0,),
    "time": (0,),
    "datetime": (0,),
    "julianday": (0,),
    "unixepoch": (0,),
    "strftime": (1,),
    "timediff": (0, 1),
}
"""The positions of each function's time values among its arguments. Modifiers follow the last one."""

DATE_KEYWORDS: Final = {"current_date": "date", "current_time": "time", "current_timestamp": "datetime"}
"""The function that each keyword calls."""


def _functions_with_time_value_at(position: int) -> str:
    """Return a regular expression for the names of the date functions whose argument at `position` is a time value."""
    return "|".join(name for name, positions in DATE_FUNCTIONS.items() if position in positions)


_READS_CLOCK: Final = re.compile(
    rf"\b(?=(?P<call>({_functions_with_time_value_at(0)}) \( (\)|'(now|subsec\w*)')"
    rf"|({_functions_with_time_value_at(1)}) \( ('[^']*' \)|\S+ , 'now')))",
    re.IGNORECASE,
)
"""Matches before a call in normalized SQL whose time value is 'now', or is omitted, which means the same. The lookahead
lets `finditer` find a call that overlaps another."""

_GENERATED_COLUMN: Final = re.compile(r" AS \(")


def is_recomputed_date(call: FunctionCall) -> bool:
    """Whether this is a call of a date function in an index or a generated column."""
    return call.is_recomputed and call.name in DATE_FUNCTIONS


def recomputes_now(statement: str) -> bool:
    """Whether a normalized statement defines an index or a generated column that reads the clock.

    This searches the text instead of using `function_calls`, which would change the outcomes of entries. For example,
    the search misses a quoted name, as in `"date"('now')`, and it finds a call inside a string.
    """
    if statement.startswith(("CREATE INDEX ", "CREATE UNIQUE INDEX ")):
        return _READS_CLOCK.search(statement) is not None
    if statement.startswith(("CREATE TABLE ", "ALTER TABLE ")):
        return _generated_column_reads_clock(statement)
    return False


def _generated_column_reads_clock(statement: str) -> bool:
    """Whether a call that reads the clock lies between any `AS (` and its closing parenthesis.

    These expressions can be nested, so reading each of them separately would take quadratic time.
    """
    starts = [generated.end() for generated in _GENERATED_COLUMN.finditer(statement)]
    if not starts:
        return False
    calls = list(_READS_CLOCK.finditer(statement, starts[0]))
    if not calls:
        return False
    closing = closing_parentheses(statement)
    # This is the lowest offset at which a call ends that begins at `start` or later.
    first_call_end = len(statement)
    for start in reversed(starts):
        while calls and calls[-1].start() >= start:
            first_call_end = min(first_call_end, calls.pop().end("call"))
        end = closing[start]
        if end is not None and first_call_end <= end:
            return True
    return False
