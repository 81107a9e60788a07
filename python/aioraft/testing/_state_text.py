"""Formats results and states as text, so that replicas can be compared, and errors can show a difference."""

from __future__ import annotations

import enum
import functools
import hashlib
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence, Set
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


def format_value(
    value: object,
    ancestors: frozenset[int] = frozenset(),
    budget: Iterator[int] | None = None,
    *,
    sorts_mappings: bool = True,
) -> str:
    """Return a text for a value, which is the same for equal values.

    Numbers, strings and bytes are shown by their `repr`. Sets and mappings are sorted, because equal ones may differ in
    their order. Exceptions, objects with declared fields and those without a `repr` of their own are shown by their
    type and content, and all others by their `repr` without memory addresses.

    Each container or object takes an item from `budget`, if that is given. Raises OverflowError once it is empty.
    """
    kind = type(value)
    if kind in PLAIN_TYPES:
        return repr(value)
    if id(value) in ancestors:
        return "..."
    if budget is not None and next(budget, None) is None:
        raise OverflowError("the value has too many parts")
    part_text = functools.partial(
        format_value, ancestors=ancestors | {id(value)}, budget=budget, sorts_mappings=sorts_mappings
    )
    name = kind.__qualname__
    if isinstance(value, enum.Enum):
        return f"{name}.{value.name}"
    opening, closing = BRACKETS.get(kind, (f"{name}(", ")"))
    if isinstance(value, Mapping):
        mapping = cast("dict[Any, Any]", value)
        items = [f"{part_text(key)}: {part_text(item)}" for key, item in mapping.items()]
        return f"{opening}{', '.join(sorted(items) if sorts_mappings else items)}{closing}"
    if isinstance(value, Set):
        members = cast("Iterable[Any]", value)
        return f"{opening}{', '.join(sorted(part_text(item) for item in members))}{closing}"
    if isinstance(value, list | tuple):
        items = [part_text(item) for item in cast("Iterable[Any]", value)]
        return f"{opening}{', '.join(items)}{closing}"
    if isinstance(value, BaseException):
        return f"{name}({', '.join(part_text(item) for item in value.args)})"
    if any(hasattr(kind, mark) for mark in FIELD_MARKERS) or getattr(kind, "__repr__", None) is object.__repr__:
        fields = fields_of(value)
        return f"{name}({', '.join(f'{key}={part_text(fields[key])}' for key in sorted(fields))})"
    return ADDRESS.sub("", repr(value))


def fields_of(value: object) -> dict[str, Any]:
    """Return the attributes of an instance, including those in slots."""
    slots = (slot for one in type(value).__mro__ for slot in getattr(one, "__slots__", ()) if isinstance(slot, str))
    return {slot: getattr(value, slot) for slot in slots if hasattr(value, slot)} | getattr(value, "__dict__", {})


def digest(data: bytes) -> str:
    return hashlib.blake2b(data, digest_size=8).hexdigest()


SHOWN_BYTES: Final = 200


def format_difference(state: bytes, other: bytes) -> str:
    """Return the part of a state in which it differs from another one."""
    begin = _start_of_excerpt(state, other)
    part = state[begin : begin + SHOWN_BYTES]
    if part == state:
        return repr(state)
    return f"{part!r} from byte {begin} of {len(state)} (digest {digest(state)})"


def format_text_difference(text: str, other: str) -> str:
    """Return the part of a formatted value in which it differs from another one."""
    begin = _start_of_excerpt(text, other) if len(text) > SHOWN_BYTES else 0
    end = begin + SHOWN_BYTES
    return f"{'...' if begin else ''}{text[begin:end]}{'...' if end < len(text) else ''}"


def _start_of_excerpt(whole: Sequence[object], other: Sequence[object]) -> int:
    """Return a position shortly before the first difference."""
    differences = (at for at, (one, two) in enumerate(zip(whole, other, strict=False)) if one != two)
    return max(0, next(differences, min(len(whole), len(other))) - SHOWN_BYTES // 4)
