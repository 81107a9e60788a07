"""Encodes and decodes the fields of replicated objects, and agrees on their initial values through the log."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Final, TypeAlias

from ...._binding._codec._values import checked_decoder, decoder, encoder, untyped_writer, writer
from ...._binding._errors import describe_type
from ..._classes._replicated import Replicated
from .._describe._migrations import TypeChanged
from ._cross_build_decoding import BuildReader, reader_for
from ._subclass_instances import restore_subclasses, save_subclasses
from ._types import EncodedTypes, local_types_of

Fields: TypeAlias = dict[str, bytes]

_SAVED_KEY: Final = ""
"""The key in `Fields` under which the result of `Replicated.save` is stored."""


def write_fields(target: Replicated, *, keeps_unset: bool = False) -> Fields:
    """Return the encoded fields of an object; raises TypeError if one cannot be encoded.

    With `keeps_unset`, models keep their `model_fields_set`, on which later commands may depend.
    """
    class_schema = target._schema()
    writers = class_schema.exact_writers if keeps_unset else class_schema.writers
    encoded: Fields = {}
    for name, write_field in writers.items():
        try:
            encoded[name] = write_field(getattr(target, name))
        except (TypeError, ValueError, OverflowError) as error:
            raise _unreadable_field_error(target, name, error) from None
    encoded[_SAVED_KEY] = untyped_writer()(target.save())
    return encoded


def check_fields(target: Replicated, names: Iterable[str]) -> None:
    """Raise TypeError if a field can be encoded, but not decoded again as its declared type."""
    readers, writers = target._schema().fields, target._schema().writers
    for name in readers.keys() & set(names):
        try:
            readers[name](writers[name](getattr(target, name)))
        except ValueError as error:
            raise _unreadable_field_error(target, name, error) from None


def read_fields(target: Replicated, fields: Fields) -> Any:
    """Set the fields of an object from encoded ones; return the argument for its `load`."""
    for name, decode in target._schema().fields.items():
        try:
            setattr(target, name, decode(fields[name]))
        except ValueError as error:
            kind, version = type(target).__name__, local_types_of(target._schema()).version
            raise TypeChanged(
                f"an earlier build of the program has stored {kind}.{name} with another type ({error}): convert it by "
                f"a function with @aioraft.migration({kind}, version={version + 1})"
            ) from error
    return decoder(Any)(fields[_SAVED_KEY])


def encode_migrated(target: Replicated, name: str, values: Iterable[object]) -> list[bytes]:
    """Encode what the migration of an object's class has returned for a field, or for the values of a table."""
    hint = target._schema().hints[name]
    read, write = checked_decoder(hint), writer(hint)
    try:
        return [write(read(encoder()(value))) for value in values]
    except (TypeError, ValueError, OverflowError) as error:
        kind = type(target).__name__
        raise TypeChanged(f"{kind}.{name} does not fit its type after the migration ({error}): correct that") from None


def _unreadable_field_error(target: Replicated, name: str, error: Exception) -> TypeError:
    """Return the error for a field to which a command has assigned a value that no snapshot could restore."""
    value = describe_type(getattr(target, name))
    return TypeError(
        f"{type(target).__name__}.{name} is {value}, which cannot be decoded as its declared type: {error}"
    )


