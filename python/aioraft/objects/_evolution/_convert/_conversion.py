"""`Conversion`: reads values that were written with another shape of their type. It runs the migrations in between, and
refuses values that would be misread.
"""

from __future__ import annotations

import contextlib
import functools
import itertools
import traceback
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from ...._binding._codec._composite import Reading
from ...._binding._codec._hints import style_of
from ...._binding._codec._lowering import revealing_encoder, unchanged
from ...._binding._codec._shapes import TAG, UNSET_KEY, VALUE_KEY, Migrations, Origin, Shape, is_labelled, shape_of
from ...._binding._codec._values import builtin, checked_decoder, encoder, writer
from ...._binding._errors import ConfigError, safe_repr
from ...._binding._state_machine import LOCAL_ERRORS
from .._describe._migrations import TypeChanged, base_with_migration
from .._describe._pairing import Place, Step, by_member, change_message, counterpart, is_map, may_fit, moved_members, namesake, over_parts, over_records, paired_parts, remedy_for, remedy_for_added, swap_message, without
from ._migration_call import Showing, as_subclass, with_beyond, without_shown
from .._describe._encoding import dump, load
from .._describe._traits import declared_fields, traits_in


def first_version_of(shape: Shape) -> Shape:
    """Return the shape to assume for values that were stored without one: the present one, before any migration."""
    former = load(dump(shape, {}), [])
    for part in former.walk():
        part.version = 1
    return former


def newer_version_message(name: str, stored: int, own: int) -> str:
    return f"{name} was stored in version {stored}, and this build has version {own}: run the newer build"


