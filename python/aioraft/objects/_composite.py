"""Encodes and decodes the types that msgspec does not handle: pydantic models, unions of several records, and whatever
contains them. Their other parts are left to msgspec.

A model is encoded as a dataclass with the same fields would be. Decoding runs no validator: it has run when the caller
made the model. A second run could change the value, or give another result on each node.
"""

from __future__ import annotations

import contextlib
import copy
import enum
import functools
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final, TypeAlias, Union, cast

from ._hints import is_model, msgspec
from ._shapes import TAG, UNSET_KEY, Shape, is_text_class

__all__ = ["Lowering", "Reading", "as_key", "lower_untyped", "native_decoder"]

Read: TypeAlias = Callable[[Any], Any]
"""Decodes bytes, or a `msgspec.Raw`. Raises ValueError."""

Lower: TypeAlias = Callable[[Any], Any]
"""Turns a value into one that msgspec can encode."""

_MAP_BYTES: Final = frozenset({*range(0x80, 0x90), 0xDE, 0xDF})
_ARRAY_BYTES: Final = frozenset({*range(0x90, 0xA0), 0xDC, 0xDD})
"""The first bytes of maps, and of arrays, in MessagePack."""


def native_decoder(hint: Any) -> Read:
    """Return msgspec's own decoder. Raises TypeError for a type that it does not support."""
    module = msgspec()
    decode: Read = module.msgpack.Decoder(hint).decode
    if issubclass(module.ValidationError, ValueError):
        return decode

    def decode_with_old_msgspec(data: bytes) -> Any:  # before 0.21, its errors were not ValueErrors
        try:
            return decode(data)
        except module.MsgspecError as error:
            raise ValueError(str(error)) from None

    return decode_with_old_msgspec


def lower_untyped(value: object) -> Any:
    """Lower a value whose type is not declared. msgspec calls this for the classes that it does not know."""
    kind: Any = type(value)
    if is_model(kind):
        model: Any = value
        fields: dict[str, Any] = {name: getattr(model, name) for name in kind.model_fields}
        fields.update(model.__pydantic_extra__ or ())
        return fields
    if is_text_class(kind):
        return str(value)
    raise TypeError(f"Encoding objects of type {kind.__name__} is unsupported")


def _read_at(read: Read, data: Any, step: str) -> Any:
    """Decode a part of a value. Errors name its place, as those of msgspec do."""
    try:
        return read(data)
    except ValueError as error:
        problem, found, path = str(error).partition(" - at `$")
        raise ValueError(f"{problem} - at `${step}{path if found else '`'}") from None


