"""What each method of the ready-made objects reads. A method that is not listed here reads its whole object."""

from __future__ import annotations

import dataclasses
import functools
import inspect
from collections.abc import Callable, Sequence
from typing import Any, Final

from .._wire._transactions import KEY, PREFIX, SIZE, WHOLE, Read
from ..objects._declarations import ready_made_base
from ..objects._history import shortened
from ..objects._queue import Queue
from ..objects._ready_made import Dict, Map, Set
from ..objects._replicated import Replicated
from ._keys import plain_key

__all__ = ["keyed_table", "may_change", "read_of", "ready_made_methods", "scope_of"]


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
    "size": SIZE,
}

_SCOPES: Final[dict[object, _Scopes]] = {
    Dict: _Scopes(
        "_items", _OF_MAPPINGS | {"increment": KEY, "items": PREFIX, "keys": PREFIX, "delete_prefix": PREFIX}
    ),
    Map: _Scopes("_items", _OF_MAPPINGS),
    Set: _Scopes("elements", {"add": KEY, "discard": KEY, "has": KEY, "size": SIZE}, picks="pop"),
    Queue: _Scopes("_leases", dict.fromkeys(("attempts", "done", "give_back", "renew"), KEY), picks="_take_as"),
}


def _methods_of(cls: Any) -> frozenset[str]:
    """Return the commands and queries of a class that do exactly what those of a ready-made class do."""
    bases = [it for it in (ready_made_base(cls) or object).__mro__ if it not in Replicated.__mro__]
    members: dict[str, Any] = {name: it for base in reversed(bases) for name, it in vars(base).items()}
    functions = {name: it for name, it in members.items() if inspect.isfunction(it) and not name.startswith("__")}
    replaced = {name for name, it in functions.items() if getattr(cls, name) is not it}
    if any(name.startswith("_") for name in replaced):
        return frozenset()
    return frozenset(name for name, it in functions.items() if hasattr(it, "made_by")) - replaced


ready_made_methods: Callable[[Any], frozenset[str]] = functools.cache(_methods_of)


def keyed_table(target: Replicated) -> Any:
    scopes = _SCOPES.get(ready_made_base(target.__class__))
    return None if scopes is None else getattr(target, scopes.table)


def scope_of(target: Replicated, method: str) -> int:
    """Return the scope that a method reads at least."""
    scopes = _SCOPES.get(ready_made_base(target.__class__))
    return WHOLE if scopes is None else scopes.methods.get(method, WHOLE)


def may_change(target: Any, command: str, subject: Any, scope: int, key: Any) -> bool:
    """Whether a command with the first argument `subject` may change a read whose call had the first argument `key`."""
    base = ready_made_base(target.__class__)
    if scope not in (KEY, PREFIX) or command == "clear" or command not in ready_made_methods(target.__class__):
        return True
    if base is Queue:
        return command in _SCOPES[Queue].methods and bool(subject == key)
    if base is Set and command == "pop":
        return True
    key = key or "" if scope == PREFIX else shortened(key)
    if command in ("delete_prefix", "replace"):
        return str(key).startswith(str(subject)) or (scope == PREFIX and str(subject).startswith(key))
    written: Any = subject if command == "update" and hasattr(subject, "__len__") else [subject]
    return any(str(it).startswith(key) if scope == PREFIX else shortened(it) == key for it in written)


def read_of(
    target: Any, method: str, arguments: Sequence[Any], earlier: Sequence[tuple[str, Sequence[Any]]]
) -> Read | None:
    """Return on what the result of a call depends, after the `earlier` commands of its transaction."""
    base, name = ready_made_base(target.__class__), target._name
    scopes = _SCOPES.get(base)
    if scopes is None or method not in scopes.methods or method not in ready_made_methods(target.__class__):
        return name, WHOLE, None
    scope = scopes.methods[method]
    if scope == SIZE:
        return name, WHOLE if earlier else SIZE, None
    key = arguments[0]
    if earlier:
        if any(command == scopes.picks for command, _ in earlier):
            return name, WHOLE, None
        if base is Dict and scope == KEY and any(command == "put" and args[0] == key for command, args in earlier):
            return None
    if base is Map or base is Set:
        key = plain_key(target, key)
    return (name, scope, shortened(key)) if type(key) in (str, int) else (name, WHOLE, None)
