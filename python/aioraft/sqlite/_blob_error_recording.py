"""`RecordingBlob`: what `blobopen` returns in `apply`. `sqlite3.Blob` cannot be subclassed."""

from __future__ import annotations

import sqlite3
from collections.abc import Callable
from typing import Any, Self


def _recorded(name: str) -> Callable[..., Any]:
    """Return a method that calls the blob's method `name`, and records its SQL errors."""

    def method(self: RecordingBlob, *arguments: object) -> Any:
        """Forward the call to the real blob, and report an SQL error to the writer before raising it."""
        try:
            return getattr(self._blob, name)(*arguments)
        except sqlite3.Error as error:
            self._record(error)
            raise

    return method


class RecordingBlob:
    """Records the errors of a blob even if `apply` catches them, because only this node may get them (rule E17)."""

    __class__ = sqlite3.Blob  # type: ignore[assignment]  # for the application's `isinstance`

    def __init__(self, blob: sqlite3.Blob, record: Callable[[Exception], None]) -> None:
        self._blob = blob
        self._record = record

    def __enter__(self) -> Self:
        self._blob.__enter__()
        return self

    read = _recorded("read")
    write = _recorded("write")
    seek = _recorded("seek")
    tell = _recorded("tell")
    close = _recorded("close")
    __len__ = _recorded("__len__")
    __getitem__ = _recorded("__getitem__")
    __setitem__ = _recorded("__setitem__")
    __delitem__ = _recorded("__delitem__")
    __exit__ = _recorded("__exit__")
