"""Digests of the state of replicated objects: to compare the nodes' copies, and to check a replay."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final
from zlib import crc32

from .._state_machine import Digests, StateMachine, value_digest
from ._fields import Fields
from ._replicated import Replicated, Schema
from ._stored_types import types_of
from ._values import form

__all__ = ["ObjectDigests"]

# Longer fields are left out: a digest encodes the whole field, and no entry can be applied meanwhile.
_COMPARED_BYTES_MAX: Final = 1 << 16
_CHECKED_BYTES_MAX: Final = 1 << 18


class ObjectDigests:
    """Computes a digest of each field and table, by the names of the object and the attribute, and the digest of the
    state machine `own`, if it has one.

    Only the fields in `logged` have one: their initial values are in the log (`InitialFields`), while others may still
    differ between nodes. What `Replicated.save` returns has none, since it may contain sets, whose order differs
    between processes.
    """

    def __init__(self, targets: Mapping[str, Replicated], own: StateMachine[Any] | None) -> None:
        self._targets = targets
        self._own = own
        self._sizes: dict[str, int] = {}
        """The sizes of the fields that were once too long for a comparison."""

    def for_comparison(self, logged: Mapping[str, Fields]) -> Digests:
        return self._compute(logged, is_check=False)[0]

    def for_check(self, logged: Mapping[str, Fields]) -> tuple[Digests, bool]:
        """Also return whether the digests cover the whole state."""
        return self._compute(logged, is_check=True)

    def _compute(self, logged: Mapping[str, Fields], *, is_check: bool) -> tuple[Digests, bool]:
        digests: dict[str, tuple[int, ...]] = {}
        is_complete = True
        for name, target in self._targets.items():
            schema, fields = target._schema(), logged.get(name, {})
            is_complete &= type(target).save is Replicated.save
            for field in fields.keys() & schema.writers.keys():
                data = self._encode(f"{name}.{field}", schema, field, getattr(target, field), is_check=is_check)
                if data is None:
                    is_complete = False
                else:
                    digests[f"{name}.{field}"] = _form(schema, field), crc32(data)
            for table in schema.tables if fields else ():
                digests[f"{name}.{table}"] = (_form(schema, table), *getattr(target, table)._digest())
        if self._own is None:
            return digests, is_complete
        state = self._own.state_digest()
        digest = None if state is None else value_digest(state)
        return (digests, False) if digest is None else ({**digests, "state_digest()": (0, digest)}, is_complete)

    def _encode(self, part: str, schema: Schema, field: str, value: object, *, is_check: bool) -> bytes | None:
        if self._sizes.get(part, 0) > (_CHECKED_BYTES_MAX if is_check else _COMPARED_BYTES_MAX):
            return None
        write = schema.writers[field]
        try:
            data = write(value)
            if len(data) > _COMPARED_BYTES_MAX:
                self._sizes[part] = len(data)
            # A replay begins with a restored value, which has a `float` wherever its type declares one.
            return write(schema.fields[field](data)) if is_check else data
        except (TypeError, ValueError, OverflowError):  # then a snapshot fails as well, with an error
            return None


def _form(schema: Schema, name: str) -> int:
    """Digests are comparable if this is equal. A migration of the class may change a value and keep its type."""
    return form(schema.hints[name]) + types_of(schema).version - 1
