"""Describes a type as bytes, and identifies its fields through the shapes that it has had.

Each shape has a *parent*: the one that the nodes ran when it first appeared. It inherits the `Origin` of each field
from there. So a rename or a changed default need not be declared for ever.

Format 6 ignores `added` and `removed`, and gives a rename's target the values of a former field with that name. Its
shapes keep that meaning. Only a description that is *mended* has the present one (rule R2).
"""

from __future__ import annotations

import functools
import hashlib
from collections.abc import Iterator
from typing import Any, Final

from ...._binding._codec._shapes import Origin, Past, Shape
from ...._binding._codec._values import builtin, encoder
from ._pairing import counterpart, is_map, paired_parts
from ._encoding import dump, load
from ._traits import add_traits, traits_in

_MENDED: Final = -1
"""A position among the traits that no part has, so that former releases ignore it."""


def describe(shape: Shape) -> bytes:
    """Return one of this build's types as the log has it."""
    return encoder()((dump(shape, {}), traits_in(shape)))


def describe_stored(shape: Shape) -> bytes:
    """As `describe`, for a shape that was loaded."""
    return encoder()((dump(shape, {}), {at: it.traits for at, it in enumerate(shape.walk()) if it.traits}))


@functools.lru_cache(4096)
def mended(described: bytes, *, is_so: bool = True) -> bytes:
    """Return a description with the mark, or without it."""
    if is_mended(described) == is_so:
        return described
    dumped, traits = builtin(described)
    if traits.pop(_MENDED, None) is None:
        traits[_MENDED] = {}
    return encoder()((dumped, traits))


@functools.lru_cache(4096)
def is_mended(described: bytes) -> bool:
    return _MENDED in builtin(described)[1]


def shape_in(described: bytes) -> Shape:
    """Reverse `describe`. The shape has no parent yet."""
    dumped, traits = builtin(described)
    add_traits(root := load(dumped, []), traits)
    for record in (it for it in root.walk() if it.is_record):
        defaults, renames = record.traits.get("defaults", {}), record.traits.get("renames", {})
        if _MENDED in traits:
            added, removed = record.traits.get("added", {}), record.traits.get("removed", ())
            record.past = Past(removed=frozenset(removed), targets=frozenset(renames), added=frozenset(added))
            defaults = {**defaults, **added}
        for key, part in record.parts.items():
            first = renames[key][-1] if key in renames else f"{key}'" if key in record.past.removed else key
            record.origins[key] = Origin(first, defaults.get(key), part)
    return root


@functools.lru_cache(4096)
def fingerprint(root: Shape) -> bytes:
    """Equal for two shapes whose values are the same. Defaults do not count: they may differ in every process."""
    traits = [
        ({**it.traits, "defaults": [*it.traits.get("defaults", ())]}, [origin.key for origin in it.origins.values()])
        for it in root.walk()
    ]
    return hashlib.blake2b(encoder()((dump(root, {}), traits)), digest_size=16).digest()


def inherit(parent: Shape, child: Shape, *, is_mended: bool) -> None:
    """Give the fields of a new shape their origins."""
    for old, new in _pairs(parent, child, set()):
        new.earlier = old if old.version < new.version else old.earlier
        if old.version != new.version or not (old.is_record and new.is_record):
            continue
        former = _former_keys(old, new)
        taken = {old.origins[key].key for key in former.values()}
        new.removed = old.removed | {it.key for it in old.origins.values() if it.key not in taken}
        declared, new.past = new.past.added, _past_of(old, new, former, is_mended=is_mended)
        taken |= new.past.removed
        for key, own in new.origins.items():
            if key in former:
                origin = old.origins[former[key]]
                new.origins[key] = own._replace(key=origin.key) if origin.default is None or key in declared else origin
            else:
                while new.origins[key].key in taken:  # a new field with the former name of another one
                    new.origins[key] = own._replace(key=f"{new.origins[key].key}'")


def _past_of(old: Shape, new: Shape, former: dict[str, str], *, is_mended: bool) -> Past:
    lost = old.past.lost | {(key, it.key) for key, it in old.origins.items() if key not in former.values()}
    # A name that the parent declares too, and has again, stands for its former field.
    names = {it for it in new.past.removed if it not in new.parts or it not in old.past.removed}
    removed = old.past.removed | names | {first for key, first in lost if key in names}
    return Past(
        lost,
        removed if is_mended else removed.difference(new.parts),
        old.past.targets | new.past.targets,
        new.past.added | {key for key, it in former.items() if it in old.past.added},
    )


