"""What a migration sees beyond today's types: the stored fields that were removed, renamed or migrated away."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from ...._binding._codec._lowering import encoder
from ...._binding._codec._shapes import TAG, Shape
from ...._binding._codec._values import builtin
from .._describe._migrations import TypeChanged
from .._describe._pairing import is_map, over_records, without
from .._describe._encoding import SPARE

_UNKNOWN: Final = Shape("Any")


class _Record(dict[Any, Any]):
    """A record in today's form. The keys `beyond` that are found by name, but are neither listed nor encoded."""

    __slots__ = ("beyond", "successors")

    beyond: dict[str, Any]
    successors: dict[str, str | None]
    """Today's key for each renamed one. None for a key that a migration has replaced."""

    def __missing__(self, key: Any) -> Any:
        return self.beyond[key]

    def __contains__(self, key: object) -> bool:
        return super().__contains__(key) or key in self.beyond

    def __delitem__(self, key: Any) -> None:
        self.pop(key)

    def __ror__(self, other: Any) -> Any:
        return with_beyond({**other, **self}, self.beyond, self.successors)

    def copy(self) -> Any:
        return self.__ror__({})

    def get(self, key: Any, default: Any = None, /) -> Any:
        return super().get(key, self.beyond.get(key, default))

    def pop(self, key: Any, /, *default: Any) -> Any:
        return super().pop(key, *([self.beyond.pop(key)] if key in self.beyond else default))


def with_beyond(record: Any, beyond: dict[str, Any], successors: dict[str, str | None]) -> Any:
    """Return a record that also finds these keys."""
    if not (beyond and is_map(record)):
        return record
    fields = _Record(record)
    fields.beyond = getattr(record, "beyond", {}) | beyond
    fields.successors = getattr(record, "successors", {}) | successors
    return fields


