"""`Conversion`: reads values that were written with another shape of their type. It runs the migrations in between, and
refuses values that would be misread.
"""

from __future__ import annotations

import enum
import functools
from collections.abc import Callable, Mapping
from typing import Any, Final, TypeAlias

from .._errors import ConfigError, safe_repr
from .._state_machine import LOCAL_ERRORS
from ._composite import Reading
from ._hints import style_of
from ._lowering import as_key, revealing_encoder
from ._migrations import Migrations
from ._shapes import TAG, UNSET_KEY, VALUE_KEY, Shape, dump, is_labelled, load
from ._values import checked_decoder, encoder, writer

__all__ = ["Conversion", "TypeChanged", "builtin", "first_version_of", "migrate", "newer_version_message"]

Step: TypeAlias = Callable[[Any], Any]
"""Takes a stored value as builtin types, and returns it in its present form. Raises `TypeChanged`."""


class TypeChanged(ConfigError):
    """Stored data does not fit the types of this build."""


_FAMILIES: Final = {"record": "map", "dict": "map", "row": "array", "list": "array", "tuple": "array"}

_MAY_FIT: Final = (
    {"str", "text", "UUID", "Decimal", "datetime", "date", "time", "timedelta", "enum", "literal"},
    {"int", "Decimal", "enum", "literal"},
    {"int", "float", "Decimal"},
    {"record", "dict"},
    {"list", "tuple", "row"},
)
"""Kinds that are encoded alike. After a change between two of them, each stored value decides whether it fits."""

