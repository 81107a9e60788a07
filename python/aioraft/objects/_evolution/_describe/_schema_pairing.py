"""Pairs the parts of two schemas of one type: which part of the new schema takes the values of a part of the old one.

Replicas decide by this what an overwrite stores, so later releases must give the same results.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

from ...._binding._codec._schemas import Schema
from ._error_hints import remedy_for

CONTAINER_ENCODINGS: Final = {"record": "map", "dict": "map", "row": "array", "list": "array", "tuple": "array"}
"""How MessagePack stores each kind of schema that has parts. A "row" is a record without keys, as a named tuple is."""

_ENCODED_ALIKE: Final = (
    {"str", "text", "UUID", "Decimal", "datetime", "date", "time", "timedelta", "enum", "literal"},
    {"int", "Decimal", "enum", "literal"},
    {"int", "float", "Decimal"},
    {"record", "dict"},
    {"list", "tuple", "row"},
)


def may_fit(old: Schema, new: Schema) -> bool:
    """Whether two kinds differ, but are encoded alike. Each stored value then decides whether it fits the new one."""
    return old.kind != new.kind and any({old.kind, new.kind} <= kinds for kinds in _ENCODED_ALIKE)


def counterpart(old_union: Schema, old: Schema, new_union: Schema) -> Schema | None:
    """Return the member of `new_union` that takes the values of `old`, a member of `old_union`.

    A type that is no union counts as one with a single member.
    """
    members = new_union.members
    # Members that would be encoded alike are written with a label, which is the surest sign.
    same_label = [member for member, label in new_union.labels.items() if label == old_union.labels.get(old)]
    same_name = [member for member in members if member.name == old.name and (old.name or member.kind == old.kind)]

    # A class that both unions have continues itself, and so cannot take the values of another member.
    old_names = {member.name for member in old_union.members if member.name}
    unclaimed = [member for member in members if member.name not in old_names]
    same_kind = [member for member in unclaimed if member.kind == old.kind]
    if old.kind == "record" and (len(old_union.records) > 1 or len(new_union.records) > 1):
        same_kind = []  # among several records, only the name says which is which
    migrated = [member for member in unclaimed if member.version > old.version and old.kind != "None"]
    if len(migrated) > 1:
        migrated = []  # it is not clear whose migration is meant
    wider = [member for member in unclaimed if member.kind == "Any" or (old.kind, member.kind) == ("int", "float")]
    encoded_alike = [member for member in unclaimed if may_fit(old, member)]

    for candidates in (same_label, same_name, same_kind, migrated, wider, encoded_alike):
        if candidates:
            return candidates[0]
    return None


def present_form(old: Schema, beside: Schema | None, named: Mapping[str, Schema]) -> Schema | None:
    """Return this build's form of a type that occurs in a migration's argument.

    `beside` is the type that this build's record has in the same place. The migration may have moved the type
    elsewhere, so it is otherwise looked up in `named`, which has all of this build's types by their names.
    """
    for member in beside.members if beside is not None else ():
        if member.kind == old.kind and old.name in ("", member.name):
            return member
    return named.get(old.name)


def paired_parts(old: Schema, new: Schema | None) -> dict[str, tuple[Schema, Schema | None]]:
    """Return each part of `old` by its key, together with the part of `new` that takes its values, if there is one."""
    return {
        key: (part, None if new is None else _paired_part(old, new, key, position))
        for position, (key, part) in enumerate(old.parts.items())
    }


def _paired_part(old: Schema, new: Schema, key: str, position: int) -> Schema | None:
    """Return the part of `new` that takes the values of the part of `old` with this key and position."""
    if new.kind == "list" and CONTAINER_ENCODINGS.get(old.kind) == "array":
        return new.parts["0"]  # a list has one part, the type of all its items
    if new.kind == old.kind and key in new.parts:
        return new.parts[key]
    # Rows and tuples are stored without keys. So a field of a row that has another name now is found by its position.
    if {old.kind, new.kind} <= {"row", "tuple"} and position < len(new.parts):
        return [*new.parts.values()][position]
    return None


class MovedMembers(NamedTuple):
    """An enum has given stored values to other members."""

    message: str
    affects: Callable[[Any], bool]
    """Whether a stored value would be misread."""


def moved_members(old: Schema, new: Schema) -> MovedMembers | None:
    """Return which values of the enum `old` the enum `new` would take for other members. None if there are none."""
    old_values, new_values = old.detail["values"], new.detail["values"]  # the repr of each value, by the member's name
    new_names = {value: name for name, value in new_values.items()}
    is_flag = new.traits.get("is_flag") or (isinstance(new.cls, type) and issubclass(new.cls, enum.Flag))

    moved = dict[str, str]()
    for name, value in old_values.items():
        new_name = new_names.get(value, name)
        # A value under another name is only a renamed member, unless one of the two names exists in both enums.
        belongs_to_another = new_name != name and (name in new_values or new_name in old_values)
        # An `IntFlag` also takes bits that it does not know, so it would read the stored value without an error.
        has_other_bits = is_flag and new_values.get(name, value) != value
        if belongs_to_another or has_other_bits:
            moved[value] = name
    if not moved:
        return None

    value, name = next(iter(moved.items()))
    misread_as = f"{new}.{new_names[value]}" if value in new_names else f"{new}({value})"
    moved_bits = [int(value) for value in moved if value.isdigit()] if is_flag else []

    def affects(stored: Any) -> bool:
        return repr(stored) in moved or (type(stored) is int and any(stored & bit for bit in moved_bits))

    message = f"the stored {new}.{name} would be read as {misread_as}: keep the values, or {remedy_for(new)}"
    return MovedMembers(message, affects)
