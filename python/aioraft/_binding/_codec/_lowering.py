"""*Lowers* values: converts them into ones that msgspec encodes without a loss, and to the same bytes in every process.

A *record* is a class with declared fields, such as a dataclass, and a *model* is one of pydantic. A function that
lowers values of one type is a *lowerer*.

A model is encoded as a dataclass with the same fields would be.

A `Schema` describes a type. Its `parts` are the schemas of its fields or items, and its `style` names the kind of
record, or is None for other types. It `is_native` if msgspec can handle the whole type unaided. Its `scalar` is set for
a class, such as a path or a URL, that `scalar.lower` turns into one builtin value. A union `is_tagged` if each of its
records must name its class under the key `TAG`.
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
    """Return an encoder like `encoder`, which also writes pydantic's secrets as plain text.

    Use it only for data that is compared, or is decoded by a declared type.
    """
    hook = functools.partial(lower_untyped, reveals=True)
    encode: Callable[[object], bytes] = msgspec().msgpack.Encoder(enc_hook=hook).encode
    return encode


def lower_untyped(value: Any, *, reveals: bool = False) -> Any:
    """Lower a value whose type is not declared. msgspec calls this for the classes that it does not know.

    Raises TypeError for an unsupported class, and for a secret unless `reveals` is set.
    """
    kind = value.__class__
    if kind is LoweredKey:
        return value.lowered
    # `Zoned` is a datetime that must keep its offset from UTC, which a timestamp of MessagePack would lose.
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
    """Return a set as a list in the order of its encoded items, which is the same in every process; anything else as it
    is.
    """
    return sorted(value, key=revealing_encoder()) if value.__class__ in (set, frozenset) else value


def _with_extra(fields: dict[str, Any], model: Any) -> dict[str, Any]:
    """Return a model's `fields` together with its extra keys, which pydantic keeps with `extra="allow"`."""
    extra = model.__pydantic_extra__
    return {**fields, **extra, **fields} if extra else fields  # the fields come first, and no extra key replaces one


def unchanged(value: Any) -> Any:
    """The lowerer for values that need no conversion. Callers recognize it by its identity, and skip it."""
    return value


