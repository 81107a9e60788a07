"""`SchemaHistory`: the schemas that the values of one registered object have had, each as a numbered *revision*.

It is replicated, so every replica can translate and merge any stored value, whichever types its build has (rule E6).
"""

from __future__ import annotations

import functools
import itertools
import zlib
from typing import Any, Final, NamedTuple

from ...._binding._codec._schemas import Schema
from ...._binding._codec._values import builtin, encoder
from .._describe._encoding import is_gate_open, parse_description, schema_digest, with_gate
from .._describe._field_identity import (
    inherit_origins,
    is_removed,
    matching_keys,
    matching_records,
    possible_renames,
    unmatched_keys,
)
from ._merging import BlockedEdit, EditingEveryItem, Merging, combined_schema, removed_by_all
from ._migration_on_read import Migrating
from ._schema_prefix import NIL, Writers, split_prefix, with_prefix
from ._translation import Mode, Translation

REVISIONS_MAX: Final = 4096


class Revision(NamedTuple):
    """One schema of a history, as snapshots and exports store it."""

    fingerprint: int
    """The digest by which callers name it."""
    description: bytes
    migration_count: int
    """How many migrations its types have had. Clients of releases before format 6 name it by this."""
    parent: int
    """The number of the revision from which its fields descend. The first revision has its own number here."""