class Reading:
    """Makes decoders. These refuse a value that lacks a field whose default would differ between nodes."""

    def __init__(self, *, sets_defaults: bool = False) -> None:
        """`sets_defaults`: a dataclass that lacked a field is encoded with it afterwards. msgspec leaves it out."""
        self._sets_defaults = sets_defaults
        self._records: dict[Shape, Read] = {}
        raw = msgspec().Raw
        self._as_list, self._as_map = native_decoder(list[raw]), native_decoder(dict[str, raw])  # type: ignore[valid-type]
        self._as_builtin = native_decoder(Any)

    def of(self, shape: Shape) -> Read:
        """Return the decoder for a type. Raises TypeError if values of the type could not be decoded."""
        lacks_defaults = self._sets_defaults and any(part.style == "dataclass" for part in shape.walk())
        if shape.is_native and not shape.has_fresh_defaults and not lacks_defaults:
            return native_decoder(shape.hint)
        if shape.style is not None:
            return self._records.get(shape) or self._record(shape)
        make = {"union": self._union, "list": self._list, "tuple": self._tuple, "dict": self._dict}.get(shape.kind)
        if make is not None:
            return make(shape)
        if shape.kind != "text":
            return native_decoder(shape.hint)
        as_text = native_decoder(str)
        return lambda data: shape.cls(as_text(data))

    def _list(self, shape: Shape) -> Read:
        read = self.of(shape.parts["0"])
        kind: Any = shape.cls if shape.cls in (tuple, set, frozenset) else list
        return lambda data: kind([_read_at(read, it, f"[{place}]") for place, it in enumerate(self._as_list(data))])

    def _tuple(self, shape: Shape) -> Read:
        reads = [(self.of(part), f"[{place}]") for place, part in shape.parts.items()]

        def read_tuple(data: Any) -> Any:
            items = self._as_list(data)
            if len(items) != len(reads):
                raise ValueError(f"Expected `array` of length {len(reads)}, got {len(items)}")
            return tuple([_read_at(read, item, step) for (read, step), item in zip(reads, items, strict=True)])

        return read_tuple

    def _dict(self, shape: Shape) -> Read:
        read_key, read_value = map(self.of, shape.parts.values())

        def read_dict(data: Any) -> Any:
            pairs = self._pairs(data)
            return {_read_at(read_key, key, "[key]"): _read_at(read_value, value, "[...]") for key, value in pairs}

        return read_dict

    def _pairs(self, data: Any) -> Iterable[tuple[Any, Any]]:
        """Split a map. It is read as an array of twice as many items, because msgspec cannot leave keys encoded."""
        view = memoryview(data)
        if view[0] not in _MAP_BYTES:
            self._as_map(data)  # raises
        start = {0xDE: 3, 0xDF: 5}.get(view[0], 1)
        count = int.from_bytes(view[1:start]) if start > 1 else view[0] & 0x0F
        items = self._as_list(b"\xdd" + (2 * count).to_bytes(4) + view[start:])
        return zip(items[::2], items[1::2], strict=True)

    def builtin(self, data: Any) -> Any:
        """Decode a value as builtin types, even if the keys of a dict in it are records."""
        try:
            return self._as_builtin(data)
        except (TypeError, ValueError):
            if memoryview(data)[0] in _ARRAY_BYTES:
                return [*map(self.builtin, self._as_list(data))]
            return {as_key(self.builtin(key)): self.builtin(value) for key, value in self._pairs(data)}

    def _record(self, shape: Shape) -> Read:
        fields: list[tuple[Any, Read, str, bool]] = []
        make = _maker(shape)
        keys = [*shape.detail.get("tag", ())[:1], *shape.parts]

        def read_record(data: Any) -> Any:
            found = self._as_map(data) if shape.kind == "record" else dict(zip(keys, self._as_list(data), strict=False))
            values, unset = dict[str, Any](), list[str]()
            for field, read, step, is_fresh in fields:
                if field.key in found:
                    values[field.name] = _read_at(read, found.pop(field.key), step)
                elif field.default is None:
                    raise ValueError(f"Object missing required field `{field.key}`")
                elif is_fresh:
                    raise ValueError(f"Object missing field `{field.key}`, whose default would differ between nodes")
                else:
                    values[field.name] = field.default()
                    unset.append(field.name)
            if shape.style != "model":
                return make(values)
            found.pop(TAG, None)
            unset += _read_names()(found.pop(UNSET_KEY)) if UNSET_KEY in found else ()
            has_extra = shape.cls.model_config.get("extra") == "allow"
            extra = {key: self._as_builtin(value) for key, value in found.items()} if has_extra else None
            return _make_model(shape.cls, values, unset, extra)

        self._records[shape] = read_record  # before its fields, which may contain it
        fields += [(it, self.of(shape.parts[it.key]), f".{it.key}", it.is_fresh) for it in shape.fields]
        return read_record

    def _union(self, shape: Shape) -> Read:
        maps = [it for it in shape.members if it.kind in ("record", "dict")]
        arrays = [it for it in shape.members if it.kind in ("list", "tuple", "row")]
        others = [it for it in shape.members if it not in maps and it not in arrays]
        if shape.is_native and len(arrays) > 1:  # Structs with tags
            return native_decoder(shape.hint)
        if len(arrays) > 1 or (len(maps) > 1 and any(it.style in (None, "typed dict") for it in maps)):
            raise TypeError(f"the members of {shape} cannot be told apart once they are encoded: use dataclasses")
        if len({it.name for it in maps}) < len(maps):
            raise TypeError(f"two members of {shape} have the same name: rename one")
        if len(others) > 1 and any(it.kind == "text" for it in others):
            if [it.kind for it in others] != ["None", "text"]:
                raise TypeError(f"a path, address or URL cannot be told apart from the other members of {shape}")
            read_text = self.of(others[1])
            read_other: Read | None = lambda data: None if memoryview(data)[0] == 0xC0 else read_text(data)  # noqa: E731
        elif len(others) > 1:
            read_other = native_decoder(cast("Any", Union)[tuple(it.hint for it in others)])
        else:
            read_other = self.of(others[0]) if others else None
        read_map = self._one_of(maps) if len(maps) > 1 else self.of(maps[0]) if maps else None
        read_array = self.of(arrays[0]) if arrays else None

        def read_union(data: Any) -> Any:
            first = memoryview(data)[0]
            read = read_map if first in _MAP_BYTES else read_array if first in _ARRAY_BYTES else read_other
            if read is None:
                raise ValueError(f"Expected `{shape}`, got `{type(self._as_builtin(data)).__name__}`")
            return read(data)

        return read_union

    def _one_of(self, records: list[Shape]) -> Read:
        reads = {record.name: self.of(record) for record in records}
        names = " | ".join(reads)

        def read_one(data: Any) -> Any:
            found = self._as_map(data)
            if TAG in found:
                name = self._as_builtin(found[TAG])
                if not isinstance(name, str) or name not in reads:
                    raise ValueError(f"Expected `{names}`, got `{name}`")
                return reads[name](data)
            # The sender does not know the union: it has no types, or only one of the members.
            fitting: list[Any] = []
            for record in records:
                if self._may_be(record, found):
                    with contextlib.suppress(ValueError):
                        fitting.append(reads[record.name](data))
            if len(fitting) != 1:
                raise ValueError(
                    f"Expected `{names}`, got an object that fits {'several' if fitting else 'none'} of them, and has "
                    f"no key `{TAG}` with the name of its class"
                )
            return fitting[0]

        return read_one

    def _may_be(self, record: Shape, found: Mapping[str, Any]) -> bool:
        if "tag" not in record.detail:
            return found.keys() <= {*record.parts, UNSET_KEY}
        key, tag = record.detail["tag"]
        return key in found and bool(self._as_builtin(found[key]) == tag)