_KINDS_OF_VALUES: Final[dict[type, tuple[str, ...]]] = {
    dict: ("record", "dict"),
    list: ("list", "tuple", "row"),
    tuple: ("list", "tuple", "row"),
    type(None): ("None",),
    bool: ("bool",),
    bytes: ("bytes",),
    int: ("int", "enum", "literal", "float"),
    float: ("float",),
}
_KINDS_OF_TEXT: Final = ("str", "enum", "literal", "text", "UUID", "Decimal", "datetime", "date", "time", "timedelta")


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
        self._steps: dict[tuple[Shape, Shape | None, bool], Step] = {}
        self._checked: set[Callable[[Any], Any]] = set()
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

    def _plan(self, old: Shape, new: Shape | None, place: _Place, *, is_loose: bool) -> Step:
        if is_loose and old.kind != "union":
            members = [] if new is None else new.members
            same = (it for it in members if it.kind == old.kind and old.name in ("", it.name))
            new = next(same, self._named.get(old.name))
            is_loose = new is None or not new.name
        key = old, new, is_loose
        if key not in self._steps:
            self._steps[key] = lambda value: self._steps[key](value)  # for the types that contain themselves
            self._steps[key] = self._plan_pair(old, new, place, is_loose=is_loose)
        return self._steps[key]

    def _plan_pair(self, old: Shape, new: Shape | None, place: _Place, *, is_loose: bool) -> Step:
        if new is None or is_loose:
            if old.kind == "union":
                return _by_member(old, {it: self._plan(it, new, place, is_loose=True) for it in old.members})
            return self._plan_parts(old, new, place, is_loose=True)
        if old.kind == "Any" and new.kind != "Any":
            self._doubts.append(_changed(old, new, place))
            return self._plan(first_version_of(new), new, place, is_loose=False)
        if old.kind == "union" or new.kind == "union":
            return _by_member(old, {it: self._plan_member(old, it, new, place) for it in old.members})
        if new.version != old.version and not self._is_sure:
            return _unchanged
        if new.version > old.version:
            return self._plan_migration(old, new, place)
        if new.version < old.version:
            return self._refuse(newer_version_message(old.name, old.version, new.version), lambda _: True)
        if new.kind in ("Any", "other") or old.kind == "other" or (old.kind, new.kind) == ("int", "float"):
            return _unchanged
        if old.kind != new.kind or (old.kind == "tuple" and len(old.parts) != len(new.parts)):
            may_fit = old.kind != new.kind and any({old.kind, new.kind} <= kinds for kinds in _MAY_FIT)
            (self._doubts if may_fit else self.refusals).append(_changed(old, new, place))
            if not may_fit:
                return _unchanged
        return _chain(*self._plan_checks(old, new, place), self._plan_parts(old, new, place, is_loose=False))

    def _plan_member(self, union: Shape, old: Shape, new: Shape, place: _Place) -> Step:
        """Plan for one member of the former type `union`."""
        found = _counterpart(union, old, new)
        if found is None:
            if old.kind == "record" and new.records:
                remedy = f"keep {old} in the union; a migration of it can return an instance of another member"
                names = [record.name for record in new.records]
                return self._refuse(
                    f"{place[0]} was {union} and is {new} now: {remedy}",
                    lambda it: it[TAG] not in names if _is_map(it) and TAG in it else self._is_sure,
                    sure=False,
                )
            is_lost = all(_counterpart(union, it, new) is None for it in union.members if it.kind != "None")
            (self.refusals if is_lost and old.kind != "None" else self._doubts).append(_changed(union, new, place))
            return _unchanged
        step = self._plan(old, found, place, is_loose=False)
        self._has_steps |= union.labels.get(old) != new.labels.get(found)
        if found in new.labels:
            return _labelling(step, found, new.labels[found])
        if not new.is_tagged or found.kind != "record" or (union.is_tagged and old.name == found.name):
            return step
        self._has_steps = True

        def tag(value: Any) -> Any:
            if _is_map(value) and value.get(TAG, old.name) != old.name:
                return value  # written by a build that has the union already
            value = step(value)
            is_own = _is_map(value) and value.get(TAG, old.name) == old.name
            return {**value, TAG: found.name} if is_own else value

        return tag

    def _plan_parts(self, old: Shape, new: Shape | None, place: _Place, *, is_loose: bool) -> Step:
        steps: dict[str, Step] = {}
        for position, (key, part) in enumerate(old.parts.items()):
            new_part = None if new is None else _part_of(new, old, key, position)
            if new is not None and old.name and new.is_record:
                place = f"{new.name}.{key}", new
            steps[key] = self._plan(part, new_part, place, is_loose=is_loose or new_part is None)
        return _over_parts(old, steps)

    def _plan_migration(self, old: Shape, new: Shape, place: _Place) -> Step:
        self._has_steps = True
        inner = self._plan_parts(old, new if new.kind == old.kind else None, place, is_loose=True)

        def step(value: Any) -> Any:
            value = inner(value)
            stored: dict[str, Any] = value if _is_map(value) else {}
            if old.kind == "record" and _is_map(value):
                value = {key: item for key, item in value.items() if key not in (TAG, UNSET_KEY)}
            value = migrate(
                value,
                new.name,
                new.migrations,
                range(old.version, new.version),
                self._checked,
                is_secret=new.has_secrets,
            )
            if not _is_map(value):
                return value
            if UNSET_KEY in stored:  # a new field with its default may be one of these under another name
                defaults = {it.key: it.default() for it in new.fields if it.default is not None and not it.is_fresh}
                may_be_unset = [key for key in defaults if key in stored[UNSET_KEY] or key not in stored]
                value[UNSET_KEY] = [
                    key for key in may_be_unset if encoder()(value.get(key)) == revealing_encoder()(defaults[key])
                ]
            return {TAG: new.name} | value if TAG in stored else value

        return step

    # The changes after which a decoder would return a wrong value, and no error

    def _plan_checks(self, old: Shape, new: Shape, place: _Place) -> list[Step]:
        if new.kind == "record" and old.kind == "dict":
            message = _changed(old, new, place)
            return [self._refuse(message, lambda it: _is_map(it) and not it.keys() <= new.parts.keys(), sure=False)]
        if old.kind != new.kind:
            return []
        if old.detail != new.detail:
            self._doubts.append(f"the declaration of {new} has changed: {_remedy(place[1] if not new.name else new)}")
        if new.kind == "enum":
            return self._plan_enum_check(old, new)
        return self._plan_field_checks(old, new) if new.is_record else []

    def _plan_field_checks(self, old: Shape, new: Shape) -> list[Step]:
        gone = [key for key in old.parts if key not in new.parts]
        added = [field for field in new.fields if field.key not in old.parts]
        checks: list[Step] = []
        if new.kind == "row":
            pairs = zip(old.parts, new.parts, strict=False)
            moved = [one for one, other in pairs if one != other and (one in new.parts or other in old.parts)]
            if moved and self._is_sure:
                message = f"{new}.{moved[0]} has another position than it was stored with: {_remedy(new)}"
                checks.append(self._refuse(message, lambda _: True))
            if len(new.parts) < len(old.parts):
                self._doubts.append(f"{new}.{[*old.parts][-1]} is gone: {_remedy(new)}")
            added = new.fields[len(old.parts) :]
        elif gone and added:
            message = (
                f"{new}.{gone[0]} is gone and {new}.{added[0].key} is new, so the stored {gone[0]} would be lost if "
                f"the field was renamed: {_remedy(new)}"
            )
            checks.append(self._refuse(message, lambda it: _is_map(it) and not it.keys().isdisjoint(gone)))
        for field in added:
            self._adds_fields = True
            if field.default is None:
                self.refusals.append(f"{new}.{field.key} is new and has no default: give it one, or {_remedy(new)}")
            elif field.is_fresh:
                self.refusals.append(
                    f"{new}.{field.key} is new, and its default_factory may give each node another value: give it a "
                    f"constant default, or {_remedy(new)}"
                )
        defaults = new.detail.get("defaults", {})
        for key, default in old.detail.get("defaults", {}).items() if self._is_sure else ():
            if defaults.get(key, default) != default:
                message = f"the default of {new}.{key} has changed, and stored values leave it out: {_remedy(new)}"
                checks.append(self._refuse(message, functools.partial(_lacks, key)))
        return checks

    def _plan_enum_check(self, old: Shape, new: Shape) -> list[Step]:
        before, now = old.detail["values"], new.detail["values"]
        names = {value: name for name, value in now.items()}
        is_flag = new.traits.get("is_flag") or (isinstance(new.cls, type) and issubclass(new.cls, enum.Flag))
        moved = {
            value: name
            for name, value in before.items()
            if (names.get(value, name) != name and (name in now or names[value] in before))
            or (is_flag and now.get(name, value) != value)  # an `IntFlag` also takes bits that it does not know
        }
        if not moved or not self._is_sure:
            return []
        value, name = next(iter(moved.items()))
        misread = f"{new}.{names[value]}" if value in names else f"{new}({value})"
        message = f"the stored {new}.{name} would be read as {misread}: keep the values, or {_remedy(new)}"
        bits = [int(it) for it in moved if it.isdigit()] if is_flag else []
        return [self._refuse(message, lambda it: repr(it) in moved or (type(it) is int and any(it & b for b in bits)))]

    def _refuse(self, message: str, applies: Callable[[Any], bool], *, sure: bool = True) -> Step:
        """Return a step that refuses the values to which a change `applies`. Unless `sure`, there may be none."""
        self._has_steps = True
        (self.refusals if sure else self._doubts).append(message)

        def step(value: Any) -> Any:
            if applies(value):
                raise TypeChanged(f"a stored value of {self._what} cannot be read: {message}")
            return value

        return step


