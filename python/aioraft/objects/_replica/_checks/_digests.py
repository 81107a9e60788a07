"""Digests of the state of replicated objects: to compare the nodes' replicas, and to check a replay."""

from __future__ import annotations

import functools
from collections.abc import Mapping
from typing import Any, Final
from zlib import crc32

from ...._binding._codec._schemas import schema_of
from ...._binding._codec._utc_offsets import in_utc
from ...._binding._codec._values import has_floats
from ...._binding._replica._checks._digests import STATE_DIGEST_PART, Digests, value_digest
from ...._binding._state_machine import StateMachine
from ..._classes._replicated import ClassSchema, Replicated
from ..._compat.digests import revision_of
from ..._evolution._custom_classes._initial_fields import Fields
from ..._evolution._custom_classes._types import local_types_of
from ..._evolution._describe._encoding import encoding_digest

# Longer fields are left out: a digest encodes the whole field, and no entry can be applied meanwhile.
_COMPARED_BYTES_MAX: Final = 1 << 16
_CHECKED_BYTES_MAX: Final = 1 << 18

_ENCODED_FORM: Final = 0
"""The `_form` of a registered object's tables, whose values are the same bytes in every build."""


class ObjectDigests:
    """Computes a digest of each field and table, by the names of the object and the attribute.

    It adds the digest of the application's state machine, if that has one.

    Only the fields in `logged` have one: their initial values are in the log (`InitialFields`), while others may still
    differ between nodes. What `Replicated.save` returns has none, since it may contain sets, whose order differs
    between processes.
    """

    def __init__(self, targets: Mapping[str, Replicated], state_machine: StateMachine[Any] | None) -> None:
        self._targets = targets
        self._state_machine = state_machine
        self._sizes: dict[str, int] = {}
        """The sizes of the fields that were once too long for a comparison."""

    def for_comparison(self, logged: Mapping[str, Fields], *, omits_machine: bool = False) -> Digests:
        """Return the digests that this replica compares with those of other nodes."""
        return self._compute(logged, is_check=False, omits_machine=omits_machine)[0]

    def for_check(self, logged: Mapping[str, Fields], *, omits_machine: bool) -> tuple[Digests, bool]:
        """Return the digests by which a replay is checked, and whether they cover the whole state."""
        return self._compute(logged, is_check=True, omits_machine=omits_machine)

    def _compute(self, logged: Mapping[str, Fields], *, is_check: bool, omits_machine: bool) -> tuple[Digests, bool]:
        digests: dict[str, tuple[int, ...]] = {}
        is_complete = True
        for name, target in self._targets.items():
            class_schema, fields = target._schema(), logged.get(name, {})
            is_complete &= type(target).save is Replicated.save
            for field in sorted(fields.keys() & class_schema.writers.keys()):
                data = self._encode(f"{name}.{field}", class_schema, field, getattr(target, field), is_check=is_check)
                if data is None:
                    is_complete = False
                else:
                    digests[f"{name}.{field}"] = _form(class_schema, field, is_check=is_check), crc32(data)
            for table in class_schema.tables if fields else ():
                if not (rows := getattr(target, table)) and table in target._unlisted:
                    continue
                number = _form(class_schema, table, is_check=is_check) if rows._encoded is None else _ENCODED_FORM
                digests[f"{name}.{table}"] = number, *rows._digest()
        if self._state_machine is None or omits_machine:
            return digests, is_complete
        state = self._state_machine.state_digest()
        digest = None if state is None else value_digest(state)
        return (digests, False) if digest is None else ({**digests, STATE_DIGEST_PART: (0, digest)}, is_complete)

    def _encode(
        self, part: str, class_schema: ClassSchema, field: str, value: object, *, is_check: bool
    ) -> bytes | None:
        """Return the bytes of a field for its digest. None if the field is too long, or cannot be encoded."""
        if self._sizes.get(part, 0) > (_CHECKED_BYTES_MAX if is_check else _COMPARED_BYTES_MAX):
            return None
        write = class_schema.writers[field]
        try:
            data = write(value)
            if len(data) > _COMPARED_BYTES_MAX:
                self._sizes[part] = len(data)
            if is_check or _may_gain_floats(class_schema, field):  # a replay begins with a restored value
                data = write(class_schema.fields[field](data))
            return in_utc(data) if schema_of(class_schema.hints[field]).has_datetimes else data
        except (TypeError, ValueError, OverflowError):  # then a snapshot fails as well, with an error
            return None


@functools.cache
def _may_gain_floats(class_schema: ClassSchema, name: str) -> bool:
    """Whether a restore may turn an `int` in a record of this field into a `float`, as after `price: float = 0`."""
    records = [schema for schema in schema_of(class_schema.hints[name]).walk() if schema.style is not None]
    return name in class_schema.fields and any(has_floats(record.hint) for record in records)


@functools.cache
def _form(class_schema: ClassSchema, name: str, *, is_check: bool) -> int:
    """Return a number for how a field or table is encoded. Two digests are comparable only if it is equal.

    It includes the class's version, because a migration of the class may change a value and keep its type.
    """
    revision = revision_of(
        schema_of(class_schema.hints[name]), compares_floats=not is_check and _may_gain_floats(class_schema, name)
    )
    vouched = crc32(" ".join(local_types_of(class_schema).vouched.get(name, ())).encode())
    return (encoding_digest(class_schema.hints[name]) ^ vouched) + local_types_of(class_schema).version - 1 + revision
