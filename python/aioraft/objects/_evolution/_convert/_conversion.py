"""`Conversion`: converts the state and the arguments of a custom class from another build's schema to this build's.

It runs the migrations in between, and refuses values that a decoder would misread. There is no `SchemaHistory` here:
only the two schemas are known, so a renamed field needs a migration.

The schemas are compared once. That makes a *plan*: a converter for each pair of parts, which each value then passes.
"""

from __future__ import annotations

import functools
import itertools
from collections.abc import Callable, Mapping
from typing import Any

from ...._binding._codec._composite_decoding import Reading
from ...._binding._codec._lowering import unchanged
from ...._binding._codec._schemas import TAG, UNSET_KEY, VALUE_KEY, Origin, Schema, is_labelled, schema_of
from ...._binding._codec._type_hints import Field
from ...._binding._codec._values import builtin, checked_decoder, encoder, writer
from .._describe._encoding import dump, first_version_of, load
from .._describe._error_hints import (
    Place,
    change_message,
    newer_version_message,
    remedy_for,
    remedy_for_added,
    swap_message,
)
from .._describe._migrations import TypeChanged, base_with_migration
from .._describe._schema_pairing import counterpart, may_fit, moved_members, paired_parts, present_form
from .._describe._type_traits import declared_fields, traits_in
from ._migration_call import MigrationCall
from ._migration_function_runner import MigrationRunner
from ._old_fields_in_migrations import unlist_old_fields, with_fields_of_subclass, with_old_fields
from ._value_traversal import (
    Converter,
    by_member,
    first_position,
    is_map,
    over_parts,
    over_records,
    unset_keys,
    without,
)


