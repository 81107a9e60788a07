"""`Migrating`: the translation of a reader, which has the functions that replicas lack."""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Mapping
from typing import Any

from ...._binding._codec._lowering import unchanged
from ...._binding._codec._shapes import TAG, UNSET_KEY, Shape, shape_of
from ...._binding._codec._values import builtin
from ._conversion import migrate_type
from .._describe._field_identity import fields_in, fingerprint, matching_keys
from .._describe._migrations import TypeChanged, base_with_migration, retired
from .._describe._pairing import Place, Step, change_message, counterpart, is_map, moved_members, namesake, over_records, paired_parts, remedy_for, without
from ._migration_call import Showing, as_subclass, former_names, with_beyond, with_present_keys, without_shown
from .._describe._encoding import SPARE
from ._translation import Manner, Misfit, Rivals, Translation, values_of


class Migrating(Translation):
    """A function gets a value as the last build before it has declared it, with its inner types as they are today.

    It also finds the stored fields that those have lost: see `_stored_fields`.
    """

    def __init__(
        self, old: Shape, new: Shape, rivals: Rivals, declared: Mapping[Shape, Shape], manner: Manner = Manner.PLAIN
    ) -> None:
        """`declared` has this build's own shape for each part of `new`."""
        self._declared = declared
        self._named = {it.name: it for it in declared if it.name}
        self._checked: set[Step] = set()
        self.narrowings: list[str] = []
        """The changes that some values of `old` do not survive, and that a migration would mend."""
        super().__init__(old, new, rivals, manner)

    def _between(self, old: Shape, new: Shape) -> Translation:
        return type(self)(old, new, self._rivals, self._declared)

    def _leave_to_reader(self, problem: str, place: Place) -> Step:
        self.has_doubts = True
        return unchanged  # its decoder judges the value

    def _plan_scalar(self, old: Shape, new: Shape, place: Place) -> Step:
        if old.kind == new.kind == "enum" and (moved := moved_members(old, new)) is not None:
            self.narrowings.append(moved[0])
        elif new.kind in ("enum", "literal") and not set() < values_of(old) <= values_of(new):
            self.narrowings.append(f"{place[0]} takes fewer values now: {remedy_for(new if new.name else place[1])}")
        elif old.kind in ("str", "float") and new.kind not in (old.kind, "Decimal"):
            self.narrowings.append(change_message(old, new, place))
        return super()._plan_scalar(old, new, place)

    def _plan_member(self, union: Shape, old: Shape, new: Shape, place: Place) -> Step:
        if counterpart(union, old, new) is None and not old.is_record:  # a record could never leave its union
            self.narrowings.append(change_message(union, new, place))
        return super()._plan_member(union, old, new, place)

    def _plan_record(self, old: Shape, new: Shape) -> Step:
        translate, keys = super()._plan_record(old, new), matching_keys(old, new)
        lost = {key: self._plan_lost(part) for key, part in old.parts.items() if key not in keys}
        names = {name: key for key in new.parts for name in former_names(new, key)} | keys
        renamed: dict[str, Any] = {name: key for name, key in names.items() if name not in new.parts}
        has_extra = old.traits.get("unknown") == "kept"
        if new.kind != "record" or not (lost or renamed or has_extra):
            return translate

        def step(value: Any) -> Any:
            stored, result = fields_in(old, value), translate(value)
            beyond: dict[str, Any] = without(stored, *old.parts, TAG, UNSET_KEY) if has_extra else {}
            for key in lost.keys() & stored:
                beyond[key] = beyond[old.origins[key].key] = lost[key](stored[key])
                if key in new.parts and new.past.disowns(key, old.origins[key].key):
                    beyond[old.origins[key].key + SPARE] = beyond[key]
            present = {name: key for name, key in renamed.items() if key in result}
            return with_beyond(result, beyond | {name: result[key] for name, key in present.items()}, present)

        return step

    def _plan_lost(self, old: Shape) -> Step:
        """A function may move such a field to another record, so the types in it get today's form too."""
        if not any(it.name in self._named for it in old.walk()):
            return unchanged
        present = self._named.get(old.name) or self._with_present_parts(old, None, {})
        translation = functools.cache(lambda: self._between(old, present))

        def step(value: Any) -> Any:
            try:
                return translation().step(value)
            except Misfit:  # most functions do not use it
                return value

        return step

    def _plan_migration(self, old: Shape, new: Shape, place: Place) -> Step:
        own, versions = self._declared.get(new, new), range(old.version, new.version)
        for version in versions:
            if own.migrations.get(version + 1, retired) is retired:
                message = f"{new} was stored in version {version}: declare its migration to version {version + 1}"
                self.refusals.append(message)
                return self._refuse(message, place)
        self.has_doubts = True  # a function may fail
        last = {new.version: new}
        while (earlier := last[min(last)].earlier) is not None and earlier.version < min(last):
            last[earlier.version] = _with_additions(earlier, last[min(last)])
        given = _with_stray_fields(last.get(old.version, old), old, new)
        prepare = self._plan(old, self._with_present_parts(given, new if new.kind == given.kind else None, {}), place)

        is_outermost = not any(
            new in part.walk() for it in self._declared if it.version > 1 for part in it.parts.values()
        )
        has_renames = any(former_names(it, key) for it in new.walk() for key in it.origins)
        may_reuse = any(it.parts.keys() & (it.past.removed | it.past.targets) for it in new.walk() if it is not new)
        is_strict = any(it.is_tagged or "unknown" in it.traits for it in new.walk())
        bases = {version: base_with_migration(own.cls, version + 1) for version in versions}

        def step(value: Any) -> Any:
            try:
                return run_all(value)
            except TypeChanged as error:
                raise Misfit(str(error), own.name) from error.__cause__

        def run_all(value: Any) -> Any:
            value, replaced, shown = prepare(value), dict[str, Any](), set[str]()
            for version in versions:
                if is_record := is_map(value) and last.get(version, old).kind == "record":
                    replaced |= (value := without(value, TAG, UNSET_KEY))
                showing = Showing(value, last.get(version, old), is_exact=version in (*last, old.version))
                result = migrate_type(
                    showing, own, version, self._checked, is_last=is_outermost and version == versions[-1]
                )
                if may_reuse and (former := showing.with_former_fields()) is not None:
                    meant = migrate_type(former, own, version, self._checked, is_last=False)
                    result = showing.with_present_fields(meant, result, last.get(version + 1, new))
                if new.past.added and is_map(result):
                    result = without(result, *_left_out(showing.returned, value if is_record else {}, own, new))
                if is_record and is_map(result) and (base := bases[version]) is not None:
                    result = as_subclass(result, value, shape_of(base), last.get(version + 1, new))
                if is_map(result) and TAG not in result and version + 1 in last:
                    for key in _former_fields(result, value if is_record else {}, given, last[version + 1]):
                        del result[key]
                value = _completed(result, last.get(version + 1))
                shown |= showing.keys
            if has_renames or (shown and (is_strict or not is_outermost)):
                value = over_records(value, new, functools.partial(without_shown, shown), shown)
            if is_outermost:  # no further function gets it
                return value
            replaced = without(replaced, *new.parts)
            return with_beyond(value, replaced, dict.fromkeys(replaced)) if new.kind == "record" else value

        return step

    def _with_present_parts(self, old: Shape, new: Shape | None, made: dict[Shape, Shape]) -> Shape:
        if old not in made:
            made[old] = dataclasses.replace(old, parts={})
            for key, (part, paired) in paired_parts(old, new).items():
                beside = new if old.kind == "union" else paired
                if part.kind != "union":
                    beside = namesake(part, beside, self._named)
                is_named = beside is not None and beside.name and part.kind != "union"
                made[old].parts[key] = beside if beside and is_named else self._with_present_parts(part, beside, made)
        return made[old]


