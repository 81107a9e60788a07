"""`Migrating`: translates a stored value for a reader, and runs the application's migrations, which replicas lack.

An *old field* is a stored field that this build's record no longer has under that name.
"""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Mapping
from typing import Any

from ...._binding._codec._lowering import unchanged
from ...._binding._codec._schemas import TAG, UNSET_KEY, Origin, Schema, schema_of
from ...._binding._codec._values import builtin
from .._describe._encoding import schema_digest
from .._describe._error_hints import Place, change_message, missing_migration_message, remedy_for
from .._describe._field_identity import matching_keys, previous_names
from .._describe._migrations import TypeChanged, base_with_migration, retired
from .._describe._schema_pairing import counterpart, moved_members, paired_parts, present_form
from ._migration_call import MigrationCall
from ._migration_function_runner import MigrationRunner
from ._old_fields_in_migrations import unlist_old_fields, with_fields_of_subclass, with_old_fields, with_present_keys
from ._translation import KEPT_SUFFIX, DistinctNames, Misfit, Mode, Translation, values_of
from ._value_traversal import Converter, fields_in, is_map, over_records, unset_keys, without


class Migrating(Translation):
    """A `Translation` that also runs migrations.

    A migration gets a value as the last build before it has declared it, with its inner types as they are in this
    build. Those inner records still find the stored fields that they have lost since: see `_old_fields_in_migrations`.
    """

    is_dry_run = False

    def __init__(
        self,
        old: Schema,
        new: Schema,
        distinct_names: DistinctNames,
        local_parts: Mapping[Schema, Schema],
        mode: Mode = Mode.PLAIN,
    ) -> None:
        """`new` is parsed from the log, and has no classes.

        `local_parts` has this build's type for each of its parts.
        """
        self._local_parts = local_parts
        self._named = {part.name: part for part in local_parts if part.name}
        self._runner = MigrationRunner(is_dry_run=self.is_dry_run)
        self.narrowings: list[str] = []
        """The changes that some values of `old` do not survive, and for which a migration is the remedy. A queue is
        refused for these, because its stored jobs do not show which values other members will still write."""
        super().__init__(old, new, distinct_names, mode)

    def _between(self, old: Schema, new: Schema) -> Translation:
        """Return a `Migrating` for two other schemas. It converts defaults and old fields, to which no mode applies."""
        return type(self)(old, new, self._distinct_names, self._local_parts)

    def _left_to_reader(self, problem: str, place: Place) -> Converter:
        """Pass the value on unchanged: this is the reader, whose decoder gets the value next and checks it."""
        self.may_fail = True
        return unchanged

    def _plan_scalar(self, old: Schema, new: Schema, place: Place) -> Converter:
        """Plan for a type without parts, and record in `narrowings` if the type takes fewer values now."""
        moved = moved_members(old, new) if old.kind == new.kind == "enum" else None
        old_values = values_of(old)  # empty unless it was an enum or literal too
        if moved is not None:
            self.narrowings.append(moved.message)
        elif new.kind in ("enum", "literal") and not (old_values and old_values <= values_of(new)):
            self.narrowings.append(f"{place.name} takes fewer values now: {remedy_for(place.type_to_migrate(new))}")
        elif old.kind in ("str", "float") and new.kind not in (old.kind, "Decimal"):
            # Not every text is a UUID, and not every float an int. A Decimal is taken to hold both.
            self.narrowings.append(change_message(old, new, place))
        return super()._plan_scalar(old, new, place)

    def _plan_member(self, old_union: Schema, old: Schema, new_union: Schema, place: Place) -> Converter:
        """Plan for one member of a union, and record in `narrowings` if the union has lost that member."""
        # A record does not count, or it could never leave the union of a queue: no migration can stand in for it.
        if counterpart(old_union, old, new_union) is None and not old.is_record:
            self.narrowings.append(change_message(old_union, new_union, place))
        return super()._plan_member(old_union, old, new_union, place)

    def _plan_record(self, old: Schema, new: Schema) -> Converter:
        """Plan for two records. The result also finds its old fields, in case an outer migration asks for them."""
        translate = super()._plan_record(old, new)
        keys = matching_keys(old, new)
        lost = {key: self._plan_lost_field(part) for key, part in old.parts.items() if key not in keys}
        present_keys = {name: key for key in new.parts for name in previous_names(new, key)} | keys
        renamed: dict[str, Any] = {name: key for name, key in present_keys.items() if name not in new.parts}
        has_extra_fields = old.traits.get("unknown") == "kept"
        if new.kind != "record" or not (lost or renamed or has_extra_fields):  # a row is a list, and has no names
            return translate

        def translate_with_old_fields(value: Any) -> Any:
            stored, result = fields_in(old, value), translate(value)
            old_fields: dict[str, Any] = without(stored, *old.parts, TAG, UNSET_KEY) if has_extra_fields else {}
            for key in lost.keys() & stored:
                first_key = old.origins[key].first_key
                # The migration may have been written before or after the field was renamed.
                old_fields[key] = old_fields[first_key] = lost[key](stored[key])
                is_name_reused = key in new.parts and new.field_history.excludes(key, first_key)
                if is_name_reused:
                    # The new field of that name hides it. So it also gets a key that no field can have, under which
                    # `MigrationCall.with_old_meanings` looks for it.
                    old_fields[first_key + KEPT_SUFFIX] = old_fields[key]
            # A renamed field is found under its previous names too. The record remembers which field each of these
            # stands for, so that an edit under the previous name reaches this build's field.
            successors = {name: key for name, key in renamed.items() if key in result}
            old_fields |= {name: result[key] for name, key in successors.items()}
            return with_old_fields(result, old_fields, successors)

        return translate_with_old_fields

    def _may_be_model(self, record: Schema) -> bool:
        """Whether this build has a model of that name. A migration must not find `UNSET_KEY` in any other record."""
        return any(part.name == record.name and part.style == "model" for part in self._local_parts.values())

    def _plan_lost_field(self, old: Schema) -> Converter:
        """Plan for a field that this build's record lacks.

        A migration may move it, so it gets this build's form too.
        """
        if not any(part.name in self._named for part in old.walk()):  # it contains none of this build's classes
            return unchanged
        present = self._named.get(old.name) or self._with_present_parts(old, None, {})
        # Planned apart, and only when it is needed, since its problems must not refuse the whole value.
        translation = functools.cache(lambda: self._between(old, present))

        def translate_if_possible(value: Any) -> Any:
            try:
                return translation().convert(value)
            except Misfit:  # most migrations do not use the field at all
                return value

        return translate_if_possible

    def _plan_migration(self, old: Schema, new: Schema, place: Place) -> Converter:
        """Plan for a type whose stored version is older: bring a value into the first migration's form, and run all."""
        # A schema that this build has no type for is its own stand-in. It has no functions, and so is refused below.
        local = self._local_parts.get(new, new)
        for version in range(old.version, new.version):
            if local.migrations.get(version + 1, retired) is retired:  # the function is missing, or was given up
                message = missing_migration_message(new, version)
                self.refusals.append(message)  # for callers that check the schemas before there is a value
                return self._refusing(message, place)  # fails each read of such a value
        self.may_fail = True  # a migration may raise

        last_schemas = _last_schema_of_each_version(new)
        expected = _with_stray_fields(last_schemas.get(old.version, old), old, new)
        # If a migration has changed the kind, as from a tuple to a record, the parts cannot be paired by their places.
        present = new if new.kind == expected.kind else None
        prepare = self._plan(old, self._with_present_parts(expected, present, {}), place)
        migrated_types = [part for part in self._local_parts if part.version > 1]
        is_outermost = not any(new in inner.walk() for outer in migrated_types for inner in outer.parts.values())
        chain = _MigrationChain(self._runner, old, expected, new, local, last_schemas, is_outermost=is_outermost)

        keeps_unset = Mode.KEEPS_UNSET in self._mode and local.style == "model"

        def migrate(value: Any) -> Any:
            stored = prepare(value)
            try:
                result = chain.run(stored)
            except TypeChanged as error:
                raise Misfit(str(error), local.name) from error.__cause__
            if keeps_unset and is_map(stored) and is_map(result):
                result[UNSET_KEY] = unset_keys(result, stored, local)
            return result

        return migrate

    def _with_present_parts(self, old: Schema, new: Schema | None, made: dict[Schema, Schema]) -> Schema:
        """Return a copy of `old` in which each inner class, at any depth, has the form that this build gives it.

        `new` is this build's type at the place of `old`, if that is known. `made` ends types that contain themselves.
        """
        if old in made:
            return made[old]
        copy = made[old] = dataclasses.replace(old, parts={})
        for key, (part, paired) in paired_parts(old, new).items():
            present = new if old.kind == "union" else paired  # the members of a union have no fixed places
            if part.kind != "union":
                present = present_form(part, present, self._named)
                if present is not None and present.name:
                    copy.parts[key] = present
                    continue
            # A union, a container, or a class that is gone: the classes inside it may still exist.
            copy.parts[key] = self._with_present_parts(part, present, made)
        return copy


