"""`migration`: the functions that bring stored values of a type to its next version."""

from __future__ import annotations

import typing
from collections.abc import Callable, Mapping
from typing import Annotated, Any, NewType, TypeAlias, TypeVar

from .._errors import ConfigError, safe_repr
from ._hints import style_of

__all__ = ["Migrations", "label_of", "migration", "migrations_of"]

F = TypeVar("F", bound=Callable[[Any], Any])

Migrations: TypeAlias = Mapping[int, Callable[[Any], Any]]
"""The migrations of a type, by the version that each returns."""

_declared: dict[Any, dict[int, Callable[[Any], Any]]] = {}

_in_use: set[Any] = set()
"""The types whose versions have been looked up. A later migration would come too late for the objects that use them."""


def migration(kind: object, /, *, version: int) -> Callable[[F], F]:
    """Declare the function that converts a stored value of the type `kind` from the version before to `version`.

    ```python
    @aioraft.migration(Item, version=2)
    def rename_count(old: dict[str, Any]) -> Item:
        return Item(old["name"], quantity=old["count"])
    ```

    A type without migrations has version 1. `kind` is a class of your own, or a name for a builtin type, such as
    `Cents = Annotated[int, "cents"]`. The function gets the value as builtin types, a dict for a dataclass or model,
    and returns builtin types or an instance. For a `Replicated` class, it gets and returns a dict of all fields and
    tables.

    Each node converts each value once: those in its snapshot, and the arguments of the commands after it. So the result
    must depend on the argument only. If the function raises an exception, the node stops, and its data stays as it was.

    Declare it before any object that uses the type is created, and keep it. Raises `ConfigError`.
    """
    name = kind.__name__ if isinstance(kind, type) else safe_repr(kind)
    what = f"migration({name}, version={safe_repr(version)})"
    if type(version) is not int or version < 2:
        raise ConfigError(f"{what}: the first migration of a type has version 2")
    if not _can_have_migrations(kind):
        raise ConfigError(
            f"{what}: it must be a class of your own, without type parameters, or a name for a builtin type, such as "
            'Cents = Annotated[int, "cents"]'
        )

    def declare(function: F) -> F:
        if _key(kind) in _in_use:
            raise ConfigError(f"{what}: an object uses this type already: declare the migration right after the type")
        if version in _declared.setdefault(_key(kind), {}):
            raise ConfigError(f"{what} is declared twice: give each migration the next version")
        _declared[_key(kind)][version] = function
        return function

    return declare


def label_of(hint: Any) -> str:
    """Return the name in a type such as `Annotated[int, "cents"]`, or an empty string."""
    return next((it for it in getattr(hint, "__metadata__", ()) if isinstance(it, str)), "")


def _key(kind: Any) -> Any:
    """Leave out other metadata, which a field may add to such a name."""
    return (kind.__origin__, label_of(kind)) if typing.get_origin(kind) is Annotated else kind


def _can_have_migrations(kind: Any) -> bool:
    if isinstance(kind, NewType) or label_of(kind):
        named: Any = kind.__supertype__ if isinstance(kind, NewType) else kind.__origin__
        origin = typing.get_origin(named) or named
        return isinstance(origin, type) and style_of(origin) is None and not origin.__name__.startswith("Union")
    return isinstance(kind, type) and kind.__module__ not in ("builtins", "datetime", "decimal", "typing", "uuid")


def migrations_of(kind: Any) -> Migrations:
    """Return the migrations of a type. A class without any has those of its nearest base class that has some."""
    found: Migrations = {}
    for candidate in kind.__mro__ if isinstance(kind, type) else [_key(kind)]:
        try:
            _in_use.add(candidate)
        except TypeError:  # `Annotated` with metadata that cannot be hashed
            break
        found = found or _declared.get(candidate, {})
    return found
