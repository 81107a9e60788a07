"""Replaces the functions of SQL whose values would differ between nodes, also in defaults, triggers and views."""

from __future__ import annotations

import datetime
import functools
import sqlite3
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final, NoReturn

from ._callbacks import RecordingConnection
from ._date_rules import DATE_FUNCTIONS, DATE_KEYWORDS
from ._iso_dates import ISO_FUNCTIONS

_OF_WHOLE_SECONDS: Final = frozenset({"date", "time", "datetime", "unixepoch"})
_CACHED_FRACTION_MAX: Final = 0.999
"""A later time within a second might be rounded up to the next one."""

_LOCAL_MODIFIERS: Final = frozenset({"localtime", "utc"})
_LOCAL_TIME: Final = "'localtime' and 'utc' depend on the time zone of each node: store UTC, and convert in query()"
_FRACTION_MODIFIERS: Final = frozenset({"subsec", "subsecond"})
"""In the place of a time value, these mean 'now' too."""

_SPECIAL_PREFIXES: Final = frozenset(word[:3] for word in {"now", *_LOCAL_MODIFIERS, *_FRACTION_MODIFIERS})

# Values that are derived from the entry would be equal, but anyone could compute a token that is made of them.
_RANDOM: Final = "would be another value on each node: draw it before propose(), and put it into the command"
_OF_BUILD: Final = "depends on the SQLite of each node: call it in query()"
_REFUSED: Final = {
    "random": _RANDOM,
    "randomblob": _RANDOM,
    "total_changes": "counts from the start of each node: use changes(), or the cursor's rowcount",
    "sqlite_version": _OF_BUILD,
    "sqlite_source_id": _OF_BUILD,
    "sqlite_compileoption_get": _OF_BUILD,
    "sqlite_compileoption_used": _OF_BUILD,
    "fts5_source_id": _OF_BUILD,
}


def why_call_refused(name: str, arguments: Iterable[str]) -> str | None:
    """Return why `EqualFunctions` would reject a call with these literals among its arguments. All are lower case."""
    if name in DATE_FUNCTIONS and not _LOCAL_MODIFIERS.isdisjoint(arguments):
        return _LOCAL_TIME
    return f"{name}() {_REFUSED[name]}" if name in _REFUSED else None


class EqualFunctions:
    """The date functions pass their arguments on to SQLite's own, with the entry's date in place of 'now'."""

    def __init__(self, connection: RecordingConnection, refuse: Callable[[str], NoReturn]) -> None:
        """`refuse` raises, and keeps the reason: SQLite replaces the exception of a function by one of its own."""
        self._date_s: float | None = None
        """That of the entry that is applied, in seconds since 1970. None if there is no entry."""
        self._refuse = refuse
        self._unchanged = sqlite3.connect(":memory:", check_same_thread=False)
        for name in DATE_FUNCTIONS:
            # Indexes and generated columns take only deterministic functions.
            connection.create_function(name, -1, self._date_function(name), deterministic=True)
        self._current = functools.cache(self._evaluate)
        self._cached_second: float | None = None
        self._cache_clearers = [self._current.cache_clear]
        for keyword, name in DATE_KEYWORDS.items():
            # SQLite calls these for each row. If they were registered as deterministic, an index could use them.
            self._cache_clearers += [connection.create_cached_function(keyword, functools.partial(self._current, name))]
        for name, reason in _REFUSED.items():
            connection.create_function(name, -1, functools.partial(self._call_refused, f"{name}() {reason}"))

    def set_date(self, date_s: float) -> None:
        self._date_s, fraction = date_s, date_s % 1
        second = date_s - fraction if fraction < _CACHED_FRACTION_MAX else date_s
        if second != self._cached_second:
            self._cached_second = second
            for clear in self._cache_clearers:
                clear()

    def close(self) -> None:
        self._unchanged.close()

    def _call_refused(self, reason: str, *_: object) -> NoReturn:
        self._refuse(reason)

    def _date_function(self, name: str) -> Callable[..., Any]:
        """A WHERE clause calls the result for each row, so all that depends on the name alone is looked up here."""
        iso_function = ISO_FUNCTIONS.get(name)
        time_value_position = DATE_FUNCTIONS[name][0]
        execute = self._unchanged.cursor().execute

        def call(*given: Any) -> Any:
            if iso_function is not None and len(given) == 1 and type(given[0]) is str:
                result = iso_function(given[0])
                if result is not None:
                    return result
            if len(given) > time_value_position and _are_ordinary(given):
                return execute(_call_of(name, len(given)), given).fetchone()[0]
            if name in _OF_WHOLE_SECONDS and (not given or (len(given) == 1 and _as_word(given[0]) == "now")):
                return self._current(name)
            return self._evaluate(name, *given)

        return call

    def _evaluate(self, name: str, *given: Any) -> Any:
        modifiers = given[DATE_FUNCTIONS[name][-1] + 1 :]
        if not _LOCAL_MODIFIERS.isdisjoint(map(_as_word, modifiers)):
            self._refuse(_LOCAL_TIME)
        return call_date_function(self._unchanged, name, given, self._now)

    def _now(self) -> str:
        if self._date_s is None:
            self._refuse("each node runs schema[1] at another time, so it has no 'now': add such rows by a command")
        return date_text(self._date_s)


def call_date_function(db: sqlite3.Connection, name: str, given: Sequence[Any], now: Callable[[], str]) -> Any:
    """Call SQLite's own function on `db`, with the result of `now` wherever it would read the clock."""
    places = DATE_FUNCTIONS[name]
    arguments = list(given)
    if len(arguments) == places[0]:
        arguments.append("now")
    for place, word in enumerate(map(_as_word, arguments[: places[-1] + 1])):
        if place in places and word == "now":
            arguments[place] = now()
        elif place in places and word in _FRACTION_MODIFIERS:
            arguments[place] = now()
            arguments += [word] * (len(places) == 1)
    return db.execute(_call_of(name, len(arguments)), arguments).fetchone()[0]


@functools.lru_cache(maxsize=64)
def _call_of(name: str, argument_count: int) -> str:
    return f"SELECT {name}({', '.join('?' * argument_count)})"


def _are_ordinary(arguments: Iterable[object]) -> bool:
    """A quick test, which most calls pass: no argument can refer to the clock or the time zone."""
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
