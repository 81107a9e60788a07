"""Pairs the parts of two shapes of one type, and a value with its member of a union.

Replicas decide by this what an entry stores (`_merging`), so later releases must give the same results.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Mapping, Set
from typing import Any, Final, TypeAlias

from ...._binding._codec._lowering import as_key, unchanged
from ...._binding._codec._shapes import TAG, UNSET_KEY, VALUE_KEY, Shape, is_labelled

Step: TypeAlias = Callable[[Any], Any]
"""Takes a stored value as builtin types, and returns it in another shape."""

Place: TypeAlias = tuple[str, Shape | None]
"""Where a value is, such as "Item.count", and the record that has this field."""

_FAMILIES: Final = {"record": "map", "dict": "map", "row": "array", "list": "array", "tuple": "array"}

_MAY_FIT: Final = (
    {"str", "text", "UUID", "Decimal", "datetime", "date", "time", "timedelta", "enum", "literal"},
    {"int", "Decimal", "enum", "literal"},
    {"int", "float", "Decimal"},
    {"record", "dict"},
    {"list", "tuple", "row"},
)
"""Kinds that are encoded alike. After a change between two of them, each stored value decides whether it fits."""

_KINDS_OF_VALUES: Final[dict[type, tuple[str, ...]]] = {
    dict: ("record", "dict"),
    list: ("list", "tuple", "row"),
    tuple: ("list", "tuple", "row"),
    type(None): ("None",),
    bool: ("bool", "literal"),
    bytes: ("bytes", "literal"),
    int: ("int", "enum", "literal", "float"),
    float: ("float",),
}
_KINDS_OF_TEXT: Final = ("str", "enum", "literal", "text", "UUID", "Decimal", "datetime", "date", "time", "timedelta")


def is_map(value: Any) -> bool:
    return isinstance(value, dict)


def may_fit(old: Shape, new: Shape) -> bool:
    """Whether two kinds differ, and are encoded alike."""
    return old.kind != new.kind and any({old.kind, new.kind} <= kinds for kinds in _MAY_FIT)


def swap_message(record: Shape, gone: str, added: str) -> str:
    return (
        f"{record}.{gone} is gone and {record}.{added} is new, so the stored {gone} would be lost if the field was "
        f'renamed: if it was not, declare aioraft.removed({record}, "{gone}"); otherwise {remedy_for(record)}'
    )


def change_message(old: Shape, new: Shape, place: Place) -> str:
    named = place[1] or next((it for it in new.members if it.name), None)
    return f"{place[0]} was {old} and is {new} now: {remedy_for(named)}"


def remedy_for(shape: Shape | None) -> str:
    if shape is None:
        return (
            'name the new type, as in Name = Annotated[..., "name"], and convert stored values by a function with '
            "@aioraft.migration(Name, version=2)"
        )
    return f"convert stored values by a function with @aioraft.migration({shape}, version={shape.version + 1})"


def remedy_for_added(record: Shape, key: str) -> str:
    return f"declare what older values read as, by aioraft.added({record}, {key}=...), or {remedy_for(record)}"


def counterpart(union: Shape, old: Shape, new: Shape) -> Shape | None:
    """Return the member of `new` that takes the values of `old`, a member of the former type `union`."""
    members = new.members
    names = {it.name for it in union.members if it.name}
    unclaimed = [it for it in members if it.name not in names]
    migrated = [it for it in unclaimed if it.version > old.version and old.kind != "None"]
    alike = [it for it in unclaimed if it.kind == old.kind]
    if old.kind == "record" and (len(union.records) > 1 or len(new.records) > 1):
        alike = []  # among several records, only the name counts
    for candidates in (
        [it for it, label in new.labels.items() if label == union.labels.get(old)],
        [it for it in members if it.name == old.name and (old.name or it.kind == old.kind)],
        alike,
        migrated if len(migrated) == 1 else [],
        [it for it in unclaimed if it.kind == "Any" or (old.kind, it.kind) == ("int", "float")],
        [it for it in unclaimed if may_fit(old, it)],
    ):
        if candidates:
            return candidates[0]
    return None


def namesake(old: Shape, beside: Shape | None, named: Mapping[str, Shape]) -> Shape | None:
    """Return today's form of a type in a migration's argument: a member of the type `beside` it, or one of `named`."""
    members = () if beside is None else beside.members
    return next((it for it in members if it.kind == old.kind and old.name in ("", it.name)), named.get(old.name))


def paired_parts(old: Shape, new: Shape | None) -> dict[str, tuple[Shape, Shape | None]]:
    """Return each part of `old` by its key, with the part of `new` that takes its values."""
    return {key: (it, new and _part_of(new, old, key, at)) for at, (key, it) in enumerate(old.parts.items())}


def _part_of(new: Shape, old: Shape, key: str, position: int) -> Shape | None:
    if new.kind == "list" and _FAMILIES.get(old.kind) == "array":
        return new.parts["0"]
    if new.kind == old.kind and (key in new.parts or new.kind != "row"):
        return new.parts.get(key)
    if {old.kind, new.kind} <= {"row", "tuple"}:
        return [*new.parts.values()][position] if position < len(new.parts) else None
    return None


def without(record: Any, *keys: str) -> Any:
    record = record.copy()
    for key in keys:
        record.pop(key, None)
    return record


def by_member(union: Shape, steps: dict[Shape, Step]) -> Step:
    """Return the step that passes each value to the step of its member."""

    def step(value: Any) -> Any:
        member, bare = member_of(union, value)
        return value if member is None else steps[member](bare)

    return step if union.kind == "union" else steps[union]


def over_parts(old: Shape, steps: dict[str, Step]) -> Step:
    if not steps:
        return unchanged
    in_order = [unchanged] * ("tag" in old.detail) + [*steps.values()]

    def step(value: Any) -> Any:
        if old.kind == "record" and is_map(value):
            return {key: steps.get(key, unchanged)(item) for key, item in value.items()}
        if old.kind == "dict" and is_map(value):
            return {as_key(steps["0"](key)): steps["1"](item) for key, item in value.items()}
        if _FAMILIES[old.kind] != "array" or type(value) not in (list, tuple):
            return value
        if old.kind == "list":
            return [*map(steps["0"], value)]
        return [part(item) for part, item in zip(in_order, value, strict=False)] + [*value[len(in_order) :]]

    return step


def over_records(value: Any, shape: Shape, change: Callable[[Any, Shape], Any], foreign: Set[str] = frozenset()) -> Any:
    """Pass each map in a value that `shape` takes for a record through `change`, outer ones first. Works in place.

    A member of a union may have these `foreign` keys.
    """
    if (member := member_of(shape, value)[0]) is None and is_map(value):
        member = member_of(shape, {key: it for key, it in value.items() if key not in foreign})[0]
    if member is not None and member.kind == "record" and is_map(value):
        value = change(value, member)
    for at, part in places_in(value, member):
        if part.parts:
            value[at] = over_records(value[at], part, change, foreign)
    return value


def places_in(value: Any, shape: Shape | None) -> list[tuple[Any, Shape]]:
    """Return the keys or positions of a value's parts, with their shapes; none if it has another form."""
    family = shape and _FAMILIES.get(shape.kind)
    if shape is None or not (is_map(value) if family == "map" else family and value.__class__ is list):
        return []
    if shape.kind == "record":
        return [(key, shape.parts[key]) for key in value if key in shape.parts]
    if shape.kind == "dict":
        return [(key, shape.parts["1"]) for key in value]
    parts = [*shape.parts.values()] * (len(value) if shape.kind == "list" else 1)
    return [*zip(range("tag" in shape.detail, len(value)), parts, strict=False)]


