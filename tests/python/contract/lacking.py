"""The table of docs/reference/ways.md: the calls that a way does not offer."""

import builtins
import datetime
import fnmatch
import inspect
import re
from typing import NamedTuple

import aioraft
from tests.support.documents import text_of

TABLE = text_of("docs/reference/ways.md#unsupported-calls-by-mode")


class Lack(NamedTuple):
    way: str
    pattern: str
    error: type[Exception]


def read_table():
    _head, *rows = (line.split("|")[1:4] for line in TABLE.splitlines() if line.startswith("| "))
    errors = vars(builtins) | vars(aioraft)
    return [
        Lack(way.strip(), pattern, errors[error.strip("` ")])
        for ways, calls, error in rows
        for way in ways.split(",")
        for pattern in re.findall("`(.+?)`", calls)
    ]


LACKS = read_table()

_head, *DIFFERENCES = re.findall(
    r"^\| (.+?) \|", text_of("docs/reference/ways.md#behavior-without-a-local-replica"), re.M
)
"""The first column of that table."""


def refusal(labels, call):
    """Return the error with which a way with these labels refuses a call such as "Dict.watch", or None."""
    return next((it.error for it in LACKS if it.way in labels and fnmatch.fnmatchcase(call, it.pattern)), None)


def name_in_table(kind, method, arguments):
    ttl = arguments.get("ttl") if method != "expire" else None
    special = '(ttl="keep")' if ttl == "keep" else "(ttl=datetime)" if isinstance(ttl, datetime.datetime) else ""
    return f"{kind.__name__}.{method}{special}"


def public_methods(kind):
    """Return the methods for callers. Those of `Replicated` are for the authors of classes."""
    names = {name for name, _ in inspect.getmembers(kind, callable) if not name.startswith("_")}
    return names - set(dir(aioraft.Replicated))