_Place: TypeAlias = tuple[str, Shape | None]
"""Where a value is, such as "Item.count", and the record that has this field."""


def migrate(
    value: Any, name: str, migrations: Migrations, versions: range, checked: set[Any], *, is_secret: bool
) -> Any:
    """Run the migrations from each of `versions` to the next. A function that is not in `checked` runs twice, to find
    one that would give each node another result, and is added. If `is_secret`, errors do not show the value.
    """
    for version in versions:
        function = migrations.get(version + 1)
        if function is None:
            raise TypeChanged(f"{name} was stored in version {version}: declare its migration to version {version + 1}")
        what = f"the migration of {name} to version {version + 1}"
        try:
            given = encoder()(value)
            data = _encode_result(function(value))
            is_stable = function in checked or data == _encode_result(function(builtin(given)))
        except LOCAL_ERRORS:
            raise
        except Exception as error:
            if is_secret:
                raise TypeChanged(f"{what} failed with {type(error).__name__}: correct it") from None
            raise TypeChanged(f"{what} failed with {safe_repr(error)}, for {safe_repr(value)}: correct it") from error
        if not is_stable:
            raise TypeChanged(
                f"{what} returns different results for one value, so the nodes would differ: derive new fields from "
                "the value, for example with uuid.uuid5, and use no clock"
            )
        checked.add(function)
        value = builtin(data)
        if version + 1 < versions.stop and _is_map(value):
            value.pop(TAG, None)
    return value


def _encode_result(value: object) -> bytes:
    """Encode what a migration has returned. An instance gets its `TAG`, since it may be the member of a union."""
    kind: Any = type(value)
    if style_of(kind) is None:
        return revealing_encoder()(value)
    data = _writer_of(kind)(value)
    fields = builtin(data)
    return encoder()({TAG: kind.__name__.partition("[")[0], **fields}) if _is_map(fields) else data


@functools.cache
def _writer_of(kind: type) -> Callable[[object], bytes]:
    return writer(kind)


def builtin(data: bytes) -> Any:
    """Decode a value as builtin types."""
    return _any_decoder()(data)


