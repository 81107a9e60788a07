"""`Translation`: shows a value in another shape of its type. It needs only the two stored shapes, and none of the
application's code. Entries depend on its results, so later releases must give the same ones.
"""

from __future__ import annotations

import enum
import functools
from collections.abc import Callable, Set
from typing import Any, Final, TypeAlias

from ...._binding._codec._lowering import unchanged
from ...._binding._codec._offsets import Zoned
from ...._binding._codec._shapes import TAG, UNSET_KEY, VALUE_KEY, Shape
from ...._binding._codec._values import builtin, decoder, encoder
from ._conversion import first_version_of, newer_version_message
from .._describe._field_identity import fields_in, fingerprint, is_removed, matching_keys, record_of, unmatched_keys
from .._describe._losses import SCALARS, losses
from .._describe._pairing import Place, Step, by_member, change_message, counterpart, may_fit, moved_members, over_parts, paired_parts, remedy_for, remedy_for_added, swap_message, without
from .._describe._encoding import SPARE

WHOLE: Final = "the value"
"""The place of a value that is no field."""

Rivals: TypeAlias = Set[tuple[str, str]]
"""The names of classes that some union has had together. So one is not a new name of the other. Also those of
two fields of which that is not known: see `swaps`."""

_ANY: Final = Shape("Any")


class Misfit(ValueError):
    """A part of a value does not fit the other shape. The message never shows the value, which may be secret."""

    def __init__(self, problem: str, field: str) -> None:
        super().__init__(problem)
        self.field = field


class NeedsReader(Misfit):
    """Only the reader's code can convert the value."""


class LosesField(Misfit):
    """See `Manner.LOSSLESS`."""


class Manner(enum.Flag):
    PLAIN = 0
    CANONICAL = enum.auto()
    """Equal values give equal results, whoever has encoded them."""
    LENIENT = enum.auto()
    """A part that does not fit stays as it is."""
    GENEROUS = enum.auto()
    """For a reader of unknown shape: all stored fields stay, and a renamed one also has its first name."""
    LOSSLESS = enum.auto()
    """A field that the other shape lacks is refused, unless it has its default."""