class DryRunMigrating(Migrating):
    """Migrates for a new build, which may still be refused: every error of a migration about a value counts."""

    is_dry_run = True


class _MigrationChain:
    """Runs the migrations of one type in turn, from the version of the stored `old` to that of this build's `new`."""

    def __init__(
        self,
        runner: MigrationRunner,
        old: Schema,
        expected: Schema,
        new: Schema,
        local: Schema,
        last_schemas: Mapping[int, Schema],
        *,
        is_outermost: bool,
    ) -> None:
        """`expected` is the schema of the first migration's argument, and `local` this build's type for `new`.

        `last_schemas` lacks the versions that the cluster has skipped. `is_outermost`: no type with a migration
        contains this one, so no other migration gets the result.
        """
        self._runner = runner
        self._old = old
        self._expected = expected
        self._new = new
        self._local = local
        self._last_schemas = last_schemas
        self._is_outermost = is_outermost
        self._versions = range(old.version, new.version)
        self._bases = {version: base_with_migration(local.cls, version + 1) for version in self._versions}

        parts = [*new.walk()]
        self._has_renames = any(previous_names(part, key) for part in parts for key in part.origins)
        self._has_reused_names = any(
            part.parts.keys() & (part.field_history.removed | part.field_history.rename_targets)
            for part in parts
            if part is not new
        )
        self._minds_unknown_fields = any(part.is_tagged or "unknown" in part.traits for part in parts)

    def run(self, value: Any) -> Any:
        """Return a value in this build's version. Raises `TypeChanged`."""
        earlier_fields, old_field_keys = dict[str, Any](), set[str]()
        for version in self._versions:
            previous = self._last_schemas.get(version, self._old)
            is_record = is_map(value) and previous.kind == "record"
            if is_record:
                value = without(value, TAG, UNSET_KEY)
                earlier_fields |= value
            is_exact = version in self._last_schemas or version == self._old.version
            call = MigrationCall(value, previous, is_previous_exact=is_exact)
            value = self._run_one(call, version, value if is_record else None)
            old_field_keys |= call.old_field_keys

        # This walk gives renamed fields their present keys, and takes old fields out. Most decoders drop unknown
        # keys by themselves, so the latter alone rarely calls for it.
        if self._has_renames or (old_field_keys and (self._minds_unknown_fields or not self._is_outermost)):
            value = over_records(value, self._new, functools.partial(unlist_old_fields, old_field_keys), old_field_keys)
        if self._is_outermost or self._new.kind != "record":
            return value
        # The migration of an outer type may still ask for a field that these migrations have replaced.
        replaced = without(earlier_fields, *self._new.parts)
        return with_old_fields(value, replaced, dict.fromkeys(replaced))

    def _run_one(self, call: MigrationCall, version: int, argument: Any) -> Any:
        """Run the migration from `version` to the next, and give its result the last schema of that next version.

        `argument` has the fields that the function gets. It is None if the type was no record in `version`.
        """
        next_schema = self._last_schemas.get(version + 1, self._new)
        is_last = self._is_outermost and version == self._versions[-1]
        result = self._runner.run_for_type(call, self._local, version, is_last=is_last)

        # If an inner record has given a name to another field since, the function means the old field.
        second_call = call.with_old_meanings() if self._has_reused_names else None
        if second_call is not None:
            second_result = self._runner.run_for_type(second_call, self._local, version, is_last=False)
            result = call.with_present_meanings(second_result, result, next_schema)
        if not is_map(result):  # all that follows is about fields
            return result

        given_fields: Any = {} if argument is None else argument
        if self._new.field_history.added:
            result = without(result, *_left_to_class_defaults(call.returned, given_fields, self._local, self._new))
        base = self._bases[version]
        if base is not None and argument is not None:  # the function was written for a base class
            result = with_fields_of_subclass(result, argument, schema_of(base), next_schema)
        if version + 1 not in self._last_schemas:  # the cluster has skipped that version, so its fields are not known
            return result
        if TAG not in result:  # an instance, which has a tag, has only the fields of this build's class
            for key in _keys_of_old_fields(result, given_fields, self._expected, next_schema):
                del result[key]
        return _with_later_fields(result, next_schema)


