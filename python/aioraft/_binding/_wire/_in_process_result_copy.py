"""Keeps a result as a pickle, so that later copies of it have the original classes.

A call on a node returns these classes, so a retry or a watcher there must not get a dict in place of a dataclass.
Unlike a copy, a pickle has a size that can be limited. These pickles never leave their process.
"""

from __future__ import annotations

import contextlib
import io
import pickle
import types
import weakref
from typing import TYPE_CHECKING, Any, Final

from ._outcomes import IMMUTABLE, decode

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer


class _BoundedBuffer(io.BytesIO):
    """A buffer with a size limit, which aborts a pickle that grows too long.

    Unlike the encoded result, a pickle includes private attributes, which may lead to the whole state.
    """

    def __init__(self, max_bytes: int) -> None:
        super().__init__()
        self._max_bytes = max_bytes

    def write(self, data: ReadableBuffer) -> int:
        """Append `data`. Raises OverflowError if that would exceed the limit."""
        if self.tell() + memoryview(data).nbytes > self._max_bytes:
            raise OverflowError
        return super().write(data)


_local_definitions: Final[weakref.WeakValueDictionary[tuple[int, str], object]] = weakref.WeakValueDictionary()
"""The pickled classes and functions that cannot be imported, by their ID and name."""


class _Pickler(pickle.Pickler):
    """Also pickles lambdas, and classes that are local to a function, as references into this process."""

    def reducer_override(self, obj: Any, /) -> Any:
        if not isinstance(obj, type | types.FunctionType) or "<" not in obj.__qualname__:
            return NotImplemented
        key = id(obj), obj.__qualname__
        _local_definitions[key] = obj
        return _find_local_definition, (key,)


def _find_local_definition(key: tuple[int, str]) -> object:
    return _local_definitions[key]


def pickle_result(value: object, max_bytes: int) -> bytes | None:
    """Return a pickle of a result, from which `restore_result` can make copies.

    Return None for an immutable value, which needs none, and if pickling fails or exceeds `max_bytes`. The encoded
    result is then used instead.
    """
    if type(value) in IMMUTABLE:
        return None
    file = _BoundedBuffer(max_bytes)
    try:
        _Pickler(file).dump(value)
    except Exception:  # a handle in a private attribute, or too many bytes
        return None
    return file.getvalue()


def restore_result(pickled: bytes | None, outcome: bytes) -> Any:
    """Return a new copy of a result: from its pickle if possible, or else as builtin types from its encoded `outcome`.

    Raises the error if `outcome` is one.
    """
    if pickled is not None:
        with contextlib.suppress(Exception):  # not every class can be unpickled
            return pickle.loads(pickled)  # noqa: S301
    # `outcome` is the result or the error as a client gets it.
    return decode(outcome)