class Showing:
    """One call of a migration. Its records also list the removed fields that they had in `last`, the build before it.

    A field that was renamed, or replaced by an inner migration, is *hidden*: a loop over its record would meet its
    value twice.
    """

    def __init__(self, value: Any, last: Shape = _UNKNOWN, *, is_exact: bool = True, hides: bool = True) -> None:
        """Unless `is_exact`, the build before it was skipped, and `last` is an earlier one."""
        self._value, self._last, self._is_exact, self._hides = value, last, is_exact, hides
        self._hidden: dict[str, list[Any]] = {}
        """The values of each hidden key."""
        self._successors: dict[frozenset[str], dict[str, str | None]] = {}
        """Those of the hidden keys, by the other keys of their record, which identify it in the function's copies."""
        self._replaced: list[tuple[str, Any, Any]] = []
        """A key without a successor, the value that the function may edit in place, and a copy of that."""
        self._reused: dict[str, set[str]] = {}
        """The keys that stand for another field than in `last`, by the name of their record."""
        self.keys: set[str] = set()
        """Those that some record has only for this call."""
        self.returned: Any = None
        """The function's result, before it is encoded."""

    def call(self, function: Callable[[Any], Any]) -> Any:
        self.returned = self._result_of(function)
        return self.returned

    def _result_of(self, function: Callable[[Any], Any]) -> Any:
        try:
            return function(over_records(_copied(self._value), self._last, self._show))
        except Exception:
            if not self.keys:
                raise
        try:
            return function(_copied(self._value))  # it may take only today's fields, as `Address(**fields)` does
        except Exception:
            if not (self._hides and self._hidden):
                raise
        self._hides = False
        return self._result_of(function)

    def with_hidden_listed(self) -> Showing | None:
        """Return the call in which a copy such as `dict(record)` has the hidden keys too. None if there are none."""
        if not (self._hides and self._hidden):
            return None
        return Showing(self._value, self._last, is_exact=self._is_exact, hides=False)

    def add_moved(self, result: Any, listed: Any, *, is_whole: bool = True) -> None:
        """Give this call's `result` the hidden values that the function has found only in that call."""
        if result.__class__ is listed.__class__ is list:
            for pair in zip(result, listed, strict=False):
                self.add_moved(*pair, is_whole=False)
        elif is_map(result) and is_map(listed):
            found = dict(result)
            for key, it in listed.items():
                if is_whole or key in found:
                    sources = [self._hidden.get(key, [])] if found.get(key) else self._hidden.values()
                    if any(it in values for values in sources):
                        result[key] = it
                    else:
                        self.add_moved(found.get(key), it, is_whole=False)

    def with_former_fields(self) -> Showing | None:
        """Return the call in which a name that is used again has its field of `last`. None if there is no such name."""

        def reveal(fields: Any, record: Shape) -> Any:
            for key, origin in record.origins.items():
                if (spare := origin.key + SPARE) in fields:
                    fields[key] = fields[spare]
                    self._reused.setdefault(record.name, set()).add(key)
            return fields

        value = over_records(_copied(self._value), self._last, reveal)
        return Showing(value, self._last, is_exact=self._is_exact) if self._reused else None

    def with_present_fields(self, result: Any, own: Any, shape: Shape) -> Any:
        """Give such names in that call's `result` their values in this call's `own`. Raises `TypeChanged`."""

        def records(value: Any) -> list[tuple[Any, str]]:
            found = list[tuple[Any, str]]()

            def note(fields: Any, record: Shape) -> Any:
                found.extend((fields, key) for key in self._reused.get(record.name, ()))
                return fields

            over_records(value, shape, note, self.keys)
            return found

        if len(former := records(result)) != len(present := records(own)):
            raise TypeChanged(
                f"a migration of {self._last} depends on a former field of {min(self._reused)}, whose name is used "
                "again: call rewrite() in the former build, or use another name"
            )
        for (fields, key), (todays, _) in zip(former, present, strict=True):
            if key in todays.keys():  # noqa: SIM118 (`in` also finds those that are not listed)
                fields[key] = todays[key]
            else:
                fields.pop(key, None)
        return result

    def _show(self, fields: Any, record: Shape) -> Any:
        listed, beyond, successors = fields.keys(), getattr(fields, "beyond", {}), getattr(fields, "successors", {})
        hidden = dict[str, str | None]()
        for key, (first, default, _) in record.origins.items():
            if key in listed or not (self._is_exact or key in successors):
                continue
            self.keys.add(key)
            if (source := key if key in beyond else first) not in beyond:
                if default is not None and not record.traits.get("derives"):
                    fields[key] = builtin(default)
            elif source not in successors:
                fields[key] = _copied(beyond[source])
            else:
                hidden[key], beyond[key] = successors[source], beyond[source]
                self._hidden.setdefault(key, []).append(copy := _copied(beyond[key]))
                if hidden[key] is None:
                    self._replaced.append((key, beyond[key], copy))
        if hidden:
            self._successors.setdefault(frozenset(listed - self.keys), {}).update(hidden)
            fields.update({} if self._hides else {key: beyond[key] for key in hidden})
        return fields

    def settled(self, result: Any, *, is_last: bool) -> Any:
        """Return the function's result, with all that the next migration must see. Raises `TypeChanged`."""
        for key, value, copy in self._replaced:
            if self._is_changed(copy, value):
                raise self._lost_edit_error(key)
        return result if is_last and not self._hidden else self._settle(result, self._value)

    def _settle(self, after: Any, before: Any) -> Any:
        if after.__class__ is list:
            items: Any = before if before.__class__ is list and len(before) == len(after) else [None] * len(after)
            return [*map(self._settle, after, items)]
        if not is_map(after):
            return after
        hidden = {} if before is self._value else self._take_back(after)
        if not (is_map(before) and (before is self._value or self._agree(before, after))):
            before = {}
        after = {key: self._settle(it, before.get(key)) for key, it in after.items()}
        renamed = {key: it for key, it in hidden.items() if it in after}
        beyond = getattr(before, "beyond", {}) | {key: after[it] for key, it in renamed.items()}
        return with_beyond(after, beyond, getattr(before, "successors", {}) | renamed)

    def _take_back(self, record: Any) -> dict[str, str | None]:
        """Follow what the function has written under the hidden keys of a record, and return their successors."""
        hidden = next(
            (it for keys, it in self._successors.items() if record.keys() - self.keys == keys - self.keys),
            dict[str, Any](),
        )
        for key in hidden.keys() & record.keys():
            if (successor := hidden[key]) is not None:
                record[successor] = record.pop(key)
            elif record.pop(key) not in (None, *self._hidden[key]):
                raise self._lost_edit_error(key)
        return hidden

    def _lost_edit_error(self, key: str) -> TypeChanged:
        return TypeChanged(
            f"a migration of {self._last} changes the field {key} of an inner record, whose own migration has run "
            "first and has replaced it: change the new field instead"
        )

    def _agree(self, before: Any, after: Any) -> bool:
        """Whether a record of the result is the argument's record at that place, as far as its values show."""
        return not any(self._is_changed(before[key], after[key]) for key in before.keys() & after.keys())

    def _is_changed(self, before: Any, after: Any) -> bool:
        if is_map(before) and is_map(after):
            return bool((before.keys() ^ after.keys()) - self.keys) or not self._agree(before, after)
        if before.__class__ is after.__class__ is list:
            return len(before) != len(after) or any(map(self._is_changed, before, after))
        return bool(before != after) and encoder()(before) != encoder()(after)  # NaN is unequal to itself


def _copied(value: Any) -> Any:
    if value.__class__ is list:
        return [*map(_copied, value)]
    if not is_map(value):
        return value
    copy = {key: _copied(it) if isinstance(it, (dict, list)) else it for key, it in value.items()}
    if value.__class__ is not _Record:
        return copy
    renamed = {key: copy[it] for key, it in value.successors.items() if it in copy}  # an edit in place counts for both
    return with_beyond(copy, _copied(value.beyond) | renamed, value.successors)


def former_names(record: Shape, key: str) -> list[str]:
    first = record.origins[key].key if record.origins else key
    return [it for it in (*record.traits.get("renames", {}).get(key, ()), first) if it not in record.parts]


def with_present_keys(fields: Any, record: Shape) -> Any:
    """Follow the renames of a record, in a map whose shape is not known."""
    listed = fields.keys()
    for key in record.parts:
        if key not in listed and (former := [it for it in former_names(record, key) if it in listed]):
            fields[key] = fields.pop(former[0])
    return fields


def without_shown(shown: set[str], fields: Any, record: Shape) -> Any:
    """Take back the former fields that a function has passed on: some classes would refuse or keep them."""
    if fields.get(TAG, record.name) != record.name:
        return fields
    passed = (shown & with_present_keys(fields, record).keys()) - record.parts.keys()
    return with_beyond(fields, {key: fields.pop(key) for key in passed}, {})


def as_subclass(result: Any, argument: Any, base: Shape, record: Shape) -> Any:
    """The function of a base class may return only the fields that it knows, or an instance of that class."""
    if result.get(TAG, base.name) != base.name:
        return result
    further = {name for key in record.parts.keys() - base.parts for name in (key, *former_names(record, key))}
    return {key: it for key, it in argument.items() if key in further} | without(result, TAG)
