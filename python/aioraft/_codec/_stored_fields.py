"""What a migration sees beyond today's types: the stored fields that were removed, renamed or migrated away."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from ._lowering import encoder
from ._migrations import TypeChanged
from ._pairing import is_map, over_records, without
from ._shapes import SPARE, TAG, Shape
from ._values import builtin

__all__ = ["Showing", "as_subclass", "former_names", "with_beyond", "with_present_keys", "without_shown"]

_PLACE: Final = "_place"
"""Identifies a record through the copies that a function makes, if it has a field under two names."""

_UNKNOWN: Final = Shape("Any")


class Fields(dict[Any, Any]):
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
    fields = Fields(record)
    fields.beyond = getattr(record, "beyond", {}) | beyond
    fields.successors = getattr(record, "successors", {}) | successors
    return fields


class Showing:
    """One call of a migration. Its records also list the fields that they had in `last`, the build before it."""

    def __init__(self, value: Any, last: Shape = _UNKNOWN) -> None:
        self._value, self._last = value, last
        self._twins: list[list[tuple[str, str | None, Any]]] = []
        """By `_PLACE`: a former key, its successor, and the value that was shown."""
        self._reused: dict[str, set[str]] = {}
        """The keys that stand for another field than in `last`, by the name of their record."""
        self.keys: set[str] = set()
        """Those that it has added to some record."""
        self.returned: Any = None
        """The function's result, before it is encoded."""

    def call(self, function: Callable[[Any], Any]) -> Any:
        self._twins.clear()  # the first value is tried twice
        self.returned = self._result_of(function)
        return self.returned

    def _result_of(self, function: Callable[[Any], Any]) -> Any:
        try:
            return function(over_records(_copied(self._value), self._last, self._show))
        except Exception:
            if not self.keys:
                raise
        return function(_copied(self._value))  # it may take only today's fields, as `Address(**fields)` does

    def with_former_fields(self) -> Showing | None:
        """Return the call in which a name that is used again has its field of `last`. None if there is no such name."""

        def reveal(fields: Any, record: Shape) -> Any:
            for key, origin in record.origins.items():
                if (spare := origin.key + SPARE) in fields:
                    fields[key] = fields[spare]
                    self._reused.setdefault(record.name, set()).add(key)
            return fields

        value = over_records(_copied(self._value), self._last, reveal)
        return Showing(value, self._last) if self._reused else None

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
        for key, (first, default, _) in record.origins.items():
            source = key if key in beyond else first
            if key not in listed:
                self.keys.add(key)
                if source in beyond:
                    fields[key] = _copied(beyond[source])
                elif default is not None and not record.traits.get("derives"):
                    fields[key] = builtin(default)
            if successors.get(source, key) != key:
                self._note_twin(fields, key, successors[source])
        return fields

    def _note_twin(self, fields: Any, key: str, successor: str | None) -> None:
        if fields.setdefault(_PLACE, len(self._twins)) == len(self._twins):
            self._twins.append([])
        self._twins[int(fields[_PLACE])].append((key, successor, _copied(fields[key])))

    def settled(self, result: Any, *, is_last: bool) -> Any:
        """Return the function's result, with all that the next migration must see. Raises `TypeChanged`."""
        return result if is_last and not self._twins else self._settle(result, self._value)

    def _settle(self, after: Any, before: Any) -> Any:
        if after.__class__ is list:
            items: Any = before if before.__class__ is list and len(before) == len(after) else [None] * len(after)
            return [*map(self._settle, after, items)]
        if not is_map(after):
            return after
        if not (is_map(before) and (before is self._value or self._agree(before, after))):
            before = {}
        after = {key: self._settle(it, before.get(key)) for key, it in after.items()}
        beyond, successors = getattr(before, "beyond", {}), getattr(before, "successors", {})
        for key, successor, shown in self._twins[int(after.pop(_PLACE))] if self._twins and _PLACE in after else ():
            if key in after and self._is_changed(shown, after[key]):
                if successor is not None:
                    after[successor] = after[key]
                elif after[key] is not None:
                    raise TypeChanged(
                        f"a migration of {self._last} changes the field {key} of an inner record, whose own migration "
                        "has run first and has replaced it: change the new field instead"
                    )
            if successor in after:
                beyond, successors = beyond | {key: after[successor]}, successors | {key: successor}
                if key in after:
                    after[key] = after[successor]
        return with_beyond(after, beyond, successors)

    def _agree(self, before: Any, after: Any) -> bool:
        """Whether a record of the result is the argument's record at that place, as far as its values show."""
        return not any(self._is_changed(before[key], after[key]) for key in before.keys() & after.keys())

    def _is_changed(self, before: Any, after: Any) -> bool:
        if is_map(before) and is_map(after):
            return bool((before.keys() ^ after.keys()) - {*self.keys, _PLACE}) or not self._agree(before, after)
        if before.__class__ is after.__class__ is list:
            return len(before) != len(after) or any(map(self._is_changed, before, after))
        return bool(before != after) and encoder()(before) != encoder()(after)  # NaN is unequal to itself


def _copied(value: Any) -> Any:
    if value.__class__ is list:
        return [*map(_copied, value)]
    if not is_map(value):
        return value
    copy = {key: _copied(it) if isinstance(it, (dict, list)) else it for key, it in value.items()}
    return with_beyond(copy, _copied(value.beyond), value.successors) if value.__class__ is Fields else copy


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
