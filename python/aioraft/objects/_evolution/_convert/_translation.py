"""`Translation`: converts a value from one schema of its type to another.

It needs only the two described schemas, and none of the application's code, so every replica can do it. Entries depend
on its results: later releases must give the same ones.

The schemas are compared once. That makes a *plan*: a converter for each pair of parts, which each value then passes.
"""

from __future__ import annotations

import enum
import functools
from collections.abc import Callable, Set
from typing import Any, Final, TypeAlias

from ...._binding._codec._lowering import unchanged
from ...._binding._codec._schemas import TAG, UNSET_KEY, VALUE_KEY, Schema
from ...._binding._codec._utc_offsets import Zoned
from ...._binding._codec._values import builtin, decoder, encoder
from .._describe._encoding import first_version_of, schema_digest
from .._describe._error_hints import (
    WHOLE_VALUE,
    Place,
    change_message,
    newer_version_message,
    remedy_for,
    remedy_for_added,
    swap_message,
)
from .._describe._field_identity import is_removed, matching_keys, unmatched_keys
from .._describe._losses import SCALARS, losses
from .._describe._schema_pairing import counterpart, may_fit, moved_members, paired_parts
from ._value_traversal import Converter, by_member, fields_in, over_parts, record_of, without, without_unset

DistinctNames: TypeAlias = Set[tuple[str, str]]
"""Pairs of names of which one must not be taken for a new name of the other: two classes that some union has had
together, or two fields of which a release has dropped one and added the other, without a declaration."""

KEPT_SUFFIX: Final = " (kept)"
"""Ends the key of a field that an overwrite has kept, if its writer has another field of that name."""

_ANY: Final = Schema("Any")

_FieldPlan: TypeAlias = tuple[str, str | None, Converter, Converter | None]
"""A field's new key, its stored key, the converter of its value, and what makes its value if it is missing."""


class Misfit(ValueError):
    """A part of a value does not fit the other schema. The message never shows the value, which may be secret."""

    def __init__(self, problem: str, field: str) -> None:
        super().__init__(problem)
        self.field = field


class NeedsReadersCode(Misfit):
    """The value may fit, but only the reader can convert it, by a migration or a parser that replicas lack."""


class LosesField(Misfit):
    """The other schema lacks a field that has a value. Only `Mode.LOSSLESS` raises this."""


class Mode(enum.Flag):
    """Options of a `Translation`."""

    PLAIN = 0
    CANONICAL = enum.auto()
    """Equal values give equal results, whichever build has encoded them."""
    LENIENT = enum.auto()
    """A part that does not fit stays as it is, instead of raising `Misfit`."""
    ALL_FIELDS = enum.auto()
    """For a reader of unknown schema: unknown fields stay unless removed, and a renamed one also has its first name."""
    LOSSLESS = enum.auto()
    """A field that the other schema lacks is refused, unless it has its default."""
    KEEPS_UNSET = enum.auto()
    """A model keeps its unset fields, and those that its writer lacks are unset too. No entry depends on this."""


def _has_records(schema: Schema) -> bool:
    return any(part.is_record for part in schema.walk())


def _convert_without_unset(old: Schema, convert: Converter, value: Any) -> Any:
    """Convert models to builtin types, in which the list of unset fields would look like a field."""
    return convert(without_unset(value, old))


