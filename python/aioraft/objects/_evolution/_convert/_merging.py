"""`Merging`: when a value is overwritten, the fields that its writer does not know stay (rule E7).

A removal and a rollback look alike, so only a declared field counts as removed. Every replica does this in `apply`:
later releases must give the same results.
"""

from __future__ import annotations

import dataclasses
import functools
from collections import Counter, defaultdict
from collections.abc import Sequence, Set
from typing import Any, TypeAlias

from ...._binding._codec._lowering import as_key
from ...._binding._codec._shapes import TAG, UNSET_KEY, Past, Shape
from ...._binding._codec._values import builtin, encoder
from .._describe._field_identity import fields_in, is_removed, matching_keys, matching_records, record_of
from .._describe._pairing import counterpart, is_map, member_of
from .._describe._encoding import SPARE
from ._translation import Manner, Misfit, Rivals, Translation

FieldSet: TypeAlias = Set[tuple[Shape, str]]


class BlockedEdit(Misfit):
    def __init__(self, field: str) -> None:
        super().__init__(f"this build has no field {field}, and has changed an item of a list that has it", field)


def removed_by(members: Sequence[Shape], stored: Shape) -> FieldSet:
    """Return the fields in a stored shape whose removal each of these shapes declares (rule E14)."""
    found = list[set[tuple[Shape, str]]]()
    for member in members:
        removed, others = set[tuple[Shape, str]](), set[tuple[Shape, str]]()  # a class may have been split in two
        for old, new in matching_records(stored, member):
            for key in old.parts:
                is_gone = key not in matching_keys(old, new) and is_removed(old, key, new)
                (removed if is_gone else others).add((old, key))
        found.append(removed - others)
    return found[0].intersection(*found) if found else frozenset()


def combined(new: Shape, old: Shape, rivals: Rivals) -> Shape:
    """Return the shape of a value that was written as `new` over one of the shape `old`."""
    made: dict[tuple[Shape, Shape], Shape] = {}

    def combine(new: Shape, old: Shape) -> Shape:
        if (new, old) in made:
            return made[new, old]
        if "union" in (new.kind, old.kind):
            members = {found: combine(found, it) for it in old.members if (found := counterpart(old, it, new))}
            parts = {key: members.get(it, it) for key, it in new.parts.items()}
            return dataclasses.replace(new, parts=parts) if new.kind == "union" else members.get(new, new)
        if not _continues(old, new, rivals):
            return new
        both = made[new, old] = dataclasses.replace(new, parts=dict(new.parts), origins=dict(new.origins))
        keys = matching_keys(old, new)
        for key, part in old.parts.items():
            if key in keys:
                both.parts[keys[key]] = combine(new.parts[keys[key]], part)
            elif (spare := _spare_key(key, old, new)) not in both.parts:
                both.parts[spare], both.origins[spare] = part, old.origins[key]
        if new.is_record:
            own, kept = new.past, old.past
            both.past = Past(own.lost | kept.lost, own.removed | kept.removed, own.targets | kept.targets, own.added)
            both.traits = {**new.traits, "is_partial": True}
            if old.traits.get("unknown") == "kept":
                both.traits["unknown"] = "kept"
        return both

    return combine(new, old)


def _spare_key(key: str, old: Shape, new: Shape) -> str:
    """Return the key under which a field stays that `new` lacks. Another field may have taken its name."""
    is_taken = key in new.parts and any(key in it.past.removed or key in it.past.targets for it in (old, new))
    return f"{old.origins[key].key}{SPARE}" if is_taken else key


def _continues(old: Shape, new: Shape, rivals: Rivals) -> bool:
    """Whether the parts of a value of `old` have places in one of `new`."""
    if old.version != new.version or (old.name, new.name) in rivals:
        return False
    if old.is_record and new.is_record:
        return old.name == new.name or bool(matching_keys(old, new))
    return old.kind == new.kind and len(old.parts) == len(new.parts) > 0


