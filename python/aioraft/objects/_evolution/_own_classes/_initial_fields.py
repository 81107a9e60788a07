"""The encoded fields of replicated objects, and their initial values (`InitialFields`)."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Final, TypeAlias

from ...._binding._codec._values import checked_decoder, decoder, encoder, untyped_writer, writer
from ...._binding._errors import describe_type
from ..._classes._replicated import Replicated
from ._types import Described, Upgrade, types_of, upgrade_of
from .._describe._migrations import TypeChanged

Fields: TypeAlias = dict[str, bytes]

_SAVED_KEY: Final = ""
"""The key in `Fields` under which the result of `Replicated.save` is stored."""


def write_fields(target: Replicated) -> Fields:
    """Return the encoded fields of an object; raises TypeError if one cannot be encoded."""
    encoded: Fields = {}
    for name, write_field in target._schema().writers.items():
        try:
            encoded[name] = write_field(getattr(target, name))
        except (TypeError, ValueError, OverflowError) as error:
            raise _unreadable_field_error(target, name, error) from None
    encoded[_SAVED_KEY] = untyped_writer()(target.save())
    return encoded


def check_fields(target: Replicated, names: Iterable[str]) -> None:
    """Raise TypeError if a field can be encoded, but not decoded again as its declared type."""
    known, writers = target._schema().fields, target._schema().writers
    for name in known.keys() & set(names):
        try:
            known[name](writers[name](getattr(target, name)))
        except ValueError as error:
            raise _unreadable_field_error(target, name, error) from None


def read_fields(target: Replicated, fields: Fields) -> Any:
    """Set the fields of an object from encoded ones; return the argument for its `load`."""
    for name, decode in target._schema().fields.items():
        try:
            setattr(target, name, decode(fields[name]))
        except ValueError as error:
            kind, version = type(target).__name__, types_of(target._schema()).version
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
    value = describe_type(getattr(target, name))
    return TypeError(
        f"{type(target).__name__}.{name} is {value}, which cannot be decoded as its declared type: {error}"
    )


class InitialFields:
    """The initial values of the fields of new objects. Each node writes its own values into the log, and all nodes use
    the values that come first there.

    So a default, or an argument of `__init__`, may differ between nodes, or change in a later build.
    """

    def __init__(self, targets: Mapping[str, Replicated]) -> None:
        self._targets = targets
        of_object = {id(target): write_fields(target) for target in targets.values()}
        self.fields = {name: of_object[id(target)] for name, target in targets.items()}
        self._adopted: set[tuple[int, str]] = set()
        """The fields whose values are from the log, as (`id(object)`, field): an object can have several names."""
        self.logged_values: dict[str, Fields] = {}
        """All initial values from the log, including those of objects and fields that this build does not have."""
        self.logged_types: dict[str, list[tuple[Described, list[str]]]] = {}
        """For each note that added to an object's `logged_values`: the types of its build, and the added fields."""

    def receive(self, logged: Mapping[str, Fields], described: Mapping[str, Described]) -> None:
        """Take the initial values from a node's note, for the fields that no earlier note had.

        A note is the entry in which a node lists the commands that its build knows (see `_wire._notes`).

        No command has used these fields yet: a command waits for the notes of the voters, and a note that lists a
        command also has the fields that the command uses.
        """
        for name, fields in logged.items():
            before = self.logged_values.setdefault(name, {})
            fresh = {field: data for field, data in fields.items() if field not in before}
            before |= fresh
            if fresh:
                self.logged_types.setdefault(name, []).append((described.get(name), list(fresh)))
                if name in self._targets:
                    self._adopt(name, self._converted(name))

    def forget(self, name: str) -> None:
        """An object was dropped. The next one of its name has its own initial values."""
        self.logged_values.pop(name, None)
        self.logged_types.pop(name, None)
        self._adopted = {it for it in self._adopted if it[0] != id(self._targets.get(name))}

    def _notes(self, name: str) -> list[tuple[Upgrade, Fields]]:
        schema, values = self._targets[name]._schema(), self.logged_values.get(name, {})
        return [
            (upgrade_of(described, schema), {field: values[field] for field in fields})
            for described, fields in self.logged_types.get(name, ())
        ]

    def _converted(self, name: str) -> Fields:
        """Return the logged values of an object's fields, in the form of this build. Raises `TypeChanged`."""
        target, notes = self._targets[name], self._notes(name)
        if notes:
            notes[0][0].check_version()
        if not any(upgrade.migrates_object for upgrade, _ in notes):
            return {field: upgrade.field(field, data) for upgrade, fields in notes for field, data in fields.items()}
        values = self.builtin(name, types_of(target._schema()).version)
        known = values.keys() & target._schema().fields.keys()
        saved = {_SAVED_KEY: self.logged_values[name][_SAVED_KEY]}
        return saved | {field: encode_migrated(target, field, [values[field]])[0] for field in known}

    def builtin(self, name: str, version: int) -> dict[str, Any]:
        """Return the logged values as builtin types, after the migrations of the object's class up to `version`."""
        values: dict[str, Any] = {}
        last: Upgrade | None = None
        for upgrade, fields in self._notes(name):
            if upgrade.version > version:
                continue
            if last is None or last.version <= upgrade.version:
                values, last = values if last is None else last.migrate_object(values, upgrade.version), upgrade
            values = {field: upgrade.builtin(field, data) for field, data in fields.items() if field} | values
        return values if last is None else last.migrate_object(values, version)

    def _adopt(self, name: str, fresh: Fields) -> None:
        initial, target = self.fields[name], self._targets[name]
        changed = {field: data for field, data in self._mark_adopted(name, fresh).items() if initial[field] != data}
        if changed:
            initial |= changed
            target.load(read_fields(target, write_fields(target) | changed))

    def update_types(self) -> None:
        """Replace the logged values that this build knows by their present form, for a snapshot. Otherwise compatible
        changes of several releases would add up to one that is not.
        """
        for name, target in self._targets.items():
            notes, own = self.logged_types.get(name, []), types_of(target._schema()).described
            if notes and notes[0][0] != own:
                known = {field: data for field, data in self._converted(name).items() if field in self.fields[name]}
                self.logged_values[name] |= known
                others = [(described, [it for it in fields if it not in known]) for described, fields in notes]
                self.logged_types[name] = [(own, sorted(known)), *(note for note in others if note[1])]

    def restore(
        self,
        logged: dict[str, Fields],
        types: Mapping[str, list[tuple[Described, list[str]]]],
        changed: Mapping[str, Iterable[str]],
    ) -> None:
        """Replace the values from the log by those in a snapshot, in which the fields `changed` have other values."""
        self.logged_values = logged
        self.logged_types = {name: types.get(name) or [(None, list(fields))] for name, fields in logged.items()}
        self._adopted.clear()
        for name in logged:
            if name in self._targets:
                for field in changed.get(name, ()):
                    self._replace_unreadable(name, field)
                self.fields[name] |= self._mark_adopted(name, self._converted(name))

    def _replace_unreadable(self, name: str, field: str) -> None:
        """An initial value that its field no longer has must not stop a build that lacks that member of an enum."""
        try:
            for upgrade, fields in self._notes(name):
                if field in fields and not upgrade.migrates_object:
                    upgrade.field(field, fields[field])
        except TypeChanged:
            self.logged_values[name][field] = self.fields[name][field]
            others = [(types, [it for it in fields if it != field]) for types, fields in self.logged_types[name]]
            self.logged_types[name] = [*others, (types_of(self._targets[name]._schema()).described, [field])]

    def _mark_adopted(self, name: str, fields: Fields) -> Fields:
        """Return the object's fields in `fields` that have no value from the log yet, and add them to `_adopted`."""
        key, known = id(self._targets[name]), self.fields[name]
        found = {field: data for field, data in fields.items() if field in known and (key, field) not in self._adopted}
        self._adopted.update((key, field) for field in found)
        return found
