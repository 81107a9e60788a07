"""Detects that the result of a transaction's function is long, without encoding it (rule B2)."""

from __future__ import annotations

import dataclasses
from collections.abc import Collection
from typing import Any, cast


def is_longer_than(result: object, limit_bytes: int) -> bool:
    """Return True if the texts in `result`, and a byte for each other value, exceed `limit_bytes`.

    This takes time and memory in proportion to the limit, not to the size of the result.
    """
    size_bytes = 0
    pending = [result]
    while pending:
        value = pending.pop()
        if isinstance(value, str | bytes | bytearray):
            size_bytes += len(value)
            parts: list[Collection[object]] = []
        else:
            parts = _parts_of(value)
        size_bytes += sum(map(len, parts))
        if size_bytes > limit_bytes:
            return True
        for part in parts:
            pending += part
    return False


def _parts_of(value: Any) -> list[Collection[object]]:
    """Return what a container or a record holds."""
    kind: Any = value.__class__
    if isinstance(value, dict):
        mapping = cast("dict[object, object]", value)
        return [mapping.keys(), mapping.values()]
    if isinstance(value, list | tuple | set | frozenset):
        return [cast("Collection[object]", value)]
    if hasattr(kind, "__pydantic_fields_set__"):
        fields = cast("dict[str, object]", value.__dict__)
        return [fields.values()]
    if dataclasses.is_dataclass(kind):
        names = [field.name for field in dataclasses.fields(kind)]
    elif hasattr(kind, "__attrs_attrs__"):
        names = [field.name for field in kind.__attrs_attrs__]
    else:
        names = getattr(kind, "__struct_fields__", [])
    return [[getattr(value, name, None) for name in names]]
