"""Copies a result within a process by pickling it, so that the copy keeps the original classes.

A call on a node returns the object itself, so a retry or a watcher there must not get a dict in place of a dataclass.
These pickles never leave their process.
"""

from __future__ import annotations

import contextlib
import io
import pickle
from typing import TYPE_CHECKING, Any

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


def pickle_result(value: object, max_bytes: int) -> bytes | None:
    """Return a pickle of a result, from which `restore_result` can make copies.

    Return None for an immutable value, which needs none, and if pickling fails or exceeds `max_bytes`. The encoded
    result is then used instead.
    """
    if type(value) in IMMUTABLE:
        return None
    file = _BoundedBuffer(max_bytes)
    try:
        pickle.dump(value, file)
    except Exception:  # a class that is local to a function, or too many bytes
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
