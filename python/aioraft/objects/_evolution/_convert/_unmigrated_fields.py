"""Finds the overwrites that would lose a field because the stored value has not had a migration yet (rule E7).

Suppose that a type has had a migration, and a later build drops a field. When that build overwrites a value of the
present version, `Merging` keeps the field for a rollback. For a value from before the migration it cannot: only the
migration of the build with that field knows what the field would be, and no replica runs it. Such a write replaces the
value whole, and entries must keep that effect. So a node refuses the write before it proposes it.
"""

from __future__ import annotations

import functools
from collections.abc import Iterator
from typing import Any

from ...._binding._codec._schemas import Schema
from ...._binding._codec._values import builtin
from .._describe._field_identity import matching_keys, matching_records
from .._describe._schema_pairing import counterpart, paired_parts
from ._merging import FieldSet, removed_by_all
from ._schema_history import SchemaHistory
from ._schema_prefix import split_prefix
from ._value_traversal import member_of, parts_in


class UnmigratedFields:
    """The fields that one revision's writes may lose by overwriting a value from before a migration."""

    def __init__(self, history: SchemaHistory, writer: int, member_revisions: tuple[int, ...]) -> None:
        """A field may go if all `member_revisions` declare its removal (rule E14)."""
        self._history, root = history, history.schemas[writer]
        self._versions = {part.name: part.version for part in root.walk() if part.version > 1}
        """The version of each of the writer's types that has had a migration."""
        self._richer: list[tuple[Schema, FieldSet]] = []
        """Each schema that has the version of such a type, with its fields that the writer lacks."""
        members = [history.schemas[number] for number in member_revisions]
        for schema in history.schemas:
            if not any(self._versions.get(part.name) == part.version for part in schema.walk()):
                continue
            lacking = {
                (old, key)
                for old, new in matching_records(schema, root)
                for key in old.parts
                if key not in matching_keys(old, new)
            }
            lacking -= removed_by_all(members, schema)
            if lacking:
                self._richer.append((schema, lacking))

    def __bool__(self) -> bool:
        """Whether any value can be affected."""
        return bool(self._richer)

    def lost_by_overwriting(self, stored: bytes) -> str | None:
        """Return the name of a field that this stored value would lose, such as "Order.note"."""
        writers, data = split_prefix(stored)
        schema = self._history.schema(writers)
        stored_versions = {part.name: part.version for part in schema.walk()}  # a migration may have renamed a class
        if all(stored_versions.get(name, 0) >= version for name, version in self._versions.items()):
            return None  # it has had all migrations, which is the usual case, and needs no decoding
        value = builtin(data)
        for richer, lacking in self._richer:
            for unmigrated, migrated in self._unmigrated_parts(value, schema, richer):
                for record in migrated.walk():
                    for key in record.parts:
                        if (record, key) in lacking and self._may_have_value(record, key, unmigrated):
                            return f"{record}.{key}"
        return None

    def _unmigrated_parts(self, value: Any, stored: Schema, richer: Schema) -> Iterator[tuple[Schema, Schema]]:
        """Yield the schema of each part of a value that lacks a migration, with the part of `richer` that it becomes.

        The value itself is followed, since a member of a union that it does not have cannot lose anything.
        """
        member, value = member_of(stored, value)
        migrated = None if member is None else counterpart(stored, member, richer)
        if member is None or migrated is None:
            return
        if member.version < migrated.version:
            # With any other version than the writer's, a migration lies in between, which may drop what it likes.
            if migrated.version == self._versions.get(migrated.name):
                yield member, migrated
            return
        if member.is_record and migrated.is_record:
            successors = {
                member.parts[old]: migrated.parts[new] for old, new in matching_keys(member, migrated).items()
            }
        else:
            successors = {old: new for old, new in paired_parts(member, migrated).values() if new is not None}
        for index, part in parts_in(value, member):
            if part in successors:
                yield from self._unmigrated_parts(value[index], part, successors[part])

    def _may_have_value(self, record: Schema, key: str, unmigrated: Schema) -> bool:
        """Whether a migration may give the field `key` of `record` a value, from a stored part of this schema.

        It may if any record in that part has a field of this name. Another class can have one by chance, such as
        `name`, and the write is then refused needlessly. But the schemas look the same if the migration moves that
        field from one class to the other, and `rewrite()` ends a refusal, whereas nothing brings back a lost value.

        Otherwise it may only if the field came together with a migration. A field that a later release has added just
        reads as its default, before and after the overwrite.
        """
        first_key = record.origins[key].first_key
        if any(part.is_record and (key in part.parts or first_key in part.parts) for part in unmigrated.walk()):
            return True
        return (record.name, first_key) not in self._added_without_migration

    @functools.cached_property
    def _added_without_migration(self) -> set[tuple[str, str]]:
        """The name of the record and the first key of each field that only releases without a new migration have added.

        A field can be added twice: with a migration that fills it, and again after a release has dropped it.
        """
        history, with_migration, without = self._history, set[tuple[str, str]](), set[tuple[str, str]]()
        for number, revision in enumerate(history.revisions):
            before, after = history.schemas[revision.parent], history.schemas[number]
            if revision.migration_count != history.revisions[revision.parent].migration_count:
                with_migration |= _fields_of(after) - _fields_of(before)
                continue
            for old, new in matching_records(before, after):
                added = new.parts.keys() - matching_keys(old, new).values()
                without |= {(new.name, new.origins[key].first_key) for key in added}
        return without - with_migration


def _fields_of(schema: Schema) -> set[tuple[str, str]]:
    """Return the name of the record and the first key of each field in a schema."""
    return {(part.name, part.origins[key].first_key) for part in schema.walk() if part.is_record for key in part.parts}


@functools.lru_cache(256)
def unmigrated_fields(history: SchemaHistory, writer: int, member_revisions: tuple[int, ...] = ()) -> UnmigratedFields:
    """Return `UnmigratedFields`, which the objects of all groups with this history share."""
    return UnmigratedFields(history, writer, member_revisions)


def remedy_for_unmigrated(field: str) -> str:
    """Return the end of a message about a field, such as "Order.note", that an overwrite would lose."""
    record, _, name = field.partition(".")
    return (
        f'if the field is gone for good, declare aioraft.removed({record}, "{name}"), which counts once every member '
        "runs with it, or call rewrite(). To keep it, call rewrite() in a build that has it"
    )