def _may_keep(old: Shape, new: Shape, rivals: Rivals) -> bool:
    """False if `Merging.merge` returns the written value for all values of these shapes."""
    pairs = [(old, new)]
    for one, other in pairs:
        if "union" in (one.kind, other.kind):
            parts = [(it, counterpart(one, it, other)) for it in one.members]
        elif one.version > other.version:
            return True
        elif not _continues(one, other, rivals):
            continue
        elif other.is_record:
            keys = matching_keys(one, other)
            if one.parts.keys() - keys or "is_partial" in other.traits or one.traits.get("unknown") == "kept":
                return True
            parts = [(one.parts[stored], other.parts[key]) for stored, key in keys.items()]
        else:
            parts = [*zip(one.parts.values(), other.parts.values(), strict=True)]
        pairs.extend((it, found) for it, found in parts if found is not None and (it, found) not in pairs)
    return False


class Merging:
    """Its methods take a stored and a written value as builtin types, each with its shape. They return the written
    value itself if nothing has to stay.
    """

    def __init__(self, rivals: Rivals, removed: FieldSet = frozenset(), *, keeps_defaults: bool = False) -> None:
        """`keeps_defaults`: a field also stays if it has its default, which a later build may declare otherwise."""
        self._rivals, self._removed, self._keeps_defaults = rivals, removed, keeps_defaults
        self._strict = Merging(rivals, removed) if keeps_defaults else self
        """Keeps only the fields whose loss refuses a write."""
        self._views: dict[tuple[Shape, Shape], Translation] = {}
        self._may_keep = functools.cache(functools.partial(_may_keep, rivals=rivals))
        self._last_kept = ""

    def merge(self, stored: Any, old: Shape, written: Any, new: Shape) -> Any:
        """Raises `Misfit` if it is not clear where a stored part belongs."""
        # Only after the mend: format 6 visits every part, and refuses the write if it cannot translate one.
        if self._keeps_defaults and not self._may_keep(old, new):
            return written
        if "union" in (old.kind, new.kind):
            (before, stored), (after, bare) = member_of(old, stored), member_of(new, written)
            if before is None or after is None or counterpart(old, before, new) is not after:
                return written
            merged = self.merge(stored, before, bare, after)
            return written if merged is bare else merged  # only scalars have labels
        if old.version > new.version and new.kind != "Any" and (old.name, new.name) not in self._rivals:
            raise Misfit(f"it has version {old.version} of {old}, and this build has version {new.version}", old.name)
        if not _continues(old, new, self._rivals):
            return written
        if new.is_record:
            return self._of_record(stored, old, written, new)
        if new.kind == "dict":
            return self._of_dict(stored, old, written, new)
        if new.kind == "list":
            items = self._of_list(stored, old.parts["0"], written, new.parts["0"])
        else:
            items = [*map(self.merge, stored, old.parts.values(), written, new.parts.values())]
        return written if all(it is own for it, own in zip(items, written, strict=True)) else items

    def _seen(self, value: Any, old: Shape, new: Shape) -> Any:
        """Return a value as a reader with the shape `new` gets it."""
        if (old, new) not in self._views:
            self._views[old, new] = Translation(old, new, self._rivals, Manner.CANONICAL | Manner.LENIENT)
        return self._views[old, new].step(value)

    def _of_record(self, stored: Any, old: Shape, written: Any, new: Shape) -> Any:
        keys, before, after = matching_keys(old, new), fields_in(old, stored), fields_in(new, written)
        if "defaults" in old.detail:  # they were left out
            before = {key: builtin(it) for key, it in old.traits.get("defaults", {}).items() if it} | before
        kept = dict[str, Any]()
        for key, item in before.items():
            own = keys.get(key)
            if own is not None and own in after:
                if (merged := self.merge(item, old.parts[key], after[own], new.parts[own])) is not after[own]:
                    kept[own] = merged
            elif _is_unknown(key, old, own, new) and (old, key) not in self._removed:
                spare = key if own is not None else _spare_key(key, old, new)
                has_place = own is not None or spare not in new.parts
                if not (self._keeps_defaults and has_place) and _is_default(item, old, key):
                    continue
                self._last_kept = f"{old}.{key.removesuffix(SPARE)}"
                if own is not None:
                    seen = self._seen(item, old.parts[key], new.parts[own])
                    kept[own] = self.merge(item, old.parts[key], seen, new.parts[own])
                elif not has_place:
                    raise Misfit(f"{old}.{key} is another field than in this build", self._last_kept)
                elif spare not in after:
                    kept[spare] = item
        if kept and new.kind == "row":  # it has no gaps
            seen = fields_in(new, self._seen(stored, old, new)) if "is_partial" in new.traits else {}
            rest = {_spare_key(key, old, new): before[key] for key in old.parts if key in before and key not in keys}
            after = fields_in(new, self._seen(written, new, new)) | seen | after | rest
        return record_of(new, after | kept) if kept else written

    def _of_dict(self, stored: Any, old: Shape, written: Any, new: Shape) -> Any:
        (old_key, old_item), (new_key, new_item), encode = old.parts.values(), new.parts.values(), encoder()
        before = {encode(self._seen(key, old_key, new_key)): (key, item) for key, item in stored.items()}
        merged, has_kept = dict[Any, Any](), False
        for key, item in written.items():
            pair = key, item
            if (found := before.get(encode(self._seen(key, new_key, new_key)))) is not None:
                pair = self.merge(found[0], old_key, key, new_key), self.merge(found[1], old_item, item, new_item)
                has_kept |= pair[0] is not key or pair[1] is not item
            merged[as_key(pair[0])] = pair[1]
        return merged if has_kept else written

    def _of_list(self, stored: Any, old: Shape, written: Any, new: Shape) -> list[Any]:
        """Items have no keys. So an item keeps its fields only if the writer has left it as it has read it."""
        if not written or not any(it.name for it in old.walk()):
            return [*written]
        encode = encoder()
        known = _keys_in(written) if any("is_partial" in it.traits for it in new.walk()) else None

        def as_read(item: Any, shape: Shape) -> Any:
            seen = self._seen(item, shape, new)
            return seen if known is None else _only(known, seen)

        alike = defaultdict[bytes, list[Any]](list)
        for item in stored:
            alike[encode(as_read(item, old))].append(item)
        merged, taken, has_new = list[Any](), Counter[bytes](), False
        for item in written:
            if taken[seen := encode(as_read(item, new))] < len(alike[seen]):
                merged.append(self.merge(alike[seen][taken[seen]], old, item, new))
                taken[seen] += 1
            else:
                merged.append(item)
                has_new = True
        # An item that is left over was removed, unless a new one is its edit, or one of its twins was removed instead.
        for seen, twins in alike.items():
            for item in twins if taken[seen] < len(twins) else ():
                read = as_read(item, old)
                if self._strict.merge(item, old, read, new) is not read and (has_new or taken[seen]):
                    raise BlockedEdit(self._strict._last_kept)
        return merged


