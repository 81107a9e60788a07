"""The types of an object as one build declares them (`ObjectTypes`), and how this build reads what another one has
written (`Upgrade`). Notes and snapshots carry the types as bytes, under keys that the first release ignores.
"""

from __future__ import annotations

import functools
from collections.abc import Iterable
from typing import Any, TypeAlias, cast

from ...._binding._codec._shapes import Shape, shape_of
from ...._binding._codec._values import builtin, decoder, encoder
from .._convert._conversion import Conversion, first_version_of, migrate, newer_version_message
from ..._codec._determinism import vouched_in
from .._describe._losses import losses
from .._describe._migrations import TypeChanged, migrations_of
from .._convert._migration_call import Showing
from .._describe._encoding import dump, load
from .._describe._traits import add_traits, reused_keys, traits_in
from ..._former.classes import infer_arguments, todays_types
from .._convert._originals import drops_fields
from ..._classes._replicated import Schema

Described: TypeAlias = bytes | None
"""The encoded `ObjectTypes` of some build. None if its release of aioraft stores no types."""


class ObjectTypes:
    """The shapes of the state and of the arguments of one class, in this build."""

    def __init__(self, schema: Schema) -> None:
        self.name = schema.cls.__name__
        self.migrations = migrations_of(schema.cls)
        self.version = max(self.migrations, default=1)
        self.state = {
            name: shape_of(hint)
            for name, hint in schema.hints.items()
            if name not in schema.cls._unlisted or name not in schema.tables
        }
        """The fields, and the values of the tables."""
        self.keys = {name: shape_of(hint) for name, hint in schema.keys.items() if name in self.state}
        self.vouched = {
            name: found for name in self.keys if schema.is_own(name) and (found := vouched_in(self.state[name]))
        }
        """The records with `deterministic` hooks in each table."""
        signatures = {f"{name}/{at}": it for name, versions in schema.listed.items() for at, it in versions.items()}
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
        # Former releases read three sections, without the arguments of builtin types: a decoder notices their changes.
        named = {name: it for name, it in self.arguments.items() if any(part.name for part in it.walk())}
        others = {name: it for name, it in self.arguments.items() if name not in named and it.parts}
        sections = self.state, self.keys, named, others
        shapes = [{name: dump(shape, seen) for name, shape in section.items()} for section in sections]
        traits = [{name: found for name, it in section.items() if (found := traits_in(it))} for section in sections]
        described = {"generation": self.generation, "version": self.version, "shapes": shapes, "traits": traits}
        return encoder()(described | ({"vouched": self.vouched} if self.vouched else {}))


class StoredTypes:
    """The `ObjectTypes` of any build, as that has described them."""

    def __init__(self, described: Described) -> None:
        stored = todays_types(described)
        seen: list[Shape] = []
        sections = [{name: load(dumped, seen) for name, dumped in section.items()} for section in stored["shapes"]]
        for section, traits in zip(sections, stored["traits"], strict=True):
            for name, shape in section.items():
                add_traits(shape, traits.get(name, {}))
        self.state, self.keys, self.named_arguments, others = sections
        self.arguments = self.named_arguments | others
        self.is_former: bool = stored["is_former"]
        """Whether its release has described neither traits nor the arguments of builtin types."""
        self.generation: int = stored["generation"]
        self.version: int = stored["version"]
        self.vouched: dict[str, list[str]] = stored.get("vouched", {})
        self.form = encoder()((self.generation, self.version, stored["shapes"][:3]))
        """Equal for two builds that encode all values alike."""
        if reused := [it for section in sections for root in section.values() for it in reused_keys(root)]:
            self.form += encoder()(reused)


@functools.cache
def types_of(schema: Schema) -> ObjectTypes:
    return ObjectTypes(schema)


@functools.cache
def stored_types(described: Described) -> StoredTypes:
    return StoredTypes(described)


def generation_of(described: Described) -> int:
    return stored_types(described).generation


@functools.cache
def can_follow(eldest: Described, later: Described) -> bool:
    """Whether a later build accepts the state of the eldest one. Otherwise it was deployed by mistake, and stops."""
    old, new = stored_types(eldest), stored_types(later)
    pairs = [(old.state, new.state), (old.keys, new.keys), (old.named_arguments, new.arguments)]
    return new.version > old.version or not any(
        Conversion(before[name], after[name], name, {}).refusals
        for before, after in pairs
        for name in before.keys() & after
    )