class InitialFields:
    """The initial values of the fields of new objects. Each node announces its own values, and all nodes use those that
    come first in the log.

    So a default, or an argument of `__init__`, may differ between nodes, or change in a later build.
    """

    def __init__(self, targets: Mapping[str, Replicated]) -> None:
        self._targets = targets
        by_object = {id(target): write_fields(target) for target in targets.values()}
        self.fields = {name: by_object[id(target)] for name, target in targets.items()}
        """The values that hold for this build: at first its own, and then those from the log, in its own types."""
        self._adopted: set[tuple[int, str]] = set()
        """The fields whose values are from the log, as (`id(object)`, field): an object can have several names."""
        self.logged_values: dict[str, Fields] = {}
        """All initial values from the log, including those of objects and fields that this build does not have."""
        self.logged_types: dict[str, list[tuple[EncodedTypes, list[str]]]] = {}
        """For each announcement that has added to an object's `logged_values`: its build, and the added fields."""

    def receive(self, announced: Mapping[str, Fields], types: Mapping[str, EncodedTypes]) -> None:
        """Take the initial values from a node's announcement, for the fields that no earlier one had.

        No command has used these fields yet: a command waits for the announcements of the voters, and one that lists a
        command also has the fields that the command uses.
        """
        for name, fields in announced.items():
            logged = self.logged_values.setdefault(name, {})
            new_fields = {field: data for field, data in fields.items() if field not in logged}
            if not new_fields:
                continue
            logged |= new_fields
            self.logged_types.setdefault(name, []).append((types.get(name), list(new_fields)))
            if name in self._targets:
                self._adopt(name, self._converted(name))

    def forget(self, name: str) -> None:
        """Forget the initial values of a dropped object. The next object of that name has its own."""
        self.logged_values.pop(name, None)
        self.logged_types.pop(name, None)
        dropped_id = id(self._targets.get(name))
        self._adopted = {(object_id, field) for object_id, field in self._adopted if object_id != dropped_id}

    def _by_writer(self, name: str) -> list[tuple[BuildReader, Fields]]:
        """Return an object's logged values, grouped by the announcement that has added them, with a reader for each."""
        class_schema, values = self._targets[name]._schema(), self.logged_values.get(name, {})
        return [
            (reader_for(types, class_schema), {field: values[field] for field in fields})
            for types, fields in self.logged_types.get(name, ())
        ]

    def _converted(self, name: str) -> Fields:
        """Return the logged values of an object's fields, in the form of this build. Raises `TypeChanged`."""
        target, groups = self._targets[name], self._by_writer(name)
        if groups:
            # Only the build that has created the object decides. A later one may be a canary that was rolled back.
            first_reader, _ = groups[0]
            first_reader.check_version()
        if not any(reader.migrates_object for reader, _ in groups):
            return {field: reader.field(field, data) for reader, fields in groups for field, data in fields.items()}

        # A migration of the class gets all fields together. It does not get the result of `save`, which stays as it is.
        values = self.migrated(name, local_types_of(target._schema()).version)
        converted = {_SAVED_KEY: self.logged_values[name][_SAVED_KEY]}
        for field in values.keys() & target._schema().fields.keys():
            [converted[field]] = encode_migrated(target, field, [values[field]])
        return converted

    def migrated(self, name: str, version: int) -> dict[str, Any]:
        """Return the logged values as builtin types, after the migrations of the object's class up to `version`."""
        values: dict[str, Any] = {}
        latest: BuildReader | None = None  # `values` are in its version
        for reader, fields in self._by_writer(name):
            if reader.version > version:
                continue
            if latest is None:
                latest = reader
            elif latest.version <= reader.version:
                values, latest = latest.migrate_object(values, reader.version), reader
            added = {
                field: reader.for_object_migration(field, data) for field, data in fields.items() if field != _SAVED_KEY
            }
            values = added | values  # a field that a migration has computed keeps that value
        return values if latest is None else latest.migrate_object(values, version)

    def _adopt(self, name: str, logged: Fields) -> None:
        """Give a live object the values from the log, for those fields that still have this node's own."""
        initial, target = self.fields[name], self._targets[name]
        changed = {field: data for field, data in self._mark_adopted(name, logged).items() if initial[field] != data}
        if changed:  # as a rule all nodes have the same values, and `load` need not run again
            initial |= changed
            subclasses = {field: widened for field, widened in save_subclasses(target).items() if field not in changed}
            saved = read_fields(target, write_fields(target, keeps_unset=True) | changed)
            restore_subclasses(target, subclasses)
            target.load(saved)

    def _mark_adopted(self, name: str, logged: Fields) -> Fields:
        """Return those of `logged` that this build has and has not adopted before, and record that it does so now."""
        object_id, known = id(self._targets[name]), self.fields[name]
        found = {
            field: data for field, data in logged.items() if field in known and (object_id, field) not in self._adopted
        }
        self._adopted.update((object_id, field) for field in found)
        return found

    # Snapshots

    def update_types(self) -> None:
        """Replace the logged values that this build knows by their present form, for a snapshot.

        Otherwise compatible changes of several releases would add up to one that is not.
        """
        for name, target in self._targets.items():
            groups, local = self.logged_types.get(name, []), local_types_of(target._schema()).encoded
            if not groups or groups[0][0] == local:
                continue
            known = {field: data for field, data in self._converted(name).items() if field in self.fields[name]}
            self.logged_values[name] |= known
            unknown = [(types, [field for field in fields if field not in known]) for types, fields in groups]
            self.logged_types[name] = [
                (local, sorted(known)),
                *((types, fields) for types, fields in unknown if fields),
            ]

    def restore(
        self,
        logged: dict[str, Fields],
        types: Mapping[str, list[tuple[EncodedTypes, list[str]]]],
        changed: Mapping[str, Iterable[str]],
    ) -> None:
        """Replace the values from the log by those in a snapshot, in which the fields `changed` have other values."""
        self.logged_values = logged
        self.logged_types = {name: types.get(name) or [(None, list(fields))] for name, fields in logged.items()}
        self._adopted.clear()
        for name in logged:
            if name in self._targets:
                for field in changed.get(name, ()):
                    self._replace_if_unreadable(name, field)
                self.fields[name] |= self._mark_adopted(name, self._converted(name))

    def _replace_if_unreadable(self, name: str, field: str) -> None:
        """Use this build's initial value for a field if it cannot read the logged one, such as a removed enum member.

        Call it only for a field that has another value by now. Its initial one no longer matters, and must not stop the
        node.
        """
        try:
            for reader, fields in self._by_writer(name):
                if field in fields and not reader.migrates_object:  # that migration may convert it
                    reader.field(field, fields[field])
        except TypeChanged:
            self.logged_values[name][field] = self.fields[name][field]
            others = [
                (types, [other for other in fields if other != field]) for types, fields in self.logged_types[name]
            ]
            self.logged_types[name] = [*others, (local_types_of(self._targets[name]._schema()).encoded, [field])]