class Lowering:
    """Builds the lowerer for a type.

    A lowerer passes a value of a wrong type on as it is, for the decoder to reject.
    """

    def __init__(self, *, keeps_unset: bool) -> None:
        """With `keeps_unset`, a model keeps its `model_fields_set`."""
        self._keeps_unset = keeps_unset
        self._records: dict[tuple[Schema, bool], Lower] = {}

    def of(self, schema: Schema) -> Lower:
        """Return the lowerer for a type, which is `unchanged` if no part of it needs a conversion."""
        if not any(map(self._needs_lowering, schema.walk())):
            return unchanged
        if schema.style is not None:
            return self._record_lowerer(schema, as_builtin=not schema.is_native or schema.has_hidden_fields)
        if schema.scalar is not None:
            classes = schema.scalar.classes
            lower = schema.scalar.lower
            return lambda value: lower(value) if isinstance(value, classes) else value
        make = {
            "union": self._union_lowerer,
            "list": self._list_lowerer,
            "tuple": self._tuple_lowerer,
            "dict": self._dict_lowerer,
        }.get(schema.kind)
        if make is not None:
            return make(schema)
        # A timestamp of MessagePack has no offset from UTC, so `keep_offset` turns such a datetime into text.
        return keep_offset if schema.kind == "datetime" else unchanged

    def _needs_lowering(self, schema: Schema) -> bool:
        """Whether this type itself needs a conversion, apart from any that its parts need.

        That is so if msgspec cannot encode it, or would lose something: the class of a union's record, a datetime's
        offset, or the private fields of an attrs class. A set needs an order that is the same in every process.
        """
        return (
            (schema.is_foreign and bool(schema.scalar or schema.parts or schema.style))
            or (schema.style is not None and not schema.is_native)
            or schema.is_tagged
            or schema.is_set
            or schema.kind == "datetime"
            or schema.has_hidden_fields
        )

    def _part_lowerer(self, schema: Schema, key: str) -> Lower:
        """Return the lowerer for the field or item type under `key`.

        The subclass that validates arguments overrides this.
        """
        return self.of(schema.parts[key])

    def _list_lowerer(self, schema: Schema) -> Lower:
        """Return the lowerer for a list, a set, or a tuple of any length."""
        lower = self._part_lowerer(schema, "0")
        encode = encoder()

        def lower_list(value: Any) -> Any:
            """Return a collection as a tuple of its lowered items."""
            return tuple([lower(item) for item in value]) if issubclass(value.__class__, _COLLECTIONS) else value

        def lower_set(value: Any) -> Any:  # its order depends on the process
            """Return a set as a tuple of its lowered items, sorted by their encoding."""
            return tuple(sorted(map(lower, value), key=encode)) if issubclass(value.__class__, _COLLECTIONS) else value

        return lower_set if schema.is_set else lower_list

    def _tuple_lowerer(self, schema: Schema) -> Lower:
        """Return the lowerer for a tuple of fixed length."""
        parts = [self._part_lowerer(schema, key) for key in schema.parts]
        item_lowerers = [(place, lower) for place, lower in enumerate(parts) if lower is not unchanged]

        def lower_tuple(value: Any) -> Any:
            """Lower those items that need it. A value of another type or length is left for the decoder to reject."""
            if not issubclass(value.__class__, (list, tuple)) or len(value) != len(parts):
                return value
            items = [*value]
            for place, lower in item_lowerers:
                items[place] = lower(items[place])
            return tuple(items)

        return lower_tuple

    def _dict_lowerer(self, schema: Schema) -> Lower:
        """Return the lowerer for a dict."""
        lower_key = self._part_lowerer(schema, "0")
        lower = self._part_lowerer(schema, "1")

        def lower_dict(value: Any) -> Any:
            """Lower the values, and the keys if they need it.

            A lowered key is wrapped, because it may not be hashable.
            """
            if not issubclass(value.__class__, dict):
                return value
            if lower_key is unchanged:
                return {key: lower(item) for key, item in value.items()}
            return {LoweredKey(lower_key(key)): lower(item) for key, item in value.items()}

        return lower_dict

    def _record_lowerer(self, schema: Schema, *, as_builtin: bool) -> Lower:
        """Return the lowerer for a record. With `as_builtin`, it gives a dict or tuple.

        Otherwise the record keeps its class, and msgspec decides how its fields are written.
        """
        if (schema, as_builtin) not in self._records:
            field_lowerers: dict[str, Lower] = {}
            if schema.style == "model":
                lower = self._model_lowerer(schema, field_lowerers)
            else:
                lower = (
                    _builtin_lowerer(schema, field_lowerers) if as_builtin else _copying_lowerer(schema, field_lowerers)
                )
            self._records[schema, as_builtin] = lower  # before its fields, which may contain it
            parts = {field.name: self._part_lowerer(schema, field.key) for field in schema.fields}
            field_lowerers |= {name: part for name, part in parts.items() if part is not unchanged}
        return self._records[schema, as_builtin]

    def _model_lowerer(self, schema: Schema, field_lowerers: dict[str, Lower]) -> Lower:
        """Return the lowerer that turns a model into a dict.

        `field_lowerers` has the lowerers of the fields that need one.
        """
        names = [*schema.parts]
        classes = classes_of(schema)
        keeps_unset = self._keeps_unset
        plain_class = None if schema.has_extra else schema.cls
        precheck = self._record_precheck(schema)
        lower_fields = _builtin_lowerer(schema, field_lowerers)
        all_names = set(names)
        steps = field_lowerers.items()

        def lower_model(model: Any) -> Any:
            """Return the model's lowered fields, and under `UNSET_KEY` those that were never set, if that is kept.

            A plain instance of the declared class takes a fast path through its `__dict__`.
            """
            # A cached property adds a key.
            if type(model) is plain_class and [*(fields := model.__dict__)] == names:
                if field_lowerers:
                    fields = fields.copy()
                    for name, lower in steps:
                        fields[name] = lower(fields[name])
            elif issubclass((model := precheck(model)).__class__, classes):
                fields = _with_extra(lower_fields(model), model)
            else:
                return model
            if keeps_unset and not (given := model.__pydantic_fields_set__) >= all_names:
                return {**fields, UNSET_KEY: [*filterfalse(given.__contains__, names)]}
            return fields

        return lower_model

    def _record_precheck(self, record: Schema) -> Callable[[Any], Any]:
        """Return the function that checks or converts a value first, unless it is a plain instance of the record's
        class.

        It does nothing here. The subclass that validates arguments overrides this.
        """
        return unchanged

    def _union_lowerer(self, schema: Schema) -> Lower:
        """Return the lowerer for a union, which chooses the member by the class of the value."""
        others = [member for member in schema.members if member.kind != "None"]
        if len(others) == 1:
            lower = self.of(others[0])
            return lambda value: None if value is None else lower(value)
        members: dict[Any, Lower] = {}
        for member in others:
            members |= dict.fromkeys(classes_of(member), self._member_lowerer(schema, member))
        lower_other = self._non_member_lowerer(schema)

        def lower_union(value: object) -> Any:
            """Lower a value as the member that has its class, or else the nearest base of its class."""
            if (lower := members.get(type(value))) is not None:
                return lower(value)
            for kind in type(value).__mro__:  # the nearest first: one member may be a subclass of another
                if kind in members:
                    return members[kind](value)
            return lower_other(value)

        return lower_union

    def _member_lowerer(self, union: Schema, member: Schema) -> Lower:
        """Return the lowerer for one member of a union.

        It adds a tag or label if the decoder needs one to identify the member.
        """
        if union.is_tagged and member.kind == "record":
            lower_record = self._record_lowerer(member, as_builtin=True)
            return lambda value: {TAG: member.name, **lower_record(value)}
        lower = self.of(member)
        # A member has a label if another one is encoded as the same builtin type, as in `UUID | str`.
        label = union.labels.get(member)
        return lower if label is None else lambda value: {TAG: label, VALUE_KEY: lower(value)}

    def _non_member_lowerer(self, union: Schema) -> Lower:
        """Return the lowerer for a value whose class is not in the union.

        The subclass that validates arguments overrides this.
        """
        return unchanged