@functools.cache
def _any_decoder() -> Callable[[bytes], Any]:
    return Reading().builtin


def _changed(old: Shape, new: Shape, place: _Place) -> str:
    named = place[1] or next((it for it in new.members if it.name), None)
    return f"{place[0]} was {old} and is {new} now: {_remedy(named)}"


def _remedy(shape: Shape | None) -> str:
    if shape is None:
        return (
            'name the new type, as in Name = Annotated[..., "name"], and convert stored values by a function with '
            "@aioraft.migration(Name, version=2)"
        )
    return f"convert stored values by a function with @aioraft.migration({shape}, version={shape.version + 1})"


def _counterpart(union: Shape, old: Shape, new: Shape) -> Shape | None:
    """Return the member of `new` that takes the values of `old`, a member of the former type `union`."""
    members = new.members
    names = {it.name for it in union.members if it.name}
    unclaimed = [it for it in members if it.name not in names]
    migrated = [it for it in unclaimed if it.version > old.version and old.kind != "None"]
    alike = [it for it in unclaimed if it.kind == old.kind]
    if old.kind == "record" and (len(union.records) > 1 or len(new.records) > 1):
        alike = []  # among several records, only the name counts
    for candidates in (
        [it for it, label in new.labels.items() if label == union.labels.get(old)],
        [it for it in members if it.name == old.name and (old.name or it.kind == old.kind)],
        alike,
        migrated if len(migrated) == 1 else [],
        [it for it in unclaimed if it.kind == "Any" or (old.kind, it.kind) == ("int", "float")],
        [it for it in unclaimed if it.kind != old.kind and any({old.kind, it.kind} <= kinds for kinds in _MAY_FIT)],
    ):
        if candidates:
            return candidates[0]
    return None


def _part_of(new: Shape, old: Shape, key: str, position: int) -> Shape | None:
    """Return the part of `new` that takes the values of a part of `old`."""
    if new.kind == "list" and _FAMILIES.get(old.kind) == "array":
        return new.parts["0"]
    if new.kind == old.kind and (key in new.parts or new.kind != "row"):
        return new.parts.get(key)
    if {old.kind, new.kind} <= {"row", "tuple"}:
        return [*new.parts.values()][position] if position < len(new.parts) else None
    return None


# Steps. They pass on values of an unexpected form, which the decoder then refuses.


def _unchanged(value: Any) -> Any:
    return value


def _is_map(value: Any) -> bool:
    return isinstance(value, dict)


def _lacks(key: str, value: Any) -> bool:
    return not _is_map(value) or key not in value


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


def _over_parts(old: Shape, steps: dict[str, Step]) -> Step:
    if not steps:
        return _unchanged
    in_order = [_unchanged] * ("tag" in old.detail) + [*steps.values()]

    def step(value: Any) -> Any:
        if old.kind == "record" and _is_map(value):
            return {key: steps.get(key, _unchanged)(item) for key, item in value.items()}
        if old.kind == "dict" and _is_map(value):
            return {as_key(steps["0"](key)): steps["1"](item) for key, item in value.items()}
        if _FAMILIES[old.kind] != "array" or type(value) not in (list, tuple):
            return value
        if old.kind == "list":
            return [*map(steps["0"], value)]
        return [part(item) for part, item in zip(in_order, value, strict=False)] + [*value[len(in_order) :]]

    return step


def _by_member(union: Shape, steps: dict[Shape, Step]) -> Step:
    """Return the step that passes each value to the step of its member."""

    def step(value: Any) -> Any:
        if union.labels and is_labelled(value):
            member = next((it for it, label in union.labels.items() if label == value[TAG]), None)
            return value if member is None else steps[member](value[VALUE_KEY])
        kinds = _KINDS_OF_VALUES.get(value.__class__, _KINDS_OF_TEXT)
        members = [it for kind in kinds for it in steps if it.kind == kind]
        if len(members) > 1 and _FAMILIES.get(members[0].kind):
            members = [it for it in members if _is_member(it, value)]
        elif not members and value is not None:  # no shape was stored, and a migration has changed the kind
            members = [it for it in steps if it.name]
        return steps[members[0]](value) if members else value

    return step if union.kind == "union" else steps[union]


def _is_member(record: Shape, value: Any) -> bool:
    if "tag" not in record.detail:
        return (
            _is_map(value) and value.get(TAG, record.name if value.keys() <= record.parts.keys() else "") == record.name
        )
    key, tag = record.detail["tag"]
    return bool((value.get(key) if _is_map(value) else next(iter(value), None)) == tag)
