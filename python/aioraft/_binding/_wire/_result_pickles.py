"""Copies of a result that keep its classes. A plain node returns the object itself, so a copy of a dataclass must not
be a dict there. These pickles never leave their process.
"""

from __future__ import annotations

import contextlib
import io
import pickle
from typing import Any

from ._outcomes import IMMUTABLE, decode


class _ShortFile(io.BytesIO):
    """Ends a pickle early. Unlike the encoded result, it has private attributes, which may lead to the whole state."""

    def __init__(self, max_bytes: int) -> None:
        super().__init__()
        self._max_bytes = max_bytes

    def write(self, data: Any) -> int:
        if self.tell() + memoryview(data).nbytes > self._max_bytes:
            raise OverflowError
        return super().write(data)


def pickle_result(value: object, max_bytes: int) -> bytes | None:
    """Return None if the encoded result is just as good, or has to do instead."""
    if type(value) in IMMUTABLE:
        return None
    file = _ShortFile(max_bytes)
    try:
        pickle.dump(value, file)
    except Exception:  # a class that is local to a function, or too many bytes
        return None
    return file.getvalue()


def new_copy(pickled: bytes | None, outcome: bytes) -> Any:
    """Return a copy of a result, from its pickle if possible. Raises the error if `outcome` is one."""
    if pickled is not None:
        with contextlib.suppress(Exception):  # not every class can be unpickled
            return pickle.loads(pickled)  # noqa: S301
    return decode(outcome)
