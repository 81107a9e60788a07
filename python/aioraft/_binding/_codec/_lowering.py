"""Lowers values: turns them into ones that msgspec encodes without a loss, and alike in every process.

A model is encoded as a dataclass with the same fields would be.
"""

from __future__ import annotations

import copy
import functools
from collections.abc import Callable
from itertools import filterfalse
from typing import Any, Final, TypeAlias, cast

from ._scalars import scalar_of
from ._schemas import TAG, UNSET_KEY, VALUE_KEY, Schema
from ._type_hints import is_model, msgspec, setter_of
from ._utc_offsets import Zoned, keep_offset

Lower: TypeAlias = Callable[[Any], Any]

_COLLECTIONS: Final[tuple[type, ...]] = (list, tuple, set, frozenset)


@functools.cache
def encoder() -> Callable[[object], bytes]:
    """Return the function that encodes a value. It raises an exception if the value cannot be encoded."""
    encode: Callable[[object], bytes] = msgspec().msgpack.Encoder(enc_hook=lower_untyped).encode
    return encode


@functools.cache
def revealing_encoder() -> Callable[[object], bytes]:
    """As `encoder`, but it takes secrets too. For data that is only compared, or decoded by a declared type."""
    hook = functools.partial(lower_untyped, reveals=True)
    encode: Callable[[object], bytes] = msgspec().msgpack.Encoder(enc_hook=hook).encode
    return encode


def lower_untyped(value: Any, *, reveals: bool = False) -> Any:
    """Lower a value whose type is not declared. msgspec calls this for the classes that it does not know."""
    kind = value.__class__
    if kind is LoweredKey:
        return value.lowered
    if kind is Zoned:
        return value.lowered()
    if is_model(kind):
        return _with_extra({name: _sorted_if_set(getattr(value, name)) for name in kind.model_fields}, value)
    scalar = scalar_of(kind)
    if scalar is None:
        raise TypeError(f"Encoding objects of type {kind.__name__} is unsupported")
    if scalar.is_secret and not reveals:
        raise TypeError(f"a {kind.__name__} would be read as plain text here: declare its type")
    return scalar.lower(value)


def _sorted_if_set(value: Any) -> Any:
    return sorted(value, key=revealing_encoder()) if value.__class__ in (set, frozenset) else value


def _with_extra(fields: dict[str, Any], model: Any) -> dict[str, Any]:
    extra = model.__pydantic_extra__
    return {**fields, **extra, **fields} if extra else fields  # the fields come first, and no extra key replaces one


def unchanged(value: Any) -> Any:
    return value


class Lowering:
    """Makes the functions that lower values. These pass a value of a wrong type on as it is, for the decoder to
    refuse.
    """

    def __init__(self, *, keeps_unset: bool) -> None:
        """With `keeps_unset`, a model keeps its `model_fields_set`."""
        self._keeps_unset = keeps_unset
        self._records: dict[tuple[Schema, bool], Lower] = {}

    def of(self, schema: Schema) -> Lower:
        if not any(map(self._has_work, schema.walk())):
            return unchanged
        if schema.style is not None:
            return self._record(schema, as_builtin=not schema.is_native or schema.has_hidden_fields)
        if schema.scalar is not None:
            classes, lower = schema.scalar.classes, schema.scalar.lower
            return lambda value: lower(value) if isinstance(value, classes) else value
        make = {"union": self._union, "list": self._list, "tuple": self._tuple, "dict": self._dict}.get(schema.kind)
        return make(schema) if make is not None else keep_offset if schema.kind == "datetime" else unchanged

    def _has_work(self, schema: Schema) -> bool:
        return (
            (schema.is_foreign and bool(schema.scalar or schema.parts or schema.style))
            or (schema.style is not None and not schema.is_native)
            or schema.is_tagged
            or schema.is_set
            or schema.kind == "datetime"
            or schema.has_hidden_fields
        )

    def _part(self, schema: Schema, key: str) -> Lower:
        return self.of(schema.parts[key])

    def _list(self, schema: Schema) -> Lower:
        lower, encode = self._part(schema, "0"), encoder()

        def lower_list(value: Any) -> Any:
            return tuple([lower(item) for item in value]) if issubclass(value.__class__, _COLLECTIONS) else value

        def lower_set(value: Any) -> Any:  # its order depends on the process
            return tuple(sorted(map(lower, value), key=encode)) if issubclass(value.__class__, _COLLECTIONS) else value

        return lower_set if schema.is_set else lower_list

    def _tuple(self, schema: Schema) -> Lower:
        parts = [self._part(schema, key) for key in schema.parts]
        busy = [(place, lower) for place, lower in enumerate(parts) if lower is not unchanged]

        def lower_tuple(value: Any) -> Any:
            if not issubclass(value.__class__, (list, tuple)) or len(value) != len(parts):
                return value
            items = [*value]
            for place, lower in busy:
                items[place] = lower(items[place])
            return tuple(items)

        return lower_tuple

    def _dict(self, schema: Schema) -> Lower:
        lower_key, lower = self._part(schema, "0"), self._part(schema, "1")

        def lower_dict(value: Any) -> Any:
            if not issubclass(value.__class__, dict):
                return value
            if lower_key is unchanged:
                return {key: lower(item) for key, item in value.items()}
            return {LoweredKey(lower_key(key)): lower(item) for key, item in value.items()}

        return lower_dict

    def _record(self, schema: Schema, *, as_builtin: bool) -> Lower:
        """Unless `as_builtin`, the record keeps its class, and msgspec decides how its fields are written."""
        if (schema, as_builtin) not in self._records:
            busy: dict[str, Lower] = {}
            if schema.style == "model":
                lower = self._model(schema, busy)
            else:
                lower = _as_builtin(schema, busy) if as_builtin else _as_copy(schema, busy)
            self._records[schema, as_builtin] = lower  # before its fields, which may contain it
            busy |= {it.name: part for it in schema.fields if (part := self._part(schema, it.key)) is not unchanged}
        return self._records[schema, as_builtin]

    def _model(self, schema: Schema, busy: dict[str, Lower]) -> Lower:
        names, classes, keeps_unset = [*schema.parts], classes_of(schema), self._keeps_unset
        usual, admit = None if schema.has_extra else schema.cls, self._admission(schema)
        lower_fields, all_names, steps = _as_builtin(schema, busy), set(names), busy.items()

        def lower_model(model: Any) -> Any:
            # A cached property adds a key.
            if type(model) is usual and [*(fields := model.__dict__)] == names:
                if busy:
                    fields = fields.copy()
                    for name, lower in steps:
                        fields[name] = lower(fields[name])
            elif issubclass((model := admit(model)).__class__, classes):
                fields = _with_extra(lower_fields(model), model)
            else:
                return model
            if keeps_unset and not (given := model.__pydantic_fields_set__) >= all_names:
                return {**fields, UNSET_KEY: [*filterfalse(given.__contains__, names)]}
            return fields

        return lower_model

    def _admission(self, record: Schema) -> Callable[[Any], Any]:
        """Return what a value passes through first, unless it is a plain instance of the record's own class."""
        return unchanged

    def _union(self, schema: Schema) -> Lower:
        others = [member for member in schema.members if member.kind != "None"]
        if len(others) == 1:
            lower = self.of(others[0])
            return lambda value: None if value is None else lower(value)
        members: dict[Any, Lower] = {}
        for member in others:
            members |= dict.fromkeys(classes_of(member), self._member(schema, member))
        lower_other = self._no_member(schema)

        def lower_union(value: object) -> Any:
            if (lower := members.get(type(value))) is not None:
                return lower(value)
            for kind in type(value).__mro__:  # the nearest first: one member may be a subclass of another
                if kind in members:
                    return members[kind](value)
            return lower_other(value)

        return lower_union

    def _member(self, union: Schema, member: Schema) -> Lower:
        if union.is_tagged and member.kind == "record":
            lower_record = self._record(member, as_builtin=True)
            return lambda value: {TAG: member.name, **lower_record(value)}
        lower, label = self.of(member), union.labels.get(member)
        return lower if label is None else lambda value: {TAG: label, VALUE_KEY: lower(value)}

    def _no_member(self, union: Schema) -> Lower:
        """Return what lowers a value whose class is not in the union."""
        return unchanged