class Upgrade:
    """Reads the state and the arguments of an object that were written by the build with the types `described`."""

    def __init__(self, described: Described, schema: Schema) -> None:
        self._schema = schema
        own = self._own = types_of(schema)
        stored = self._stored = stored_types(described)
        self.is_same = stored.form == stored_types(own.described).form or (described is None and own.generation == 0)
        self._state, self._keys, self._arguments = stored.state, stored.keys, stored.named_arguments
        self.is_of_former_release = stored.is_former
        self.version = stored.version
        """The version of the object's own class in that build."""
        self.migrates_object = self.version < own.version
        self.tables = list(own.keys if described is None else self._keys)
        self._conversions: dict[tuple[str, bool], Conversion] = {}
        self._declared = dict(stored.arguments)
        self._differences: dict[str, bool] = {}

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

    def keeps_rows(self, table: str) -> bool:
        """Whether that build is known to have this table, with the same type of values."""
        return table in self._keys and repr(dump(self._state[table], {})) == repr(dump(self._own.state[table], {}))

    def vouches_anew(self, table: str) -> bool:
        """Whether that build may have stored rows without running a hook that is `deterministic` now."""
        return not {*self._own.vouched.get(table, ())} <= {*self._stored.vouched.get(table, ())}

    def richer_rows(self, table: str) -> Shape | None:
        """Return the shape of that build's rows in a table, if they have fields that this build lacks."""
        is_comparable = table in self._keys and not (self.is_same or self.migrates_object)
        return (
            self._state[table] if is_comparable and drops_fields(self._state[table], self._own.state[table]) else None
        )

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

    def declared_arguments(self, name: str) -> Shape | None:
        """Return the shape that the command `name`, such as "put/1", takes in that build; None if it is not known."""
        if name not in self._declared and self._stored.is_former and not self.is_same:
            own = self._own
            self._declared[name] = infer_arguments(
                own.arguments[name], (own.state, self._state), (own.keys, self._keys)
            )
        return self._declared.get(name)

    def takes_other_values(self, name: str) -> bool:
        """Whether that build declares the arguments of the command `name` otherwise than this one."""
        if name not in self._differences:
            theirs, own = self.declared_arguments(name), stored_types(self._own.described).arguments.get(name)
            self._differences[name] = (theirs is not None and own is not None) and (
                dump(theirs, {}) != dump(own, {})
                or (
                    not self._stored.is_former
                    and [it.traits for it in theirs.walk()] != [it.traits for it in own.walk()]
                )
            )
        return self._differences[name]

    def check_whole(self, name: str, values: Iterable[bytes]) -> None:
        """Raise `TypeChanged` if this build would drop a part of a field's value, or of values in a table."""
        sent, held = self._state.get(name), stored_types(self._own.described).state.get(name)
        if sent is not None and held is not None and not self.is_same:
            for loss in (it for data in values for it in losses(builtin(data), sent, held, name)):
                if loss.kind == "dropped":
                    raise missed_deployment_error(loss.problem)

    def migrate_object(self, values: dict[str, Any], version: int) -> dict[str, Any]:
        """Run the migrations of the object's class from that build's version to `version`."""
        if version <= self.version:
            return values
        tables: dict[str, Any] = {table: {} for table in self.tables}
        own = self._own
        is_secret = any(shape.has_secrets for shape in own.state.values())
        result: Any = tables | values
        for at in range(self.version, version):
            is_last = at + 1 == version
            result = migrate(Showing(result), own.name, own.migrations, at, set(), is_secret=is_secret, is_last=is_last)
        if type(result) is not dict:
            raise TypeChanged(f"a migration of {own.name} must return a dict of its fields and tables: correct it")
        return cast("dict[str, Any]", result)


def missed_deployment_error(problem: str) -> TypeChanged:
    return TypeChanged(
        f"this build {problem}, which a later build has written while this node was away: start this node with that "
        "build. Nothing is lost"
    )


@functools.cache
def upgrade_of(described: Described, schema: Schema) -> Upgrade:
    return Upgrade(described, schema)