class Conversion:
    """Converts values from the stored schema `old` to this build's schema `new`."""

    def __init__(
        self,
        old: Schema,
        new: Schema,
        subject: str,
        named: Mapping[str, Schema],
        *,
        is_old_certain: bool = True,
        is_for_migration: bool = False,
    ) -> None:
        """`subject` names the values in messages, and `named` has this build's types by their names.

        Unless `is_old_certain`, a value may also have another schema than `old`: an entry does not name its sender's
        build. Then only those values are refused whose own keys show that they would be misread.

        `is_for_migration`: an outer migration gets the values next, so they need not fit `new`. Only the classes in
        them are converted. The methods of the plan take the same flag for each part.
        """
        self.refusals: list[str] = []
        """The changes that are not compatible, each with its remedy."""
        self._narrowings: list[str] = []
        """The changes that only some values survive, such as the removal of an enum's member."""
        self._needs_converter = False
        """Whether decoding a value as `new`, and encoding it again, is not enough."""
        self._adds_fields = False
        self._new = new
        self._subject = subject
        self._named = named
        self._is_old_certain = is_old_certain
        self._is_for_migration = is_for_migration
        self._converters: dict[tuple[Schema, Schema | None, bool], Converter] = {}
        self._runner = MigrationRunner()
        self._convert = self._plan(old, new, Place(subject), is_for_migration=is_for_migration)

    @property
    def is_needed(self) -> bool:
        """False if all values can be read as they are."""
        return bool(self._needs_converter or self._adds_fields or self.refusals or self._narrowings)

    def convert(self, data: bytes) -> bytes:
        """Return a stored value in its present form. Raises `TypeChanged`."""
        if not self.is_needed:
            return data
        try:
            if self._needs_converter:
                data = encoder()(self.migrated(data))
            return self._write(self._read(data))  # this checks the value, and adds the defaults of new fields
        except TypeChanged:
            raise
        except (TypeError, ValueError, OverflowError) as error:
            reason = next(iter(self.refusals + self._narrowings), "it does not fit after its migration: correct that")
            raise TypeChanged(f"a stored value of {self._subject} cannot be read ({error}): {reason}") from None

    def migrated(self, data: bytes) -> Any:
        """Return a stored value as builtin types, after the migrations of the types in it."""
        return self._convert(builtin(data))

    @functools.cached_property
    def _read(self) -> Callable[[bytes], Any]:
        """The decoder of this build's type. It is made late: a conversion between two other builds has no classes."""
        return checked_decoder(self._new.hint)

    @functools.cached_property
    def _write(self) -> Callable[[object], bytes]:
        """The encoder of this build's type. A model keeps the record of its unset fields, which commands may read."""
        return writer(self._new.hint, keeps_unset=True)

    # The plan. Each method returns the converter for one pair of parts, and records in the attributes what it finds.

    def _plan(self, old: Schema, new: Schema | None, place: Place, *, is_for_migration: bool) -> Converter:
        """Return the converter for a pair of parts, and plan each pair only once. `new` is None if `old` is gone."""
        # A union has no present form of its own: `_plan_inner_classes` looks up each of its members.
        if is_for_migration and old.kind != "union":
            new = present_form(old, new, self._named)
            if new is not None and new.name:
                # A class that this build still has must fit its present form, even inside a migration's argument.
                is_for_migration = False
        key = old, new, is_for_migration
        if key not in self._converters:
            # A type may contain itself. Its inner use gets this stand-in, which finds the finished converter later.
            self._converters[key] = lambda value: self._converters[key](value)
            if new is None or is_for_migration:
                self._converters[key] = self._plan_inner_classes(old, new, place)
            else:
                self._converters[key] = self._plan_pair(old, new, place)
        return self._converters[key]

    def _plan_inner_classes(self, old: Schema, new: Schema | None, place: Place) -> Converter:
        """Plan for a part that stays as it is stored, apart from the classes in it that this build still has."""
        if old.kind == "union":
            converters = {member: self._plan(member, new, place, is_for_migration=True) for member in old.members}
            return by_member(old, converters)
        return self._plan_parts(old, new, place, is_for_migration=True)

    def _plan_pair(self, old: Schema, new: Schema, place: Place) -> Converter:
        """Choose the plan that suits the kinds and versions of two parts, where the values must fit `new`."""
        if old.kind == "Any" and new.kind != "Any":
            # Such values are older than the type, and so older than its migrations. Each may or may not fit.
            self._narrowings.append(change_message(old, new, place))
            return self._plan(first_version_of(new), new, place, is_for_migration=False)
        if "union" in (old.kind, new.kind):
            return by_member(old, {member: self._plan_member(old, member, new, place) for member in old.members})
        if new.version != old.version and not self._is_old_certain:
            return unchanged  # a migration must run exactly once, and so only for the schema that is certain
        if new.version > old.version:
            return self._plan_migration(old, new, place)
        if new.version < old.version:
            return self._refusing(newer_version_message(old.name, old.version, new.version), lambda _: True)
        # The kind "other" is a class about which the schema says nothing.
        if new.kind in ("Any", "other") or old.kind == "other" or (old.kind, new.kind) == ("int", "float"):
            return unchanged
        if old.kind != new.kind or (old.kind == "tuple" and len(old.parts) != len(new.parts)):
            if not may_fit(old, new):
                self.refusals.append(change_message(old, new, place))
                return unchanged  # the decoder refuses each value
            self._narrowings.append(change_message(old, new, place))

        checks = self._plan_checks(old, new, place)
        convert_parts = self._plan_parts(old, new, place, is_for_migration=False)
        return _chain(*checks, convert_parts, *self._plan_declared_fields(old, new))

    def _plan_parts(self, old: Schema, new: Schema | None, place: Place, *, is_for_migration: bool) -> Converter:
        """Plan for the fields of a record, or the items of a container. A part that is gone need not fit anything."""
        converters = dict[str, Converter]()
        for key, (part, new_part) in paired_parts(old, new).items():
            # Messages name a field, and for the item of a container, the field that has the container. An `old` without
            # a name is a container too, such as a dict that has become a record.
            is_field = new is not None and old.name and new.is_record
            part_place = Place.of_field(new, key) if new is not None and is_field else place
            converters[key] = self._plan(
                part, new_part, part_place, is_for_migration=is_for_migration or new_part is None
            )
        return over_parts(old, converters)

    def _plan_declared_fields(self, old: Schema, new: Schema) -> list[Converter]:
        """Plan for `aioraft.added` and `aioraft.removed`. The list is empty if they say nothing about these values."""
        declared, removed = declared_fields(new)
        # A field that reuses the name of a removed one is new, although the stored record has that key.
        added = {key: value for key, value in declared.items() if key not in old.parts or key in removed}
        gone = {key for key in removed if key in old.parts and key not in new.parts}
        if not (added or gone):
            return []
        self._needs_converter = True

        def add_and_remove(value: Any) -> Any:
            if is_map(value):
                missing = {key: builtin(default) for key, default in added.items() if key not in value}
                lost = {key: value[key] for key in gone if key in value}  # an outer migration may still ask for them
                return with_old_fields(without(value, *gone) | missing, lost, {})
            if new.kind == "row" and value.__class__ is list:
                return _row_with_declared_fields(value, old, new, added, gone)
            return value

        return [add_and_remove]

    def _plan_member(self, old_union: Schema, old: Schema, new_union: Schema, place: Place) -> Converter:
        """Plan for the values of `old`, one member of `old_union`, and mark them as `new_union` marks its members."""
        new = counterpart(old_union, old, new_union)
        if new is None:
            return self._plan_lost_member(old_union, old, new_union, place)
        convert = self._plan(old, new, place, is_for_migration=False)

        # Scalars that are encoded alike, as in `UUID | str`, are wrapped with a label.
        if old_union.labels.get(old) != new_union.labels.get(new):
            self._needs_converter = True
        if new in new_union.labels:
            return _labelling(convert, new, new_union.labels[new])
        # Among several records, each value names its class under `TAG`.
        has_right_tag = old_union.is_tagged and old.name == new.name
        if new.kind == "record" and new_union.is_tagged and not has_right_tag:
            self._needs_converter = True
            return _tagging(convert, old.name, new.name)
        return convert

    def _plan_lost_member(self, old_union: Schema, old: Schema, new_union: Schema, place: Place) -> Converter:
        """Plan for a member that the union has lost. That is allowed as long as no stored value is of it."""
        if old.kind == "record" and new_union.records:
            # The decoder might take such a value for another record, so it is refused here.
            remaining = [record.name for record in new_union.records]

            def is_of_lost_class(value: Any) -> bool:
                if is_map(value) and TAG in value:
                    return value[TAG] not in remaining
                return self._is_old_certain  # otherwise it may be from a build that has only the remaining record

            remedy = f"keep {old} in the union; a migration of it can return an instance of another member"
            message = f"{place.name} was {old_union} and is {new_union} now: {remedy}"
            return self._refusing(message, is_of_lost_class, affects_all=False)

        # If None is all that the two have in common, the type was changed, and not merely narrowed.
        members = [member for member in old_union.members if member.kind != "None"]
        are_all_lost = all(counterpart(old_union, member, new_union) is None for member in members)
        findings = self.refusals if are_all_lost and old.kind != "None" else self._narrowings
        findings.append(change_message(old_union, new_union, place))
        return unchanged  # the decoder refuses these values

    def _plan_migration(self, old: Schema, new: Schema, place: Place) -> Converter:
        """Plan for a type whose stored version is older: convert the classes inside it, then run the migrations."""
        self._needs_converter = True
        convert_inner = self._plan_parts(old, new if new.kind == old.kind else None, place, is_for_migration=True)
        previous = _with_trivial_origins(old)
        contains_itself = any(new in part.walk() for part in new.parts.values())
        is_outermost = new is self._new and not self._is_for_migration and not contains_itself

        def migrate(value: Any) -> Any:
            value = convert_inner(value)
            stored: dict[str, Any] = value if is_map(value) else {}
            value, earlier_fields = self._run_migrations(value, previous, new, is_outermost=is_outermost)
            if not is_map(value):
                return value
            if UNSET_KEY in stored:
                value[UNSET_KEY] = unset_keys(value, stored, new)
            if TAG in stored:  # it is in a union. The function's own tag wins, since it may return another member.
                value = {TAG: new.name} | value
            if is_outermost:
                return value
            # The migration of an outer type may still ask for a field that these migrations have replaced.
            replaced = without(earlier_fields, *new.parts)
            return with_old_fields(value, replaced, dict.fromkeys(replaced))

        return migrate

    def _run_migrations(
        self, value: Any, old: Schema, new: Schema, *, is_outermost: bool
    ) -> tuple[Any, dict[str, Any]]:
        """Run the migrations from the version of `old` to that of `new`. Also return the fields of all their arguments.

        `is_outermost`: no other type's migration gets the result.
        """
        is_record = old.kind == "record" and is_map(value)
        if is_record:
            value = without(value, TAG, UNSET_KEY)
        earlier_fields, old_field_keys = dict[str, Any](), set[str]()
        for version in range(old.version, new.version):
            if version > old.version and is_map(value):
                value.pop(TAG, None)  # the function before has returned an instance
            is_record = is_record and is_map(value) and new.kind == "record"
            if is_record:
                earlier_fields |= value
            # Only the first function's argument has a known schema.
            call = MigrationCall(value, old, is_previous_exact=version == old.version)
            is_last = is_outermost and version + 1 == new.version
            result = self._runner.run_for_type(call, new, version, is_last=is_last)
            base = base_with_migration(new.cls, version + 1) if is_record and is_map(result) else None
            if base is not None:  # the function was written for a base class
                result = with_fields_of_subclass(result, value, schema_of(base), new)
            value = result
            old_field_keys |= call.old_field_keys
        if old_field_keys:
            value = over_records(value, new, functools.partial(unlist_old_fields, old_field_keys), old_field_keys)
        return value, earlier_fields

    # The changes after which a decoder would return a wrong value, and no error

    def _plan_checks(self, old: Schema, new: Schema, place: Place) -> list[Converter]:
        """Return the converters that refuse the values of `old` which the decoder of `new` would silently misread."""
        if new.kind == "record" and old.kind == "dict":  # the decoder would drop the keys that are no fields

            def has_other_keys(value: Any) -> bool:
                return is_map(value) and not value.keys() <= new.parts.keys()

            return [self._refusing(change_message(old, new, place), has_other_keys, affects_all=False)]
        if old.kind != new.kind:
            return []
        if old.detail != new.detail:  # the members of an enum or literal, or the options of a Struct
            self._narrowings.append(f"the declaration of {new} has changed: {remedy_for(place.type_to_migrate(new))}")
        if new.kind == "enum" and self._is_old_certain:  # a number alone does not show which build has written it
            moved = moved_members(old, new)
            if moved is not None:
                return [self._refusing(moved.message, moved.affects)]
        if new.is_record:
            return self._plan_field_checks(old, new)
        return []

    def _plan_field_checks(self, old: Schema, new: Schema) -> list[Converter]:
        """As `_plan_checks`, for two records: fields that are reused, moved, swapped or new, or have other defaults."""
        declared, removed = declared_fields(new)
        checks = self._plan_reused_names(old, new)
        if new.kind == "row":
            checks += self._plan_positions(old, new)
            new_fields = new.fields[len(old.parts) :]
        else:
            new_fields = [field for field in new.fields if field.key not in old.parts]
            gone = [key for key in old.parts if key not in new.parts and key not in removed]
            if gone and new_fields:  # perhaps a rename, after which the decoder would return the default
                message = swap_message(new, gone[0], new_fields[0].key)
                checks.append(
                    self._refusing(message, lambda value: is_map(value) and not value.keys().isdisjoint(gone))
                )

        for field in new_fields:
            self._adds_fields = True
            if field.key not in declared:
                self._check_default(new, field)
        return checks + self._plan_omitted_defaults(old, new)

    def _plan_reused_names(self, old: Schema, new: Schema) -> list[Converter]:
        """Plan for a field that `new` declares as removed while it has another of that name, unlike `old`."""
        # A record without traits is from a release of aioraft that stored none. Its field may be the new one already.
        if not (self._is_old_certain and old.traits):
            return []
        declared, removed = declared_fields(new)
        _, removed_before = declared_fields(old)
        checks = list[Converter]()
        for key in removed:
            if key not in old.parts or key not in new.parts or key in removed_before:
                continue
            # This always counts among the `refusals`, which keep entries from being proposed and applied: an entry
            # does not name its sender's build, so it could mean either field.
            message = f"{new}.{key} is another field now: remove it in a release of its own, or {remedy_for(new)}"
            refuse = self._refusing(message, lambda _: True)
            # A snapshot has one schema. Its values lose the old field, and get the value that `added` declares.
            can_reset = key in declared and new.kind == "record"
            checks.append(functools.partial(_without_field, key) if can_reset else refuse)
        return checks

    def _plan_positions(self, old: Schema, new: Schema) -> list[Converter]:
        """Plan for two rows, which are stored by positions. A field may get another name, but not another position."""
        _, removed = declared_fields(new)
        moved = [
            old_key
            for old_key, new_key in zip(old.parts, new.parts, strict=False)
            if old_key != new_key and (old_key in new.parts or old_key in removed or new_key in old.parts)
        ]
        checks = list[Converter]()
        if moved and self._is_old_certain:  # a row has no keys that could show which build has written it
            message = f"{new}.{moved[0]} has another position than it was stored with: {remedy_for(new)}"
            checks.append(self._refusing(message, lambda _: True))
        if len(new.parts) < len(old.parts):
            self._narrowings.append(f"{new}.{[*old.parts][-1]} is gone: {remedy_for(new)}")
        return checks

    def _check_default(self, record: Schema, field: Field) -> None:
        """Add a refusal unless a new field has a default for older values that is the same on every node."""
        remedy = remedy_for_added(record, field.key)
        if field.default is None:
            self.refusals.append(f"{record}.{field.key} is new and has no default: give it one, or {remedy}")
        elif field.is_fresh:
            self.refusals.append(
                f"{record}.{field.key} is new, and its default_factory may give each node another value: give it a "
                f"constant default, or {remedy}"
            )

    def _plan_omitted_defaults(self, old: Schema, new: Schema) -> list[Converter]:
        """A Struct with `omit_defaults` does not store a default. If that changes, such values would change with it."""
        if not self._is_old_certain:  # the value may be from this build, and mean the new default
            return []
        checks = list[Converter]()
        new_defaults = new.detail.get("defaults", {})
        for key, old_default in old.detail.get("defaults", {}).items():
            if new_defaults.get(key, old_default) != old_default:
                message = f"the default of {new}.{key} has changed, and stored values leave it out: {remedy_for(new)}"
                checks.append(self._refusing(message, functools.partial(_lacks_field, key)))
        return checks

    def _refusing(self, message: str, affects: Callable[[Any], bool], *, affects_all: bool = True) -> Converter:
        """Return a converter that refuses the values which a change `affects`.

        `affects_all`: an ordinary value is affected, so the build is refused before any is read. Otherwise the build
        may run as long as no such value is stored.
        """
        self._needs_converter = True
        findings = self.refusals if affects_all else self._narrowings
        findings.append(message)

        def refuse_affected(value: Any) -> Any:
            if affects(value):
                raise TypeChanged(f"a stored value of {self._subject} cannot be read: {message}")
            return value

        return refuse_affected


