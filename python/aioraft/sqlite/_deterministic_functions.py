"""Replaces the writer's SQL functions whose values would differ between nodes, even in defaults, triggers and views.

The date functions use the time of the entry as 'now'. The others, such as `random()`, are rejected.
"""

from __future__ import annotations

import datetime
import functools
import sqlite3
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final, NoReturn

from ._callback_exceptions import RecordingConnection
from ._date_function_fast_path import ISO_FUNCTIONS
from ._date_rules import DATE_FUNCTIONS, DATE_KEYWORDS

_WHOLE_SECOND_FUNCTIONS: Final = frozenset({"date", "time", "datetime", "unixepoch"})
"""Their results for 'now' change only once a second, so they are cached."""
_CACHED_FRACTION_MAX: Final = 0.999
"""A later time within a second might be rounded up to the next one."""

_LOCAL_MODIFIERS: Final = frozenset({"localtime", "utc"})
_LOCAL_TIME: Final = "'localtime' and 'utc' depend on the time zone of each node: store UTC, and convert in query()"
_FRACTION_MODIFIERS: Final = frozenset({"subsec", "subsecond"})
"""In the place of a time value, these mean 'now' too."""

_SPECIAL_PREFIXES: Final = frozenset(word[:3] for word in {"now", *_LOCAL_MODIFIERS, *_FRACTION_MODIFIERS})

# Values that are derived from the entry would be equal, but anyone could compute a token that is made of them.
_RANDOM: Final = "would be another value on each node: draw it before propose(), and put it into the command"
_DEPENDS_ON_BUILD: Final = "depends on the SQLite of each node: call it in query()"
_REFUSED_FUNCTIONS: Final = {
    "random": _RANDOM,
    "randomblob": _RANDOM,
    "total_changes": "counts from the start of each node: use changes(), or the cursor's rowcount",
    "sqlite_version": _DEPENDS_ON_BUILD,
    "sqlite_source_id": _DEPENDS_ON_BUILD,
    "sqlite_compileoption_get": _DEPENDS_ON_BUILD,
    "sqlite_compileoption_used": _DEPENDS_ON_BUILD,
    "fts5_source_id": _DEPENDS_ON_BUILD,
}


def why_call_refused(name: str, arguments: Iterable[str]) -> str | None:
    """Return why the writer would reject a call with these literals among its arguments. All are in lower case."""
    if name in DATE_FUNCTIONS and not _LOCAL_MODIFIERS.isdisjoint(arguments):
        return _LOCAL_TIME
    return f"{name}() {_REFUSED_FUNCTIONS[name]}" if name in _REFUSED_FUNCTIONS else None