def _last_schema_of_each_version(new: Schema) -> dict[int, Schema]:
    """Return the last schema that a type has had in each version that the cluster has run, up to this build's `new`."""
    last_schemas = {new.version: new}
    later = new
    while later.before_migration is not None and later.before_migration.version < later.version:
        later = _with_declared_additions(later.before_migration, later)
        last_schemas[later.version] = later
    return last_schemas


def _with_declared_additions(earlier: Schema, later: Schema) -> Schema:
    """Return the record `earlier`, with the defaults that `aioraft.added` declares only in `later`, after a migration.

    So that line also corrects what the migration gets for a value that lacks the field.
    """
    corrected = dict[str, Origin]()
    for earlier_key, key in matching_keys(earlier, later).items():
        if key not in later.field_history.added:
            continue
        if earlier_key not in earlier.origins or earlier_key in earlier.field_history.added:
            continue  # it is no field, or had a declaration of its own
        # If the migration has changed the field's type, the declared value is no valid argument for it.
        if schema_digest(earlier.parts[earlier_key]) == schema_digest(later.parts[key]):
            corrected[earlier_key] = later.origins[key]._replace(first_key=earlier.origins[earlier_key].first_key)
    if not corrected:
        return earlier
    field_history = earlier.field_history._replace(added=earlier.field_history.added.union(corrected))
    return dataclasses.replace(earlier, origins=earlier.origins | corrected, field_history=field_history)


