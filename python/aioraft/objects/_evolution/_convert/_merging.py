"""`Merging`: when a value is overwritten, the fields that its writer does not know stay (rule E7).

A removal and a rollback look alike, so only a declared field counts as removed. Every replica merges in `apply`: later
releases must give the same results.

In this module, `old` is the schema of the stored value, and `new` that of the written one, whichever build is younger.
"""

from __future__ import annotations

import dataclasses
import functools
from collections import Counter, defaultdict
from collections.abc import Sequence, Set
from typing import Any, TypeAlias

from ...._binding._codec._lowering import as_key
from ...._binding._codec._schemas import TAG, UNSET_KEY, FieldHistory, Schema
from ...._binding._codec._values import builtin, encoder
from .._describe._field_identity import is_removed, matching_keys, matching_records
from .._describe._schema_pairing import counterpart
from ._translation import KEPT_SUFFIX, DistinctNames, Misfit, Mode, Translation
from ._value_traversal import fields_in, is_map, member_of, record_of

FieldSet: TypeAlias = Set[tuple[Schema, str]]
"""Fields, each as its record and its key."""


class BlockedEdit(Misfit):
    """The writer has changed an item of a list, and it is not known which item should keep the fields that it lacks."""

    def __init__(self, field: str) -> None:
        super().__init__(f"this build has no field {field}, and has changed an item of a list that has it", field)


def removed_by_all(schemas: Sequence[Schema], stored: Schema) -> FieldSet:
    """Return the fields of the schema `stored` whose removal each of `schemas` declares (rule E14)."""
    if not schemas:
        return frozenset()
    return set[tuple[Schema, str]].intersection(*(_removed_by(schema, stored) for schema in schemas))


def _removed_by(schema: Schema, stored: Schema) -> set[tuple[Schema, str]]:
    """Return the fields of the schema `stored` whose removal one schema declares."""
    removed, remaining = set[tuple[Schema, str]](), set[tuple[Schema, str]]()
    for old, new in matching_records(stored, schema):
        for key in old.parts:
            if key not in matching_keys(old, new) and is_removed(old, key, new):
                removed.add((old, key))
            else:
                remaining.add((old, key))
    # A class that was used in two places may have been split into two, of which only one has removed the field.
    return removed - remaining


def combined_schema(new: Schema, old: Schema, distinct_names: DistinctNames) -> Schema:
    """Return the schema of a value that was written as `new` over one of `old`: it has the fields of both."""
    made: dict[tuple[Schema, Schema], Schema] = {}  # for the types that contain themselves

    def combine(new: Schema, old: Schema) -> Schema:
        if (new, old) in made:
            return made[new, old]
        if "union" in (new.kind, old.kind):
            return combine_members(new, old)
        if not _continues(old, new, distinct_names):
            return new

        both = made[new, old] = dataclasses.replace(new, parts=dict(new.parts), origins=dict(new.origins))
        keys = matching_keys(old, new)
        for key, part in old.parts.items():
            if key in keys:
                both.parts[keys[key]] = combine(new.parts[keys[key]], part)
                continue
            kept_key = _key_to_keep_under(key, old, new)
            if kept_key not in both.parts:
                both.parts[kept_key], both.origins[kept_key] = part, old.origins[key]
        if new.is_record:
            of_new, of_old = new.field_history, old.field_history
            both.field_history = FieldHistory(
                of_new.lost | of_old.lost,
                of_new.removed | of_old.removed,
                of_new.rename_targets | of_old.rename_targets,
                of_new.added,
            )
            both.traits = {**new.traits, "is_partial": True}  # an item that the writer has added lacks the kept fields
            if old.traits.get("unknown") == "kept":
                both.traits["unknown"] = "kept"
        return both

    def combine_members(new: Schema, old: Schema) -> Schema:
        combined = dict[Schema, Schema]()
        for old_member in old.members:
            new_member = counterpart(old, old_member, new)
            if new_member is not None:
                combined[new_member] = combine(new_member, old_member)
        if new.kind != "union":
            return combined.get(new, new)
        return dataclasses.replace(new, parts={key: combined.get(member, member) for key, member in new.parts.items()})

    return combine(new, old)


def _key_to_keep_under(key: str, old: Schema, new: Schema) -> str:
    """Return the key under which a field of the record `old` stays in a value of `new`, which lacks that field."""
    # By `removed` or `rename`, either build may have given the name to another field, which needs the key for itself.
    histories = old.field_history, new.field_history
    is_reused = any(key in history.removed or key in history.rename_targets for history in histories)
    if key in new.parts and is_reused:
        return f"{old.origins[key].first_key}{KEPT_SUFFIX}"
    return key