class Translation:
    """From the shape `old` to the shape `new`, both of one `Lineage`."""

    def __init__(self, old: Shape, new: Shape, rivals: Rivals, manner: Manner = Manner.PLAIN) -> None:
        self.refusals: list[str] = []
        """The changes that no value survives which has that part, each with its remedy."""
        self.has_doubts = False
        """Whether some values may not fit."""
        self.missing_classes: list[str] = []
        """The records that have left a union."""
        self.drops_fields = self.has_swap = False
        self.lacks_migration = False
        """Whether a part of `old` has a later version than in `new`."""
        self._rivals, self._manner = rivals, manner
        self._steps: dict[tuple[Shape, Shape], Step] = {}
        self.step = self._plan(old, new, (WHOLE, None))

    def of(self, data: bytes) -> bytes:
        """Translate an encoded value. Raises `Misfit`."""
        return data if self.step is unchanged else encoder()(self.builtin(data))

    def builtin(self, data: bytes) -> Any:
        """As `of`, and return builtin types."""
        try:
            return self.step(builtin(data))
        except Misfit:
            raise
        except (TypeError, ValueError):
            raise Misfit("it does not have the shape with which it was stored", WHOLE) from None

    def _between(self, old: Shape, new: Shape) -> Translation:
        return Translation(old, new, self._rivals, self._manner)

    def _plan(self, old: Shape, new: Shape, place: Place) -> Step:
        if (old, new) not in self._steps:
            self._steps[old, new] = lambda value: self._steps[old, new](value)  # for the types that contain themselves
            self._steps[old, new] = self._plan_pair(old, new, place)
        return self._steps[old, new]

    def _plan_pair(self, old: Shape, new: Shape, place: Place) -> Step:
        keeps_form = self._manner in (Manner.PLAIN, Manner.LOSSLESS)
        if new.kind in ("Any", "other") or (keeps_form and fingerprint(old) == fingerprint(new)):
            return unchanged
        if old.kind in ("Any", "other"):
            return self._plan_untyped(new, place)
        if "union" in (old.kind, new.kind):
            return self._plan_union(old, new, place)
        if (old.name, new.name) in self._rivals:
            return self._refuse(f"{place[0]} is a {old}, and this build has only {new}", place)
        if old.version > new.version:
            self.lacks_migration = True
            return self._refuse(newer_version_message(old.name, old.version, new.version), place)
        if old.version < new.version:
            return self._plan_migration(old, new, place)
        if old.is_record and new.is_record:
            return self._plan_record(old, new)
        has_same_form = old.kind == new.kind and len(old.parts) == len(new.parts)
        if not (has_same_form or may_fit(old, new)):
            self.refusals.append(change_message(old, new, place))
            return self._refuse(self.refusals[-1], place)
        if not old.parts:
            return self._plan_scalar(old, new, place)
        steps = {key: self._plan(it, part or _ANY, place) for key, (it, part) in paired_parts(old, new).items()}
        step = unchanged if all(it is unchanged for it in steps.values()) else over_parts(old, steps)
        return step if has_same_form else self._checking(step, old, new, place)

    def _plan_untyped(self, new: Shape, place: Place) -> Step:
        if all(it.version == 1 for it in new.walk()):
            return self._checking(self._plan(new, new, place), _ANY, new, place)
        return self._plan(first_version_of(new), new, place)

    def _plan_migration(self, old: Shape, new: Shape, place: Place) -> Step:
        return self._leave_to_reader(f"it needs the migration of {new} to version {old.version + 1}", place)

    def _leave_to_reader(self, problem: str, place: Place) -> Step:
        def step(value: Any) -> Any:
            raise NeedsReader(f"{problem}: call rewrite() in the build that has that", place[0])

        return unchanged if Manner.LENIENT in self._manner else step

    def _plan_union(self, old: Shape, new: Shape, place: Place) -> Step:
        steps = {it: self._plan_member(old, it, new, place) for it in old.members}
        if not any(counterpart(old, it, new) for it in old.members if it.kind != "None"):
            self.refusals.append(change_message(old, new, place))
        if not old.labels and all(it is unchanged for it in steps.values()):
            return unchanged
        return by_member(old, steps)

    def _plan_member(self, union: Shape, old: Shape, new: Shape, place: Place) -> Step:
        if (found := counterpart(union, old, new)) is None:
            if old.is_record:
                self.missing_classes.append(old.name)
            kept = f"{place[0]} was {union} and is {new} now: keep {old} in the union"
            return self._refuse(kept if old.is_record and new.records else change_message(union, new, place), place)
        step = self._plan(old, found, place)
        if (label := new.labels.get(found)) is not None:
            return lambda value: {TAG: label, VALUE_KEY: step(value)}
        if found.kind != "record" or not (new.is_tagged or union.is_tagged):
            return step
        if new.is_tagged:  # a migration may return another member, with its tag
            return lambda value: {TAG: found.name} | step(value)
        return lambda value: without(step(value), TAG)

    def _plan_scalar(self, old: Shape, new: Shape, place: Place) -> Step:
        step = _canonical(new.kind) if Manner.CANONICAL in self._manner else unchanged
        if new.traits.get("parsed_as") not in (None, old.traits.get("parsed_as")):
            return self._leave_to_reader(f"{place[0]} is parsed by another class now", place)
        if old.kind == new.kind == "enum" and (moved := moved_members(old, new)) is not None:
            step = self._refuse(moved[0], place, moved[1])
        is_wider = old.kind == new.kind or (old.kind, new.kind) == ("int", "float")
        if (
            is_wider
            and values_of(old) <= values_of(new)
            and new.traits.get("limits") in (None, old.traits.get("limits"))
        ):
            return step
        return self._checking(_whole if new.kind == "int" else step, old, new, place)

    def _plan_record(self, old: Shape, new: Shape) -> Step:
        keys = matching_keys(old, new)
        for gone, added in unmatched_keys(old, new):
            if (f"{old}.{gone}", f"{new}.{added}") in self._rivals:
                self.has_swap = True
                advice = f'; or without one, by aioraft.rename({new}, {gone}="{added}")'
                self.refusals.append(swap_message(new, gone, added) + advice)
                return self._refuse(self.refusals[-1], (f"{old}.{gone}", new))
        former = {key: stored for stored, key in keys.items()}
        has_extra, is_generous = old.traits.get("unknown") == "kept", Manner.GENEROUS in self._manner
        keeps_rest = new.kind == "record" and (is_generous or new.traits.get("unknown") == "kept")
        self.drops_fields |= len(keys) < len(old.parts) or (has_extra and not keeps_rest)
        fields: list[tuple[str, str | None, Step, Step | None]] = []
        for key, part in new.parts.items():
            source = former.get(key, key if has_extra and key not in old.parts else None)
            place = f"{new}.{key}", new
            step = unchanged if source is None else self._plan(old.parts.get(source, _ANY), part, place)
            fields.append((key, source, step, self._plan_default(old, former.get(key), new, key)))
        used = {*keys, *new.parts, TAG, UNSET_KEY, *old.detail.get("tag", ())[:1]}
        used |= {it for it in old.parts if is_removed(old, it, new) or (keeps_rest and it.endswith(SPARE))}
        aliases = [(it.key, key) for key, it in new.origins.items() if is_generous and it.key not in new.parts]
        is_lossless = Manner.LOSSLESS in self._manner and not keeps_rest

        def translate(value: Any) -> Any:
            stored, result = fields_in(old, value), dict[str, Any]()
            for key in stored if is_lossless else ():
                if key not in used and (key not in old.origins or encoder()(stored[key]) != old.origins[key].default):
                    raise LosesField(f"this build has no field {old}.{key}", f"{old}.{key}")
            for key, source, step, default in fields:
                if source in stored:
                    result[key] = stored[source] if step is unchanged else step(stored[source])
                elif default is not None:
                    result[key] = default(None)
                elif new.kind == "row":
                    break
            if keeps_rest:
                result |= {key: it for key, it in stored.items() if key not in used}
                result |= {first: result[key] for first, key in aliases if key in result}
            return record_of(new, result)

        return translate

    def _plan_default(self, old: Shape, source: str | None, new: Shape, key: str) -> Step | None:
        """Return what stands for a missing field. None leaves that to the reader's class."""
        (_, default, part), place = new.origins[key], (f"{new}.{key}", new)
        is_optional = key in new.traits.get("defaults", ())
        if source in old.detail.get("defaults", ()) and source is not None:  # its writer has left out its own default
            default, part = old.traits.get("defaults", {}).get(source), old.parts[source]
        elif old is new and key in new.past.added:  # a caller without types has left it out of a new value
            default, part = new.traits.get("defaults", {}).get(key), new.parts[key]
        elif is_optional and new.traits.get("derives") and key not in new.past.added:
            return None
        if default is not None:
            # Planned apart, and only when it is needed: its changes concern only the values that lack the field.
            translation = functools.cache(lambda: self._between(part, new.parts[key]))
            self.has_doubts |= source is None and fingerprint(part) != fingerprint(new.parts[key])

            def step(_: object) -> Any:
                try:
                    return translation().builtin(default)
                except Misfit as problem:
                    if type(problem) is not Misfit:
                        raise
                    message = f"it lacks {new}.{key}, whose first default no longer fits: {remedy_for_added(new, key)}"
                    raise Misfit(message, problem.field) from None

            return step
        if is_optional or Manner.LENIENT in self._manner:
            return None
        message = f"{new}.{key} is new and has no default, or none that is constant: {remedy_for_added(new, key)}"
        if source is None:
            self.refusals.append(message)
        self.has_doubts |= source is None or source in old.traits.get("defaults", ()) or "is_partial" in old.traits
        return _raising(message, place, lambda _: True)

    def _checking(self, step: Step, old: Shape, new: Shape, place: Place) -> Step:
        """Return a step that refuses the results of `step` which `new` cannot hold."""
        self.has_doubts = True

        def check(value: Any) -> Any:
            value = step(value)
            for loss in losses(value, old if old.kind == "enum" else _ANY, new, place[0]):
                if not (loss.is_silent and old is _ANY):
                    remedy = remedy_for(new if new.name else place[1])
                    raise Misfit(
                        f"this build {loss.problem.removesuffix(' there')}: widen the type, or {remedy}", place[0]
                    )
            return value

        return unchanged if Manner.LENIENT in self._manner else check

    def _refuse(self, message: str, place: Place, applies: Callable[[Any], bool] = lambda _: True) -> Step:
        self.has_doubts = True
        return unchanged if Manner.LENIENT in self._manner else _raising(message, place, applies)


def _raising(message: str, place: Place, applies: Callable[[Any], bool]) -> Step:
    def step(value: Any) -> Any:
        if applies(value):
            raise Misfit(message, place[0])
        return value

    return step


def values_of(shape: Shape) -> set[str]:
    """Return those of an enum or literal."""
    return set(shape.detail["values"].values() if shape.kind == "enum" else shape.detail.get("values", ()))


def _whole(number: Any) -> Any:
    """A build that declares `float` writes 2.0 where it has read 2."""
    return int(number) if type(number) is float and number.is_integer() and abs(number) < 2**63 else number


@functools.cache
def _canonical(kind: str) -> Step:
    if kind not in ("float", "Decimal", "UUID", "datetime", "date", "time", "timedelta"):
        return unchanged
    read = decoder(SCALARS[kind])

    def step(value: Any) -> Any:
        value = read(encoder()(value))
        return Zoned.combine(value, value.timetz()) if kind == "datetime" else value

    return step
