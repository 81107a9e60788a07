"""Says which fields of two schemas are the same field, although builds have renamed, removed and added fields.

Each schema has a *parent*: the schema that the nodes ran when it first appeared. From there it inherits the `Origin` of
each field: the field's *first key*, which identifies it for ever, and the default with which it was added. So a
rename, or a changed default, need not stay declared in the program.
"""

from __future__ import annotations

import functools
from collections.abc import Iterator

from ...._binding._codec._schemas import FieldHistory, Schema
from ._schema_pairing import counterpart, paired_parts

# A new schema and its parent


def inherit_origins(parent: Schema, child: Schema, *, is_gate_open: bool) -> None:
    """Give the records in a new schema their `origins`, and what else they must know of their ancestors."""
    for old, new in _continued_parts(parent, child, set()):
        new.before_migration = old if old.version < new.version else old.before_migration
        # A migration may do anything to the fields, so their identities begin again with each version.
        if old.version == new.version and old.is_record and new.is_record:
            _inherit_fields(old, new, is_gate_open=is_gate_open)


def _inherit_fields(old: Schema, new: Schema, *, is_gate_open: bool) -> None:
    """Let each field of the record `new` that continues one of its parent `old` have that one's origin."""
    parent_keys = _keys_in_parent(old, new)
    inherited = {old.origins[key].first_key for key in parent_keys.values()}
    # `Migrating` keeps these fields out of a migration's argument, although an older value may still have them.
    new.lost_first_keys = old.lost_first_keys | ({origin.first_key for origin in old.origins.values()} - inherited)
    declared_as_added = new.field_history.added
    new.field_history = _continued_history(old, new, parent_keys, is_gate_open=is_gate_open)

    taken = inherited | new.field_history.removed
    for key, origin in new.origins.items():
        if key not in parent_keys:
            # A new field may have the name with which another one began. It needs a first key of its own.
            first_key = origin.first_key
            while first_key in taken:
                first_key += "'"
            new.origins[key] = origin._replace(first_key=first_key)
            continue
        parent_origin = old.origins[parent_keys[key]]
        if parent_origin.default is None or key in declared_as_added:
            # Values that lack the field get this build's default: it is the first one, or `aioraft.added` corrects it.
            new.origins[key] = origin._replace(first_key=parent_origin.first_key)
        else:
            new.origins[key] = parent_origin


def _continued_history(old: Schema, new: Schema, parent_keys: dict[str, str], *, is_gate_open: bool) -> FieldHistory:
    """Add what the record `new` declares to what its parent `old` knows. `parent_keys` is from `_keys_in_parent`."""
    before, declared = old.field_history, new.field_history
    newly_lost = {(key, origin.first_key) for key, origin in old.origins.items() if key not in parent_keys.values()}
    lost = before.lost | newly_lost

    # A program keeps its `aioraft.removed` when it uses the name again. If the parent has declared that removal too,
    # the line is about the old field, and must not remove the present one.
    removed_keys = {key for key in declared.removed if key not in new.parts or key not in before.removed}
    removed_first_keys = {first_key for key, first_key in lost if key in removed_keys}
    # Both keys are kept: a declaration names the field by its last key, and other schemas know it by its first.
    removed = before.removed | removed_keys | removed_first_keys
    if not is_gate_open:
        # Format 6 gives a field that returns its old values, whatever an ancestor has declared.
        removed = removed.difference(new.parts)

    still_added = {key for key, parent_key in parent_keys.items() if parent_key in before.added}
    return FieldHistory(lost, removed, before.rename_targets | declared.rename_targets, declared.added | still_added)


def _continued_parts(old: Schema, new: Schema, seen: set[Schema]) -> Iterator[tuple[Schema, Schema]]:
    """Yield each part of `new` with the part of its parent `old` that it continues. `seen` ends recursive types."""
    if "union" in (old.kind, new.kind):
        inner = [(member, counterpart(old, member, new)) for member in old.members]
    elif new in seen:
        return
    else:
        seen.add(new)
        # If the parent's migration was rolled back, `new` continues the schema from before it.
        while old.version > new.version and old.before_migration is not None:
            old = old.before_migration
        yield old, new
        if old.is_record and new.is_record:
            inner = [(old.parts[parent_key], new.parts[key]) for key, parent_key in _keys_in_parent(old, new).items()]
        else:
            inner = [*paired_parts(old, new).values()]
        if old.version < new.version:  # the migration may have moved a class to another field, so look for its name
            named = {part.name: part for part in new.walk() if part.name}
            inner += [(part, named.get(part.name)) for part in old.walk()]

    for old_part, new_part in inner:
        if new_part is not None:
            yield from _continued_parts(old_part, new_part, seen)


def _keys_in_parent(old: Schema, new: Schema) -> dict[str, str]:
    """Return for each field of the record `new` its key in the parent `old`. The fields that `new` adds are missing."""
    renames = new.traits.get("renames", {})
    continued = {key for key in old.parts if not _is_given_up(old, key, new)}
    found = dict[str, str]()
    for key in new.parts:
        for candidate in [*renames.get(key, ()), key]:  # the last match counts, so the same key wins over a rename
            if candidate in continued:
                found[key] = candidate

    # A build from before a rename may first appear after it. Its keys are then the previous ones of its parent.
    candidates = _declared_renames(old)
    if old.kind == new.kind == "row":  # its values have no keys, so the position identifies a field
        candidates += zip(new.parts, old.parts, strict=False)
    for key, parent_key in candidates:
        is_unmatched = key in new.parts and key not in found
        if is_unmatched and parent_key in continued and parent_key not in found.values():
            found[key] = parent_key
    return found


