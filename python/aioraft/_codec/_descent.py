"""Describes a type as bytes, and identifies its fields through the shapes that it has had.

Each shape has a *parent*: the one that the nodes ran when it first appeared. It inherits the `Origin` of each field
from there. So a rename or a changed default need not be declared for ever.
"""

from __future__ import annotations

import functools
import hashlib
from collections.abc import Iterator
from typing import Any

from ._conversion import builtin
from ._pairing import counterpart, is_map, part_of
from ._shapes import Origin, Shape, dump, load
from ._traits import add_traits, traits_in
from ._values import encoder

__all__ = [
    "describe",
    "describe_stored",
    "fields_in",
    "fingerprint",
    "inherit",
    "matching_keys",
    "record_of",
    "shape_in",
    "swaps",
    "unmatched_keys",
]


def describe(shape: Shape) -> bytes:
    """Return one of this build's types as the log has it."""
    return encoder()((dump(shape, {}), traits_in(shape)))


def describe_stored(shape: Shape) -> bytes:
    """As `describe`, for a shape that was loaded."""
    return encoder()((dump(shape, {}), {at: it.traits for at, it in enumerate(shape.walk()) if it.traits}))


def shape_in(described: bytes) -> Shape:
    """Reverse `describe`. The shape has no parent yet."""
    dumped, traits = builtin(described)
    add_traits(root := load(dumped, []), traits)
    for record in (it for it in root.walk() if it.is_record):
        defaults, renames = record.traits.get("defaults", {}), record.traits.get("renames", {})
        for key, part in record.parts.items():
            record.origins[key] = Origin(renames.get(key, [key])[-1], defaults.get(key), part)
    return root


@functools.lru_cache(4096)
def fingerprint(root: Shape) -> bytes:
    """Equal for two shapes whose values are the same. Defaults do not count: they may differ in every process."""
    traits = [
        ({**it.traits, "defaults": [*it.traits.get("defaults", ())]}, [origin.key for origin in it.origins.values()])
        for it in root.walk()
    ]
    return hashlib.blake2b(encoder()((dump(root, {}), traits)), digest_size=16).digest()


def inherit(parent: Shape, child: Shape) -> None:
    """Give the fields of a new shape their origins."""
    for old, new in _pairs(parent, child, set()):
        new.earlier = old if old.version < new.version else old.earlier
        if old.version != new.version or not (old.is_record and new.is_record):
            continue
        former = _former_keys(old, new)
        taken = {old.origins[key].key for key in former.values()}
        new.removed = old.removed | {it.key for it in old.origins.values() if it.key not in taken}
        for key, own in new.origins.items():
            if key in former:
                origin = old.origins[former[key]]
                new.origins[key] = own._replace(key=origin.key) if origin.default is None else origin
            else:
                while new.origins[key].key in taken:  # a new field with the former name of another one
                    new.origins[key] = own._replace(key=f"{new.origins[key].key}'")


def swaps(parent: Shape, child: Shape) -> Iterator[tuple[str, str]]:
    """Yield the names of two fields, of which a record has lost one and gained the other: perhaps by a rename."""
    for old, new in _pairs(parent, child, set()):
        if old.version == new.version and old.kind == new.kind == "record":
            yield from ((f"{old}.{gone}", f"{new}.{added}") for gone, added in unmatched_keys(old, new))


def unmatched_keys(old: Shape, new: Shape) -> Iterator[tuple[str, str]]:
    keys = matching_keys(old, new)
    added = [key for key in new.parts if key not in keys.values()]
    return ((gone, key) for gone in old.parts if gone not in keys for key in added)


def _pairs(old: Shape, new: Shape, seen: set[Shape]) -> Iterator[tuple[Shape, Shape]]:
    """Yield each part of `new` once, after the part of `old` that it continues."""
    if "union" in (old.kind, new.kind):
        parts = [(it, counterpart(old, it, new)) for it in old.members]
    elif new in seen:
        return
    else:
        seen.add(new)
        while old.version > new.version and old.earlier is not None:  # a migration was rolled back
            old = old.earlier
        yield old, new
        if old.is_record and new.is_record:
            parts = [(old.parts[former], new.parts[key]) for key, former in _former_keys(old, new).items()]
        else:
            parts = [(it, part_of(new, old, key, place)) for place, (key, it) in enumerate(old.parts.items())]
        if old.version < new.version:  # a migration may have moved a type to another field
            named = {it.name: it for it in new.walk() if it.name}
            parts += [(it, named.get(it.name)) for it in old.walk()]
    for before, after in parts:
        if after is not None:
            yield from _pairs(before, after, seen)


def _former_keys(old: Shape, new: Shape) -> dict[str, str]:
    """Return the key in the parent `old` of each field that `new` has not added."""
    renames = new.traits.get("renames", {})
    found = {key: former for key in new.parts for former in [*renames.get(key, ()), key] if former in old.parts}
    # A build from before a rename may appear after it.
    unpaired = _renames(old)
    unpaired += zip(new.parts, old.parts, strict=False) if old.kind == new.kind == "row" else ()
    for key, former in unpaired:
        if key in new.parts and key not in found and former not in found.values():
            found[key] = former
    return found


@functools.lru_cache(4096)
def matching_keys(old: Shape, new: Shape) -> dict[str, str]:
    """Return the key in the record `new` of each field of `old` that it has too."""
    by_origin = {origin.key: key for key, origin in new.origins.items()}
    found = {key: by_origin[origin.key] for key, origin in old.origins.items() if origin.key in by_origin}
    found = {key: key for key in old.parts if key in new.parts and key not in found.values()} | found
    # A rename may have been declared only after a build had run with the new name.
    for stored, key in *_renames(new), *(pair[::-1] for pair in _renames(old)):
        if stored in old.parts and key in new.parts and stored not in found and key not in found.values():
            found[stored] = key
    return found


def _renames(record: Shape) -> list[tuple[str, str]]:
    """Return each declared former key, with the present one."""
    return [(former, key) for key, keys in record.traits.get("renames", {}).items() for former in keys]


def fields_in(record: Shape, value: Any) -> dict[str, Any]:
    """Return the fields in a value by their keys. Raises TypeError if it is no record."""
    if is_map(value):
        fields: dict[str, Any] = value
        return fields
    if type(value) not in (list, tuple):
        raise TypeError(f"{record} has no fields in this value")
    return dict(zip(record.parts, value["tag" in record.detail :], strict=False))


def record_of(record: Shape, fields: dict[str, Any]) -> Any:
    """Reverse `fields_in`. The fields of a row must be in their order."""
    if "tag" in record.detail:
        fields = dict([record.detail["tag"]]) | fields
    return fields if record.kind == "record" else [*fields.values()]