class Translation:
    """Converts values from the schema `old` to the schema `new`, both of one `SchemaHistory`.

    Its public attributes say what the plan has found.
    """

    def __init__(self, old: Schema, new: Schema, distinct_names: DistinctNames, mode: Mode = Mode.PLAIN) -> None:
        self.refusals: list[str] = []
        """The changes that no value survives which has that part, each with its remedy."""
        self.may_fail = False
        """Whether some values may not fit."""
        self.missing_classes: list[str] = []
        """The records that have left a union."""
        self.drops_fields = False
        self.has_possible_rename = False
        """Whether a record has lost one field and gained another, without a declaration."""
        self.lacks_migration = False
        """Whether a part of `old` has a later version than in `new`."""
        self._distinct_names = distinct_names
        self._mode = mode
        self._converters: dict[tuple[Schema, Schema], Converter] = {}
        self.convert = self._plan(old, new, Place(WHOLE_VALUE))

    def of(self, data: bytes) -> bytes:
        """Translate an encoded value. Raises `Misfit`."""
        return data if self.convert is unchanged else encoder()(self.builtin(data))

    def builtin(self, data: bytes) -> Any:
        """Translate an encoded value, and return it as builtin types. Raises `Misfit`."""
        try:
            return self.convert(builtin(data))
        except Misfit:
            raise
        except (TypeError, ValueError):
            raise Misfit("it does not have the shape with which it was stored", WHOLE_VALUE) from None

    def _between(self, old: Schema, new: Schema) -> Translation:
        """Return a translation of the same kind for two other schemas, whose findings do not count for this one."""
        return Translation(old, new, self._distinct_names, self._mode)

    # The plan. Each method returns the converter for one pair of parts, and records in the attributes what it finds.

    def _plan(self, old: Schema, new: Schema, place: Place) -> Converter:
        """Return the converter for a pair of parts, and plan each pair only once."""
        if (old, new) not in self._converters:
            # A type may contain itself. Its inner use gets this stand-in, which finds the finished converter later.
            self._converters[old, new] = lambda value: self._converters[old, new](value)
            convert = self._plan_pair(old, new, place)
            if Mode.KEEPS_UNSET in self._mode and _has_records(old) and not _has_records(new):
                convert = functools.partial(_convert_without_unset, old, convert)
            self._converters[old, new] = convert
        return self._converters[old, new]

    def _plan_pair(self, old: Schema, new: Schema, place: Place) -> Converter:
        """Choose the plan that suits the kinds and versions of two parts."""
        if new.kind in ("Any", "other"):  # it takes every value, or its class decides
            return unchanged
        # The other modes change even a value that has the reader's own schema.
        if self._mode in (Mode.PLAIN, Mode.LOSSLESS, Mode.KEEPS_UNSET) and schema_digest(old) == schema_digest(new):
            return unchanged
        if old.kind in ("Any", "other"):
            return self._plan_untyped(new, place)
        if "union" in (old.kind, new.kind):
            return self._plan_union(old, new, place)
        if (old.name, new.name) in self._distinct_names:
            return self._refusing(f"{place.name} is a {old}, and this build has only {new}", place)
        if old.version > new.version:
            self.lacks_migration = True
            return self._refusing(newer_version_message(old.name, old.version, new.version), place)
        if old.version < new.version:
            return self._plan_migration(old, new, place)
        if old.is_record and new.is_record:
            return self._plan_record(old, new)

        has_same_form = old.kind == new.kind and len(old.parts) == len(new.parts)
        if not (has_same_form or may_fit(old, new)):
            message = change_message(old, new, place)
            self.refusals.append(message)
            return self._refusing(message, place)
        if not old.parts:
            return self._plan_scalar(old, new, place)
        convert = self._plan_container(old, new, place)
        return convert if has_same_form else self._checking(convert, old, new, place)

    def _plan_container(self, old: Schema, new: Schema, place: Place) -> Converter:
        """Plan for the items of a list, tuple or dict. An item without a place in `new` stays as it is."""
        converters = {
            key: self._plan(old_part, new_part or _ANY, place)
            for key, (old_part, new_part) in paired_parts(old, new).items()
        }
        if all(converter is unchanged for converter in converters.values()):
            return unchanged  # so that the caller need not decode the value
        return over_parts(old, converters)

    def _plan_untyped(self, new: Schema, place: Place) -> Converter:
        """Plan for values that were stored as `Any`, of which each may or may not fit `new`."""
        if all(part.version == 1 for part in new.walk()):
            return self._checking(self._plan(new, new, place), _ANY, new, place)
        # Such values are older than the type, and so older than its migrations.
        return self._plan(first_version_of(new), new, place)

    def _plan_migration(self, old: Schema, new: Schema, place: Place) -> Converter:
        """Leave a value that needs a migration to its reader: a replica has none.

        The subclass `Migrating` runs them.
        """
        return self._left_to_reader(f"it needs the migration of {new} to version {old.version + 1}", place)

    def _left_to_reader(self, problem: str, place: Place) -> Converter:
        """Return a converter that raises `NeedsReadersCode`, upon which a replica sends the value as it is stored."""
        if Mode.LENIENT in self._mode:
            return unchanged

        def refuse(value: Any) -> Any:
            raise NeedsReadersCode(f"{problem}: call rewrite() in the build that has that", place.name)

        return refuse

    def _plan_union(self, old: Schema, new: Schema, place: Place) -> Converter:
        """Plan for two types of which at least one is a union. The other counts as a union with one member."""
        converters = {member: self._plan_member(old, member, new, place) for member in old.members}
        # If None is all that the two have in common, the type was changed, and not merely narrowed.
        if not any(counterpart(old, member, new) for member in old.members if member.kind != "None"):
            self.refusals.append(change_message(old, new, place))
        # A stored label must be taken off, even if the value under it stays.
        if not old.labels and all(converter is unchanged for converter in converters.values()):
            return unchanged
        return by_member(old, converters)

    def _plan_member(self, old_union: Schema, old: Schema, new_union: Schema, place: Place) -> Converter:
        """Plan for the values of `old`, one member of `old_union`, and mark them as `new_union` marks its members."""
        new = counterpart(old_union, old, new_union)
        if new is None:
            message = change_message(old_union, new_union, place)
            if old.is_record:
                self.missing_classes.append(old.name)
                if new_union.records:  # no migration of the remaining classes would get this value
                    message = f"{place.name} was {old_union} and is {new_union} now: keep {old} in the union"
            return self._refusing(message, place)

        convert = self._plan(old, new, place)
        label = new_union.labels.get(new)
        if label is not None:  # scalars that are encoded alike, as in `UUID | str`, are wrapped with a label
            return lambda value: {TAG: label, VALUE_KEY: convert(value)}
        # Among several records, each value names its class under `TAG`.
        if new.kind == "record" and new_union.is_tagged:
            return lambda value: {TAG: new.name} | convert(value)  # a migration's own tag wins: it may change the class
        if new.kind == "record" and old_union.is_tagged:
            return lambda value: without(convert(value), TAG)
        return convert

    def _plan_scalar(self, old: Schema, new: Schema, place: Place) -> Converter:
        """Plan for a type without parts. Its values stay, and are checked if `new` may take fewer of them."""
        convert = _canonical(new.kind) if Mode.CANONICAL in self._mode else unchanged
        # A type such as `HttpUrl` is stored as text. Only its class knows which texts it takes.
        if new.traits.get("parsed_as") not in (None, old.traits.get("parsed_as")):
            return self._left_to_reader(f"{place.name} is parsed by another class now", place)
        if old.kind == new.kind == "enum":
            moved = moved_members(old, new)
            if moved is not None:
                convert = self._refusing(moved.message, place, moved.affects)

        takes_old_kind = old.kind == new.kind or (old.kind, new.kind) == ("int", "float")
        has_new_limits = new.traits.get("limits") not in (None, old.traits.get("limits"))
        if takes_old_kind and values_of(old) <= values_of(new) and not has_new_limits:
            return convert
        return self._checking(_whole_float_as_int if new.kind == "int" else convert, old, new, place)

    def _plan_record(self, old: Schema, new: Schema) -> Converter:
        """Plan for two records of the same version: follow the renames, and give missing fields their defaults."""
        refusal = self._refuse_possible_rename(old, new)
        if refusal is not None:
            return refusal

        keys = matching_keys(old, new)
        stored_keys = {key: stored_key for stored_key, key in keys.items()}
        has_extra_fields = old.traits.get("unknown") == "kept"  # a model with extra="allow"
        shows_all_fields = Mode.ALL_FIELDS in self._mode
        keeps_rest = new.kind == "record" and (shows_all_fields or new.traits.get("unknown") == "kept")
        if len(keys) < len(old.parts) or (has_extra_fields and not keeps_rest):
            self.drops_fields = True

        fields = list[_FieldPlan]()
        for key, part in new.parts.items():
            stored_key = stored_keys.get(key)
            if stored_key is None and has_extra_fields and key not in old.parts:
                stored_key = key  # a value may have this field as an extra one, of any type
            convert: Converter = unchanged
            if stored_key is not None:
                convert = self._plan(old.parts.get(stored_key, _ANY), part, Place.of_field(new, key))
            fields.append((key, stored_key, convert, self._plan_default(old, stored_keys.get(key), new, key)))

        # All other stored keys are "the rest": the fields that `new` does not know, and whose removal is not declared.
        accounted_for = {*keys, *new.parts, TAG, UNSET_KEY, *old.detail.get("tag", ())[:1]}
        for key in old.parts:
            is_internal = keeps_rest and key.endswith(KEPT_SUFFIX)  # no reader may see such a key
            if is_removed(old, key, new) or is_internal:
                accounted_for.add(key)
        first_keys = list[tuple[str, str]]()
        if shows_all_fields:
            first_keys = [
                (origin.first_key, key) for key, origin in new.origins.items() if origin.first_key not in new.parts
            ]
        refuses_rest = Mode.LOSSLESS in self._mode and not keeps_rest
        keeps_unset = Mode.KEEPS_UNSET in self._mode and self._may_be_model(new)

        def translate(value: Any) -> Any:
            stored, result = fields_in(old, value), dict[str, Any]()
            if refuses_rest:
                _check_rest_has_defaults(stored, old, accounted_for)
            for key, stored_key, convert, make_default in fields:
                if stored_key in stored:
                    result[key] = stored[stored_key] if convert is unchanged else convert(stored[stored_key])
                elif make_default is not None:
                    result[key] = make_default(None)
                elif new.kind == "row":
                    break  # it is stored by positions, so it can only lack its last fields
            if keeps_rest:
                result |= {key: item for key, item in stored.items() if key not in accounted_for}
                result |= {first_key: result[key] for first_key, key in first_keys if key in result}
            if keeps_unset:
                given = stored.keys() - stored.get(UNSET_KEY, ())
                if unset := [key for key, stored_key, _, _ in fields if stored_key not in given]:
                    result[UNSET_KEY] = unset
            return record_of(new, result)

        return translate

    def _may_be_model(self, record: Schema) -> bool:
        """Whether a record may get `UNSET_KEY`. A stored schema does not show a model, but other classes ignore it."""
        return record.kind == "record" and record.traits.get("unknown") != "refused"

    def _refuse_possible_rename(self, old: Schema, new: Schema) -> Converter | None:
        """Return a refusing converter if one release has dropped a field of `old`, and added one of `new`.

        If that was a rename, a reader would silently get the default instead of the stored value.
        """
        for gone, added in unmatched_keys(old, new):
            if (f"{old}.{gone}", f"{new}.{added}") in self._distinct_names:
                self.has_possible_rename = True
                message = (
                    f'{swap_message(new, gone, added)}; or without one, by aioraft.rename({new}, {gone}="{added}")'
                )
                self.refusals.append(message)
                return self._refusing(message, Place(f"{old}.{gone}", new))
        return None

    def _plan_default(self, old: Schema, stored_key: str | None, new: Schema, key: str) -> Converter | None:
        """Return what makes the value of the field `key` where a stored value lacks it. It ignores its argument.

        `stored_key` is the field's key in `old`, if that has it. The result None leaves the field to the reader's
        class.
        """
        # As a rule, such a value gets the default with which the field was first added.
        _, default, default_schema = new.origins[key]
        is_optional = key in new.traits.get("defaults", ())
        is_declared_added = key in new.field_history.added
        if stored_key is not None and stored_key in old.detail.get("defaults", ()):
            # Only a Struct with `omit_defaults` has that detail. It has left out a field that had its writer's default.
            default, default_schema = old.traits.get("defaults", {}).get(stored_key), old.parts[stored_key]
        elif old is new and is_declared_added:
            # A value in this very schema lacks the field. A class would have written it, so a caller without types has
            # left it out of a new value, and `added` is for older values only.
            default, default_schema = new.traits.get("defaults", {}).get(key), new.parts[key]
        elif is_optional and new.traits.get("derives") and not is_declared_added:
            return None  # the class's `__post_init__` may compute it

        if default is not None:
            if stored_key is None and schema_digest(default_schema) != schema_digest(new.parts[key]):
                self.may_fail = True  # the field's type has changed since it got that default
            return self._translating_default(default, default_schema, new, key)
        if is_optional or Mode.LENIENT in self._mode:
            return None

        message = f"{new}.{key} is new and has no default, or none that is constant: {remedy_for_added(new, key)}"
        if stored_key is None:  # every stored value lacks the field
            self.refusals.append(message)
            self.may_fail = True
        elif stored_key in old.traits.get("defaults", ()) or "is_partial" in old.traits:
            # Some values may lack it: it was optional, or `old` describes merged values, which may lack any field.
            self.may_fail = True
        return _raising(message, Place.of_field(new, key), lambda _: True)

    def _translating_default(self, default: bytes, default_schema: Schema, new: Schema, key: str) -> Converter:
        """Return what turns an encoded default, which has `default_schema`, into a value of the field's type."""
        # Planned apart, and only when it is needed: its refusals concern only the values that lack the field.
        translation = functools.cache(lambda: self._between(default_schema, new.parts[key]))

        def make_default(_: object) -> Any:
            try:
                return translation().builtin(default)
            except Misfit as problem:
                if type(problem) is not Misfit:  # the caller acts on the subclass, so it must stay
                    raise
                message = f"it lacks {new}.{key}, whose first default no longer fits: {remedy_for_added(new, key)}"
                raise Misfit(message, problem.field) from None

        return make_default

    def _checking(self, convert: Converter, old: Schema, new: Schema, place: Place) -> Converter:
        """Return a converter that runs `convert`, and refuses the results that `new` cannot hold."""
        self.may_fail = True
        if Mode.LENIENT in self._mode:
            return unchanged
        sent = old if old.kind == "enum" else _ANY  # with the enum, the message can name the member

        def convert_and_check(value: Any) -> Any:
            value = convert(value)
            for loss in losses(value, sent, new, place.name):
                if loss.is_silent and old is _ANY:
                    continue  # a value of `Any` may have further fields, which the reader just does not see
                remedy = remedy_for(place.type_to_migrate(new))
                raise Misfit(
                    f"this build {loss.problem.removesuffix(' there')}: widen the type, or {remedy}", place.name
                )
            return value

        return convert_and_check

    def _refusing(self, message: str, place: Place, affects: Callable[[Any], bool] = lambda _: True) -> Converter:
        """Return a converter that refuses the values which a change `affects`, unless the mode is lenient."""
        self.may_fail = True
        return unchanged if Mode.LENIENT in self._mode else _raising(message, place, affects)


