"""`Migrating`: the translation of a reader, which has the functions that replicas lack."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Mapping
from typing import Any

from ._conversion import TypeChanged, builtin, migrate
from ._descent import matching_keys
from ._lowering import unchanged
from ._migrations import retired
from ._pairing import Place, Step, is_map, part_of
from ._shapes import TAG, UNSET_KEY, Shape
from ._translation import Manner, Misfit, Rivals, Translation

__all__ = ["Migrating"]


class Migrating(Translation):
    """A function gets a value as the last build before it has declared it, with its inner types as they are today."""

    def __init__(
        self, old: Shape, new: Shape, rivals: Rivals, declared: Mapping[Shape, Shape], manner: Manner = Manner.PLAIN
    ) -> None:
        """`declared` has this build's own shape for each part of `new`."""
        self._declared = declared
        self._named = {it.name: it for it in declared if it.name}
        self._checked: set[Callable[[Any], Any]] = set()
        super().__init__(old, new, rivals, manner)

    def _between(self, old: Shape, new: Shape) -> Translation:
        return Migrating(old, new, self._rivals, self._declared)

    def _leave_to_reader(self, problem: str, place: Place) -> Step:
        self.has_doubts = True
        return unchanged  # its decoder judges the value

    def _plan_migration(self, old: Shape, new: Shape, place: Place) -> Step:
        own, versions = self._declared.get(new, new), range(old.version, new.version)
        for version in versions:
            if own.migrations.get(version + 1, retired) is retired:
                message = f"{new} was stored in version {version}: declare its migration to version {version + 1}"
                return self._refuse(message, place)
        last = {new.version: new}
        while (earlier := last[min(last)].earlier) is not None and earlier.version < min(last):
            last[earlier.version] = earlier
        given = _with_stray_fields(last.get(old.version, old), old, new)
        prepare = self._plan(old, self._with_present_parts(given, new if new.kind == given.kind else None, {}), place)

        def step(value: Any) -> Any:
            value = prepare(value)
            for version in versions:
                if is_map(value) and last.get(version, old).kind == "record":
                    value = {key: it for key, it in value.items() if key not in (TAG, UNSET_KEY)}
                try:
                    one = range(version, version + 1)
                    value = migrate(value, new.name, own.migrations, one, self._checked, is_secret=own.has_secrets)
                except TypeChanged as error:
                    raise Misfit(str(error), new.name) from error.__cause__
                value = _completed(value, last.get(version + 1))
            return value

        return step

    def _with_present_parts(self, old: Shape, new: Shape | None, made: dict[Shape, Shape]) -> Shape:
        if old not in made:
            made[old] = dataclasses.replace(old, parts={})
            for position, (key, part) in enumerate(old.parts.items()):
                beside = new if new is None or old.kind == "union" else part_of(new, old, key, position)
                if part.kind != "union":
                    same = (
                        it
                        for it in (beside.members if beside else ())
                        if it.kind == part.kind and part.name in ("", it.name)
                    )
                    beside = next(same, self._named.get(part.name))
                is_named = beside is not None and beside.name and part.kind != "union"
                made[old].parts[key] = beside if beside and is_named else self._with_present_parts(part, beside, made)
        return made[old]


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


def _completed(value: Any, record: Shape | None) -> Any:
    """Add to a function's result what its version of the record has gained or renamed since it was written."""
    if record is None or not is_map(value) or value.get(TAG, record.name) != record.name:
        return value
    for key, (first, default, _) in record.origins.items():
        names = *record.traits.get("renames", {}).get(key, ()), first
        if key not in value and (former := [it for it in names if it in value and it not in record.parts]):
            value[key] = value.pop(former[0])
        elif key not in value and default is not None and not record.traits.get("derives"):
            value[key] = builtin(default)
    return value