def _builtin_lowerer(schema: Schema, field_lowerers: dict[str, Lower]) -> Lower:
    """Return the lowerer that turns a record into a dict, or into a tuple if it is encoded as an array.

    `field_lowerers` has the lowerers of the fields that need one. The caller may fill it afterwards.
    """
    tag = dict([schema.detail["tag"]] if "tag" in schema.detail else [])
    unset = msgspec().UNSET
    classes = classes_of(schema)
    keys = [(field.name, field.key) for field in schema.fields]

    def lower_record(record: Any) -> Any:
        """Return the record's tag, if it has one, and its lowered fields, without those that are unset."""
        if not issubclass(record.__class__, classes):
            return record
        lowered = dict(tag)
        for name, key in keys:
            item = record.get(name, unset) if schema.style == "typed dict" else getattr(record, name, unset)
            if item is not unset:
                lowered[key] = field_lowerers[name](item) if name in field_lowerers else item
        return lowered if schema.kind == "record" else tuple(lowered.values())

    return lower_record


def _copying_lowerer(schema: Schema, field_lowerers: dict[str, Lower]) -> Lower:
    """Return the lowerer that keeps a record's class, and copies the record if a field changes.

    `field_lowerers` has the lowerers of the fields that need one. The caller may fill it afterwards.
    """
    if schema.style == "named tuple":
        return _builtin_lowerer(schema, field_lowerers)
    classes = classes_of(schema)
    unset = msgspec().UNSET
    set_field = setter_of(schema.cls)

    def lower_record(record: Any) -> Any:
        """Return the record itself if lowering changes no field, or else a shallow copy with the lowered fields."""
        if not field_lowerers or not issubclass(record.__class__, classes):
            return record
        if schema.style == "typed dict":
            return {key: field_lowerers.get(key, unchanged)(item) for key, item in record.items()}
        lowered = record
        for name, lower in field_lowerers.items():
            item = getattr(record, name, unset)
            # msgspec may leave out a default, which it knows by its identity, or as an empty container.
            if item is not unset and not _is_same(new := lower(item), item):
                lowered = copy.copy(record) if lowered is record else lowered
                set_field(lowered, name, new)
        return lowered

    return lower_record


def _is_same(lowered: Any, value: Any) -> bool:
    """Whether lowering has left a value as it was, apart from putting the same items into a new container."""
    if lowered.__class__ is tuple and issubclass(value.__class__, _COLLECTIONS):
        return all(map(_is_same, lowered, value))
    return lowered is value or (value.__class__ is dict and not value and not lowered)


def classes_of(schema: Schema) -> tuple[Any, ...]:
    """Return the classes that the values of a type have."""
    if schema.scalar is not None:
        return schema.scalar.classes
    if schema.style == "model":
        # pydantic makes a subclass for `Page[int]`, but an instance of plain `Page` is a valid value too.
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
        """Hash by identity, so that this dict can be the key of another one."""
        return id(self)


def as_key(key: Any) -> Any:
    """Return a decoded value of builtin types in a hashable form, so that it can be the key of a dict."""
    if type(key) in (tuple, list):
        return tuple(map(as_key, key))
    return _MapKey(cast("dict[object, object]", key)) if isinstance(key, dict) else key