def _with_additions(earlier: Shape, later: Shape) -> Shape:
    """Let `aioraft.added` also correct the default that a field had before a migration."""
    declared = {
        former: later.origins[key]._replace(key=earlier.origins[former].key)
        for former, key in matching_keys(earlier, later).items()
        if key in later.past.added and former in earlier.origins.keys() - earlier.past.added
        if fingerprint(earlier.parts[former]) == fingerprint(later.parts[key])
    }
    past = earlier.past._replace(added=earlier.past.added.union(declared))
    return dataclasses.replace(earlier, origins=earlier.origins | declared, past=past) if declared else earlier


def _with_stray_fields(last: Shape, stored: Shape, new: Shape) -> Shape:
    """Add the stored fields that the last build before a migration has never had: those of a client, or of a release
    that was rolled back. Also those that the migration brings back.
    """
    if not last.kind == stored.kind == "record":
        return last
    known = {*matching_keys(stored, last), *last.parts}
    stray = {
        key: origin
        for key, origin in stored.origins.items()
        if key not in known and (origin.key not in last.removed or key in new.parts)
    }
    if not stray:
        return last
    return dataclasses.replace(
        last,
        parts=last.parts | {key: stored.parts[key] for key in stray},
        origins=last.origins | stray,
        traits={**last.traits, "defaults": last.traits.get("defaults", {}) | dict.fromkeys(stray)},
    )


def _left_out(instance: Any, argument: Any, own: Shape, record: Shape) -> list[str]:
    """Return the declared fields for which a function's result has its class's default, which is for new values."""
    if instance.__class__ not in own.cls.__mro__:
        return []
    given = getattr(instance, "model_fields_set", None)
    return [
        it.key
        for it in own.fields
        if it.key in record.past.added and it.default and hasattr(instance, it.name)
        if argument.keys().isdisjoint((it.key, *former_names(record, it.key)))
        if (getattr(instance, it.name) == it.default() if given is None else it.name not in given)
    ]


def _former_fields(result: Any, argument: Any, given: Shape, record: Shape) -> set[str]:
    """Return the keys in a function's result that stand for former fields, whose names `record` uses again."""
    if not (record.past.removed or record.past.targets):
        return set()
    listed = result.keys() & record.parts.keys()
    passed = {(key, it.key) for key, it in given.origins.items() if key in listed and argument.get(key) == result[key]}
    return {
        key
        for key, first in record.past.lost | passed
        if key in listed and first != record.origins[key].key and record.past.disowns(key, first)
    }


def _completed(value: Any, record: Shape | None) -> Any:
    """Add to a function's result what its version of the record has gained or renamed since it was written."""
    if record is None or not is_map(value) or value.get(TAG, record.name) != record.name:
        return value
    if value.keys() >= record.origins.keys():
        return value
    listed = with_present_keys(value, record).keys()
    for key, origin in record.origins.items():
        is_derived = record.traits.get("derives") and key not in record.past.added
        if key not in listed and origin.default is not None and not is_derived:
            value[key] = builtin(origin.default)
    return value
