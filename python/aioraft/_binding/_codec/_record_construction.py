"""Creates *records*, instances of classes with declared fields, from their stored fields. A *model* is one of pydantic.

Validators have run when the application made the record, and do not run again. Hooks such as `__post_init__` do, since
they set the attributes that are not fields. But whatever they do to a stored field is undone, and their exceptions are
ignored: a second run could change the value, or give another result on each node.
"""

from __future__ import annotations

import functools
import sys
from collections.abc import Callable, Collection, Mapping
from typing import Any, TypeAlias

from ._scalars import without_enum
from ._schemas import Schema
from ._type_hints import hook_of, msgspec, setter_of

Make: TypeAlias = Callable[[dict[str, Any], Collection[str], dict[str, Any] | None], Any]
"""Takes all fields by their names, the names of those that were not set, and the extra keys of a model."""

Codec: TypeAlias = tuple[Callable[[Any], bytes], Callable[[bytes], Any]]
"""A function that encodes a value, and one that decodes it."""


def maker(schema: Schema, mutable: Mapping[str, Codec], any_value: Codec) -> Make:
    """Return the function that creates a record from its fields, and runs its hook without letting it change them.

    `mutable` has a codec for each field that the hook could change in place, and `any_value` is the codec for a model's
    extra keys. Such values are encoded before the hook, and restored from that if they have changed.
    """
    make = bare_maker(schema)
    hook = hook_of(schema.cls)
    is_model = schema.style == "model"
    if hook is None:
        return make
    (write_any, read_any), set_field = any_value, setter_of(schema.cls)

    def make_and_hook(values: dict[str, Any], unset: Collection[str], extra: dict[str, Any] | None) -> Any:
        """Create the record, run its hook, and put back the stored fields that the hook has changed."""
        record = make(values, unset, extra)
        stored: dict[str, Any] = record.__dict__.copy() if is_model else values
        # The hook gets the values themselves, and no copies: an attribute may refer to them.
        before = {name: write(stored[name]) for name, (write, _) in mutable.items() if _is_set(stored.get(name))}
        extra_before = None if extra is None else write_any(extra)
        attempt(hook, record)
        for name, data in before.items():
            write, read = mutable[name]
            if attempt(write, stored[name]) != data:
                stored[name] = read(data)
        if is_model:
            set_fields, set_names, set_extra, _ = model_setters()
            if extra_before is not None:
                set_extra(record, extra := read_any(extra_before))
            set_fields(record, {**stored, **record.__dict__, **stored})  # the fields come first
            set_names(record, {*stored, *(extra or ())}.difference(unset))
        else:
            for name, value in stored.items():
                # The hook may derive a field that was added after the value was stored.
                # "defaults" marks a Struct with `omit_defaults`, whose missing fields were stored as their defaults.
                if name not in unset or "defaults" in schema.detail:
                    set_field(record, name, value)
        return record

    return make_and_hook


def _is_set(value: object) -> bool:
    """Whether a field has a value that a hook could change in place: neither None nor `msgspec.UNSET`."""
    return value is not None and value is not msgspec().UNSET


def attempt(function: Callable[[Any], Any], value: object) -> Any:
    """Return `function(value)`, or None if that raises: no hook may reject a stored value."""
    try:
        return function(value)
    except (MemoryError, RecursionError):  # they say nothing about the value
        raise
    except Exception:
        return None


def bare_maker(schema: Schema) -> Make:
    """Return the function that creates a record from its fields, without running its validators or its hook."""
    cls = schema.cls
    absent = msgspec().UNSET
    if schema.style == "model":
        return _model_maker(cls)
    if schema.style == "struct":
        return _struct_maker(cls)
    if schema.style == "named tuple":
        new: Any = vars(tuple)["__new__"]
        return lambda values, _, __: new(cls, values.values())
    if schema.style == "typed dict":
        return lambda values, _, __: {name: value for name, value in values.items() if value is not absent}

    def make(values: dict[str, Any], _: object, __: object) -> Any:
        """Create a dataclass or attrs instance without calling its `__init__`, even if it is frozen."""
        record = object.__new__(cls)
        for name, value in values.items():
            object.__setattr__(record, name, value)
        return record

    return make


@functools.cache
def _struct_maker(cls: Any) -> Make:
    """Return the function that creates a `msgspec.Struct` from its fields, without running its `__post_init__`."""
    if not hasattr(cls, "__post_init__"):
        return lambda values, _, __: cls(**values)
    # Every way to make a Struct runs its hook. So make one of a subclass whose hook does nothing, and change its class.
    without_hook = cls.__class__(cls.__name__, (cls,), {"__post_init__": id})
    set_class = vars(object)["__class__"].__set__  # a frozen Struct refuses an assignment

    def make(values: dict[str, Any], _: object, __: object) -> Any:
        """Create an instance of the subclass without a hook, and change its class to the real one."""
        record = without_hook(**values)
        set_class(record, cls)
        return record

    return make


@functools.cache
def model_setters() -> list[Callable[[Any, Any], None]]:
    """Return what sets a model's fields, its `model_fields_set`, its extra keys and its private attributes."""
    slots = sys.modules["pydantic.main"].BaseModel.__dict__
    names = "__dict__", "__pydantic_fields_set__", "__pydantic_extra__", "__pydantic_private__"
    return [slots[name].__set__ for name in names]


def _model_maker(cls: Any) -> Make:
    """Return the function that creates a model as unpickling does.

    `model_construct` would look fields up by their aliases.
    """
    set_fields, set_names, set_extra, set_private = model_setters()
    has_enum_values = cls.model_config.get("use_enum_values")
    has_only_private = cls.__pydantic_post_init__ and hook_of(cls) is None

    def make(values: dict[str, Any], unset: Collection[str], extra: dict[str, Any] | None) -> Any:
        """Set pydantic's slots directly, and give the private attributes their defaults unless a hook does
        that later.
        """
        model = object.__new__(cls)
        set_fields(model, _without_enums(values) if has_enum_values else values)
        names = {*values, *extra} if extra else set(values)
        set_names(model, names.difference(unset) if unset else names)
        set_extra(model, extra)
        set_private(model, None)
        if has_only_private:
            model.model_post_init(None)
        return model

    return make


def _without_enums(value: Any) -> Any:
    """Return a value with each enum member in it replaced by its value, as pydantic's `use_enum_values` does."""
    kind = value.__class__
    if kind is dict:
        return {without_enum(key): _without_enums(item) for key, item in value.items()}
    return value.__class__(map(_without_enums, value)) if kind in (list, tuple, set, frozenset) else without_enum(value)
