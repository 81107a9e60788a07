"""Defines what each method of the ready-made objects reads, so that transactions conflict only over that part.

A read's *scope* is a key, a prefix, a range, the size or the whole object. A method that is not listed here reads its
whole object. A call's *subject* is its first argument.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Sequence
from typing import Any, Final

from .._classes._replicated import Replicated
from .._collections._dict import Dict
from .._collections._ready_made import Map, Set
from .._queues._queue import Queue
from .._queues._state import key_of_job
from .._ready_made_bases import ready_made_base, ready_made_methods
from .._tables._key_change_history import shortened
from .._tables._scan import page_of
from .._wire._key_ranges import Range
from .._wire._transactions import KEY, KEYS, PREFIX, RANGE, SIZE, WHOLE, Read
from ._cross_build_keys import plain_key


@dataclasses.dataclass(frozen=True)
class _Scopes:
    table: str
    """The table whose keys have a history."""
    methods: dict[str, int]
    """The first argument of a method with the scope `KEY` or `PREFIX` is that key or prefix."""
    picks: str | None = None
    """The command that picks a key itself. After it, any key depends on all others."""


_OF_MAPPINGS: Final = {
    **dict.fromkeys(("get", "compare_and_set", "compare_and_delete", "delete", "pop", "setdefault", "_stored"), KEY),
    "get_many": KEY,  # a transaction requests each of its keys alone
    "size": SIZE,
}

_BY_PREFIX: Final = dict.fromkeys(("items", "keys", "count", "_scan_page", "delete_prefix", "replace"), PREFIX)

_SCOPES: Final[dict[object, _Scopes]] = {
    Dict: _Scopes("_items", _OF_MAPPINGS | _BY_PREFIX | dict.fromkeys(("increment", "ttl", "expire"), KEY)),
    Map: _Scopes("_items", _OF_MAPPINGS),
    Set: _Scopes("elements", {"add": KEY, "discard": KEY, "has": KEY, "size": SIZE}, picks="pop"),
    Queue: _Scopes(
        "_leases",
        dict.fromkeys(("attempts", "done", "give_back", "renew", "_outcome_of_job"), KEY),
        picks="_take_as",
    ),
}


_BY_JOB_ID: Final = frozenset({"status", "cancel", "retry", "delete"})
"""These methods of a `Queue` read one job, once the command gate is open."""


def is_about_one_job(target: Replicated, method: str) -> bool:
    """Whether a method concerns only a job that its first argument names, by the id or the lease."""
    is_listed = method in _BY_JOB_ID or method in _SCOPES[Queue].methods or method == "_finish_lease"
    return is_listed and ready_made_base(target.__class__) is Queue


def keyed_table(target: Replicated) -> Any:
    """Return the table of an object whose keys have a history; None if its class has none."""
    scopes = _SCOPES.get(ready_made_base(target.__class__))
    return None if scopes is None else getattr(target, scopes.table)


def scope_of(target: Replicated, method: str) -> int:
    """Return the scope that a method reads at least."""
    scopes = _SCOPES.get(ready_made_base(target.__class__))
    return WHOLE if scopes is None else scopes.methods.get(method, WHOLE)


def has_one_key(method: str, subject: object) -> bool:
    """Whether a method of a `Dict` or `Set` concerns only the key that is its first argument."""
    return type(subject) in (str, int) and method not in _BY_PREFIX


def may_change(target: Replicated, command: str, subject: Any, scope: int, key: Any) -> bool:
    """Whether a command with the first argument `subject` may change a read whose call had the first argument `key`."""
    base, scope = ready_made_base(target.__class__), PREFIX if scope in (RANGE, KEYS) else scope
    if scope not in (KEY, PREFIX) or command == "clear" or command not in ready_made_methods(target.__class__):
        return True
    if base is Queue:
        if type(key) is str:  # any command that does not name another job may change this one
            return subject == key if command in _BY_JOB_ID else command != "put"
        return command in _SCOPES[Queue].methods and bool(subject == key)
    if base is Set and command == "pop":
        return True
    key = key or "" if scope == PREFIX else shortened(key)
    if command in ("delete_prefix", "replace"):
        return str(key).startswith(str(subject)) or (scope == PREFIX and str(subject).startswith(key))
    written: Any = subject if command == "update" and hasattr(subject, "__len__") else [subject]
    return any(
        str(written_key).startswith(key) if scope == PREFIX else shortened(written_key) == key
        for written_key in written
    )


class Earlier:
    """A summary of the steps that precede a read in its transaction: their commands, and the keys that they put."""

    def __init__(self) -> None:
        self.commands: set[str] = set()
        self.put_keys: set[str] = set()

    def add(self, command: str, arguments: Sequence[Any]) -> None:
        self.commands.add(command)
        if command == "put" and type(arguments[0]) is str:
            self.put_keys.add(arguments[0])


def read_of(target: Any, method: str, arguments: Sequence[Any], earlier: Earlier | None) -> Read | None:
    """Return on what the result of a call depends, after the `earlier` commands of its transaction."""
    base = ready_made_base(target.__class__)
    name = target._name
    scopes = _SCOPES.get(base)
    if target._has_replaced_table:  # the history of its keys has stayed with the old table, and misses all changes
        return Read(name, WHOLE, None)
    if base is Queue and method in _BY_JOB_ID & ready_made_methods(target.__class__) and target._home._is_gate_open:
        is_alone = earlier is None or earlier.commands <= {*_BY_JOB_ID, "put", "submit"}
        return Read(name, KEY, shortened(key_of_job(arguments[0]))) if is_alone else Read(name, WHOLE, None)
    if scopes is None or method not in scopes.methods or method not in ready_made_methods(target.__class__):
        return Read(name, WHOLE, None)
    scope = scopes.methods[method]
    if scope == SIZE:
        return Read(name, WHOLE if earlier is not None and earlier.commands else SIZE, None)
    key = arguments[0]
    if method == "get_many":
        if len(key) != 1:
            return Read(name, WHOLE, None)
        [key] = key
    if earlier is not None:
        if scopes.picks in earlier.commands:
            return Read(name, WHOLE, None)
        if base is Dict and scope == KEY and method != "ttl" and key in earlier.put_keys:
            return None
    if base is Map or base is Set:
        key = plain_key(target, key)
    return Read(name, scope, shortened(key)) if type(key) in (str, int) else Read(name, WHOLE, None)


def narrowed(read: Read, state: Dict[Any], method: str, arguments: Sequence[Any], earlier: Earlier | None) -> Read:
    """Return the part of a prefix on which a call of a `Dict` depends: a full page ends at its last key."""
    # After a comparison, which keys there are depends on values.
    has_compared = earlier is not None and any(command.startswith("compare") for command in earlier.commands)
    scope = RANGE if has_compared or method in ("items", "_scan_page") else KEYS
    span = Range.under(arguments[0])
    if method == "_scan_page":
        prefix, after, end, reverse = arguments
        _, last = page_of(state._items, prefix, after, end, reverse=reverse)
    elif method in ("items", "keys"):
        prefix, after, limit, end, reverse = arguments
        keys = [] if limit is None else state._items._sorted_keys(prefix, after, limit, end, reverse=reverse)
        last = keys[-1] if keys and len(keys) == limit else None
    else:
        return Read(read.name, scope, span.as_key())
    below, above = (end, after) if reverse else (after, end)
    if below is not None:
        span = span.from_on(below + "\0")
    if above is not None:
        span = span.before(above)
    if last is not None:
        span = span.from_on(last) if reverse else span.before(last + "\0")
    return Read(read.name, scope, span.as_key())
