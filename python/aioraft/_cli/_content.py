"""The content of ready-made replicated objects as JSON.

A value that JSON cannot express becomes an object with one key that begins with `$`: `{"$bytes": "aGk="}`,
`{"$float": "nan"}`, `{"$time": "2026-01-31T12:00:00+00:00"}`. A dict becomes `{"$dict": [[key, value], ...]}` if one of
its keys is not a string, or begins with `$`.
"""

from __future__ import annotations

import base64
import json
import math
from collections.abc import Iterator
from datetime import datetime
from typing import Any, Final, TypeAlias, cast

from ._files import LineError, decode_text

__all__ = ["Record", "from_json", "records", "to_hashable", "to_json"]


Record: TypeAlias = dict[str, Any]
"""The JSON object in a line."""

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
    ordinary dict.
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
            return datetime.fromisoformat(value)
        case "$float" if value in ("nan", "inf", "-inf"):
            return float(value)
        case "$dict":
            return {to_hashable(from_json(key, typed=typed)): from_json(item, typed=typed) for key, item in value}
        case _:
            raise ValueError(f"{tag} is an unknown tag, or has a wrong value: write a dict with this key as a $dict")


def to_hashable(key: Any) -> Any:
    return tuple(to_hashable(part) for part in cast("list[object]", key)) if isinstance(key, list) else key


def records(data: bytes) -> Iterator[tuple[int, Record]]:
    """Yield the number and the object of each line. The file may have a byte-order mark, UTF-16, UTF-32 or CRLF.

    Raises `LineError`.
    """
    for number, line in enumerate(decode_text(data).split("\n"), start=1):
        if line.strip():
            yield number, _parse_record(number, line)


def _parse_record(number: int, line: str) -> Record:
    try:
        parsed = json.loads(line, parse_constant=_refuse_constant, object_pairs_hook=_refuse_duplicate_keys)
    except (ValueError, RecursionError) as error:
        raise LineError(number, f"it is not JSON: {error}") from error
    if not isinstance(parsed, dict):
        raise LineError(number, 'it must be an object, such as {"object": "hits", "kind": "Counter", "value": 5}')
    return cast("Record", parsed)


def _refuse_constant(constant: str) -> Any:
    raise ValueError(f'{constant} is not a JSON value: write {{"$float": "{float(constant)!r}"}}')


def _refuse_duplicate_keys(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    mapping = dict(pairs)
    if len(mapping) < len(pairs):
        raise ValueError("a key occurs twice in an object")
    return mapping