class Conversion:
    """From the stored shape `old` to this build's shape `new`."""

    def __init__(
        self,
        old: Shape,
        new: Shape,
        what: str,
        named: Mapping[str, Shape],
        *,
        is_sure: bool = True,
        is_loose: bool = False,
    ) -> None:
        """`what` names the place of the values, and `named` has this build's types by their names.

        Unless `is_sure`, the values may also have another shape than `old`. Then only those are refused that show by
        their own keys that they would be misread. `is_loose`: a migration gets the values afterwards, so they need
        not fit `new`.
        """
        self.refusals: list[str] = []
        """The changes that are not compatible, each with its remedy."""
        self._doubts: list[str] = []
        """The changes that only some values survive, such as the removal of an enum's member."""
        self._has_steps = False
        """Whether decoding and encoding is not enough for these values."""
        self._adds_fields = False
        self._new, self._what, self._named, self._is_sure = new, what, named, is_sure
        self._is_loose = is_loose
        self._steps: dict[tuple[Shape, Shape | None, bool], Step] = {}
        self._checked: set[Step] = set()
        self._step = self._plan(old, new, (what, None), is_loose=is_loose)

    @property
    def is_needed(self) -> bool:
        """False if all values can be read as they are."""
        return bool(self._has_steps or self._adds_fields or self.refusals or self._doubts)

    def convert(self, data: bytes) -> bytes:
        """Return a stored value in its present form. Raises `TypeChanged`."""
        if not self.is_needed:
            return data
        try:
            return self._write(self._read(encoder()(self.migrated(data)) if self._has_steps else data))
        except TypeChanged:
            raise
        except (TypeError, ValueError, OverflowError) as error:
            reason = next(iter(self.refusals + self._doubts), "it does not fit after its migration: correct that")
            raise TypeChanged(f"a stored value of {self._what} cannot be read ({error}): {reason}") from None

    def migrated(self, data: bytes) -> Any:
        """Return a stored value as builtin types, after the migrations of the types in it."""
        return self._step(builtin(data))

    @functools.cached_property
    def _read(self) -> Callable[[bytes], Any]:
        return checked_decoder(self._new.hint)

    @functools.cached_property
    def _write(self) -> Callable[[object], bytes]:
        return writer(self._new.hint, keeps_unset=True)

    # The plan: a step for each pair of shapes

    def _plan(self, old: Shape, new: Shape | None, place: Place, *, is_loose: bool) -> Step:
        if is_loose and old.kind != "union":
            new = namesake(old, new, self._named)
            is_loose = new is None or not new.name
        key = old, new, is_loose
        if key not in self._steps:
            self._steps[key] = lambda value: self._steps[key](value)  # for the types that contain themselves
            self._steps[key] = self._plan_pair(old, new, place, is_loose=is_loose)
        return self._steps[key]

    def _plan_pair(self, old: Shape, new: Shape | None, place: Place, *, is_loose: bool) -> Step:
        if new is None or is_loose:
            if old.kind == "union":
                return by_member(old, {it: self._plan(it, new, place, is_loose=True) for it in old.members})
            return self._plan_parts(old, new, place, is_loose=True)
        if old.kind == "Any" and new.kind != "Any":
            self._doubts.append(change_message(old, new, place))
            return self._plan(first_version_of(new), new, place, is_loose=False)
        if old.kind == "union" or new.kind == "union":
            return by_member(old, {it: self._plan_member(old, it, new, place) for it in old.members})
        if new.version != old.version and not self._is_sure:
            return unchanged
        if new.version > old.version:
            return self._plan_migration(old, new, place)
        if new.version < old.version:
            return self._refuse(newer_version_message(old.name, old.version, new.version), lambda _: True)
        if new.kind in ("Any", "other") or old.kind == "other" or (old.kind, new.kind) == ("int", "float"):
            return unchanged
        if old.kind != new.kind or (old.kind == "tuple" and len(old.parts) != len(new.parts)):
            is_doubt = may_fit(old, new)
            (self._doubts if is_doubt else self.refusals).append(change_message(old, new, place))
            if not is_doubt:
                return unchanged
        checks = self._plan_checks(old, new, place)
        return _chain(*checks, self._plan_parts(old, new, place, is_loose=False), *self._plan_declared(old, new))

    def _plan_declared(self, old: Shape, new: Shape) -> list[Step]:
        """Plan for `aioraft.added` and `aioraft.removed`."""
        added, removed = declared_fields(new)
        added = {key: it for key, it in added.items() if key not in old.parts or key in removed}
        gone = {key for key in removed if key in old.parts and key not in new.parts}
        if not (added or gone):
            return []
        self._has_steps = True

        def step(value: Any) -> Any:
            if is_map(value):
                missing = {key: builtin(it) for key, it in added.items() if key not in value}
                lost = {key: value[key] for key in gone if key in value}
                return with_beyond(without(value, *gone) | missing, lost, {})
            if new.kind != "row" or value.__class__ is not list:
                return value
            start, defaults = "tag" in new.detail, traits_in(new)[0].get("defaults", {})
            rest = [added.get(key, defaults.get(key)) for key in new.parts][len(value) - start :]
            is_shorter = gone.issuperset([*old.parts][len(new.parts) :])
            kept = value[: start + len(new.parts)] if is_shorter else value
            return [*kept, *(builtin(it) for it in itertools.takewhile(bool, rest) if it)]

        return [step]

    def _plan_member(self, union: Shape, old: Shape, new: Shape, place: Place) -> Step:
        """Plan for one member of the former type `union`."""
        found = counterpart(union, old, new)
        if found is None:
            if old.kind == "record" and new.records:
                remedy = f"keep {old} in the union; a migration of it can return an instance of another member"
                names = [record.name for record in new.records]
                return self._refuse(
                    f"{place[0]} was {union} and is {new} now: {remedy}",
                    lambda it: it[TAG] not in names if is_map(it) and TAG in it else self._is_sure,
                    sure=False,
                )
            is_lost = all(counterpart(union, it, new) is None for it in union.members if it.kind != "None")
            (self.refusals if is_lost and old.kind != "None" else self._doubts).append(
                change_message(union, new, place)
            )
            return unchanged
        step = self._plan(old, found, place, is_loose=False)
        self._has_steps |= union.labels.get(old) != new.labels.get(found)
        if found in new.labels:
            return _labelling(step, found, new.labels[found])
        if not new.is_tagged or found.kind != "record" or (union.is_tagged and old.name == found.name):
            return step
        self._has_steps = True

        def tag(value: Any) -> Any:
            if is_map(value) and value.get(TAG, old.name) != old.name:
                return value  # written by a build that has the union already
            value = step(value)
            is_own = is_map(value) and value.get(TAG, old.name) == old.name
            return {TAG: found.name} | without(value, TAG) if is_own else value

        return tag

    def _plan_parts(self, old: Shape, new: Shape | None, place: Place, *, is_loose: bool) -> Step:
        steps: dict[str, Step] = {}
        for key, (part, new_part) in paired_parts(old, new).items():
            if new is not None and old.name and new.is_record:
                place = f"{new.name}.{key}", new
            steps[key] = self._plan(part, new_part, place, is_loose=is_loose or new_part is None)
        return over_parts(old, steps)

    def _plan_migration(self, old: Shape, new: Shape, place: Place) -> Step:
        self._has_steps = True
        inner = self._plan_parts(old, new if new.kind == old.kind else None, place, is_loose=True)
        listed = load(dump(old, {}), [])
        for record in (it for it in listed.walk() if it.is_record):
            record.origins = {key: Origin(key, None, part) for key, part in record.parts.items()}
        is_outermost = new is self._new and not (self._is_loose or any(new in it.walk() for it in new.parts.values()))

        def step(value: Any) -> Any:
            value = inner(value)
            stored: dict[str, Any] = value if is_map(value) else {}
            if is_record := old.kind == "record" and is_map(value):
                value = without(value, TAG, UNSET_KEY)
            replaced, shown = dict[str, Any](), set[str]()
            for version in range(old.version, new.version):
                if version > old.version and is_map(value):
                    value.pop(TAG, None)
                if is_record := is_record and is_map(value) and new.kind == "record":
                    replaced |= value
                showing = Showing(value, listed, is_exact=version == old.version)
                is_last = is_outermost and version + 1 == new.version
                result = migrate_type(showing, new, version, self._checked, is_last=is_last)
                if is_record and is_map(result) and (base := base_with_migration(new.cls, version + 1)) is not None:
                    result = as_subclass(result, value, shape_of(base), new)
                value, shown = result, shown | showing.keys
            if shown:
                value = over_records(value, new, functools.partial(without_shown, shown), shown)
            if not is_map(value):
                return value
            if UNSET_KEY in stored:  # a new field with its default may be one of these under another name
                defaults = {it.key: it.default() for it in new.fields if it.default is not None and not it.is_fresh}
                may_be_unset = [key for key in defaults if key in stored[UNSET_KEY] or key not in stored]
                value[UNSET_KEY] = [
                    key for key in may_be_unset if encoder()(value.get(key)) == revealing_encoder()(defaults[key])
                ]
            replaced = dict[str, Any]() if is_outermost else without(replaced, *new.parts)
            return with_beyond({TAG: new.name} | value if TAG in stored else value, replaced, dict.fromkeys(replaced))

        return step

    # The changes after which a decoder would return a wrong value, and no error

    def _plan_checks(self, old: Shape, new: Shape, place: Place) -> list[Step]:
        if new.kind == "record" and old.kind == "dict":
            message = change_message(old, new, place)
            return [self._refuse(message, lambda it: is_map(it) and not it.keys() <= new.parts.keys(), sure=False)]
        if old.kind != new.kind:
            return []
        if old.detail != new.detail:
            self._doubts.append(
                f"the declaration of {new} has changed: {remedy_for(place[1] if not new.name else new)}"
            )
        if new.kind == "enum" and (moved := moved_members(old, new)) is not None and self._is_sure:
            return [self._refuse(*moved)]
        return self._plan_field_checks(old, new) if new.is_record else []

    def _plan_field_checks(self, old: Shape, new: Shape) -> list[Step]:
        declared, removed = declared_fields(new)
        gone = [key for key in old.parts if key not in new.parts and key not in removed]
        added = [field for field in new.fields if field.key not in old.parts]
        checks: list[Step] = []
        for key in removed if self._is_sure and old.traits else ():
            if key in old.parts and key in new.parts and key not in declared_fields(old)[1]:
                message = f"{new}.{key} is another field now: remove it in a release of its own, or {remedy_for(new)}"
                # A snapshot has one shape. An entry does not name its sender's build, so it could mean either field.
                refuse = self._refuse(message, lambda _: True)
                is_reset = key in declared and new.kind == "record"
                checks.append(functools.partial(_without, key) if is_reset else refuse)
        if new.kind == "row":
            pairs = zip(old.parts, new.parts, strict=False)
            moved = [
                one for one, other in pairs if one != other and (one in (*new.parts, *removed) or other in old.parts)
            ]
            if moved and self._is_sure:
                message = f"{new}.{moved[0]} has another position than it was stored with: {remedy_for(new)}"
                checks.append(self._refuse(message, lambda _: True))
            if len(new.parts) < len(old.parts):
                self._doubts.append(f"{new}.{[*old.parts][-1]} is gone: {remedy_for(new)}")
            added = new.fields[len(old.parts) :]
        elif gone and added:
            message = swap_message(new, gone[0], added[0].key)
            checks.append(self._refuse(message, lambda it: is_map(it) and not it.keys().isdisjoint(gone)))
        for field in added:
            self._adds_fields = True
            if field.key in declared:
                continue
            remedy = remedy_for_added(new, field.key)
            if field.default is None:
                self.refusals.append(f"{new}.{field.key} is new and has no default: give it one, or {remedy}")
            elif field.is_fresh:
                self.refusals.append(
                    f"{new}.{field.key} is new, and its default_factory may give each node another value: give it a "
                    f"constant default, or {remedy}"
                )
        defaults = new.detail.get("defaults", {})
        for key, default in old.detail.get("defaults", {}).items() if self._is_sure else ():
            if defaults.get(key, default) != default:
                message = f"the default of {new}.{key} has changed, and stored values leave it out: {remedy_for(new)}"
                checks.append(self._refuse(message, functools.partial(_lacks, key)))
        return checks

    def _refuse(self, message: str, applies: Callable[[Any], bool], *, sure: bool = True) -> Step:
        """Return a step that refuses the values to which a change `applies`. Unless `sure`, there may be none."""
        self._has_steps = True
        (self.refusals if sure else self._doubts).append(message)

        def step(value: Any) -> Any:
            if applies(value):
                raise TypeChanged(f"a stored value of {self._what} cannot be read: {message}")
            return value

        return step