@functools.cache
def _read_names() -> Read:
    return native_decoder(list[str])


def _maker(shape: Shape) -> Callable[[dict[str, Any]], Any]:
    """Return the function that makes a record from its fields, as msgspec does."""
    cls, unset = shape.cls, msgspec().UNSET
    if shape.style == "typed dict":
        return lambda values: {name: value for name, value in values.items() if value is not unset}

    def make(values: dict[str, Any]) -> Any:
        try:
            if shape.style in ("struct", "named tuple"):
                return cls(**values)
            record = object.__new__(cls)
            for name, value in values.items():
                object.__setattr__(record, name, value)
            after = getattr(record, "__post_init__" if shape.style == "dataclass" else "__attrs_post_init__", None)
            if after is not None:
                after()
        except TypeError as error:
            raise ValueError(str(error)) from error
        return record

    return make


def _make_model(cls: Any, values: dict[str, Any], unset: Iterable[str], extra: dict[str, Any] | None) -> Any:
    """Make a model as unpickling does. `model_construct` would look fields up by their aliases."""
    if cls.model_config.get("use_enum_values"):
        values = {name: _without_enums(value) for name, value in values.items()}
    names = {*values, *(extra or ())}.difference(unset)
    model: Any = object.__new__(cls)
    if not cls.__pydantic_root_model__:
        object.__setattr__(model, "__pydantic_extra__", extra)
        object.__setattr__(model, "__pydantic_private__", None)
    if cls.__pydantic_post_init__:
        # It sets the private attributes. Its changes of fields are dropped: the stored values contain them already.
        object.__setattr__(model, "__dict__", copy.deepcopy(values))
        object.__setattr__(model, "__pydantic_fields_set__", set(names))
        model.model_post_init(None)
    object.__setattr__(model, "__dict__", values)
    object.__setattr__(model, "__pydantic_fields_set__", names)
    return model


