"""Converts values of builtin types to and from JSON.

A value that JSON cannot express becomes an object with one key that begins with `$`: `{"$bytes": "aGk="}`,
`{"$float": "nan"}`, `{"$time": "2026-01-31T12:00:00+00:00"}`. A dict becomes `{"$dict": [[key, value], ...]}` if one of
its keys is not a string, or begins with `$`.
"""

from __future__ import annotations

import base64
import math
from datetime import datetime
from typing import Any, Final, cast

from ..._binding._codec._lowering import as_key
from ..._binding._codec._utc_offsets import Zoned

_TAG_PREFIX: Final = "$"

_TAGS: Final = ("$bytes", "$dict", "$float", "$time")


def to_json(value: Any) -> Any:
    """Convert a decoded value to one that `json` can write. Raises TypeError for an unsupported type."""
    match value:
        case None | bool() | int() | str():
            return value
        case float():
            return value if math.isfinite(value) else {"$float": repr(value)}
        case bytes():
            return {"$bytes": base64.b64encode(value).decode()}
        case datetime():
            return {"$time": value.isoformat()}
        case list() | tuple():
            return [to_json(item) for item in cast("list[Any]", value)]
        case dict():
            mapping = cast("dict[object, Any]", value)
            if all(isinstance(key, str) and not key.startswith(_TAG_PREFIX) for key in mapping):
                return {key: to_json(item) for key, item in mapping.items()}
            return {"$dict": [[to_json(key), to_json(item)] for key, item in mapping.items()]}
        case _:
            raise TypeError(f"a {type(value).__name__} has no form in JSON")


def from_json(value: Any, *, typed: bool = False) -> Any:
    """Reverse `to_json`, but return lists for tuples. Raises ValueError for JSON that `to_json` never returns.

    `typed`: a user has typed the value. Then an object such as `{"$ref": "a"}`, whose key is not in `_TAGS`, is an
    ordinary dict, and a time becomes a timestamp, which is a time for readers of any type.
    """
    if isinstance(value, list):
        return [from_json(item, typed=typed) for item in cast("list[object]", value)]
    if not isinstance(value, dict):
        return value
    mapping = cast("dict[str, Any]", value)
    tags = [key for key in mapping if key.startswith(_TAG_PREFIX)]
    if not tags or (typed and (len(mapping) > 1 or tags[0] not in _TAGS)):
        return {key: from_json(item, typed=typed) for key, item in mapping.items()}
    if len(mapping) > 1:
        raise ValueError(f"{tags[0]} must be the only key of its object: write such a dict as a $dict")
    try:
        return _decode_tagged(tags[0], mapping[tags[0]], typed=typed)
    except (TypeError, AttributeError) as error:
        raise ValueError(f"{tags[0]} has a value of another type than it takes") from error


def _decode_tagged(tag: str, value: Any, *, typed: bool) -> Any:
    match tag:
        case "$bytes":
            return base64.b64decode(value, validate=True)
        case "$time":
            time = datetime.fromisoformat(value)
            return Zoned.fromisoformat(value) if time.utcoffset() and not typed else time
        case "$float" if value in ("nan", "inf", "-inf"):
            return float(value)
        case "$dict":
            return {as_key(from_json(key, typed=typed)): from_json(item, typed=typed) for key, item in value}
        case _:
            raise ValueError(f"{tag} is an unknown tag, or has a wrong value: write a dict with this key as a $dict")


def to_hashable(key: Any) -> Any:
    return tuple(to_hashable(part) for part in cast("list[object]", key)) if isinstance(key, list) else key