def member_of(union: Shape, value: Any) -> tuple[Shape | None, Any]:
    """Return the member that a value belongs to, and the value without its label."""
    if union.kind != "union":
        return union, value
    if union.labels and is_labelled(value):
        return next((it for it, label in union.labels.items() if label == value[TAG]), None), value[VALUE_KEY]
    kinds = _KINDS_OF_VALUES.get(dict if is_map(value) else value.__class__, _KINDS_OF_TEXT)
    members = [it for kind in kinds for it in union.parts.values() if it.kind == kind]
    if len(members) > 1 and _FAMILIES.get(members[0].kind):
        members = [it for it in members if _is_member(it, value)]
    elif not members and value is not None:  # no shape was stored, and a migration has changed the kind
        members = [it for it in union.members if it.name]
    return members[0] if members else None, value


def _is_member(record: Shape, value: Any) -> bool:
    if "tag" in record.detail:
        key, tag = record.detail["tag"]
        return bool((value.get(key) if is_map(value) else next(iter(value), None)) == tag)
    return is_map(value) and bool(
        value[TAG] == record.name if TAG in value else value.keys() <= {*record.parts, UNSET_KEY}
    )


def moved_members(old: Shape, new: Shape) -> tuple[str, Callable[[Any], bool]] | None:
    """If the enum `new` would take values of `old` for other members, return a message and a test for those values."""
    before, now = old.detail["values"], new.detail["values"]
    names = {value: name for name, value in now.items()}
    is_flag = new.traits.get("is_flag") or (isinstance(new.cls, type) and issubclass(new.cls, enum.Flag))
    moved = {
        value: name
        for name, value in before.items()
        if (names.get(value, name) != name and (name in now or names[value] in before))
        or (is_flag and now.get(name, value) != value)  # an `IntFlag` also takes bits that it does not know
    }
    if not moved:
        return None
    value, name = next(iter(moved.items()))
    misread = f"{new}.{names[value]}" if value in names else f"{new}({value})"
    message = f"the stored {new}.{name} would be read as {misread}: keep the values, or {remedy_for(new)}"
    bits = [int(it) for it in moved if it.isdigit()] if is_flag else []
    return message, lambda it: repr(it) in moved or (type(it) is int and any(it & bit for bit in bits))