def _as_builtin(schema: Schema, busy: dict[str, Lower]) -> Lower:
    tag, unset = dict([schema.detail["tag"]] if "tag" in schema.detail else []), msgspec().UNSET
    classes, keys = classes_of(schema), [(field.name, field.key) for field in schema.fields]

    def lower_record(record: Any) -> Any:
        if not issubclass(record.__class__, classes):
            return record
        lowered = dict(tag)
        for name, key in keys:
            item = record.get(name, unset) if schema.style == "typed dict" else getattr(record, name, unset)
            if item is not unset:
                lowered[key] = busy[name](item) if name in busy else item
        return lowered if schema.kind == "record" else tuple(lowered.values())

    return lower_record


def _as_copy(schema: Schema, busy: dict[str, Lower]) -> Lower:
    if schema.style == "named tuple":
        return _as_builtin(schema, busy)
    classes, unset, set_field = classes_of(schema), msgspec().UNSET, setter_of(schema.cls)

    def lower_record(record: Any) -> Any:
        if not busy or not issubclass(record.__class__, classes):
            return record
        if schema.style == "typed dict":
            return {key: busy.get(key, unchanged)(item) for key, item in record.items()}
        lowered = record
        for name, lower in busy.items():
            item = getattr(record, name, unset)
            # msgspec may leave out a default, which it knows by its identity, or as an empty container.
            if item is not unset and not _is_same(new := lower(item), item):
                lowered = copy.copy(record) if lowered is record else lowered
                set_field(lowered, name, new)
        return lowered

    return lower_record


def _is_same(lowered: Any, value: Any) -> bool:
    if lowered.__class__ is tuple and issubclass(value.__class__, _COLLECTIONS):
        return all(map(_is_same, lowered, value))
    return lowered is value or (value.__class__ is dict and not value and not lowered)


def classes_of(schema: Schema) -> tuple[Any, ...]:
    """Return the classes that the values of a type have."""
    if schema.scalar is not None:
        return schema.scalar.classes
    if schema.style == "model":
        return (schema.cls.__pydantic_generic_metadata__["origin"] or schema.cls,)
    if schema.style == "typed dict" or schema.kind == "dict":
        return (dict,)
    return _COLLECTIONS if schema.kind in ("list", "tuple") else (schema.cls,)


class LoweredKey:
    """The lowered key of a dict, which itself may not be hashable."""

    __slots__ = ("lowered",)

    def __init__(self, lowered: object) -> None:
        self.lowered = lowered


class _MapKey(dict[Any, Any]):
    """The fields of a record as the key of a dict."""

    def __hash__(self) -> int:  # type: ignore[override]
        return id(self)


def as_key(key: Any) -> Any:
    """Make a value of builtin types hashable."""
    if type(key) in (tuple, list):
        return tuple(map(as_key, key))
    return _MapKey(cast("dict[object, object]", key)) if isinstance(key, dict) else key
