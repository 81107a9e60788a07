"""Formats results and states as text, so that replicas can be compared, and errors can show a difference."""

from __future__ import annotations

import enum
import hashlib
import re
from collections.abc import Iterable, Mapping, Set
from typing import Any, Final, cast

PLAIN_TYPES: Final = frozenset({bool, bytes, bytearray, complex, float, int, str, type(None)})
BRACKETS: Final[dict[type, tuple[str, str]]] = {dict: ("{", "}"), list: ("[", "]"), tuple: ("(", ")"), set: ("{", "}")}
FIELD_MARKERS: Final = ("__dataclass_fields__", "__struct_fields__", "__attrs_attrs__", "__pydantic_fields__")
"""The attributes that mark classes with declared fields: dataclasses, and classes of msgspec, attrs and pydantic."""
ADDRESS: Final = re.compile(r" at 0x[0-9a-fA-F]+")
RESULT_CHARACTERS_MAX: Final = 400


def format_result(value: object, error: BaseException | None) -> str:
    """Return a text for what `apply` returned or raised, which is the same for equal results."""
    text = format_value(value) if error is None else f"raised {format_value(error)}"
    if len(text) > RESULT_CHARACTERS_MAX:
        start = text[:RESULT_CHARACTERS_MAX]
        return f"{start}... ({len(text)} characters, digest {digest(text.encode(errors='replace'))})"
    return text


def format_value(value: object, ancestors: frozenset[int] = frozenset()) -> str:
    """Return a text for a value, which is the same for equal values.

    Numbers, strings and bytes are shown by their `repr`. Sets and mappings are sorted, because equal ones may differ in
    their order. Exceptions, objects with declared fields and those without a `repr` of their own are shown by their
    type and content, and all others by their `repr` without memory addresses.
    """
    kind = type(value)
    if kind in PLAIN_TYPES:
        return repr(value)
    if id(value) in ancestors:
        return "..."
    visited = ancestors | {id(value)}
    name = kind.__qualname__
    if isinstance(value, enum.Enum):
        return f"{name}.{value.name}"
    opening, closing = BRACKETS.get(kind, (f"{name}(", ")"))
    if isinstance(value, Mapping):
        mapping = cast("dict[Any, Any]", value)
        items = sorted(f"{format_value(key, visited)}: {format_value(item, visited)}" for key, item in mapping.items())
        return f"{opening}{', '.join(items)}{closing}"
    if isinstance(value, Set):
        members = cast("Iterable[Any]", value)
        return f"{opening}{', '.join(sorted(format_value(item, visited) for item in members))}{closing}"
    if isinstance(value, list | tuple):
        items = [format_value(item, visited) for item in cast("Iterable[Any]", value)]
        return f"{opening}{', '.join(items)}{closing}"
    if isinstance(value, BaseException):
        return f"{name}({', '.join(format_value(item, visited) for item in value.args)})"
    if any(hasattr(kind, mark) for mark in FIELD_MARKERS) or getattr(kind, "__repr__", None) is object.__repr__:
        slots = (slot for one in kind.__mro__ for slot in getattr(one, "__slots__", ()) if isinstance(slot, str))
        fields = {slot: getattr(value, slot) for slot in slots if hasattr(value, slot)} | getattr(value, "__dict__", {})
        return f"{name}({', '.join(f'{key}={format_value(fields[key], visited)}' for key in sorted(fields))})"
    return ADDRESS.sub("", repr(value))


def digest(data: bytes) -> str:
    return hashlib.blake2b(data, digest_size=8).hexdigest()


SHOWN_BYTES: Final = 200


def format_difference(state: bytes, other: bytes) -> str:
    """Return the part of a state in which it differs from another one."""
    first_difference = next((at for at, (one, two) in enumerate(zip(state, other, strict=False)) if one != two), None)
    begin = max(0, (min(len(state), len(other)) if first_difference is None else first_difference) - SHOWN_BYTES // 4)
    part = state[begin : begin + SHOWN_BYTES]
    if part == state:
        return repr(state)
    return f"{part!r} from byte {begin} of {len(state)} (digest {digest(state)})"