def _with_trivial_origins(schema: Schema) -> Schema:
    """Return a copy of a stored schema in which each field is its own origin.

    `MigrationCall` finds the fields by those.
    """
    copy = load(dump(schema, {}), [])
    for record in copy.walk():
        if record.is_record:
            record.origins = {key: Origin(key, None, part) for key, part in record.parts.items()}
    return copy


def _row_with_declared_fields(row: list[Any], old: Schema, new: Schema, added: dict[str, bytes], gone: set[str]) -> Any:
    """Follow `added` and `removed` in a record that is stored by positions, and so can only change at its end."""
    start = first_position(new)
    class_defaults = traits_in(new)[0].get("defaults", {})
    missing = [added.get(key, class_defaults.get(key)) for key in new.parts][len(row) - start :]
    further_stored_keys = [*old.parts][len(new.parts) :]
    if gone.issuperset(further_stored_keys):
        row = row[: start + len(new.parts)]
    # A row has no gaps, so it ends before the first field without a default.
    return [*row, *(builtin(default) for default in itertools.takewhile(bool, missing) if default)]


# Converters. They pass on a value of an unexpected form, which the decoder then refuses.


def _without_field(key: str, value: Any) -> Any:
    """Return a record without one field."""
    return without(value, key) if is_map(value) else value


