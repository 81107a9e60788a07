"""Finds the fields of a build for which it is not clear what the values that lack them should read as (rule E13).

Such values get the default of the build that has first added the field. If that was a canary with a wrong default, and
the next build corrects it, they would silently keep the wrong one. So that build must say what it means, by
`aioraft.added`.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from ...._binding._codec._schemas import Origin, Schema
from ...._binding._codec._values import builtin
from .._convert._schema_history import SchemaHistory
from .._describe._encoding import parse_description, schema_digest
from .._describe._field_identity import matching_keys, matching_records

_CONSTANT_KINDS: Final = frozenset(("bool", "enum", "literal", "None"))
"""The kinds whose defaults always tell one build from another. Any other may be a host name, or a process's id."""


class _OtherField(NamedTuple):
    """A field of this build, as another revision has it."""

    origin: Origin
    is_declared_added: bool


def added_with_other_defaults(
    history: SchemaHistory,
    number: int,
    description: bytes,
    running: Sequence[int],
    earlier: Sequence[int],
    *,
    may_be_restart: bool,
) -> Iterator[str]:
    """Yield a problem for each field that no `running` revision has, and an `earlier` one has with another default.

    The build has the revision `number`. Its own defaults are in `description`, since the history has only those of the
    first build with that schema. While a member runs with the field, another default is just a change for new values.
    """
    root = history.schemas[number]
    in_running = _same_fields_in(root, [history.schemas[other] for other in running])
    in_earlier = _same_fields_in(root, [history.schemas[other] for other in earlier])
    for record, as_declared in zip(root.walk(), parse_description(description).walk(), strict=True):
        if record.traits.get("derives"):  # its `__post_init__` decides what a missing field reads as
            continue
        for key in _fields_to_check(record, may_be_restart=may_be_restart):
            if in_running[record, key]:
                continue
            if any(_have_other_defaults(as_declared.origins[key], other.origin) for other in in_earlier[record, key]):
                yield f"an earlier build has added {record}.{key} with another default: {_remedy(record, key)}"


def lost_declarations(
    history: SchemaHistory, number: int, running: Sequence[int], *, may_be_restart: bool
) -> Iterator[str]:
    """Yield a problem for each field that the revision `number` reads otherwise than all `running` revisions declare.

    That happens when a program deletes a line with `aioraft.added`, and so becomes equal to an earlier build again.
    """
    root = history.schemas[number]
    in_running = _same_fields_in(root, [history.schemas[other] for other in running])
    for record in root.walk():
        for key in _fields_to_check(record, may_be_restart=may_be_restart):
            # This build has no such line. But its schema inherits the mark from an ancestor in the history that had
            # one.
            others, was_declared = in_running[record, key], key in record.field_history.added
            if others and all(
                (other.is_declared_added or was_declared) and _have_other_defaults(record.origins[key], other.origin)
                for other in others
            ):
                yield f"this build has lost the declaration of {record}.{key}: {_remedy(record, key)}"


def _fields_to_check(record: Schema, *, may_be_restart: bool) -> Iterator[str]:
    """Yield the keys of a record's fields that lack `aioraft.added`, so that only their defaults say what is meant.

    `may_be_restart`: perhaps only the process is new, and not the build. That must start again, so the defaults that
    may differ between two processes do not count.
    """
    for key in record.origins:
        if key in record.traits.get("added", ()):
            continue
        if not may_be_restart or all(member.kind in _CONSTANT_KINDS for member in record.parts[key].members):
            yield key


def _remedy(record: Schema, key: str) -> str:
    """Return the end of a message: the line that the program has to add."""
    return f"declare what older values read as, by aioraft.added({record}, {key}=...)"


def _same_fields_in(root: Schema, others: Sequence[Schema]) -> dict[tuple[Schema, str], list[_OtherField]]:
    """Return for each field in `root`, by its record and key, the same field in those of `others` that have it."""
    found = defaultdict[tuple[Schema, str], list[_OtherField]](list)
    for other_root in others:
        for other, record in matching_records(other_root, root):
            for other_key, key in matching_keys(other, record).items():
                found[record, key].append(_OtherField(other.origins[other_key], other_key in other.field_history.added))
    return found


def _have_other_defaults(one: Origin, other: Origin) -> bool:
    """Whether two builds would read different values for a field that a stored value lacks."""
    if one.default is None or other.default is None:  # one of them has no default, or none that may be stored
        return False
    one_types, other_types = (
        {schema_digest(member) for member in origin.default_schema.members} for origin in (one, other)
    )
    if one_types.isdisjoint(other_types):  # the field has another type, which is checked by its own rules
        return False
    # Different bytes may still be equal values, such as 1 and 1.0.
    return one.default != other.default and builtin(one.default) != builtin(other.default)
