"""`MigrationCall`: builds the argument of one migration for one value, and carries the result on to the next one.

The function was written for the *previous* build: the last one before the migration. Its inner records may have lost
fields since, and each such old field is in one of two states:

- *Listed*: it was removed. The function sees it as an ordinary key, also in a loop or a copy.
- *Hidden*: it was renamed, or an inner migration has replaced it. The function finds it by its name only, because a
  loop over its record would otherwise meet the value twice.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from ...._binding._codec._lowering import encoder
from ...._binding._codec._schemas import Schema
from ...._binding._codec._values import builtin
from .._describe._migrations import TypeChanged
from ._old_fields_in_migrations import deep_copy, old_fields_of, successors_of, with_old_fields
from ._translation import KEPT_SUFFIX
from ._value_traversal import is_map, over_records

_UNKNOWN: Final = Schema("Any")


class MigrationCall:
    """One call of one migration function, for one value."""

    def __init__(
        self, value: Any, previous: Schema = _UNKNOWN, *, is_previous_exact: bool = True, lists_hidden: bool = False
    ) -> None:
        """`previous` is the value's schema in the previous build.

        If the cluster has skipped that build, it is an earlier schema, and not `is_previous_exact`: which fields the
        function expects is not known then.
        """
        self._value = value
        self._previous = previous
        self._is_previous_exact = is_previous_exact
        self._lists_hidden = lists_hidden
        self._hidden_values: dict[str, list[Any]] = {}
        """Copies of the values that each hidden key has had, in any record."""
        self._successors: dict[frozenset[str], dict[str, str | None]] = {}
        """What has become of the hidden fields of each record. The function may copy and move a record, so that is
        recognised by its present keys."""
        self._replaced: list[tuple[str, Any, Any]] = []
        """For each field that an inner migration has replaced: its key, the value that the function got, and a copy."""
        self._reused_keys: dict[str, set[str]] = {}
        """The keys that stand for another field than in the previous build, by the name of their record."""
        self.old_field_keys: set[str] = set()
        """The keys of all old fields that the argument has had, listed or hidden."""
        self.returned: Any = None
        """The function's result, before it is encoded."""
        self.error_with_removed_fields: Exception | None = None
        """What the function has raised while those were listed, if it has then succeeded without them."""

    # Calling the function

    def call(self, function: Callable[[Any], Any]) -> Any:
        """Call the migration with this call's argument, and return its result, which is also kept in `returned`."""
        self.returned = self._call_with_fallbacks(function)
        return self.returned

    def _call_with_fallbacks(self, function: Callable[[Any], Any]) -> Any:
        """Call the function with the removed fields listed. If it raises, try two other forms of its argument."""
        try:
            return function(over_records(deep_copy(self._value), self._previous, self._add_old_fields))
        except Exception as error:
            if not self.old_field_keys:  # the other forms would be the same
                raise
            self.error_with_removed_fields = error
        try:
            # It may take only this build's fields, as `Address(**old["address"])` does.
            return function(deep_copy(self._value))
        except Exception:
            self.error_with_removed_fields = None
            if self._lists_hidden or not self._hidden_values:  # there is nothing more to list
                raise
        # It may need a hidden field in a copy, as `dict(old["address"])["phone"]` does.
        self._lists_hidden = True
        return self._call_with_fallbacks(function)

    def error_in_disguise(
        self, function: Callable[[Any], Any], disguise: Callable[[str, Any], tuple[str, Any]]
    ) -> Exception | None:
        """Return what the function raises if `disguise` has replaced the key and value of each listed old field.

        The function still finds the real fields by their names. This call's own state does not change.
        """
        experiment = MigrationCall(
            self._value, self._previous, is_previous_exact=self._is_previous_exact, lists_hidden=self._lists_hidden
        )

        def add_disguised_fields(fields: Any, record: Schema) -> Any:
            present_keys = {*fields}
            experiment._add_old_fields(fields, record)
            for key in [key for key in fields if key not in present_keys]:
                new_key, value = disguise(key, dict[str, Any].pop(fields, key))  # its own `pop` would forget the field
                fields[new_key] = value
            return fields

        argument = over_records(deep_copy(self._value), self._previous, add_disguised_fields)
        try:
            function(argument)
        except Exception as error:
            return error
        return None

    def _add_old_fields(self, fields: Any, record: Schema) -> Any:
        """Give one record of the argument the fields that it had as `record`, in the previous build. Works in place."""
        listed = fields.keys()
        old_fields, successors = old_fields_of(fields), successors_of(fields)
        hidden = dict[str, str | None]()
        for key, (first_key, default, _) in record.origins.items():
            if key in listed:
                continue
            if not self._is_previous_exact and key not in successors:
                # The skipped build may have removed this field already. A renamed or replaced one stays hidden, and so
                # does no harm.
                continue
            self.old_field_keys.add(key)
            stored_key = key if key in old_fields else first_key  # the value may be older than a rename
            if stored_key not in old_fields:
                # The value is older than the field, and the previous build has read its default. If the class computes
                # missing fields in a hook, the default is not what that build has read.
                if default is not None and not record.traits.get("derives"):
                    fields[key] = builtin(default)
            elif stored_key not in successors:
                fields[key] = deep_copy(old_fields[stored_key])
            else:
                hidden[key], old_fields[key] = successors[stored_key], old_fields[stored_key]
                copy = deep_copy(old_fields[key])
                self._hidden_values.setdefault(key, []).append(copy)
                if hidden[key] is None:
                    self._replaced.append((key, old_fields[key], copy))
        if hidden:
            self._successors.setdefault(frozenset(listed - self.old_field_keys), {}).update(hidden)
            if self._lists_hidden:
                fields.update({key: old_fields[key] for key in hidden})
        return fields

    # Hidden fields that the function moves by copying their record, as `{**old, **old["address"]}` does

    def with_hidden_listed(self) -> MigrationCall | None:
        """Return a second call, in which a copy of a record has the hidden fields too. None if there are none."""
        if self._lists_hidden or not self._hidden_values:
            return None
        return MigrationCall(self._value, self._previous, is_previous_exact=self._is_previous_exact, lists_hidden=True)

    def add_moved_values(self, result: Any, second_result: Any, *, is_outermost: bool = True) -> None:
        """Give this call's `result` the hidden values that only the second call has found. Works in place.

        All else in the second result is ignored, because a loop has met those values twice. Only the outermost record
        may gain keys: in an inner one, a hidden key is just that record's own old field.
        """
        if result.__class__ is second_result.__class__ is list:
            for item, second_item in zip(result, second_result, strict=False):
                self.add_moved_values(item, second_item, is_outermost=False)
            return
        if not (is_map(result) and is_map(second_result)):
            return
        listed = dict(result)
        for key, second_item in second_result.items():
            if not is_outermost and key not in listed:
                continue
            # An empty field, which is what `.get(name, "")` gives for a name that a copy has lost, may take any hidden
            # value. One with a value gives way only to the field of its own name.
            candidates = [self._hidden_values.get(key, [])] if listed.get(key) else self._hidden_values.values()
            if any(second_item in values for values in candidates):
                result[key] = second_item
            else:
                self.add_moved_values(listed.get(key), second_item, is_outermost=False)

    # A name that an inner record has given to another field since the previous build

    def with_old_meanings(self) -> MigrationCall | None:
        """Return a second call, in which such a name has its old field's value. None if there is no such name."""

        def restore_old_fields(fields: Any, record: Schema) -> Any:
            for key, origin in record.origins.items():
                kept_key = origin.first_key + KEPT_SUFFIX  # where `Migrating` has put the field that lost its name
                if kept_key in fields:
                    fields[key] = fields[kept_key]
                    self._reused_keys.setdefault(record.name, set()).add(key)
            return fields

        value = over_records(deep_copy(self._value), self._previous, restore_old_fields)
        if not self._reused_keys:
            return None
        return MigrationCall(value, self._previous, is_previous_exact=self._is_previous_exact)

    def with_present_meanings(self, second_result: Any, result: Any, schema: Schema) -> Any:
        """Return the second call's result, in which each reused name has its present field's value from `result` again.

        `schema` is that of both results. Raises `TypeChanged` if they do not have the same records.
        """

        def reused_fields_in(value: Any) -> list[tuple[Any, str]]:
            found = list[tuple[Any, str]]()

            def collect(fields: Any, record: Schema) -> Any:
                found.extend((fields, key) for key in self._reused_keys.get(record.name, ()))
                return fields

            over_records(value, schema, collect, self.old_field_keys)
            return found

        previous, present = reused_fields_in(second_result), reused_fields_in(result)
        if len(previous) != len(present):
            raise TypeChanged(
                f"a migration of {self._previous} depends on a former field of {min(self._reused_keys)}, whose name is "
                "used again: call rewrite() in the former build, or use another name"
            )
        for (fields, key), (present_fields, _) in zip(previous, present, strict=True):
            if key in present_fields.keys():  # noqa: SIM118 (`in` also finds the old fields)
                fields[key] = present_fields[key]
            else:
                fields.pop(key, None)
        return second_result

    # The result

    def finish(self, result: Any, *, is_last: bool) -> Any:
        """Return the function's decoded result, with all that the next migration must see. Raises `TypeChanged`.

        `is_last`: no further migration gets it.
        """
        for key, value, copy in self._replaced:
            if self._is_changed(copy, value):
                # An inner migration has replaced the field, so an edit has no place. Passing it on unchanged is no
                # edit, and neither is the None that `.get()` gives on a copy.
                raise self._lost_edit_error(key)
        if is_last and not self._hidden_values:
            return result
        return self._carry_over(result, self._value)

    def _carry_over(self, after: Any, before: Any) -> Any:
        """Return `after`, a part of the result, with the old fields that `before` had at that place of the argument.

        Encoding the result has dropped them, and a later migration may still need them.
        """
        if after.__class__ is list:
            # If the length has changed, it is not known which item was which.
            is_same_length = before.__class__ is list and len(before) == len(after)
            items_before: Any = before if is_same_length else [None] * len(after)
            return [*map(self._carry_over, after, items_before)]
        if not is_map(after):
            return after

        # The outermost record is the migrated one itself: it has no hidden fields, and is the same however it changes.
        is_outermost = before is self._value
        successors = {} if is_outermost else self._apply_edits_of_hidden_fields(after)
        if not (is_map(before) and (is_outermost or self._agree(before, after))):
            before = {}  # it may be another record, which must not get this one's old fields
        after = {key: self._carry_over(item, before.get(key)) for key, item in after.items()}
        renamed = {previous_key: key for previous_key, key in successors.items() if key in after}
        old_fields = old_fields_of(before) | {previous_key: after[key] for previous_key, key in renamed.items()}
        return with_old_fields(after, old_fields, successors_of(before) | renamed)

    def _apply_edits_of_hidden_fields(self, record: Any) -> dict[str, str | None]:
        """Move what the function has written under a previous name in one record of its result to the present name.

        Works in place, and returns the successors of that record's hidden fields. Raises `TypeChanged`.
        """
        present_keys = record.keys() - self.old_field_keys
        successors = next(
            (found for keys, found in self._successors.items() if keys - self.old_field_keys == present_keys),
            dict[str, Any](),
        )
        for key in successors.keys() & record.keys():
            value, successor = record.pop(key), successors[key]
            if successor is not None:
                record[successor] = value
            elif value not in (None, *self._hidden_values[key]):
                # An inner migration has replaced the field, so an edit has no place. Passing it on unchanged is none.
                raise self._lost_edit_error(key)
        return successors

    def _lost_edit_error(self, key: str) -> TypeChanged:
        """Return the error for a function that edits a field which no longer exists, so that the edit would be lost."""
        return TypeChanged(
            f"a migration of {self._previous} changes the field {key} of an inner record, whose own migration has run "
            "first and has replaced it: change the new field instead"
        )

    def _agree(self, before: Any, after: Any) -> bool:
        """Whether two records have the same values under all keys that they share, and so count as the same record."""
        return not any(self._is_changed(before[key], after[key]) for key in before.keys() & after.keys())

    def _is_changed(self, before: Any, after: Any) -> bool:
        """Whether two values differ in more than the old fields that this call has listed in them."""
        if is_map(before) and is_map(after):
            has_other_keys = bool((before.keys() ^ after.keys()) - self.old_field_keys)
            return has_other_keys or not self._agree(before, after)
        if before.__class__ is after.__class__ is list:
            return len(before) != len(after) or any(map(self._is_changed, before, after))
        # NaN is unequal to itself, so unequal values are compared again by their bytes.
        return bool(before != after) and encoder()(before) != encoder()(after)
