"""What a program declares about the history of its types: migrations, and renamed, added and removed fields."""

from __future__ import annotations

import copy
import functools
import logging
import typing
from collections.abc import Callable
from typing import Annotated, Any, NamedTuple, NewType, NoReturn, TypeVar

from ...._binding._codec._schemas import MIGRATION_SOURCE, Migrations
from ...._binding._codec._type_hints import field_names, label_of, style_of
from ...._binding._errors import BuildRefusal, ConfigError, safe_repr

F = TypeVar("F", bound=Callable[[Any], Any])

_declared: dict[Any, dict[int, Callable[[Any], Any]]] = {}

_renames: dict[type, dict[str, str]] = {}

_additions: dict[type, dict[str, object]] = {}

_removals: dict[type, set[str]] = {}

_in_use: set[Any] = set()
"""The types whose versions have been looked up. A later migration would come too late for the objects that use them."""


class TypeChanged(ConfigError, BuildRefusal):
    """Stored data does not fit the types of this build."""


def migration(kind: object, /, *, version: int) -> Callable[[F], F]:
    """Declare a schema migration, which converts a stored value of type `kind` from the previous version to `version`.

    ```python
    @aioraft.migration(Item, version=2)
    def rename_count(old: dict[str, Any]) -> Item:
        return Item(old["name"], quantity=old["count"])
    ```

    A type without migrations has version 1. `kind` is a custom class, or a name for a builtin type, such as
    `Cents = Annotated[int, "cents"]`. The function receives the value as builtin types, a dict for a dataclass or
    model, and returns builtin types or an instance. For a `Replicated` class, it receives and returns a dict of all
    fields and tables.

    The result must depend on the argument only. A value of a ready-made object is converted whenever it is read; if the
    function raises, that call raises `UnreadableValueError`. For custom classes, each node converts each value once; if
    the function raises, the node stops, and its data is left unchanged.

    Declare it before any object that uses the type is created, and keep it until `retire_migrations`.
    Raises `ConfigError`.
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
            raise ConfigError(f"{what}: an object already uses this type: declare the migration right after the type")
        if version in _declared.setdefault(_key(kind), {}):
            raise ConfigError(f"{what} is declared twice: give each migration the next version")
        _declared[_key(kind)][version] = function
        return function

    return declare


def retire_migrations(kind: object, /, *, version: int) -> None:
    """Replace a type's migrations up to `version` with this declaration, once `rewrite` has converted all values.

    The type keeps its version. Values of earlier versions, as in older backups, can no longer be read. Raises
    `ConfigError`, as `migration` does.
    """
    migration(kind, version=version)(retired)


def retired(value: object) -> NoReturn:
    """Stands in for the migrations that `retire_migrations` has replaced. A value that still needs one fails here."""
    raise ConfigError("it is retired: declare it again, and rewrite the values")


def rename(kind: type, /, **fields: str) -> None:
    """Declare renamed fields: `aioraft.rename(Item, count="quantity")`, right after the class.

    Ready-made objects store this with the type, so previous builds continue to read and write `count`, and no call
    waits. The state of custom classes needs a `migration` instead. Raises `ConfigError`.
    """
    names = _names_for("rename", kind)
    what, renames = f"rename({kind.__name__})", _renames.get(kind, {}) | fields
    for old, new in fields.items():
        if old in names:
            raise ConfigError(f'{what}: {old} is still a field: write it as former_name="new_name"')
        if new not in [*names, *renames] or new == old or [*renames.values()].count(new) > 1:
            raise ConfigError(f"{what}: {safe_repr(new)} must be a field, and have one former name")
    _renames[kind] = renames


def added(kind: type, /, **fields: object) -> None:
    """Declare defaults for values stored before these fields existed: `aioraft.added(User, is_admin=False)`.

    Write it right after the class, with constants, and keep it. The fields' own defaults then apply to new values only,
    and may be factories or be omitted. Raises `ConfigError`. A value of the wrong type raises it when the object is
    created.
    """
    names = _names_for("added", kind)
    for name in fields:
        if name not in names or name in _additions.get(kind, ()):
            raise ConfigError(f"added({kind.__name__}): {name} must be a field, by its current name, and be added once")
    _additions.setdefault(kind, {}).update(copy.deepcopy(fields))


def removed(kind: type, /, *fields: str) -> None:
    """Declare that fields are permanently removed: `aioraft.removed(Line, "note")`, right after the class.

    Once every member declares this, a write to a ready-made object drops them. Keep the line for older backups and
    exports. Another field may reuse the name through a later `added` or `rename`, and inherits none of the old values.

    Raises `ConfigError`. If the class still has the field, the error is raised when the object is created.
    """
    _names_for("removed", kind)
    for name in fields:
        if type(name) is not str or not name:
            raise ConfigError(f"removed({kind.__name__}): {safe_repr(name)} is not a name: pass each field as a string")
        if name in _additions.get(kind, ()):
            raise _still_a_field_error(kind, name)
    _removals.setdefault(kind, set()).update(fields)


def _still_a_field_error(kind: type, name: str) -> ConfigError:
    """Return the error for `removed` with a name that the class still has, and has not declared as a new field."""
    return ConfigError(
        f"removed({kind.__name__}): {name} is still a field: delete it from the class. If it is a new field with that "
        f"name, declare aioraft.added({kind.__name__}, {name}=...) after the removal"
    )


def _names_for(declaration: str, kind: type) -> list[str]:
    """Return the fields of a class for `rename`, `added` or `removed`. Raises `ConfigError` if it cannot get that."""
    if style_of(kind) is None:
        raise ConfigError(
            f"{declaration}({safe_repr(kind)}): it must be a class with fields, such as a dataclass or model"
        )
    if kind in _in_use:  # its schema is cached, and would lack the declaration
        raise ConfigError(
            f"{declaration}({kind.__name__}): an object already uses this type: declare this right after the type"
        )
    return _field_names(kind)


def _field_names(kind: type) -> list[str]:
    """Return the field names of a class.

    `field_names` covers the attributes of instances, but a `TypedDict` has keys.
    """
    return [*kind.__annotations__] if style_of(kind) == "typed dict" else field_names(kind)


def additions_of(kind: type) -> dict[str, object]:
    """Return the declared values of a record's fields, also those of its base classes."""
    return {name: value for base in reversed(kind.__mro__) for name, value in _additions.get(base, {}).items()}


