"""The types of an object as one build declares them (`ObjectTypes`), and how this build reads what another one has
written (`Upgrade`). Notes and snapshots carry the types as bytes, under keys that the first release ignores.
"""

from __future__ import annotations

import functools
from typing import TYPE_CHECKING, Any, Final, TypeAlias, cast

from ._conversion import Conversion, TypeChanged, first_version_of, migrate, newer_version_message
from ._migrations import migrations_of
from ._shapes import Shape, dump, load, shape_of
from ._values import decoder, encoder

if TYPE_CHECKING:
    from ._replicated import Schema

__all__ = ["GENERATION", "Described", "ObjectTypes", "Upgrade", "generation_of", "types_of", "upgrade_of"]

GENERATION: Final = 2**48
"""An object's *generation* is the number of migrations of all its types. An entry names the version of its command
plus this number for each. So the entry says which migrations its arguments need, and a node that lacks a migration
does not know the command."""

Described: TypeAlias = bytes | None
"""The encoded `ObjectTypes` of some build. None if its release of aioraft stores no types."""

_WITHOUT_TYPES: Final[dict[str, Any]] = {"version": 1, "shapes": [{}, {}, {}]}


class ObjectTypes:
    """The shapes of the state and of the arguments of one class, in this build."""

    def __init__(self, schema: Schema) -> None:
        self.name = schema.cls.__name__
        self.migrations = migrations_of(schema.cls)
        self.version = max(self.migrations, default=1)
        self.state = {name: shape_of(hint) for name, hint in schema.hints.items()}
        """The fields, and the values of the tables."""
        self.keys = {name: shape_of(hint) for name, hint in schema.keys.items()}
        signatures = {f"{name}/{at}": it for name, versions in schema.commands.items() for at, it in versions.items()}
        self.arguments = {name: shape_of(signature.arguments) for name, signature in signatures.items()}
        results = [shape_of(it.hint) for it in (*signatures.values(), *schema.queries.values())]
        questions = [shape_of(it.arguments) for it in schema.queries.values()]
        parts = [
            it for root in (*self.state.values(), *self.keys.values(), *self.arguments.values()) for it in root.walk()
        ]
        self.named = {part.name: part for part in parts if part.name}
        reachable = [*parts, *(it for root in (*results, *questions) for it in root.walk())]
        versions = {id(part.migrations): part.version for part in reachable}  # a type can have several shapes
        self.generation = self.version - 1 + sum(version - 1 for version in versions.values())
        self.is_untyped = schema.is_bare and not self.named
        """Whether the class takes values of any type, as a bare `Dict` does."""

    @functools.cached_property
    def described(self) -> bytes:
        seen: dict[Shape, int] = {}
        # Arguments of builtin types are left out: a decoder notices each change of them.
        arguments = {name: it for name, it in self.arguments.items() if any(part.name for part in it.walk())}
        shapes = [
            {name: dump(shape, seen) for name, shape in section.items()}
            for section in (self.state, self.keys, arguments)
        ]
        return encoder()({"generation": self.generation, "version": self.version, "shapes": shapes})


@functools.cache
def types_of(schema: Schema) -> ObjectTypes:
    return ObjectTypes(schema)


@functools.cache
def generation_of(described: Described) -> int:
    generation: int = 0 if described is None else decoder(Any)(described)["generation"]
    return generation