class SchemaHistory:
    """The revisions of one object's values, with the translations and merges between them.

    An instance never changes, so the objects of thousands of groups share one, together with the translations it
    caches.
    """

    def __init__(self, revisions: tuple[Revision, ...]) -> None:
        self.revisions = revisions
        self.numbers = {revision.fingerprint: number for number, revision in enumerate(revisions)}
        """The number of each revision, by its fingerprint."""
        self.schemas = [parse_description(revision.description) for revision in revisions]
        self.is_gate_open = bool(revisions) and is_gate_open(revisions[0].description)
        """Whether its object has had the entry `OPEN_TYPE_GATE`."""

        descents = list[tuple[Schema, Schema]]()
        for number, revision in enumerate(revisions):
            if revision.parent != number:
                parent, child = self.schemas[revision.parent], self.schemas[number]
                inherit_origins(parent, child, is_gate_open=is_gate_open(revision.description))
                descents.append((parent, child))

        parts = [part for root in self.schemas for part in root.walk()]
        classes_in_unions = {frozenset(member.name for member in part.members if member.name) for part in parts}
        possibly_renamed = [names for parent, child in descents for names in possible_renames(parent, child)]
        self._distinct_names = {
            pair for names in (*classes_in_unions, *possibly_renamed) for pair in itertools.permutations(names, 2)
        }
        self.has_named_types = any(classes_in_unions)
        """False if all values are of builtin types, without migrations."""
        self.may_have_prefixes = self.has_named_types or len(revisions) > 1

        # These caches belong to the instance, so that they end with it.
        self.schema = functools.cache(self._schema)
        self.translation = functools.cache(self._translation)
        self.migrating = functools.cache(self._migrating)
        self.lacks_fields = functools.cache(self._lacks_fields)
        self._merging = functools.cache(self._make_merging)
        self._editing = functools.cache(self._make_editing)
        self._writers_after_merge = functools.cache(self._find_writers_after_merge)

    def extended(self, revision: Revision) -> SchemaHistory:
        return history_of((*self.revisions, revision))

    @functools.cached_property
    def packed(self) -> bytes:
        """The history as bytes, for a reader that has to convert values itself."""
        return zlib.compress(encoder()(self.revisions))

    # Reading

    def _schema(self, writers: Writers) -> Schema:
        """Return the schema of the values with this prefix: their writer's, with the fields that they have kept."""
        written = self.schemas[writers[0]]
        if len(writers) == 1:
            return written
        return combined_schema(written, self.schema(writers[1:]), self._distinct_names)

    def _translation(self, writers: Writers, reader: int, mode: Mode = Mode.PLAIN) -> Translation:
        """Return what shows the values of `writers` in the revision `reader`, as far as that needs no migration."""
        return Translation(self.schema(writers), self.schemas[reader], self._distinct_names, mode)

    def _migrating(
        self, writers: Writers, reader: int, local: Schema, mode: Mode = Mode.PLAIN, kind: type[Migrating] = Migrating
    ) -> Migrating:
        """As `_translation`, with migrations. `local` is this build's type, which the revision `reader` describes."""
        local_parts = dict(zip(self.schemas[reader].walk(), local.walk(), strict=True))
        return kind(self.schema(writers), self.schemas[reader], self._distinct_names, local_parts, mode)

    def equals(self, stored: bytes, expected: bytes) -> bool:
        """Whether the writer of `expected` reads `stored` as an equal value. Raises `Misfit`."""
        if stored == expected:
            return True
        stored_writers, stored_data = split_prefix(stored)
        expected_writers, expected_data = split_prefix(expected)
        if NIL in (stored_data, expected_data):
            return stored_data == expected_data
        if len(expected_writers) > 1:
            # A client of an earlier release has left out the fields that it does not know. They must not count, so they
            # are filled in from the stored value.
            expected_writers, expected_data = split_prefix(self.merge(stored, expected))
        reader = next(iter(expected_writers))
        seen = self.translation(stored_writers, reader, Mode.CANONICAL).builtin(stored_data)
        return bool(seen == self.translation(expected_writers, reader, Mode.CANONICAL).builtin(expected_data))

    # Overwriting

    def merge(
        self, stored: bytes, written: bytes, member_revisions: tuple[int, ...] = (), *, keeps_defaults: bool = False
    ) -> bytes:
        """Return what to store when `written` replaces `stored`: with the fields that its writer lacks (rule E7).

        Such a field is dropped if all `member_revisions` declare its removal, if it has its default and not
        `keeps_defaults`, or if `stored` is from before a migration. `check_overwrites` refuses the last case before the
        log. Raises `Misfit`.
        """
        stored_writers, stored_data = split_prefix(stored)
        writers, written_data = split_prefix(written)
        if len(writers) == 1:  # with more, a client of an earlier release has sent it, which may lack any field
            translation = self.translation(stored_writers, writers[0])
            if not (translation.drops_fields or translation.lacks_migration):
                return written
        value: Any = builtin(written_data)
        merging = self._merging(stored_writers, member_revisions, keeps_defaults=keeps_defaults)
        merged = merging.merge(builtin(stored_data), self.schema(stored_writers), value, self.schema(writers))
        if merged is value:
            return written
        return with_prefix(self._writers_after_merge(stored_writers, writers[0]), encoder()(merged))

    def _make_merging(self, stored: Writers, member_revisions: tuple[int, ...], *, keeps_defaults: bool) -> Merging:
        """Return what merges writes into the values with the prefix `stored`. See `merge` for the other arguments."""
        removed = removed_by_all([self.schemas[number] for number in member_revisions], self.schema(stored))
        return Merging(self._distinct_names, removed, keeps_defaults=keeps_defaults)

    def _find_writers_after_merge(self, stored: Writers, writer: int) -> Writers:
        """Return the prefix of a value that `writer` has written over one with the prefix `stored`.

        The revisions that add no field to the others are left out, so that a prefix does not grow with every release.
        """
        writers = writer, *stored
        for position in range(len(stored), 0, -1):
            shorter = writers[:position] + writers[position + 1 :]
            if schema_digest(self.schema(shorter)) == schema_digest(self.schema(writers)):
                writers = shorter
        return writers

    def _lacks_fields(self, writer: int) -> bool:
        """Whether any revision has a field that the revision `writer` lacks, so that its writes may need a merge."""
        return any(self.translation((number,), writer).drops_fields for number in range(len(self.revisions)))

    # Lists, whose items have no keys: an item that a writer changes cannot keep the fields that the writer lacks

    def may_block_edits(self, writer: int) -> bool:
        """Whether a revision lacks a field within the items of a list, and does not declare its removal."""
        root = self.schemas[writer]
        lists = [part for part in root.walk() if part.kind == "list"]
        records_in_lists = {part for outer in lists for part in outer.walk() if part.is_record}
        return bool(records_in_lists) and any(
            new in records_in_lists and key not in matching_keys(old, new) and not is_removed(old, key, new)
            for schema in self.schemas
            for old, new in matching_records(schema, root)
            for key in old.parts
        )

    def field_blocking_edits(self, stored: bytes, writer: int) -> str | None:
        """Return the name of a field for which an edit of a list in this value would be refused."""
        writers, data = split_prefix(stored)
        try:
            if self.translation(writers, writer).drops_fields:
                self._editing(writers, writer).check(builtin(data), self.schema(writers), self.schemas[writer])
        except BlockedEdit as blocked:
            return blocked.field
        except (TypeError, ValueError):  # the writer cannot even read this value, which its reads will report
            pass
        return None

    def _make_editing(self, stored: Writers, writer: int) -> EditingEveryItem:
        """Return what tries the edits of `writer`, once all members declare the removals that it declares."""
        return EditingEveryItem(self._distinct_names, removed_by_all([self.schemas[writer]], self.schema(stored)))

    # Declared removals (rule E14)

    @functools.cached_property
    def removing_revisions(self) -> frozenset[int]:
        """The revisions that declare the removal of a field which another revision has."""
        if not any(map(_declares_added_or_removed, self.schemas)):
            return frozenset()
        schemas = self.with_open_gate().schemas
        return frozenset(
            number
            for number, root in enumerate(schemas)
            if any(part.field_history.removed for part in root.walk())
            and any(removed_by_all([root], other) for other in schemas)
        )

    def last_keeps_field_removed_by(self, number: int) -> bool:
        """Whether the last revision continues a field of its parent whose removal the revision `number` declares.

        That tells a build from before a removal from one that adds a new field of that name: see `_schema_ancestry`.
        """
        parent, last = self.schemas[self.revisions[-1].parent], self.schemas[-1]
        continued = {(old, key) for old, new in matching_records(parent, last) for key in matching_keys(old, new)}
        return not continued.isdisjoint(removed_by_all([self.schemas[number]], parent))

    # The type gate (rule R2)

    def with_open_gate(self) -> SchemaHistory:
        """Return this history after the entry `OPEN_TYPE_GATE`.

        The first revision is marked, to record that entry, and so are those that declare `added` or `removed`. The
        others stay as they are, so that their renames keep the meaning with which values were stored.
        """
        revisions = list(self.revisions)
        for number, revision in enumerate(revisions):
            if number == 0 or _declares_added_or_removed(self.schemas[number]):
                revisions[number] = revision._replace(description=with_gate(revision.description, is_open=True))
        return history_of(tuple(revisions))

    @functools.cached_property
    def needs_open_gate(self) -> bool:
        """Whether an `added` or `removed` has no effect yet, as when a host of format 6 has entered it for a client."""
        return any(
            self.gated_behaviour(number) != self.with_open_gate().gated_behaviour(number)
            for number, schema in enumerate(self.schemas)
            if _declares_added_or_removed(schema)
        )

    def gated_behaviour(self, number: int) -> list[object]:
        """Return all that opening the gate may change for the callers of one revision.

        It serves only to be compared.
        """
        found = list[object]()
        for schema in self.schemas:
            for old, new in matching_records(schema, self.schemas[number]):
                keys = matching_keys(old, new)
                refused_as_renames = [
                    (gone, added)
                    for gone, added in unmatched_keys(old, new)
                    if (f"{old}.{gone}", f"{new}.{added}") in self._distinct_names
                ]
                origins = [(origin.first_key, origin.default) for origin in new.origins.values()]
                # The stored fields whose names a rename has given to others. With a closed gate, those get their
                # values.
                taken_by_renames = new.field_history.rename_targets & (old.parts.keys() - keys)
                # A hook or a migration may set a missing field too, unless `added` declares its value.
                has_code = new.traits.get("derives") or new.version > 1
                found += keys, refused_as_renames, origins, taken_by_renames, has_code and new.field_history.added
                if new.traits.get("unknown") == "kept":  # such a record shows a removed field as an extra one
                    found += (key for key in old.parts if key not in keys and is_removed(old, key, new))
        return found


def _declares_added_or_removed(root: Schema) -> bool:
    """Whether a record in a schema has `aioraft.added` or `aioraft.removed`, which need an open type gate."""
    return any("added" in part.traits or "removed" in part.traits for part in root.walk())


history_of: Final = functools.lru_cache(256)(SchemaHistory)
"""Returns the `SchemaHistory` of some revisions.

Use it instead of the constructor, so that equal histories share their caches.
"""


@functools.lru_cache(64)
def unpack_history(packed: bytes) -> SchemaHistory:
    """Reverse `SchemaHistory.packed`."""
    return history_of(tuple(Revision(*revision) for revision in builtin(zlib.decompress(packed))))