class Editing(Merging):
    """Tries what would happen if a writer changed every item of every list."""

    def check(self, stored: Any, old: Shape, new: Shape) -> None:
        """Raises `BlockedEdit`."""
        self.merge(stored, old, self._seen(stored, old, new), new)

    def _of_list(self, stored: Any, old: Shape, written: Any, new: Shape) -> list[Any]:
        if any(self.merge(item, old, read, new) is not read for item, read in zip(stored, written, strict=True)):
            raise BlockedEdit(self._last_kept)
        return [*written]


def _is_unknown(key: str, old: Shape, own: str | None, new: Shape) -> bool:
    """Whether the writer does not know a stored field that its value lacks. `own` is its key in the writer's shape."""
    if own is not None:
        may_omit = "defaults" in new.detail or new.traits.get("defaults", {}).get(own, b"") is None
        return "is_partial" in new.traits and not may_omit
    if key in old.parts:
        return True
    is_extra = old.traits.get("unknown") == "kept" and key not in (TAG, UNSET_KEY, *new.parts)
    return is_extra and new.kind == "record" and new.traits.get("unknown") != "kept"


def _is_default(item: Any, record: Shape, key: str) -> bool:
    """Whether readers get the same without this field."""
    origin = record.origins.get(key)
    if origin is None or record.traits.get("derives") or encoder()(item) != origin.default:
        return False
    return item is None or [it.version for it in origin.part.members] == [
        it.version for it in record.parts[key].members
    ]


def _keys_in(value: Any) -> set[Any]:
    """Return the keys of all maps in a value: the fields that a writer of unknown shape is seen to know."""
    if is_map(value):
        return set(value).union(*map(_keys_in, value.values()))
    return set[Any]().union(*map(_keys_in, value)) if value.__class__ is list else set()


def _only(keys: set[Any], value: Any) -> Any:
    if is_map(value):
        return {key: _only(keys, it) for key, it in value.items() if key in keys}
    return [_only(keys, it) for it in value] if value.__class__ is list else value