class DeterministicFunctions:
    """The date functions pass their arguments on to SQLite's own, with the entry's date in place of 'now'."""

    def __init__(self, connection: RecordingConnection, refuse: Callable[[str], NoReturn]) -> None:
        """Register the functions on `connection`.

        `refuse` must raise, and record its reason: SQLite replaces the exception of a function by one of its own.
        """
        self._date_s: float | None = None
        """The time of the entry that is being applied, in seconds since 1970. None before the first entry."""
        self._refuse = refuse
        self._builtins = sqlite3.connect(":memory:", check_same_thread=False)
        """A second connection, which still has SQLite's own functions."""
        for name in DATE_FUNCTIONS:
            # Indexes and generated columns take only deterministic functions.
            connection.create_function(name, -1, self._date_function(name), deterministic=True)
        self._value_for_now = functools.cache(self._evaluate)
        self._cached_second: float | None = None
        self._cache_clearers = [self._value_for_now.cache_clear]
        for keyword, name in DATE_KEYWORDS.items():
            # SQLite calls these for each row. If they were registered as deterministic, an index could use them.
            clear = connection.create_cached_function(keyword, functools.partial(self._value_for_now, name))
            self._cache_clearers.append(clear)
        for name, reason in _REFUSED_FUNCTIONS.items():
            connection.create_function(name, -1, functools.partial(self._call_refused, f"{name}() {reason}"))

    def set_date(self, date_s: float) -> None:
        """Set the time that 'now' means, and clear the cached results if it is in another second."""
        self._date_s = date_s
        fraction = date_s % 1
        second = date_s - fraction if fraction < _CACHED_FRACTION_MAX else date_s
        if second != self._cached_second:
            self._cached_second = second
            for clear in self._cache_clearers:
                clear()

    def close(self) -> None:
        self._builtins.close()

    def _call_refused(self, reason: str, *_: object) -> NoReturn:
        """Stand in for a rejected SQL function, whatever its arguments are."""
        self._refuse(reason)

    def _date_function(self, name: str) -> Callable[..., object]:
        """Return the replacement of a date function.

        A WHERE clause calls it for each row, so all that depends on the name alone is looked up here.
        """
        iso_function = ISO_FUNCTIONS.get(name)
        time_value_position = DATE_FUNCTIONS[name][0]
        execute = self._builtins.cursor().execute

        def call(*given: object) -> object:
            """Take the cheapest path: Python for an ISO date, SQLite unchanged, the cached 'now', or `_evaluate`."""
            if iso_function is not None and len(given) == 1 and type(given[0]) is str:
                result = iso_function(given[0])
                if result is not None:
                    return result
            if len(given) > time_value_position and _avoid_clock_and_zone(given):
                return execute(_call_statement(name, len(given)), given).fetchone()[0]
            if name in _WHOLE_SECOND_FUNCTIONS and (not given or (len(given) == 1 and _as_word(given[0]) == "now")):
                return self._value_for_now(name)
            return self._evaluate(name, *given)

        return call

    def _evaluate(self, name: str, *given: object) -> object:
        """Compute any call of a date function, without the shortcuts of `_date_function`."""
        modifiers = given[DATE_FUNCTIONS[name][-1] + 1 :]
        if not _LOCAL_MODIFIERS.isdisjoint(map(_as_word, modifiers)):
            self._refuse(_LOCAL_TIME)
        return call_date_function(self._builtins, name, given, self._now)

    def _now(self) -> str:
        """Return the entry's time as text, which replaces 'now'. Reject the call if no entry is being applied yet."""
        if self._date_s is None:
            self._refuse("each node runs schema[1] at another time, so it has no 'now': add such rows by a command")
        return date_text(self._date_s)


def call_date_function(db: sqlite3.Connection, name: str, given: Sequence[object], now: Callable[[], str]) -> Any:
    """Call SQLite's own function on `db`, with the result of `now` wherever it would read the clock."""
    positions = DATE_FUNCTIONS[name]
    arguments = list(given)
    # `positions` says which arguments are time values. An omitted time value means 'now'.
    if len(arguments) == positions[0]:
        arguments.append("now")
    for position, word in enumerate(map(_as_word, arguments[: positions[-1] + 1])):
        if position in positions and word == "now":
            arguments[position] = now()
        elif position in positions and word in _FRACTION_MODIFIERS:
            arguments[position] = now()
            if len(positions) == 1:  # `timediff` takes no modifiers
                arguments.append(word)
    return db.execute(_call_statement(name, len(arguments)), arguments).fetchone()[0]


@functools.lru_cache(maxsize=64)
def _call_statement(name: str, argument_count: int) -> str:
    return f"SELECT {name}({', '.join('?' * argument_count)})"


def _avoid_clock_and_zone(arguments: Iterable[object]) -> bool:
    """Whether no argument can refer to the clock or the time zone. This is a quick test, which most calls pass."""
    for value in arguments:
        if type(value) is bytes or (type(value) is str and value[:3].lower() in _SPECIAL_PREFIXES):
            return False
    return True


def date_text(date_s: float) -> str:
    """Return seconds since 1970 as a time value in UTC."""
    date = datetime.datetime.fromtimestamp(date_s, datetime.UTC).replace(tzinfo=None)
    return date.isoformat(" ", "milliseconds")


def _as_word(value: object) -> str:
    """Return an argument as the date functions read it: also from a blob, up to its first NUL, and in any case."""
    text = value.decode("latin-1") if isinstance(value, bytes) else value
    return text.partition("\0")[0].lower() if isinstance(text, str) else ""
