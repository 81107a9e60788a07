"""Instances of a subclass where its base class is declared. A decoder knows only the declared class, and returns that.

A *record* is a class with declared fields, such as a dataclass.
"""

from __future__ import annotations

import functools
from collections.abc import Iterator
from itertools import chain
from typing import Any, Final

from ._lowering import classes_of
from ._schemas import Schema, schema_of
from ._type_hints import field_names

_SPECIAL_METHODS: Final = frozenset(
    f"__{name}__"
    for names in (
        "call str format bool int float len iter aiter getitem contains enter exit aenter aexit await",
        "add sub mul truediv neg and or",
    )
    for name in names.split()
)
"""The special methods that count as behavior. The libraries of records generate many others for each class."""

_NOT_BEHAVIOR: Final = frozenset(
    {"Config", "_abc_impl", "_is_protocol", "model_computed_fields", "model_config", "model_fields", "model_post_init"}
)
"""What libraries keep in each class, and what only serves to create an instance."""


@functools.lru_cache(1024)
def loss_of_subclass(record: Schema, cls: Any) -> str | None:
    """Say what an instance of `cls` would lose if it were read as `record`, and what to do. None if nothing."""
    declared = field_names(record.cls)
    lost = chain((name for name in field_names(cls) if name not in declared), _overridden_names(record.cls, cls))
    if (name := next(lost, None)) is None:
        return None
    return f"{cls.__name__}.{name} would be lost in `{record}`: declare `{record} | {cls.__name__}`"


def _overridden_names(base: type, cls: type) -> Iterator[str]:
    """Yield the methods, properties and constants of `base` that `cls` replaces."""
    ignored = {*_NOT_BEHAVIOR, *field_names(cls)}
    if (decorators := getattr(cls, "__pydantic_decorators__", None)) is not None:
        ignored.update(decorators.field_validators, decorators.model_validators, decorators.validators)
    inherited = _attributes_of(base)
    for name, attribute in _attributes_of(cls).items():
        if name in ignored or name not in inherited or (name.startswith("__") and name not in _SPECIAL_METHODS):
            continue
        if attribute is not inherited[name] and (attribute == inherited[name]) is not True:
            yield name


def _attributes_of(cls: type) -> dict[str, Any]:
    return {name: attribute for owner in reversed(cls.__mro__) for name, attribute in vars(owner).items()}


def check_classes(schema: Schema, value: object) -> None:
    """Raise TypeError if a value has an instance of a subclass whose fields or behavior a decoder would lose."""
    for record, cls in subclasses_in(schema, value):
        if (loss := loss_of_subclass(record, cls)) is not None:
            raise TypeError(loss)


def subclasses_in(schema: Schema, value: object) -> list[tuple[Schema, type]]:
    """Return the subclasses that have instances in a value, each with the record that is declared in its place.

    The value is not searched unless some record of the type has a subclass.
    """
    if not any(map(type.__subclasses__, record_classes(schema))):
        return []
    return [*_subclasses_among(schema, [value], set())]


@functools.lru_cache(4096)
def record_classes(schema: Schema) -> tuple[type, ...]:
    """Return the classes of the records in a type, at any depth."""
    return tuple(classes_of(part)[0] for part in schema.walk() if part.style not in (None, "typed dict"))


def _subclasses_among(schema: Schema, values: list[Any], seen: set[int]) -> Iterator[tuple[Schema, type]]:
    """Search all values of one place in a type together, so that a long list needs few steps.

    `seen` has the instances of subclasses, whose further fields may form a cycle.
    """
    for cls in dict.fromkeys(map(type, values)):
        members = (member for base in cls.__mro__ for member in schema.members if base in classes_of(member))
        if (member := next(members, None)) is None:
            continue
        group = [value for value in values if type(value) is cls]
        if member.style not in (None, "typed dict") and not _is_declared_class(member, cls):
            yield member, cls
            member = schema_of(cls)
            group = [value for value in group if id(value) not in seen]
            seen.update(map(id, group))
        for key, part in member.parts.items():
            if record_classes(part):
                yield from _subclasses_among(part, _parts_at(member, key, group), seen)


def _is_declared_class(record: Schema, cls: type) -> bool:
    """Whether this is the record's own class. pydantic makes a subclass of a generic model for each parameter."""
    origin = getattr(cls, "__pydantic_generic_metadata__", {}).get("origin") or cls
    return origin in classes_of(record)


def _parts_at(schema: Schema, key: str, values: list[Any]) -> list[Any]:
    """Return the field or the items under `key` of `Schema.parts`, of all these values."""
    if schema.style is not None:
        name = next(field.name for field in schema.fields if field.key == key)
        return [value.get(name) if schema.style == "typed dict" else getattr(value, name, None) for value in values]
    if schema.kind == "tuple":
        return [item for value in values for item in [*value][int(key) : int(key) + 1]]
    if schema.kind == "dict" and key == "1":
        return [item for value in values for item in value.values()]
    return [*chain.from_iterable(values)]