def _raising(message: str, place: Place, affects: Callable[[Any], bool]) -> Converter:
    """Return a converter that raises `Misfit` for the values which a change `affects`, and passes on the others."""

    def refuse_affected(value: Any) -> Any:
        if affects(value):
            raise Misfit(message, place.name)
        return value

    return refuse_affected


def _check_rest_has_defaults(stored: dict[str, Any], old: Schema, accounted_for: Set[str]) -> None:
    """Raise `LosesField` for a stored field that the reader would drop. One with its default carries no information."""
    for key, item in stored.items():
        if key in accounted_for:
            continue
        if key not in old.origins or encoder()(item) != old.origins[key].default:
            raise LosesField(f"this build has no field {old}.{key}", f"{old}.{key}")


def values_of(schema: Schema) -> set[str]:
    """Return the repr of each value of an enum or literal. Other types have none."""
    if schema.kind == "enum":
        return set(schema.detail["values"].values())
    return set(schema.detail.get("values", ()))


def _whole_float_as_int(number: Any) -> Any:
    """Return 2 for 2.0, which a build that declares `float` writes where it has read 2. Its rollback must read that."""
    fits_into_64_bits = type(number) is float and number.is_integer() and abs(number) < 2**63
    return int(number) if fits_into_64_bits else number


@functools.cache
def _canonical(kind: str) -> Converter:
    """Return the converter after which two encodings of one value are equal, as 1 and 1.0 are for a `float`."""
    if kind not in ("float", "Decimal", "UUID", "datetime", "date", "time", "timedelta"):
        return unchanged  # each value of the other kinds has one encoding
    read = decoder(SCALARS[kind])

    def decode(value: Any) -> Any:
        value = read(encoder()(value))
        if kind == "datetime":  # as a `Zoned`, it keeps its offset when it is encoded again
            return Zoned.combine(value, value.timetz())
        return value

    return decode