def _lacks_field(key: str, value: Any) -> bool:
    """Whether a record may lack a field. One that is stored by positions has no keys to show otherwise."""
    return not is_map(value) or key not in value


def _chain(*converters: Converter) -> Converter:
    """Return the converter that passes a value through these in turn."""
    if len(converters) == 1:  # most parts have no checks, and this saves a call for each of their values
        return converters[0]

    def convert_in_turn(value: Any) -> Any:
        for convert in converters:
            value = convert(value)
        return value

    return convert_in_turn


def _tagging(convert: Converter, old_name: str, new_name: str) -> Converter:
    """Return a converter that runs `convert` on a record of the class `old_name`, and tags it as `new_name`."""

    def is_of_old_class(value: Any) -> bool:
        return is_map(value) and bool(value.get(TAG, old_name) == old_name)

    def convert_and_tag(value: Any) -> Any:
        if is_map(value) and not is_of_old_class(value):
            return value  # a build that has the new union already has written it
        value = convert(value)
        if not is_of_old_class(value):
            return value  # a migration has returned another member
        return {TAG: new_name} | without(value, TAG)

    return convert_and_tag


def _labelling(convert: Converter, member: Schema, label: str) -> Converter:
    """Return a converter that runs `convert` on a scalar, and wraps it with the label of this member of a union."""
    read = Reading().of(member)

    def convert_and_label(value: Any) -> Any:
        if is_labelled(value):
            return value  # a build that has the new union already has written it
        value = convert(value)
        try:
            read(encoder()(value))
        except ValueError:
            return value  # likewise, as the builtin member, which needs no label
        return {TAG: label, VALUE_KEY: value}

    return convert_and_label