class Upgrade:
    """Reads the state and the arguments of an object that were written by the build with the types `described`."""

    def __init__(self, described: Described, schema: Schema) -> None:
        self._schema = schema
        own = self._own = types_of(schema)
        self.is_same = described == own.described or (described is None and own.generation == 0)
        stored: Any = _WITHOUT_TYPES if described is None else decoder(Any)(described)
        seen: list[Shape] = []
        self._state, self._keys, self._arguments = (
            {name: load(dumped, seen) for name, dumped in section.items()} for section in stored["shapes"][:3]
        )
        self.version: int = stored["version"]
        """The version of the object's own class in that build."""
        self.migrates_object = self.version < own.version
        self.tables = list(own.keys if described is None else self._keys)
        self._conversions: dict[tuple[str, bool], Conversion] = {}

    @functools.cached_property
    def refusal(self) -> str | None:
        """Why this build must not apply the commands of that build: the state has a change that is not compatible."""
        own = self._own
        if self.version > own.version:
            return newer_version_message(own.name, self.version, own.version)
        if self.is_same or self.migrates_object:
            return None
        conversions = [self._of_state(name, is_key=False) for name in self._state if name in own.state]
        conversions += [self._of_state(name, is_key=True) for name in self._keys if name in own.keys]
        return next((refusal for it in conversions for refusal in it.refusals), None)

    def check_version(self) -> None:
        """Raise `TypeChanged` if that build has a migration of the object's class that this one lacks."""
        if self.version > self._own.version:
            raise TypeChanged(self.refusal)

    def field(self, name: str, data: bytes) -> bytes:
        """Return a field in its present form; raises `TypeChanged`. An unknown field stays as it is."""
        if self.is_same or name not in self._schema.fields:
            return data
        return self._of_state(name, is_key=False).convert(data)

    def rows(self, table: str, keys: list[Any], values: list[bytes]) -> tuple[list[Any], list[bytes]]:
        """Return rows of a table in their present form; raises `TypeChanged`."""
        if self.is_same:
            return keys, values
        of_keys, of_values = self._of_state(table, is_key=True), self._of_state(table, is_key=False)
        if of_keys.is_needed:
            read = decoder(Any)
            keys = [read(of_keys.convert(encoder()(key))) for key in keys]
        return keys, [*map(of_values.convert, values)] if of_values.is_needed else values

    def builtin(self, name: str, data: bytes) -> Any:
        """Return a field, or a value of a table, as the migration of the object's class gets it."""
        return self._of_state(name, is_key=False, is_loose=True).migrated(data)

    def _of_state(self, name: str, *, is_key: bool, is_loose: bool = False) -> Conversion:
        key = f"{name}{is_loose}", is_key
        if key not in self._conversions:
            old, new = (self._keys, self._own.keys) if is_key else (self._state, self._own.state)
            own = new.get(name) or shape_of(Any)
            stored = old.get(name)
            if not is_loose and name in self._state and name in self._own.keys and name not in self._keys:
                stored = self._state[name].parts.get("0" if is_key else "1")  # a dict has become a table
            what = f"{'a key of ' if is_key else ''}{self._own.name}.{name}"
            self._conversions[key] = Conversion(
                stored or first_version_of(own), own, what, self._own.named, is_loose=is_loose
            )
        return self._conversions[key]

    def arguments(self, command: str, version: int, *, is_sure: bool) -> Conversion:
        """Return the conversion of a command's arguments. See `Conversion` for `is_sure`."""
        key = f"{command}/{version}", is_sure
        if key not in self._conversions:
            own, what = self._own.arguments[key[0]], f"the arguments of {self._own.name}.{command}"
            stored = self._arguments.get(key[0]) or first_version_of(own)
            self._conversions[key] = Conversion(stored, own, what, self._own.named, is_sure=is_sure)
        return self._conversions[key]

    def migrate_object(self, values: dict[str, Any], version: int) -> dict[str, Any]:
        """Run the migrations of the object's class from that build's version to `version`."""
        if version <= self.version:
            return values
        tables: dict[str, Any] = {table: {} for table in self.tables}
        own = self._own
        result: Any = migrate(tables | values, own.name, own.migrations, range(self.version, version), set())
        if type(result) is not dict:
            raise TypeChanged(f"a migration of {own.name} must return a dict of its fields and tables: correct it")
        return cast("dict[str, Any]", result)


@functools.cache
def upgrade_of(described: Described, schema: Schema) -> Upgrade:
    return Upgrade(described, schema)