def _is_given_up(old: Schema, key: str, new: Schema) -> bool:
    """Whether the record `new` declares that the field `key` of its parent `old` ends, even if it has that key too.

    A field ends if it is removed, or if another field is renamed to its key.
    """
    chains = [[present, *previous] for present, previous in new.traits.get("renames", {}).items()]  # each newest first
    chain = next((chain for chain in chains if key in chain), None)
    if chain is not None:
        older_keys = chain[chain.index(key) + 1 :]
        previous_keys_in_parent = {old.origins[key].first_key, *old.traits.get("renames", {}).get(key, ())}
        if not older_keys or not previous_keys_in_parent.isdisjoint(older_keys):
            # The parent's field is the renamed one itself. With "a" renamed to "b", `key` is "a", or it is a "b" that
            # the parent already knows as the renamed "a".
            return False
        # The parent has both "a" and "b", so its "b" is another field, which loses its name.
        # `rename_targets` is empty with a closed type gate, where that field lives on as in format 6.
        if chain[0] in new.field_history.rename_targets and not old.parts.keys().isdisjoint(older_keys):
            return True

    # The trait says that this very build declares the removal, and the history that its type gate is open.
    is_declared_removed = key in new.traits.get("removed", ()) and key in new.field_history.removed
    # If the parent has declared it too, the parent's field is already the successor that reuses the name. It goes on if
    # `new` has it, under that name or renamed.
    is_successor = key in old.field_history.removed and (key in new.parts or chain is not None)
    return is_declared_removed and not is_successor


def possible_renames(parent: Schema, child: Schema) -> Iterator[tuple[str, str]]:
    """Yield the names of two fields of which a record has lost one and gained the other, without a declaration."""
    for old, new in _continued_parts(parent, child, set()):
        if old.version == new.version and old.kind == new.kind == "record":
            for gone, added in unmatched_keys(old, new):
                yield f"{old}.{gone}", f"{new}.{added}"


# Any two schemas of one history


def matching_records(old: Schema, new: Schema) -> Iterator[tuple[Schema, Schema]]:
    """Yield the records that two schemas of one history have in the same places, and in the same versions."""
    pairs = [(old, new)]
    for old_part, new_part in pairs:  # the list grows meanwhile
        if "union" in (old_part.kind, new_part.kind):
            inner = [(member, counterpart(old_part, member, new_part)) for member in old_part.members]
        elif old_part.is_record and new_part.is_record:
            if old_part.version == new_part.version:
                yield old_part, new_part
            keys = matching_keys(old_part, new_part)
            inner = [(old_part.parts[old_key], new_part.parts[new_key]) for old_key, new_key in keys.items()]
        else:
            inner = [*paired_parts(old_part, new_part).values()]
        for old_inner, new_inner in inner:
            if new_inner is not None and old_inner.parts and (old_inner, new_inner) not in pairs:
                pairs.append((old_inner, new_inner))


@functools.lru_cache(4096)
def matching_keys(old: Schema, new: Schema) -> dict[str, str]:
    """Return for each field of the record `old` its key in the record `new`, unless that lacks it.

    For two containers, such as lists, it pairs the parts in the same positions.
    """
    new_keys = {origin.first_key: key for key, origin in new.origins.items()}
    found = {key: new_keys[origin.first_key] for key, origin in old.origins.items() if origin.first_key in new_keys}

    def may_match(old_key: str, new_key: str) -> bool:
        """Whether two fields with different origins can still be the same: no declaration says otherwise."""
        if old_key not in old.parts or new_key not in new.parts or new_key in found.values():
            return False
        if old_key in old.origins and new.field_history.excludes(old_key, old.origins[old_key].first_key):
            return False
        return not (new_key in new.origins and old.field_history.excludes(new_key, new.origins[new_key].first_key))

    # A field that was left out and has come back has no common origin, and neither have the parts of a container.
    found = {key: key for key in old.parts if may_match(key, key)} | found
    # A rename may have been declared only after a build had run with the new name.
    renamed_back = [(present, previous) for previous, present in _declared_renames(old)]
    for old_key, new_key in (*_declared_renames(new), *renamed_back):
        if old_key not in found and may_match(old_key, new_key):
            found[old_key] = new_key
    return found


def unmatched_keys(old: Schema, new: Schema) -> Iterator[tuple[str, str]]:
    """Yield each key that only the record `old` has with each that only `new` has, unless its removal is declared."""
    keys = matching_keys(old, new)
    gone = [key for key in old.parts if key not in keys and not is_removed(old, key, new)]
    added = [key for key in new.parts if key not in keys.values() and not is_removed(new, key, old)]
    return ((gone_key, added_key) for gone_key in gone for added_key in added)


def is_removed(old: Schema, key: str, new: Schema) -> bool:
    """Whether the record `new`, or an ancestor, declares the removal of a field of `old` that it lacks."""
    first_key = old.origins[key].first_key if key in old.origins else key
    return first_key in new.field_history.removed


def previous_names(record: Schema, key: str) -> list[str]:
    """Return the keys that a field has had before, apart from those that other fields have now."""
    first_key = record.origins[key].first_key if record.origins else key
    names = (*record.traits.get("renames", {}).get(key, ()), first_key)
    return [name for name in names if name not in record.parts]


def _declared_renames(record: Schema) -> list[tuple[str, str]]:
    """Return each previous key that the record declares by `aioraft.rename`, with the field's present key."""
    renames = record.traits.get("renames", {})
    return [(previous, present) for present, previous_keys in renames.items() for previous in previous_keys]