def _continues(old: Schema, new: Schema, distinct_names: DistinctNames) -> bool:
    """Whether the parts of a value of `old` have places in one of `new`. Otherwise the write replaces it whole."""
    if old.version != new.version:  # only the migration knows where the fields have gone
        return False
    if (old.name, new.name) in distinct_names:
        return False
    if old.is_record and new.is_record:  # a class under another name is the same one if they share a field
        return old.name == new.name or bool(matching_keys(old, new))
    return old.kind == new.kind and len(old.parts) == len(new.parts) > 0  # a scalar has no parts to keep


def _may_keep(old: Schema, new: Schema, distinct_names: DistinctNames) -> bool:
    """Whether `Merging.merge` can do anything but return the written value, for any values of these schemas.

    It follows the branches of that method on the schemas alone, so that a merge can skip the parts that have not
    changed.
    """
    pairs = [(old, new)]
    for old_part, new_part in pairs:  # the list grows meanwhile
        if "union" in (old_part.kind, new_part.kind):
            inner = [(member, counterpart(old_part, member, new_part)) for member in old_part.members]
        elif old_part.version > new_part.version:
            return True  # the merge refuses the write
        elif not _continues(old_part, new_part, distinct_names):
            continue
        elif new_part.is_record:
            keys = matching_keys(old_part, new_part)
            writer_lacks_fields = bool(old_part.parts.keys() - keys) or "is_partial" in new_part.traits
            if writer_lacks_fields or old_part.traits.get("unknown") == "kept":
                return True
            inner = [(old_part.parts[old_key], new_part.parts[new_key]) for old_key, new_key in keys.items()]
        else:
            inner = [*zip(old_part.parts.values(), new_part.parts.values(), strict=True)]
        for old_inner, new_inner in inner:
            if new_inner is not None and (old_inner, new_inner) not in pairs:
                pairs.append((old_inner, new_inner))
    return False


