"""A `Shape` as it is stored with the state, and its digest."""

from __future__ import annotations

import functools
import json
import zlib
from typing import Any, Final

from ...._binding._codec._shapes import Shape, shape_of
from ._migrations import removals_of

SPARE: Final = " (kept)"
"""Ends the key of a field that stays in a value whose writer has another field of that name."""


def dump(shape: Shape, seen: dict[Shape, int]) -> Any:
    """Return a shape as builtin types. A record in `seen` is replaced by its number there; others are added."""
    if shape in seen:
        return seen[shape]
    if not (shape.parts or shape.name or shape.detail):
        return shape.kind
    if shape.kind in ("record", "row"):
        seen[shape] = len(seen)
    parts = {key: dump(part, seen) for key, part in shape.parts.items()}
    return (
        [shape.kind, parts, shape.name, shape.version, shape.detail]
        if shape.name or shape.detail
        else [shape.kind, parts]
    )


def load(dumped: Any, seen: list[Shape]) -> Shape:
    """Reverse `dump`. Shapes that were dumped with one `seen` are loaded in the same order, with one `seen`."""
    if isinstance(dumped, int):
        return seen[dumped]
    if isinstance(dumped, str):
        return Shape(dumped)
    kind, parts, *rest = dumped
    shape = Shape(kind, rest[0], rest[1], detail=rest[2]) if rest else Shape(kind)
    if kind in ("record", "row"):
        seen.append(shape)
    shape.parts.update({key: load(part, seen) for key, part in parts.items()})
    return shape


@functools.cache
def form(hint: Any) -> int:
    """Return a digest of the shape of a type. It differs between two builds if they encode its values differently."""
    shape = shape_of(hint)
    has_models = any(part.style == "model" for part in shape.walk())  # they add `UNSET_KEY`
    reused = [it.key for part in shape.walk() for it in part.fields if it.name in removals_of(part.cls)]
    return zlib.crc32(json.dumps([dump(shape, {}), has_models, *reused]).encode())
