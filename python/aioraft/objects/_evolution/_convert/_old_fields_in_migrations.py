"""The records that a migration gets. They have this build's fields, and also find their *old fields*: the stored ones
that have since been removed, renamed or replaced.

Inner types are converted before the migration of an outer one runs. But that migration may be the very one that moves a
field out of an inner record, as `old["address"]["phone"]` does, although this build's `Address` has no such field.
"""

from __future__ import annotations

from typing import Any

from ...._binding._codec._schemas import TAG, Schema
from .._describe._field_identity import previous_names
from ._value_traversal import is_map, without


class _RecordWithFormerFields(dict[Any, Any]):
    """A record in this build's form. Its old fields are found by their names, but are neither listed nor encoded.

    The application's migrations receive instances, so the class and its attributes keep their released names.
    """

    __slots__ = ("former_fields", "successors")

    former_fields: dict[str, Any]
    successors: dict[str, str | None]
    """For an old field that was renamed, this build's key. For one that an inner migration has replaced, None. A field
    that was simply removed is not here."""

    def __missing__(self, key: Any) -> Any:
        return self.former_fields[key]

    def __contains__(self, key: object) -> bool:
        return super().__contains__(key) or key in self.former_fields

    def __delitem__(self, key: Any) -> None:
        self.pop(key)

    def __ror__(self, other: Any) -> Any:
        return with_old_fields({**other, **self}, self.former_fields, self.successors)

    def copy(self) -> Any:
        return self.__ror__({})

    def get(self, key: Any, default: Any = None, /) -> Any:
        return super().get(key, self.former_fields.get(key, default))

    def pop(self, key: Any, /, *default: Any) -> Any:
        if key in self.former_fields:
            return super().pop(key, self.former_fields.pop(key))
        return super().pop(key, *default)


def old_fields_of(record: Any) -> dict[str, Any]:
    """Return the fields that a record finds without listing them. An ordinary dict has none."""
    return getattr(record, "former_fields", {})


def successors_of(record: Any) -> dict[str, str | None]:
    """Return what has become of the old fields of a record: see `_RecordWithFormerFields.successors`."""
    return getattr(record, "successors", {})


def with_old_fields(record: Any, old_fields: dict[str, Any], successors: dict[str, str | None]) -> Any:
    """Return a record that also finds these old fields."""
    if not (old_fields and is_map(record)):
        return record
    extended = _RecordWithFormerFields(record)
    extended.former_fields = old_fields_of(record) | old_fields
    extended.successors = successors_of(record) | successors
    return extended


def deep_copy(value: Any) -> Any:
    """Return a copy of a value of builtin types, with its old fields, which a migration may change in place."""
    if value.__class__ is list:
        return [*map(deep_copy, value)]
    if not is_map(value):
        return value
    copy = {key: deep_copy(item) if isinstance(item, (dict, list)) else item for key, item in value.items()}
    if value.__class__ is not _RecordWithFormerFields:
        return copy
    # A renamed field is one object under both names, so that an edit in place counts for both.
    renamed = {previous_key: copy[key] for previous_key, key in value.successors.items() if key in copy}
    return with_old_fields(copy, deep_copy(value.former_fields) | renamed, value.successors)


def with_present_keys(fields: Any, record: Schema) -> Any:
    """Give the fields in a map of unknown schema the names that they have in `record`. Works in place."""
    listed = fields.keys()  # `in fields` would also find the old fields
    for key in record.parts:
        if key in listed:
            continue
        previous_key = next((name for name in previous_names(record, key) if name in listed), None)
        if previous_key is not None:
            fields[key] = fields.pop(previous_key)
    return fields


def unlist_old_fields(old_field_keys: set[str], fields: Any, record: Schema) -> Any:
    """Take the old fields out of a record that a migration has returned. Its class might refuse or keep them.

    A later migration still finds them by their names.
    """
    if fields.get(TAG, record.name) != record.name:  # the migration has returned another member of the union
        return fields
    passed_on = (old_field_keys & with_present_keys(fields, record).keys()) - record.parts.keys()
    return with_old_fields(fields, {key: fields.pop(key) for key in passed_on}, {})


def with_fields_of_subclass(result: Any, argument: Any, base: Schema, subclass: Schema) -> Any:
    """Complete the result of a base class's migration with the subclass's fields from its argument."""
    if result.get(TAG, base.name) != base.name:  # it has returned an instance of another class, on purpose
        return result
    added_by_subclass = subclass.parts.keys() - base.parts
    names = {name for key in added_by_subclass for name in (key, *previous_names(subclass, key))}
    return {key: item for key, item in argument.items() if key in names} | without(result, TAG)
