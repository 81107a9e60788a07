"""Recognizes immutable values, which several readers may therefore share."""

from __future__ import annotations

import datetime
import decimal
import enum
import functools
import uuid
from collections.abc import Collection
from typing import Any, Final, cast

from ..._binding._codec._type_hints import is_model
from ..._binding._codec._values import PLAIN

_SCALARS: Final = PLAIN | {
    datetime.date,
    datetime.datetime,
    datetime.time,
    datetime.timedelta,
    decimal.Decimal,
    uuid.UUID,
}


def are_immutable(values: Collection[Any]) -> bool:
    """Whether these values, and all that they contain, certainly cannot be changed."""
    return _SCALARS.issuperset(map(type, values)) or all(map(_is_immutable, values))


def _is_immutable(value: Any) -> bool:
    if value.__class__ in _SCALARS or isinstance(value, enum.Enum):  # each decoding gives the same member anyway
        return True
    parts = _parts_if_frozen(value)
    return parts is not None and are_immutable(parts)


def _parts_if_frozen(value: Any) -> Collection[Any] | None:
    """Return what a tuple, a frozen set or a frozen record contains. None for anything else."""
    cls = value.__class__
    if not _is_frozen_class(cls):
        return None
    if _is_tuple_or_frozen_set(cls):
        return cast("Collection[Any]", value)
    if is_model(cls):
        return value.__dict__.values() if value.model_extra is None else None
    names = getattr(cls, "__struct_fields__", None) or getattr(cls, "__dataclass_fields__", ())
    return [*(getattr(value, name, None) for name in names), *getattr(value, "__dict__", {}).values()]


@functools.lru_cache(maxsize=256)
def _is_frozen_class(cls: Any) -> bool:
    """Whether no attribute of an instance can be set, neither by an assignment nor by a cached property."""
    if any(isinstance(member, functools.cached_property) for base in cls.__mro__ for member in base.__dict__.values()):
        return False
    if _is_tuple_or_frozen_set(cls):
        return not cls.__dictoffset__  # a subclass without `__slots__` takes new attributes
    if is_model(cls):  # private attributes can be set in a frozen model too
        return bool(cls.model_config.get("frozen")) and not cls.__private_attributes__
    # A subclass of a frozen dataclass takes new attributes, unless it is decorated itself.
    options = getattr(cls, "__struct_config__", None) or cls.__dict__.get("__dataclass_params__")
    return options is not None and bool(options.frozen)


def _is_tuple_or_frozen_set(cls: type) -> bool:
    return issubclass(cls, tuple | frozenset)
