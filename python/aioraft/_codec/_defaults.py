"""Finds the fields of a build for which it is not clear what the values that lack them should read as."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Final

from ._conversion import builtin
from ._descent import describe_stored, fingerprint, matching_keys, matching_records, shape_in
from ._lineage import Lineage
from ._shapes import Origin, Shape

__all__ = ["unclear_defaults", "without_moments"]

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


def unclear_defaults(
    lineage: Lineage, number: int, described: bytes, running: Sequence[int], *, may_be_restart: bool = False
) -> Iterator[str]:
    """Yield each problem with its remedy. The build has the shape `number`, and joins builds with the shapes `running`.

    `described` has its own defaults. The lineage has only those of the first build with that shape.
    `may_be_restart`: its node has last run with this shape, so perhaps only the process is new.
    """
    root = lineage.shapes[number]
    in_use, ever = _fields_of(root, [lineage.shapes[it] for it in running]), _fields_of(root, lineage.shapes)
    for record, own in zip(root.walk(), shape_in(described).walk(), strict=True):
        for key, origin in record.origins.items():
            if key in own.traits.get("added", ()):
                continue
            if may_be_restart and not all(it.kind in _CHOICES for it in record.parts[key].members):
                continue
            remedy = f"declare what older values read as, by aioraft.added({record}, {key}=...)"
            if others := in_use[record, key]:
                if all((is_declared or key in record.past.added) and _differ(origin, it) for it, is_declared in others):
                    yield f"this build has lost the declaration of {record}.{key}: {remedy}"
            elif not record.traits.get("derives") and any(_differ(own.origins[key], it) for it, _ in ever[record, key]):
                yield f"an earlier build has added {record}.{key} with another default: {remedy}"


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
