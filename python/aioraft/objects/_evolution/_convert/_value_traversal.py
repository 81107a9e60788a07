"""Walks over a decoded value, which consists of builtin types, along its schema.

A value of an unexpected form is passed on as it is: the decoder that gets it in the end refuses it.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Set
from typing import Any, Final, TypeAlias

from ...._binding._codec._lowering import as_key, encoder, revealing_encoder, unchanged
from ...._binding._codec._schemas import TAG, UNSET_KEY, VALUE_KEY, Schema, is_labelled
from .._describe._schema_pairing import CONTAINER_ENCODINGS

Converter: TypeAlias = Callable[[Any], Any]
"""Takes a stored value as builtin types, and returns it in another schema. `unchanged` is the one that does nothing:
callers look for that very function, to save decoding the value."""

_KINDS_BY_TYPE: Final[dict[type, tuple[str, ...]]] = {
    dict: ("record", "dict"),
    list: ("list", "tuple", "row"),
    tuple: ("list", "tuple", "row"),
    type(None): ("None",),
    bool: ("bool", "literal"),
    bytes: ("bytes", "literal"),
    int: ("int", "enum", "literal", "float"),
    float: ("float",),
}
"""The kinds of schemas that a decoded value may belong to, the likeliest first."""
_KINDS_OF_TEXT: Final = ("str", "enum", "literal", "text", "UUID", "Decimal", "datetime", "date", "time", "timedelta")


def is_map(value: Any) -> bool:
    """The same as `isinstance(value, dict)`, after which type checkers would no longer take the value as `Any`."""
    return isinstance(value, dict)


def without(fields: Any, *keys: str) -> Any:
    """Return a copy of a map, without these keys."""
    fields = fields.copy()
    for key in keys:
        fields.pop(key, None)
    return fields


# Records


def fields_in(record: Schema, value: Any) -> dict[str, Any]:
    """Return the fields of a value by their keys, even if it is stored by positions. Raises TypeError for a scalar."""
    if is_map(value):
        fields: dict[str, Any] = value
        return fields
    if type(value) not in (list, tuple):
        raise TypeError(f"{record} has no fields in this value")
    return dict(zip(record.parts, value[first_position(record) :], strict=False))


def record_of(record: Schema, fields: dict[str, Any]) -> Any:
    """Reverse `fields_in`. The fields of a row must be in their order."""
    if "tag" in record.detail:
        tag_key, class_name = record.detail["tag"]
        fields = {tag_key: class_name} | fields
    return fields if record.kind == "record" else [*fields.values()]


def unset_keys(migrated: Any, stored: Mapping[str, Any], model: Schema) -> list[str]:
    """Return the fields of a migrated model that stay out of its `model_fields_set`: those that still have defaults."""
    unset = list[str]()
    for field in model.fields:
        if field.default is None or field.is_fresh:
            continue
        # A field that the stored value lacks may be an unset one under a new name.
        may_be_unset = field.key in stored.get(UNSET_KEY, ()) or field.key not in stored
        if may_be_unset and encoder()(migrated.get(field.key)) == revealing_encoder()(field.default()):
            unset.append(field.key)
    return unset


def first_position(schema: Schema) -> int:
    """Return where the first part is in an array. A Struct with a tag has the name of its class before it."""
    return 1 if "tag" in schema.detail else 0


# Unions


def member_of(union: Schema, value: Any) -> tuple[Schema | None, Any]:
    """Return the member of a union that a value belongs to, and the value without its label."""
    if union.kind != "union":
        return union, value
    if union.labels and is_labelled(value):
        member = next((member for member, label in union.labels.items() if label == value[TAG]), None)
        return member, value[VALUE_KEY]

    kinds = _KINDS_BY_TYPE.get(dict if is_map(value) else value.__class__, _KINDS_OF_TEXT)
    members = [member for kind in kinds for member in union.parts.values() if member.kind == kind]
    if len(members) > 1 and members[0].kind in CONTAINER_ENCODINGS:
        members = [member for member in members if _is_instance(member, value)]
    elif not members and value is not None:
        # The value was stored without a schema, and a migration has changed its kind. Only named types have those.
        members = [member for member in union.members if member.name]
    return (members[0] if members else None), value


def _is_instance(record: Schema, value: Any) -> bool:
    """Whether a map or array is of this record, among several in a union."""
    if "tag" in record.detail:  # a Struct names its class under a key of its own, or in the first item of its array
        tag_key, class_name = record.detail["tag"]
        found = value.get(tag_key) if is_map(value) else next(iter(value), None)
        return bool(found == class_name)
    if not is_map(value):
        return False
    if TAG in value:
        return bool(value[TAG] == record.name)
    # It was written before the union had several records, so only its keys can tell.
    return bool(value.keys() <= {*record.parts, UNSET_KEY})


# Converters for the parts of a value


def by_member(union: Schema, converters: dict[Schema, Converter]) -> Converter:
    """Return the converter that passes each value to the converter of its member."""
    if union.kind != "union":
        return converters[union]

    def convert(value: Any) -> Any:
        member, unlabelled = member_of(union, value)
        return value if member is None else converters[member](unlabelled)

    return convert


def over_parts(schema: Schema, converters: dict[str, Converter]) -> Converter:
    """Return the converter that passes each part of a value to the converter for its key in `schema.parts`."""
    if not converters:
        return unchanged
    by_position = [unchanged] * first_position(schema) + [*converters.values()]

    def convert(value: Any) -> Any:
        if schema.kind == "record" and is_map(value):
            return {key: converters.get(key, unchanged)(item) for key, item in value.items()}
        if schema.kind == "dict" and is_map(value):
            return {as_key(converters["0"](key)): converters["1"](item) for key, item in value.items()}
        if CONTAINER_ENCODINGS[schema.kind] != "array" or type(value) not in (list, tuple):
            return value
        if schema.kind == "list":
            return [*map(converters["0"], value)]
        converted = [converter(item) for converter, item in zip(by_position, value, strict=False)]
        return [*converted, *value[len(by_position) :]]

    return convert


def over_records(
    value: Any, schema: Schema, change: Callable[[Any, Schema], Any], foreign_keys: Set[str] = frozenset()
) -> Any:
    """Pass each map in a value that `schema` takes for a record through `change`, outer ones first. Works in place.

    A map still counts as a member of a union if it has some of the `foreign_keys` beside that member's fields.
    """
    member, _ = member_of(schema, value)
    if member is None and is_map(value):
        member, _ = member_of(schema, {key: item for key, item in value.items() if key not in foreign_keys})
    if member is not None and member.kind == "record" and is_map(value):
        value = change(value, member)
    for index, part in parts_in(value, member):
        if part.parts:
            value[index] = over_records(value[index], part, change, foreign_keys)
    return value


def without_unset(value: Any, schema: Schema, kept: Collection[str] = ()) -> Any:
    """Remove the lists of unset fields from a value's records, except from those named in `kept`. Works in place."""

    def strip(fields: Any, record: Schema) -> Any:
        return fields if record.name in kept else without(fields, UNSET_KEY)

    return over_records(value, schema, strip)


def parts_in(value: Any, schema: Schema | None) -> list[tuple[Any, Schema]]:
    """Return the key or position of each part of a value, with its schema. Empty if the value has another form."""
    if schema is None:
        return []
    encoding = CONTAINER_ENCODINGS.get(schema.kind)
    if encoding == "map" and is_map(value):
        if schema.kind == "dict":
            return [(key, schema.parts["1"]) for key in value]
        return [(key, schema.parts[key]) for key in value if key in schema.parts]
    if encoding == "array" and value.__class__ is list:
        parts = [*schema.parts.values()]
        if schema.kind == "list":
            parts *= len(value)
        return [*zip(range(first_position(schema), len(value)), parts, strict=False)]
    return []