def _without_enums(value: Any) -> Any:
    if type(value) is list:
        return [_without_enums(item) for item in cast("list[object]", value)]
    return value.value if isinstance(value, enum.Enum) else value


class _MapKey(dict[Any, Any]):
    """A lowered record as the key of a dict."""

    def __hash__(self) -> int:  # type: ignore[override]
        return id(self)


class Lowering:
    """Makes the functions that lower values. These pass a value of a wrong type on as it is, for the decoder to
    refuse.
    """

    def __init__(self, *, keeps_unset: bool) -> None:
        """With `keeps_unset`, a model keeps its `model_fields_set`."""
        self._keeps_unset = keeps_unset
        self._records: dict[Shape, Lower] = {}

    def of(self, shape: Shape) -> Lower:
        if shape.is_native or not (shape.parts or shape.style):
            return _unchanged
        if shape.style is not None:
            return self._records.get(shape) or self._record(shape)
        return self._union(shape) if shape.kind == "union" else self._container(shape)

    def _container(self, shape: Shape) -> Lower:
        parts = [self.of(part) for part in shape.parts.values()]

        def lower(value: Any) -> Any:
            items: Any = value
            if shape.kind == "dict" and isinstance(value, dict):
                return {as_key(parts[0](key)): parts[1](item) for key, item in items.items()}
            if shape.kind == "list" and isinstance(value, list | tuple | set | frozenset):
                return tuple(map(parts[0], items))
            if shape.kind == "tuple" and isinstance(value, list | tuple) and len(items) == len(parts):
                return tuple([part(item) for part, item in zip(parts, items, strict=True)])
            return items

        return lower

    def _record(self, shape: Shape) -> Lower:
        fields: list[tuple[str, str, Lower]] = []
        tag, unset = dict([shape.detail["tag"]] if "tag" in shape.detail else []), msgspec().UNSET
        cls = _class_of_values(shape)

        def lower_record(value: Any) -> Any:
            record: Any = value
            if not isinstance(value, cls):
                return record
            lowered = dict(tag)
            for name, key, lower in fields:
                item = record.get(name, unset) if shape.style == "typed dict" else getattr(record, name, unset)
                if item is not unset:
                    lowered[key] = lower(item)
            if shape.style == "model":
                lowered |= record.__pydantic_extra__ or {}
                if self._keeps_unset and (names := [it for it in shape.parts if it not in record.model_fields_set]):
                    lowered[UNSET_KEY] = names
            return lowered if shape.kind == "record" else tuple(lowered.values())

        self._records[shape] = lower_record  # before its fields, which may contain it
        fields += [(field.name, field.key, self.of(shape.parts[field.key])) for field in shape.fields]
        return lower_record

    def _union(self, shape: Shape) -> Lower:
        members: dict[Any, tuple[Lower, str | None]] = {}
        for member in shape.members:
            if shape.is_tagged and member.kind == "record":
                members[_class_of_values(member)] = self._records.get(member) or self._record(member), member.name
            elif member.kind in ("list", "tuple"):
                members |= dict.fromkeys((list, tuple, set, frozenset), (self.of(member), None))
            else:
                members[_class_of_values(member)] = self.of(member), None

        def lower_union(value: object) -> Any:
            for kind in type(value).__mro__:  # the class itself first: one member may be a subclass of another
                if kind in members:
                    lower, name = members[kind]
                    return lower(value) if name is None else {TAG: name, **lower(value)}
            return value

        return lower_union


def _class_of_values(shape: Shape) -> Any:
    if shape.style == "model":
        return shape.cls.__pydantic_generic_metadata__["origin"] or shape.cls
    return dict if shape.style == "typed dict" or shape.kind == "dict" else shape.cls


def _unchanged(value: Any) -> Any:
    return value


def as_key(key: Any) -> Any:
    """Make a lowered value hashable."""
    if type(key) in (tuple, list):
        return tuple(map(as_key, key))
    return _MapKey(cast("dict[object, object]", key)) if type(key) is dict else key