def removals_of(kind: type) -> set[str]:
    """Return the removed fields of a record and its base classes. Raises `ConfigError` if one is still there."""
    found = set[str]()
    for base in kind.__mro__:
        for name in _removals.get(base, ()):
            is_in_base = name in _field_names(base)
            is_declared_again = name in _additions.get(base, ()) or name in renames_of(base).values()
            if is_in_base and not is_declared_again:
                raise _still_a_field_error(base, name)
            has_moved_to_subclass = not is_in_base and name in _field_names(kind)
            if not has_moved_to_subclass:
                found.add(name)
    return found


def renames_of(kind: type) -> dict[str, str]:
    """Return the next name for each previous name of a record's fields, also those of its base classes."""
    return {old: new for base in reversed(kind.__mro__) for old, new in _renames.get(base, {}).items()}


def _key(kind: Any) -> Any:
    """Return what a type's migrations are filed under: the type itself, unless it is a name for a builtin one.

    Of `Annotated[int, "cents"]`, only the type and the label count. A field may add further metadata, such as a limit.
    """
    return (kind.__origin__, label_of(kind)) if typing.get_origin(kind) is Annotated else kind


def _can_have_migrations(kind: Any) -> bool:
    """Whether a type has a name under which a schema can record its version: it is a class, or names a builtin type."""
    if isinstance(kind, NewType) or label_of(kind):
        named: Any = kind.__supertype__ if isinstance(kind, NewType) else kind.__origin__
        origin = typing.get_origin(named) or named
        # A record has a name and versions of its own, and the members of a union have theirs.
        return isinstance(origin, type) and style_of(origin) is None and not origin.__name__.startswith("Union")
    # A migration of `int` or `datetime` itself would run for every such field of the program.
    return isinstance(kind, type) and kind.__module__ not in ("builtins", "datetime", "decimal", "typing", "uuid")


def migrations_of(kind: Any) -> Migrations:
    """Return the migrations of a type. A class also has those of its bases, up to its own latest version."""
    found: dict[int, Callable[[Any], Any]] = {}
    for candidate in kind.__mro__ if isinstance(kind, type) else [_key(kind)]:
        try:
            _in_use.add(candidate)
        except TypeError:  # `Annotated` with metadata that cannot be hashed, which can have no migrations
            break
        further = _declared.get(candidate, {})
        # The result is the declaring class's own dict, and no copy. A build's number of migrations counts each dict
        # once, so classes that merely inherit one add nothing to it.
        if found:
            found |= {
                version: function
                for version, function in further.items()
                if version < max(found) and version not in found
            }
        else:
            found = further
    for skipped in _skipped_among(kind, found):
        _warn_of_skipped(skipped)
    return found


class SkippedMigration(NamedTuple):
    """A migration of a base class that does not run for a subclass, which has migrations of its own."""

    subclass: str
    base: str
    version: int
    next_version: int
    """The version under which the subclass would have to declare the function."""

    def __str__(self) -> str:
        return (
            f"the migration of {self.base} to version {self.version} does not run for its subclass {self.subclass}, "
            "which counts its own versions: if its stored values need that function, add "
            f"@aioraft.migration({self.subclass}, version={self.next_version}) to it"
        )


def skipped_migrations(kind: Any) -> list[SkippedMigration]:
    """Return the migrations of a class's bases that do not run for that class."""
    return _skipped_among(kind, migrations_of(kind))


def versions_of_bases(cls: type) -> list[int]:
    """Return the version of each migration of each base of a class, whether or not it runs for that class."""
    return sorted(version for base in cls.__mro__[1:] for version in _declared.get(base, {}))


def _skipped_among(kind: Any, migrations: Migrations) -> list[SkippedMigration]:
    """Return the functions of a class's bases that are not among its own `migrations`, under any version."""
    if not isinstance(kind, type):  # a name for a builtin type has no bases
        return []
    return [
        SkippedMigration(kind.__name__, base.__name__, version, max(migrations) + 1)
        for base in kind.__mro__
        for version, function in _declared.get(base, {}).items()
        # A retired migration has run for all values, in the base or in the subclass.
        if function not in (retired, *migrations.values()) and migrations.get(version) is not retired
    ]


@functools.cache
def _warn_of_skipped(skipped: SkippedMigration) -> None:
    """Warn once. A node refuses a new build for this, but a client, and a build that has run before, go on."""
    logging.getLogger("aioraft.objects").warning("%s", skipped)


def base_with_migration(kind: Any, version: int) -> type | None:
    """Return the base class for which the function of this version of a record was written, if there is one.

    Such a function may return only the base's fields, so its caller has to add the others. The search begins at the
    root, since `migrations_of` copies a function into the dicts of subclasses.
    """
    function = migrations_of(kind).get(version) if isinstance(kind, type) else None
    if function is None:
        return None
    bases_from_root = kind.__mro__[:0:-1]
    return next((base for base in bases_from_root if function in _declared.get(base, {}).values()), None)


MIGRATION_SOURCE.connect(migrations_of)