def migrate(
    showing: Showing,
    name: str,
    migrations: Migrations,
    version: int,
    checked: set[Step],
    *,
    is_secret: bool,
    is_last: bool,
) -> Any:
    """Run the migration from `version` to the next. A function that is not in `checked` runs twice, to find one that
    would give each node another result, and is added. If `is_secret`, errors have no cause. `is_last`: no further
    function gets the result.
    """
    function = migrations.get(version + 1)
    if function is None:
        raise TypeChanged(f"{name} was stored in version {version}: declare its migration to version {version + 1}")
    what = f"the migration of {name} to version {version + 1}"
    try:
        data = _encode_result(showing.call(function))
        is_stable = function in checked or data == _encode_result(showing.call(function))
    except LOCAL_ERRORS:
        raise
    except Exception as error:
        raise TypeChanged(f"{what} failed with {_failure(error)}: correct it") from None if is_secret else error
    if not is_stable:
        raise TypeChanged(
            f"{what} returns different results for one value, so the nodes would differ: derive new fields from "
            "the value, for example with uuid.uuid5, and use no clock"
        )
    checked.add(function)
    result = showing.settled(builtin(data), is_last=is_last)
    if (listing := showing.with_hidden_listed()) is not None:
        with contextlib.suppress(TypeError, ValueError, OverflowError):  # a hidden value does not fit its new place
            showing.add_moved(result, builtin(_encode_result(listing.call(function))))
    return result


