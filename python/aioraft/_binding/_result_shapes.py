"""Says how the instances of a class are copied when they are in a result of `apply` or `query` (rule C15).

`copy_result` (src/python/bridge/state_machine/result_copy.rs) copies plain lists, dicts and tuples itself, and calls
`shape_of` for every other class. Only containers and records have a shape. Any other object may be a handle, such as a
lock or a connection, and is shared.
"""

from __future__ import annotations

import array
import collections
import copy
import enum
import functools
import sys
import types
from collections.abc import Callable, Mapping, MappingView
from typing import Any, Final, NamedTuple


class Duplicated(NamedTuple):
    """The shape of a mutable class. The items and fields of the duplicate are then replaced with their copies."""

    duplicate: Callable[[Any], object]
    """Returns a shallow copy."""
    slots: tuple[types.MemberDescriptorType, ...]
    is_frozen: bool = False
    """Whether an instance needs no copy unless one of its fields does."""


class Rebuilt(NamedTuple):
    """The shape of a class whose items cannot be replaced in place."""

    parts: Callable[[Any], tuple[object, ...]]
    build: Callable[[Any, tuple[Any, ...]], object]
    """Gets the original and the copies of its parts, and returns the copy."""


_MUTABLE_CONTAINERS: Final[tuple[type, ...]] = (
    dict,
    list,
    set,
    bytearray,
    array.array,
    collections.ChainMap,
    collections.UserDict,
    collections.UserList,
    MappingView,
    types.SimpleNamespace,
)


def _no_parts(_: object) -> tuple[object, ...]:
    return ()


def _values_of(mapping_or_items: Any) -> tuple[object, ...]:
    mapping: dict[object, object] = dict(mapping_or_items)
    return tuple(mapping.values())


def _view_shapes(kind: Any) -> dict[type, Rebuilt]:
    """Return the shapes of the views of a dict class. A view follows its dict, so its copy is a view of a new one."""

    def keys_like(view: Any, _: tuple[object, ...]) -> object:
        return kind.fromkeys(view).keys()

    def values_like(_: object, values: tuple[object, ...]) -> object:
        return kind(enumerate(values)).values()

    def items_like(view: Any, values: tuple[object, ...]) -> object:
        return kind(zip(kind(view), values, strict=True)).items()

    return {
        kind().keys().__class__: Rebuilt(_no_parts, keys_like),
        kind().values().__class__: Rebuilt(tuple, values_like),
        kind().items().__class__: Rebuilt(_values_of, items_like),
    }


def _proxy_like(proxy: Mapping[object, object], values: tuple[object, ...]) -> object:
    return types.MappingProxyType(dict(zip(proxy, values, strict=True)))


def _buffer_like(view: memoryview, _: tuple[object, ...]) -> object:
    """Return a view of a copy of the viewed bytes."""
    copied: Any = memoryview(bytes(view) if view.readonly else bytearray(view))
    return copied if view.nbytes == 0 else copied.cast(view.format, view.shape)


_VIEWS: Final[dict[type, Rebuilt]] = {
    **_view_shapes(dict),
    **_view_shapes(collections.OrderedDict),
    types.MappingProxyType: Rebuilt(_values_of, _proxy_like),
    memoryview: Rebuilt(_no_parts, _buffer_like),
}


@functools.lru_cache(1024)  # bounded, because a row factory may define a class for each query
def shape_of(kind: type[Any]) -> Duplicated | Rebuilt | None:
    """Return how to copy an instance of `kind`, or None if it is shared."""
    # The finalizer of a copy would release what the original still uses.
    if issubclass(kind, enum.Enum | BaseException) or hasattr(kind, "__del__"):
        return None
    if issubclass(kind, tuple):
        return Rebuilt(tuple, _tuple_like)
    if issubclass(kind, collections.deque):
        return Rebuilt(tuple, _deque_like)
    if kind in _VIEWS:
        return _VIEWS[kind]
    if any(issubclass(kind, container) for container in _MUTABLE_CONTAINERS):
        # A subclass may keep an index of its items, which only its own `__copy__` knows.
        return Duplicated(copy.copy, _slots_of(kind))
    return _record_shape(kind)


def _record_shape(kind: type[Any]) -> Duplicated | None:
    """Return the shape of a dataclass, or of a class of attrs, msgspec or pydantic. None for any other class."""
    slots = _slots_of(kind)
    if hasattr(kind, "__struct_config__"):
        return Duplicated(sys.modules["msgspec"].Struct.__copy__, slots, kind.__struct_config__.frozen)
    if hasattr(kind, "__dataclass_params__"):
        is_frozen = kind.__dataclass_params__.frozen
    elif hasattr(kind, "__attrs_attrs__"):
        is_frozen = getattr(kind.__setattr__, "__name__", None) == "_frozen_setattrs"
    elif hasattr(kind, "__pydantic_fields_set__") or hasattr(kind, "__fields_set__"):
        is_frozen = False  # even a frozen model has a mutable set of its fields
    else:
        return None
    return Duplicated(functools.partial(_duplicate_record, slots, bool(kind.__dictoffset__)), slots, is_frozen)


def _slots_of(kind: type) -> tuple[types.MemberDescriptorType, ...]:
    """Return the descriptors of the `__slots__` of a class and its bases."""
    members = (member for base in kind.__mro__ if "__slots__" in vars(base) for member in vars(base).values())
    return tuple(member for member in members if isinstance(member, types.MemberDescriptorType))


def _duplicate_record(slots: tuple[types.MemberDescriptorType, ...], has_dict: bool, record: object) -> object:
    """Return a shallow copy, without running a constructor, a validator or `__setattr__`."""
    duplicate = object.__new__(type(record))
    if has_dict:
        duplicate.__dict__.update(record.__dict__)
    for slot in slots:
        try:
            slot.__set__(duplicate, slot.__get__(record))
        except AttributeError:  # it is empty
            continue
    return duplicate


def _tuple_like(original: tuple[object, ...], items: tuple[object, ...]) -> object:
    """Return a tuple of the same class, such as a named tuple, with other items."""
    result: object = vars(tuple)["__new__"](type(original), items)
    if hasattr(original, "__dict__"):
        vars(result).update(vars(original))
    return result


def _deque_like(original: collections.deque[object], items: tuple[object, ...]) -> object:
    """Return a deque of the same class and maximum length, with other items."""
    result = copy.copy(original)
    if result is not original:
        result.clear()
        result.extend(items)
    return result