class Merging:
    """Merges a written value with the stored one that it replaces.

    The methods take both values as builtin types, each with its schema.

    If nothing has to stay, those for records return the written value itself, and no copy. A caller that gets it back,
    as it tests with `is`, has nothing to do.
    """

    def __init__(
        self, distinct_names: DistinctNames, removed: FieldSet = frozenset(), *, keeps_defaults: bool = False
    ) -> None:
        """The fields in `removed` are dropped.

        With `keeps_defaults`, a field also stays if it has its default, since a later build may declare another one.
        That is so from the type gate on.
        """
        self._distinct_names = distinct_names
        self._removed = removed
        self._keeps_defaults = keeps_defaults
        self._without_defaults = Merging(distinct_names, removed) if keeps_defaults else self
        """Keeps only the fields whose loss is a reason to refuse a write."""
        self._translations: dict[tuple[Schema, Schema], Translation] = {}
        self._may_keep = functools.cache(functools.partial(_may_keep, distinct_names=distinct_names))
        self._last_kept_field = ""
        """The name of the field that was kept last, for the message of a refusal."""

    def merge(self, stored: Any, old: Schema, written: Any, new: Schema) -> Any:
        """Return `written` with the stored fields that its writer lacks. Raises `Misfit` if their place is unclear."""
        # Only once the type gate is open: format 6 visits every part, and refuses the write if it cannot translate one.
        if self._keeps_defaults and not self._may_keep(old, new):
            return written
        if "union" in (old.kind, new.kind):
            return self._merge_members(stored, old, written, new)
        is_other_class = new.kind == "Any" or (old.name, new.name) in self._distinct_names
        if old.version > new.version and not is_other_class:
            raise Misfit(f"it has version {old.version} of {old}, and this build has version {new.version}", old.name)
        if not _continues(old, new, self._distinct_names):
            return written
        if new.is_record:
            return self._merge_record(stored, old, written, new)
        if new.kind == "dict":
            return self._merge_dict(stored, old, written, new)
        if new.kind == "list":
            items = self._merge_list(stored, old.parts["0"], written, new.parts["0"])
        else:  # a tuple, whose positions serve as keys
            items = [*map(self.merge, stored, old.parts.values(), written, new.parts.values())]
        is_unchanged = all(item is written_item for item, written_item in zip(items, written, strict=True))
        return written if is_unchanged else items

    def _merge_members(self, stored: Any, old: Schema, written: Any, new: Schema) -> Any:
        """Merge two values of unions. If the writer has chosen another member, nothing of the stored value stays."""
        old_member, stored = member_of(old, stored)
        new_member, unlabelled = member_of(new, written)
        if old_member is None or new_member is None or counterpart(old, old_member, new) is not new_member:
            return written
        merged = self.merge(stored, old_member, unlabelled, new_member)
        # Only scalars have labels, and they keep nothing. So a merged value never needs its label back.
        return written if merged is unlabelled else merged

    def _as_read(self, value: Any, old: Schema, new: Schema) -> Any:
        """Return a value of the schema `old` as a reader with the schema `new` gets it, in a comparable form."""
        if (old, new) not in self._translations:
            self._translations[old, new] = Translation(old, new, self._distinct_names, Mode.CANONICAL | Mode.LENIENT)
        return self._translations[old, new].convert(value)

    def _merge_record(self, stored: Any, old: Schema, written: Any, new: Schema) -> Any:
        """Merge the fields that both values have, and add the stored ones that the writer does not know."""
        keys = matching_keys(old, new)
        stored_fields, written_fields = fields_in(old, stored), fields_in(new, written)
        if "defaults" in old.detail:  # a Struct with `omit_defaults` has left out the fields that had their defaults
            omitted = {key: builtin(default) for key, default in old.traits.get("defaults", {}).items() if default}
            stored_fields = omitted | stored_fields

        kept = dict[str, Any]()
        for key, item in stored_fields.items():
            new_key = keys.get(key)
            if new_key is not None and new_key in written_fields:
                merged = self.merge(item, old.parts[key], written_fields[new_key], new.parts[new_key])
                if merged is not written_fields[new_key]:
                    kept[new_key] = merged
            elif _is_unknown_to_writer(key, old, new_key, new) and (old, key) not in self._removed:
                kept |= self._keep_field(key, item, old, new_key, new, written_fields)
        if not kept:
            return written

        if new.kind == "row":
            # It is stored by positions, so all fields before a kept one must be present, and in their order.
            left_out = fields_in(new, self._as_read(stored, old, new)) if "is_partial" in new.traits else {}
            further = {  # even the removed ones, which hold the positions of those after them
                _key_to_keep_under(key, old, new): stored_fields[key]
                for key in old.parts
                if key in stored_fields and key not in keys
            }
            with_defaults = fields_in(new, self._as_read(written, new, new))
            written_fields = with_defaults | left_out | written_fields | further  # the later one wins
        return record_of(new, written_fields | kept)

    def _keep_field(
        self, key: str, item: Any, old: Schema, new_key: str | None, new: Schema, written_fields: dict[str, Any]
    ) -> dict[str, Any]:
        """Return what to add to the written record for one stored field that its writer does not know: it, or nothing.

        `new_key` is the field's key in `new`. That has it only if a client of an earlier release has left it out.
        """
        kept_key = key if new_key is not None else _key_to_keep_under(key, old, new)
        has_place = new_key is not None or kept_key not in new.parts
        # Dropping a default changes nothing for the present readers, and is better than refusing the write.
        if _is_default(item, old, key) and not (self._keeps_defaults and has_place):
            return {}
        self._last_kept_field = f"{old}.{key.removesuffix(KEPT_SUFFIX)}"
        if new_key is not None:
            # It gets the writer's schema, and itself keeps the inner fields that this schema lacks.
            translated = self._as_read(item, old.parts[key], new.parts[new_key])
            return {new_key: self.merge(item, old.parts[key], translated, new.parts[new_key])}
        if not has_place:
            raise Misfit(f"{old}.{key} is another field than in this build", self._last_kept_field)
        if kept_key in written_fields:  # the writer has set it as an extra field of its model
            return {}
        return {kept_key: item}

    def _merge_dict(self, stored: Any, old: Schema, written: Any, new: Schema) -> Any:
        """Merge the items with equal keys. A stored key that the written dict lacks was deleted by the writer."""
        old_key_schema, old_item_schema = old.parts.values()
        new_key_schema, new_item_schema = new.parts.values()
        encode = encoder()
        # Keys are compared as the writer reads them, since a key may be a record with unknown fields too.
        stored_pairs = {
            encode(self._as_read(key, old_key_schema, new_key_schema)): (key, item) for key, item in stored.items()
        }
        merged, has_kept = dict[Any, Any](), False
        for key, item in written.items():
            merged_key, merged_item = key, item
            stored_pair = stored_pairs.get(encode(self._as_read(key, new_key_schema, new_key_schema)))
            if stored_pair is not None:
                stored_key, stored_item = stored_pair
                merged_key = self.merge(stored_key, old_key_schema, key, new_key_schema)
                merged_item = self.merge(stored_item, old_item_schema, item, new_item_schema)
                has_kept |= merged_key is not key or merged_item is not item
            merged[as_key(merged_key)] = merged_item
        return merged if has_kept else written

    def _merge_list(self, stored: Any, old: Schema, written: Any, new: Schema) -> list[Any]:
        """Merge the items of two lists. `old` and `new` are the schemas of the items. Raises `BlockedEdit`.

        Items have no keys, and an edit may have moved them. So an item keeps its unknown fields only if the writer has
        left it exactly as it has read it.
        """
        if not written or not any(part.name for part in old.walk()):  # all were removed, or none has fields
            return [*written]
        encode = encoder()
        # The schema of an earlier release's client is not known. It is taken to know the fields that it has written.
        has_unknown_writer = any("is_partial" in part.traits for part in new.walk())
        known_keys = _all_keys_in(written) if has_unknown_writer else None

        def as_writer_reads(item: Any, schema: Schema) -> Any:
            read = self._as_read(item, schema, new)
            return read if known_keys is None else _with_only(known_keys, read)

        # Stored items that the writer cannot tell apart are lookalikes.
        lookalikes_by_reading = defaultdict[bytes, list[Any]](list)
        for item in stored:
            lookalikes_by_reading[encode(as_writer_reads(item, old))].append(item)

        merged, matched_counts, has_new_items = list[Any](), Counter[bytes](), False
        for item in written:
            reading = encode(as_writer_reads(item, new))
            if matched_counts[reading] < len(lookalikes_by_reading[reading]):
                merged.append(self.merge(lookalikes_by_reading[reading][matched_counts[reading]], old, item, new))
                matched_counts[reading] += 1
            else:
                merged.append(item)
                has_new_items = True

        # A stored item without a match was removed, and its fields may go. But a new item may be an edit of it, and of
        # lookalikes it is not known which one was removed. In these two cases, no field may be at stake.
        for reading, lookalikes in lookalikes_by_reading.items():
            if matched_counts[reading] == len(lookalikes):
                continue
            for item in lookalikes:
                read = as_writer_reads(item, old)
                has_unknown_fields = self._without_defaults.merge(item, old, read, new) is not read
                if has_unknown_fields and (has_new_items or matched_counts[reading]):
                    raise BlockedEdit(self._without_defaults._last_kept_field)
        return merged


