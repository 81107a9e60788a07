"""Finds the fields of a build for which it is not clear what the values that lack them should read as."""

from __future__ import annotations

import functools
from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Final

from ...._binding._codec._shapes import Origin, Shape
from ...._binding._codec._values import builtin
from .._describe._field_identity import describe_stored, fingerprint, matching_keys, matching_records, shape_in
from .._convert._history import Lineage

_MOMENTS: Final = frozenset(("datetime", "date", "time", "UUID"))
"""The kinds whose defaults do not tell one build from another: `datetime.now()` differs in every process."""

_CHOICES: Final = frozenset(("bool", "enum", "literal", "None"))
"""The kinds whose defaults always do. Any other may be a host name, or the id of a process."""


def without_moments(described: bytes) -> bytes:
    """Return a description without the defaults that have a time or a UUID."""
    root = shape_in(described)
    for record in root.walk():
        for key in (defaults := record.traits.get("defaults", {})):
            if any(it.kind in _MOMENTS for it in record.parts[key].members):
                defaults[key] = None
    return describe_stored(root)


@functools.lru_cache(1024)
def has_defaults(described: bytes) -> bool:
    return any(it.traits.get("defaults") for it in shape_in(described).walk())


def added_otherwise(
    lineage: Lineage,
    number: int,
    described: bytes,
    running: Sequence[int],
    ever: Sequence[int],
    *,
    may_be_restart: bool,
) -> Iterator[str]:
    """Yield a problem for each field that the shapes `running` lack, and one of `ever` has with another default.

    The build has the shape `number`, and its own defaults in `described`. The lineage has only those of the first build
    with that shape.
    """
    root = lineage.shapes[number]
    in_use, before = (_fields_of(root, [lineage.shapes[it] for it in numbers]) for numbers in (running, ever))
    for record, own in zip(root.walk(), shape_in(described).walk(), strict=True):
        for key in () if record.traits.get("derives") else _undeclared(record, may_be_restart=may_be_restart):
            if not in_use[record, key] and any(_differ(own.origins[key], it) for it, _ in before[record, key]):
                yield f"an earlier build has added {record}.{key} with another default: {_remedy(record, key)}"


def lost_declarations(lineage: Lineage, number: int, running: Sequence[int], *, may_be_restart: bool) -> Iterator[str]:
    """Yield a problem for each field that the shape `number` reads otherwise than the shapes `running` declare."""
    root = lineage.shapes[number]
    in_use = _fields_of(root, [lineage.shapes[it] for it in running])
    for record in root.walk():
        for key in _undeclared(record, may_be_restart=may_be_restart):
            others, origin = in_use[record, key], record.origins[key]
            if others and all((is_so or key in record.past.added) and _differ(origin, it) for it, is_so in others):
                yield f"this build has lost the declaration of {record}.{key}: {_remedy(record, key)}"


def _undeclared(record: Shape, *, may_be_restart: bool) -> Iterator[str]:
    """`may_be_restart`: perhaps only the process is new, and not the build."""
    for key in record.origins:
        is_telling = not may_be_restart or all(it.kind in _CHOICES for it in record.parts[key].members)
        if is_telling and key not in record.traits.get("added", ()):
            yield key


def _remedy(record: Shape, key: str) -> str:
    return f"declare what older values read as, by aioraft.added({record}, {key}=...)"


def _fields_of(root: Shape, shapes: Sequence[Shape]) -> dict[tuple[Shape, str], list[tuple[Origin, bool]]]:
    """Return the origins that each field of `root` has in these shapes, and whether they are declared."""
    found = defaultdict[tuple[Shape, str], list[tuple[Origin, bool]]](list)
    for shape in shapes:
        for other, record in matching_records(shape, root):
            for stored, key in matching_keys(other, record).items():
                found[record, key].append((other.origins[stored], stored in other.past.added))
    return found


def _differ(one: Origin, other: Origin) -> bool:
    if one.default is None or other.default is None:
        return False
    types = [{fingerprint(it) for it in origin.part.members} for origin in (one, other)]
    return bool(types[0] & types[1]) and one.default != other.default and builtin(one.default) != builtin(other.default)
