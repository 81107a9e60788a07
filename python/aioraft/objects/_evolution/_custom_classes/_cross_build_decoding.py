"""`BuildReader`: how this build reads the state and the arguments of a custom class that another build has written."""

from __future__ import annotations

import functools
from collections.abc import Collection, Iterable
from typing import Any, cast

from ...._binding._codec._schemas import UNSET_BYTES, Schema, schema_of
from ...._binding._codec._values import builtin, decoder, encoder
from ..._classes._replicated import ClassSchema
from ..._compat.old_type_formats import infer_arguments
from .._convert._conversion import Conversion
from .._convert._migration_call import MigrationCall
from .._convert._migration_function_runner import MigrationRunner
from .._convert._unknown_fields import drops_fields
from .._convert._value_traversal import without_unset
from .._describe._encoding import dump, first_version_of
from .._describe._error_hints import newer_version_message
from .._describe._losses import losses
from .._describe._migrations import TypeChanged
from ._types import EncodedTypes, local_types_of, parse_types


class BuildReader:
    """Converts what another build, the *writer*, has stored or sent. The writer may be older or newer, or the same."""

    def __init__(self, writer_types: EncodedTypes, class_schema: ClassSchema) -> None:
        self._class_schema = class_schema
        local = self._local = local_types_of(class_schema)
        writer = self._writer = parse_types(writer_types)
        self._local_parsed = parse_types(local.encoded)
        """This build's types with their traits, as another build sees them."""
        # A writer that has stored no types is taken to have had ours, unless ours have had a migration.
        is_assumed_same = writer_types is None and local.migration_count == 0
        self.is_same = is_assumed_same or writer.encoding == self._local_parsed.encoding
        self.is_before_format_6 = writer.is_before_format_6
        self.version = writer.version
        """The version of the replicated class itself in the writer."""
        self.migrates_object = self.version < local.version
        """Whether a migration of that class has to run, which gets all fields and tables at once."""
        self._tables = list(local.keys if writer_types is None else writer.keys)
        self._state_conversions: dict[tuple[str, bool, bool], Conversion] = {}
        self._argument_conversions: dict[tuple[str, bool], Conversion] = {}
        self._writer_arguments = dict(writer.arguments)
        self._takes_other_values: dict[str, bool] = {}

    @functools.cached_property
    def refusal(self) -> str | None:
        """Why this build must not apply the writer's commands: the state has a change that is not compatible."""
        local, writer = self._local, self._writer
        if self.version > local.version:
            return newer_version_message(local.name, self.version, local.version)
        if self.is_same or self.migrates_object:
            return None
        conversions = [self._conversion_of(name, is_key=False) for name in writer.state if name in local.state]
        conversions += [self._conversion_of(name, is_key=True) for name in writer.keys if name in local.keys]
        return next((refusal for conversion in conversions for refusal in conversion.refusals), None)

    def check_version(self) -> None:
        """Raise `TypeChanged` if the writer has a migration of the replicated class that this build lacks."""
        if self.version > self._local.version:
            raise TypeChanged(self.refusal)

    # The state

    def field(self, name: str, data: bytes) -> bytes:
        """Return a field in its present form; raises `TypeChanged`. An unknown field stays as it is."""
        if name not in self._class_schema.fields:
            return data
        # Stored types do not show which records are models, so these may differ even if `is_same`.
        models = {part.name for part in self._local.state[name].walk() if part.style == "model"}
        data = self._with_unset_of(models, name, data)
        return data if self.is_same else self._conversion_of(name, is_key=False).convert(data)

    def _with_unset_of(self, models: Collection[str], name: str, data: bytes) -> bytes:
        """Return a field in which only these models list their unset fields. Other types would take that for a key."""
        written = self._writer.state.get(name)
        if written is None or UNSET_BYTES not in data:
            return data
        if all(part.name in models for part in written.walk() if part.kind == "record"):
            return data
        return encoder()(without_unset(builtin(data), written, models))

    def rows(self, table: str, keys: list[Any], values: list[bytes]) -> tuple[list[Any], list[bytes]]:
        """Return rows of a table in their present form; raises `TypeChanged`."""
        if self.is_same:
            return keys, values
        of_keys, of_values = self._conversion_of(table, is_key=True), self._conversion_of(table, is_key=False)
        if of_keys.is_needed:
            read = decoder(Any)
            keys = [read(of_keys.convert(encoder()(key))) for key in keys]
        if of_values.is_needed:
            values = [*map(of_values.convert, values)]
        return keys, values

    def has_same_rows(self, table: str) -> bool:
        """Whether the writer is known to have this table, with the same type of values."""
        if table not in self._writer.keys:
            return False
        # Compared as text, because the order of the fields counts too.
        return repr(dump(self._writer.state[table], {})) == repr(dump(self._local.state[table], {}))

    def has_new_deterministic_hooks(self, table: str) -> bool:
        """Whether the writer may have stored rows without running a hook that is `deterministic` now.

        A restore then runs it on each row, since replicas count on stored rows having passed it.
        """
        return not {*self._local.vouched.get(table, ())} <= {*self._writer.vouched.get(table, ())}

    def richer_rows(self, table: str) -> Schema | None:
        """Return the schema of the writer's rows in a table, if they have fields that this build lacks."""
        if table not in self._writer.keys or self.is_same or self.migrates_object:
            return None
        schema = self._writer.state[table]
        return schema if drops_fields(schema, self._local.state[table]) else None

    def check_nothing_is_dropped(self, name: str, values: Iterable[bytes]) -> None:
        """Raise `TypeChanged` if this build would drop a part of a field's value, or of values in a table.

        A restore asks this only about a snapshot from a later build, whose deployment this node has missed.
        """
        sent, receiver = self._writer.state.get(name), self._local_parsed.state.get(name)
        if sent is None or receiver is None or self.is_same:
            return
        for data in values:
            for loss in losses(builtin(data), sent, receiver, name):
                if loss.kind == "dropped":
                    raise missed_deployment_error(loss.problem)

    def _conversion_of(self, name: str, *, is_key: bool, is_for_migration: bool = False) -> Conversion:
        """Return the conversion of a field, or of the keys or the values of a table. See `Conversion` for the flag."""
        cache_key = name, is_key, is_for_migration
        if cache_key in self._state_conversions:
            return self._state_conversions[cache_key]
        local, writer = self._local, self._writer
        old = (writer.keys if is_key else writer.state).get(name)
        new = (local.keys if is_key else local.state).get(name) or schema_of(Any)  # only a migration gets a lost field

        # A field that was a `dict` may be a `Table` now. A migration of the class gets both as a dict.
        has_become_table = name in writer.state and name not in writer.keys and name in local.keys
        if has_become_table and not is_for_migration:
            old = writer.state[name].parts.get("0" if is_key else "1")
        if old is None:  # the writer has stored no type for it, as releases before the types did
            old = first_version_of(new)

        subject = f"a key of {local.name}.{name}" if is_key else f"{local.name}.{name}"
        conversion = Conversion(old, new, subject, local.named, is_for_migration=is_for_migration)
        self._state_conversions[cache_key] = conversion
        return conversion

    # The migrations of the replicated class itself

    def for_object_migration(self, name: str, data: bytes) -> Any:
        """Return a field, or a value of a table, as a migration of the replicated class gets it: as builtin types."""
        conversion = self._conversion_of(name, is_key=False, is_for_migration=True)
        return conversion.migrated(self._with_unset_of((), name, data))

    def migrate_object(self, values: dict[str, Any], version: int) -> dict[str, Any]:
        """Run the replicated class's migrations from the writer's version up to `version`. Raises `TypeChanged`."""
        if version <= self.version:
            return values
        local, runner = self._local, MigrationRunner()
        has_secrets = any(schema.has_secrets for schema in local.state.values())
        empty_tables: dict[str, Any] = {table: {} for table in self._tables}  # a snapshot leaves those out
        result: Any = empty_tables | values
        for old_version in range(self.version, version):
            call, is_last = MigrationCall(result), old_version + 1 == version
            result = runner.run(
                call, local.name, local.migrations, old_version, has_secrets=has_secrets, is_last=is_last
            )
        if type(result) is not dict:
            raise TypeChanged(f"a migration of {local.name} must return a dict of its fields and tables: correct it")
        return cast("dict[str, Any]", result)

    # The arguments of commands

    def arguments(self, command: str, version: int, *, is_writer_certain: bool) -> Conversion:
        """Return the conversion of a command's arguments.

        Unless `is_writer_certain`, another build may have sent them.
        """
        key = f"{command}/{version}"
        if (key, is_writer_certain) not in self._argument_conversions:
            new = self._local.arguments[key]
            old = self._writer.arguments_with_classes.get(key) or first_version_of(new)
            subject = f"the arguments of {self._local.name}.{command}"
            conversion = Conversion(old, new, subject, self._local.named, is_old_certain=is_writer_certain)
            self._argument_conversions[key, is_writer_certain] = conversion
        return self._argument_conversions[key, is_writer_certain]

    def writer_arguments(self, key: str) -> Schema | None:
        """Return the schema that a command, such as "put/1", takes in the writer. None if that is not known."""
        local, writer = self._local, self._writer
        if key not in self._writer_arguments and writer.is_before_format_6 and not self.is_same:
            inferred = infer_arguments(local.arguments[key], (local.state, writer.state), (local.keys, writer.keys))
            self._writer_arguments[key] = inferred
        return self._writer_arguments.get(key)

    def takes_other_values(self, key: str) -> bool:
        """Whether the writer declares the arguments of a command otherwise than this build."""
        if key not in self._takes_other_values:
            self._takes_other_values[key] = self._compare_arguments(key)
        return self._takes_other_values[key]

    def _compare_arguments(self, key: str) -> bool:
        """Return whether the schemas of a command's arguments, or their traits, differ between the two builds."""
        theirs, ours = self.writer_arguments(key), self._local_parsed.arguments.get(key)
        if theirs is None or ours is None:  # it has no arguments, or the writer lacks it and is never sent it
            return False
        if dump(theirs, {}) != dump(ours, {}):
            return True
        if self._writer.is_before_format_6:  # it has stored no traits to compare
            return False
        return [part.traits for part in theirs.walk()] != [part.traits for part in ours.walk()]


def missed_deployment_error(problem: str) -> TypeChanged:
    """Return the error for data that a later build has written while this node was down, and that it cannot hold."""
    return TypeChanged(
        f"this build {problem}, which a later build has written while this node was away: start this node with that "
        "build. Nothing is lost"
    )


@functools.cache
def reader_for(writer_types: EncodedTypes, class_schema: ClassSchema) -> BuildReader:
    return BuildReader(writer_types, class_schema)
