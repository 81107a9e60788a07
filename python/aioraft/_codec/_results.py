"""`result_decoder`: reads the kept result of a job or transaction, which is stored without its writer's shape."""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterator
from typing import Any, cast

from ._conversion import builtin
from ._shapes import TAG, UNSET_KEY, Shape, shape_of
from ._traits import former_keys
from ._values import decoder, encoder

__all__ = ["result_decoder"]


@functools.lru_cache(1024)
def result_decoder(hint: Any) -> Callable[[bytes], Any]:
    """As `decoder`, but follows the renames that this build declares, and refuses what looks like another one."""
    shape, decode = shape_of(hint), decoder(hint)
    if not any(it.kind == "record" for it in shape.walk()):
        return decode

    def read(data: bytes) -> Any:
        value, renamed = builtin(data), 0
        for fields, record in _records(value, shape):
            renamed += _rename(fields, record)
        return decode(encoder()(value) if renamed else data)

    return read


def _records(value: Any, shape: Shape) -> Iterator[tuple[dict[str, Any], Shape]]:
    """Yield each record before looking into its fields, so that the caller can rename them."""
    if isinstance(value, dict):
        fields = cast("dict[str, Any]", value)
        members = [it for it in _members(shape) if it.kind in ("record", "dict")]
        for member in members:
            tag_key, tag = member.detail.get("tag", (TAG, member.name))
            if len(members) > 1 and fields.get(tag_key) != tag:
                continue
            if member.kind == "record":
                yield fields, member
            for key, item in fields.items():
                if part := member.parts.get(key if member.kind == "record" else "1"):
                    yield from _records(item, part)
    elif isinstance(value, list):
        items = cast("list[object]", value)
        for member in _members(shape):
            if member.kind in ("list", "tuple", "row"):
                parts = [*member.parts.values()] * (len(items) if member.kind == "list" else 1)
                for item, part in zip(items[1:] if "tag" in member.detail else items, parts, strict=False):
                    yield from _records(item, part)


def _members(shape: Shape) -> list[Shape]:
    return [*shape.members] if shape.kind == "union" else [shape]


def _rename(fields: dict[str, Any], record: Shape) -> int:
    """Return how many keys were renamed. Raises ValueError if a default might take the place of a renamed field."""
    renamed = 0
    for key, names in former_keys(record).items():
        if key not in fields and (former := next((it for it in names if it in fields), None)):
            fields[key] = fields.pop(former)
            renamed += 1
    tag_key = record.detail.get("tag", [TAG])[0]
    missing = [it for it in record.parts if it not in fields]
    if missing and fields.keys() - {*record.parts, tag_key, UNSET_KEY}:
        raise ValueError(f"it lacks {record}.{missing[0]} and has an unknown field, as after a rename by another build")
    return renamed
