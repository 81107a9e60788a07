"""Copies the mutable input of a call that may wait before it is encoded.

A caller may change its buffer or list as soon as the call has begun, for example in another task. The call must send
what it was given. Input that cannot be sent is returned as it is, so that the code that encodes it raises the error.
"""

from __future__ import annotations

import copy
from typing import Any, Final, TypeVar, cast

T = TypeVar("T")

_IMMUTABLE: Final = frozenset({type(None), bool, int, float, str, bytes})


def copy_data(data: T) -> T | bytes:
    """Return a command or query as `bytes`, if it is another buffer of bytes."""
    if isinstance(data, bytes):
        return data
    try:
        view = memoryview(cast("Any", data))
    except (TypeError, ValueError, BufferError):
        return data
    with view:
        return view.tobytes() if view.format.lstrip("@=<>!") in ("B", "c") else data


def copy_containers(value: T) -> T:
    """Return a copy of the buffers, lists, tuples, sets and dicts in `value`. It shares objects of other classes."""
    try:
        return cast("T", _copy(value, is_deep=False))
    except RecursionError:
        return value


def copy_deeply(value: T) -> T:
    """Like `copy_containers`, but also copy dataclasses, models and other objects. That is much slower."""
    try:
        return cast("T", _copy(value, is_deep=True))
    except Exception:  # `deepcopy` runs the application's code
        return value


def _copy(value: Any, *, is_deep: bool) -> Any:
    """Copy one value, and keep its type."""
    kind: Any = value.__class__
    if kind in _IMMUTABLE:
        return value
    if kind is tuple or kind is list:
        items: list[Any] = [item if item.__class__ in _IMMUTABLE else _copy(item, is_deep=is_deep) for item in value]
        return items if kind is list else tuple(items)
    if kind is dict:
        return {
            key: item if item.__class__ in _IMMUTABLE else _copy(item, is_deep=is_deep) for key, item in value.items()
        }
    if kind is bytearray or kind is set:
        return value.copy()
    if kind is memoryview:
        return memoryview(copied) if (copied := copy_data(value)) is not value else value
    return copy.deepcopy(value) if is_deep else value