def _with_stray_fields(previous: Schema, stored: Schema, new: Schema) -> Schema:
    """Return the schema of a migration's argument: `previous`, the last before it, with further fields of `stored`.

    Those are the fields of a client, or of a release that was rolled back. A field that `previous` has dropped stays
    out, unless this build's schema `new` has it again.
    """
    if not previous.kind == stored.kind == "record":
        return previous
    known = {*matching_keys(stored, previous), *previous.parts}
    stray = {
        key: origin
        for key, origin in stored.origins.items()
        if key not in known and (origin.first_key not in previous.lost_first_keys or key in new.parts)
    }
    if not stray:
        return previous
    optional = previous.traits.get("defaults", {}) | dict.fromkeys(stray)  # a value may lack them
    return dataclasses.replace(
        previous,
        parts=previous.parts | {key: stored.parts[key] for key in stray},
        origins=previous.origins | stray,
        traits={**previous.traits, "defaults": optional},
    )


def _left_to_class_defaults(instance: Any, argument: Any, local: Schema, record: Schema) -> list[str]:
    """Return the fields with `aioraft.added` that a migration has not set in the `instance` that it has returned.

    The instance has the class's default for them, which is meant for new values. They must get the declared value
    instead. `local` is this build's type for `record`.
    """
    if instance.__class__ not in local.cls.__mro__:  # it is a dict, or of another class
        return []
    fields_set = getattr(instance, "model_fields_set", None)  # only pydantic records which fields were given
    found = list[str]()
    for field in local.fields:
        # The instance of a base class lacks the fields of the subclass.
        if field.key not in record.field_history.added or not field.default or not hasattr(instance, field.name):
            continue
        if not argument.keys().isdisjoint((field.key, *previous_names(record, field.key))):
            continue  # the stored value has had the field, so the function's result counts
        if fields_set is None:
            is_unset = getattr(instance, field.name) == field.default()
        else:
            is_unset = field.name not in fields_set
        if is_unset:
            found.append(field.key)
    return found


def _keys_of_old_fields(result: Any, argument: Any, expected: Schema, record: Schema) -> set[str]:
    """Return the keys in a migration's result that stand for old fields, whose names `record` has given to others.

    `expected` is the schema of `argument`. The new fields must not get these values. A field is a pair here, of its key
    and its first key, and `excludes` says whether a `removed` or a `rename` declares it to be none of `record`'s.
    """
    history = record.field_history
    if not (history.removed or history.rename_targets):  # only these two declarations free a name
        return set()
    listed = result.keys() & record.parts.keys()
    # An old field is one that `record` has lost after the migration, or one that the function has merely passed on.
    passed_on = {
        (key, origin.first_key)
        for key, origin in expected.origins.items()
        if key in listed and argument.get(key) == result[key]
    }
    return {
        key
        for key, first_key in history.lost | passed_on
        if key in listed and first_key != record.origins[key].first_key and history.excludes(key, first_key)
    }


def _with_later_fields(result: Any, record: Schema) -> Any:
    """Give a migration's result the fields that `record` has gained or renamed since that was written.

    Works in place.
    """
    if result.get(TAG, record.name) != record.name:  # it has returned another member of the union
        return result
    if result.keys() >= record.origins.keys():  # nothing is missing, which is the usual case
        return result
    listed = with_present_keys(result, record).keys()
    for key, origin in record.origins.items():
        # A class that derives fields, as in `__post_init__`, computes a missing one itself, unless `added` declares it.
        is_left_to_hook = record.traits.get("derives") and key not in record.field_history.added
        if key not in listed and origin.default is not None and not is_left_to_hook:
            result[key] = builtin(origin.default)
    return result