class EditingEveryItem(Merging):
    """Tries what would happen if a writer changed every item of every list."""

    def check(self, stored: Any, old: Schema, new: Schema) -> None:
        """Raise `BlockedEdit` if a writer with the schema `new` could not edit the lists in this stored value."""
        self.merge(stored, old, self._as_read(stored, old, new), new)

    def _merge_list(self, stored: Any, old: Schema, written: Any, new: Schema) -> list[Any]:
        """Raise `BlockedEdit` if any item has a field to keep. `written` is the same list, as the writer reads it."""
        for item, read in zip(stored, written, strict=True):
            if self.merge(item, old, read, new) is not read:
                raise BlockedEdit(self._last_kept_field)
        return [*written]


def _is_unknown_to_writer(key: str, old: Schema, new_key: str | None, new: Schema) -> bool:
    """Whether a written record lacks the stored field `key` because its writer does not know it, and not on purpose.

    `new_key` is the field's key in the writer's schema `new`, if that has the field.
    """
    if new_key is not None:
        # A writer's own encoding may omit a field: a Struct its defaults, and any record a default that cannot be
        # encoded, such as `UNSET`. Otherwise only the partial value of an earlier release's client lacks one.
        has_default_without_encoding = new.traits.get("defaults", {}).get(new_key, b"") is None
        may_omit = "defaults" in new.detail or has_default_without_encoding
        return "is_partial" in new.traits and not may_omit
    if key in old.parts:
        return True
    # Neither schema has it, so it is an extra field of a model. A writer whose model has extra fields too has read it.
    is_extra = old.traits.get("unknown") == "kept" and key not in (TAG, UNSET_KEY, *new.parts)
    return is_extra and new.kind == "record" and new.traits.get("unknown") != "kept"


def _is_default(item: Any, record: Schema, key: str) -> bool:
    """Whether readers get the same value for a stored field if it is left out."""
    origin = record.origins.get(key)
    if origin is None:  # an extra field of a model has no default
        return False
    if record.traits.get("derives"):  # the class's `__post_init__` may compute another value for a missing field
        return False
    if encoder()(item) != origin.default:
        return False
    # Equal bytes mean something else if the field's type has had a migration since. None is never migrated.
    versions_then = [member.version for member in origin.default_schema.members]
    versions_now = [member.version for member in record.parts[key].members]
    return item is None or versions_then == versions_now


def _all_keys_in(value: Any) -> set[Any]:
    """Return the keys of all maps in a value, at any depth."""
    if is_map(value):
        return set(value).union(*map(_all_keys_in, value.values()))
    if value.__class__ is list:
        return set[Any]().union(*map(_all_keys_in, value))
    return set()


def _with_only(keys: set[Any], value: Any) -> Any:
    """Return a copy of a value whose maps, at any depth, have only these keys."""
    if is_map(value):
        return {key: _with_only(keys, item) for key, item in value.items() if key in keys}
    if value.__class__ is list:
        return [_with_only(keys, item) for item in value]
    return value