def is_removed(old: Shape, key: str, new: Shape) -> bool:
    """Whether `new` declares the removal of a key of `old` that it lacks."""
    return (old.origins[key].key if key in old.origins else key) in new.past.removed


def swaps(parent: Shape, child: Shape) -> Iterator[tuple[str, str]]:
    """Yield the names of two fields, of which a record has lost one and gained the other: perhaps by a rename."""
    for old, new in _pairs(parent, child, set()):
        if old.version == new.version and old.kind == new.kind == "record":
            yield from ((f"{old}.{gone}", f"{new}.{added}") for gone, added in unmatched_keys(old, new))


def unmatched_keys(old: Shape, new: Shape) -> Iterator[tuple[str, str]]:
    keys = matching_keys(old, new)
    added = [key for key in new.parts if key not in keys.values() and not is_removed(new, key, old)]
    return ((it, key) for it in old.parts if it not in keys and not is_removed(old, it, new) for key in added)


def matching_records(old: Shape, new: Shape) -> Iterator[tuple[Shape, Shape]]:
    """Yield the records that two shapes of one lineage have in the same places, and in the same versions."""
    pairs = [(old, new)]
    for one, other in pairs:
        if "union" in (one.kind, other.kind):
            parts = [(it, counterpart(one, it, other)) for it in one.members]
        elif one.is_record and other.is_record:
            if one.version == other.version:
                yield one, other
            parts = [(one.parts[stored], other.parts[key]) for stored, key in matching_keys(one, other).items()]
        else:
            parts = [*paired_parts(one, other).values()]
        pairs.extend((it, found) for it, found in parts if found and it.parts and (it, found) not in pairs)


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
            parts = [*paired_parts(old, new).values()]
        if old.version < new.version:  # a migration may have moved a type to another field
            named = {it.name: it for it in new.walk() if it.name}
            parts += [(it, named.get(it.name)) for it in old.walk()]
    for before, after in parts:
        if after is not None:
            yield from _pairs(before, after, seen)


def _former_keys(old: Shape, new: Shape) -> dict[str, str]:
    """Return the key in the parent `old` of each field that `new` has not added."""
    renames, kept = new.traits.get("renames", {}), {it for it in old.parts if not _is_given_up(old, it, new)}
    found = {key: former for key in new.parts for former in [*renames.get(key, ()), key] if former in kept}
    # A build from before a rename may appear after it.
    unpaired = _renames(old)
    unpaired += zip(new.parts, old.parts, strict=False) if old.kind == new.kind == "row" else ()
    for key, former in unpaired:
        if key in new.parts and key not in found and former in kept and former not in found.values():
            found[key] = former
    return found


def _is_given_up(old: Shape, key: str, new: Shape) -> bool:
    """Whether `new` declares that a field of its parent ends: it is removed, or another field is renamed to its key."""
    chains = [[last, *former] for last, former in new.traits.get("renames", {}).items()]
    chain = next((it for it in chains if key in it), list[str]())
    earlier = chain[chain.index(key) + 1 :] if chain else []
    if chain and (not earlier or {old.origins[key].key, *old.traits.get("renames", {}).get(key, ())} & {*earlier}):
        return False  # it is the renamed field itself
    if chain and chain[0] in new.past.targets and not old.parts.keys().isdisjoint(earlier):
        return True
    is_successor = key in old.past.removed and (key in new.parts or bool(chain))
    return key in new.past.removed and key in new.traits.get("removed", ()) and not is_successor


@functools.lru_cache(4096)
def matching_keys(old: Shape, new: Shape) -> dict[str, str]:
    """Return the key in the record `new` of each field of `old` that it has too."""
    by_origin = {origin.key: key for key, origin in new.origins.items()}
    found = {key: by_origin[origin.key] for key, origin in old.origins.items() if origin.key in by_origin}

    def may_match(stored: str, key: str) -> bool:
        if stored not in old.parts or key not in new.parts or key in found.values():
            return False
        if stored in old.origins and new.past.disowns(stored, old.origins[stored].key):
            return False
        return not (key in new.origins and old.past.disowns(key, new.origins[key].key))

    found = {key: key for key in old.parts if may_match(key, key)} | found
    # A rename may have been declared only after a build had run with the new name.
    for stored, key in *_renames(new), *(pair[::-1] for pair in _renames(old)):
        if stored not in found and may_match(stored, key):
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
