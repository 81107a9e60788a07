"""`LegacyClientAdapter`: serves clients that name only the number of their migrations, and not their schema.

These are the clients of releases before format 6, and those whose type the nodes have not accepted.
"""

from __future__ import annotations

import functools
from typing import Any

from ...._binding._codec._schemas import TAG, UNSET_KEY, Schema
from ...._binding._codec._values import builtin, encoder
from .._convert._schema_prefix import prefix_of, split_prefix, with_prefix
from .._convert._translation import Mode
from .._convert._value_traversal import is_map, member_of, over_parts
from ._schema_adapters import UntypedAdapter


class LegacyClientAdapter(UntypedAdapter):
    """Shows a client all stored fields, and takes a value that fits any revision with as many migrations.

    A field that such a value lacks counts as unknown to its writer, so it stays when the value replaces another.
    """

    mode = Mode.ALL_FIELDS

    @functools.cached_property
    def _candidates(self) -> list[int]:
        """The revisions that the client may have, newest first: all with its number of migrations.

        Entries depend on these, so they must not depend on `number` otherwise, which may be this host's own schema.
        """
        revisions = self.history.revisions
        count = revisions[self.number].migration_count
        return [number for number in reversed(range(len(revisions))) if revisions[number].migration_count == count]

    @functools.cached_property
    def _has_renames(self) -> bool:
        """Whether a candidate has a renamed field, which the client may still send under its first key."""
        schemas = [self.history.schemas[number] for number in self._candidates]
        return any(_present_keys(part) for schema in schemas for part in schema.walk())

    @property
    def has_one_schema(self) -> bool:
        return len(self._candidates) == 1 and not self._has_renames

    def _renamed(self, number: int, data: bytes) -> bytes:
        """Return a client's value with the keys that its fields have in the revision `number`."""
        if not self._has_renames:  # this saves decoding it
            return data
        return encoder()(_rename(builtin(data), self.history.schemas[number]))

    def _why_unfit(self, number: int, data: bytes) -> str | None:
        """Return why the revision `number` cannot hold a value, in which a renamed field may have its first key."""
        return super()._why_unfit(number, self._renamed(number, data))

    def to_stored(self, data: bytes) -> bytes:
        fitting = [
            number for number in self._candidates if self.has_one_schema or self._why_unfit(number, data) is None
        ]
        numbers = fitting or self._candidates  # this runs in `apply`, and has to store something
        for number in numbers:
            sent = self._renamed(number, data)
            completed = self._canonical(number, sent)
            if completed == sent or _count_fields(builtin(completed)) == _count_fields(builtin(sent)):
                return prefix_of((number,)) + completed  # it has exactly the fields of this revision
        # It lacks fields of each revision. One that is named twice in a prefix marks such a partial value.
        return with_prefix((numbers[0], numbers[0]), self._renamed(numbers[0], data))

    def check(self, data: bytes) -> None:
        if all(self._why_unfit(number, data) is not None for number in self._candidates):
            super().check(data)  # raises, with the reason for the host's own schema

    def to_caller(self, stored: bytes) -> bytes:
        if self.has_one_schema:
            return super().to_caller(stored)
        # Even a value of the host's own schema needs the first keys of its renamed fields added.
        writers, data = split_prefix(stored)
        return self.history.translation(writers, self.number, self.mode).of(data)


def _present_keys(record: Schema) -> dict[str, str]:
    """Return the present key of each renamed field of a record, by its first key, unless another field has that now."""
    return {origin.first_key: key for key, origin in record.origins.items() if origin.first_key not in record.parts}


def _rename(value: Any, schema: Schema) -> Any:
    """Return a decoded value in which the renamed fields, at any depth, have their present keys."""
    if schema.kind == "union":
        member, unlabelled = member_of(schema, value)
        is_labelled_scalar = unlabelled is not value
        return value if member is None or is_labelled_scalar else _rename(value, member)
    if schema.kind == "record" and is_map(value):
        for first_key, key in _present_keys(schema).items():
            # The client was shown both keys. If it has given them different values, both stay, and the value is
            # refused.
            if first_key in value and (key not in value or value[key] == value[first_key]):
                value[key] = value.pop(first_key)
    rename_parts = over_parts(
        schema, {key: functools.partial(_rename, schema=part) for key, part in schema.parts.items()}
    )
    return rename_parts(value)


def _count_fields(value: Any) -> int:
    """Return how many fields and items a decoded value has, at any depth.

    If adding defaults raises it, one was missing.
    """
    if is_map(value):
        return sum(1 + _count_fields(item) for key, item in value.items() if key not in (TAG, UNSET_KEY))  # no fields
    if value.__class__ is list:
        return sum(1 + _count_fields(item) for item in value)
    return 0