def migrate_type(showing: Showing, own: Shape, version: int, checked: set[Step], *, is_last: bool) -> Any:
    return migrate(showing, own.name, own.migrations, version, checked, is_secret=own.has_secrets, is_last=is_last)


def _is_of_codec(file: Path) -> bool:
    """Each floor has a part of the codec."""
    return file.parent.name == "_codec" and Path(__file__).parents[2] in file.parents


def _failure(error: Exception) -> str:
    """The message ends up in logs, so it has the place of the error, and not its text: that may quote the value."""
    frames = [it for it in traceback.extract_tb(error.__traceback__) if not _is_of_codec(Path(it.filename))]
    if not frames:
        return safe_repr(error) if isinstance(error, ConfigError | TypeError) else type(error).__name__
    return f"{type(error).__name__} in line {frames[0].lineno} of {Path(frames[0].filename).name}"


def _encode_result(value: object) -> bytes:
    """Encode what a migration has returned. An instance gets its `TAG`, since it may be the member of a union."""
    kind: Any = type(value)
    if style_of(kind) is None:
        return revealing_encoder()(value)
    data = _writer_of(kind)(value)
    fields = builtin(data)
    return encoder()({TAG: kind.__name__.partition("[")[0], **fields}) if is_map(fields) else data


@functools.cache
def _writer_of(kind: type) -> Callable[[object], bytes]:
    return writer(kind)


# Steps. They pass on values of an unexpected form, which the decoder then refuses.


def _without(key: str, value: Any) -> Any:
    return without(value, key) if is_map(value) else value


def _lacks(key: str, value: Any) -> bool:
    return not is_map(value) or key not in value


def _chain(*steps: Step) -> Step:
    return steps[0] if len(steps) == 1 else lambda value: functools.reduce(lambda it, step: step(it), steps, value)


def _labelling(step: Step, member: Shape, label: str) -> Step:
    """Return the step that labels the values of a member. Others are from a build that has the union already."""
    read = Reading().of(member)

    def labelled(value: Any) -> Any:
        if is_labelled(value):
            return value
        value = step(value)
        try:
            read(encoder()(value))
        except ValueError:
            return value
        return {TAG: label, VALUE_KEY: value}

    return labelled
