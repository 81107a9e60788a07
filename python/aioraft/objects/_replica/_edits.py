"""`Edits`: stores the values of tables that a command has changed in place, as in `table[key].append(item)`.

A table has only encoded rows. So the values that a command reads or assigns are kept until it returns, and are then
encoded again. A changed value is stored unless the command has *given it away*: returned it, or assigned it to another
row or a field, also as a part of another value. Such a value was a copy for that purpose. A value from
`setdefault` is stored even if it is returned.

The outcome is replicated, so it must depend only on what the command does (rule R2).
"""

from __future__ import annotations

import dataclasses
import functools
import sys
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final, TypeAlias

from ..._binding._codec._schemas import schema_of
from ..._binding._codec._subclasses import check_classes
from ..._binding._codec._type_hints import field_names, style_of
from ..._binding._codec._values import PLAIN
from ..._binding._errors import ConfigError
from ..._binding._wire._entries import RELEASE_LEVEL
from .._classes._replicated import Replicated
from .._tables._table import Table

_RowId: TypeAlias = tuple[int, Any]
"""The `id` of a table, and a key."""

_ENCODING_ERRORS: Final = (TypeError, ValueError, OverflowError)


@dataclasses.dataclass(slots=True, eq=False)
class _Copy:
    """An object that stands for a row while a command runs."""

    table: Table[Any, Any]
    value: Any
    data: bytes
    """The encoding from which `value` differs if it has changed."""
    is_read: bool
    """Whether it came from the table. An assigned object may also be a constant or a field, so reads do not get it."""
    is_unsaved: bool = False
    """Whether `data` has a change that a later read has seen. That is stored even if `value` is given away."""
    is_in_place: bool = False
    """Whether it came from `setdefault`, whose purpose is to change a row. Returning it then keeps the change."""

    def has_changed(self) -> bool:
        try:
            data = self.table._encode(self.value)
        except _ENCODING_ERRORS:
            return True
        # A row may be encoded otherwise than this build would, for example without a field that has a default.
        return data != self.data and data != self.table._reencode(self.data)

    def reference_count(self) -> int:
        return sys.getrefcount(self.value)


class Edits:
    """The values that one command has read from tables, or has assigned to them."""

    def __init__(self, target: Replicated) -> None:
        self._target = target
        self._result: object = None
        self._rows: dict[_RowId, list[_Copy]] = {}
        """The objects for each row, as a rule only one. Reads get the last."""
        self._holders: dict[int, tuple[object, dict[_RowId, _Copy]]] = {}
        """Each part of an assigned value by its `id`, with the assignments that contain it."""
        self._unindexed: dict[_RowId, _Copy] = {}
        """The assignments that are not in `_holders` yet. Most commands never need that index."""

    # What a table calls

    def read(self, table: Table[Any, Any], key: Any, data: bytes) -> Any:
        """Return the value of a key whose row is `data`: the same object as before, unless that is in use elsewhere."""
        row = id(table), key
        copies = self._rows.setdefault(row, [])
        is_unsaved = False
        if copies:
            last = copies[-1]
            if last.has_changed():
                if not self._is_assigned(row, last) and (last.is_read or not self._is_in_fields(last)):
                    check_classes(schema_of(table._hint), last.value)
                    last.data = table._encode(last.value)
                    last.is_read = last.is_unsaved = True
                    return last.value
            elif last.is_read and (last.is_unsaved or last.data == data) and not self._shares_a_part(row, last):
                # The row differs from an assigned value if a hook has updated a derived field, which a read must see.
                return last.value
            if last.is_unsaved:  # the new object continues from that change
                data = last.data
                is_unsaved = True
                last.is_unsaved = False
        value = table._aioraft_decode(key, data)
        if type(value) not in PLAIN:
            copies.append(_Copy(table, value, data, is_read=True, is_unsaved=is_unsaved))
        return value

    def read_to_change(self, table: Table[Any, Any], key: Any) -> Any:
        """Return the value of a key for `setdefault`."""
        value = table[key]
        for copy in self._rows.get((id(table), key), ()):
            copy.is_in_place |= copy.value is value
        return value

    def on_assign(self, table: Table[Any, Any], key: Any, value: object, data: bytes) -> None:
        """Record that `value`, whose encoding is `data`, replaces a row. Its earlier objects no longer count.

        Raises TypeError if it would lose its class.
        """
        check_classes(schema_of(table._hint), value)
        row = id(table), key
        earlier = self._rows.pop(row, None)
        if type(value) in PLAIN:
            return
        was_read = earlier is not None and any(copy.is_read and copy.value is value for copy in earlier)
        copy = _Copy(table, value, data, is_read=was_read)
        self._rows[row] = [copy]
        self._unindexed[row] = copy

    def on_remove(self, table: Table[Any, Any], key: Any) -> None:
        self._rows.pop((id(table), key), None)

    def on_clear(self, table: Table[Any, Any]) -> None:
        self._rows = {row: copies for row, copies in self._rows.items() if row[0] != id(table)}

    # After the command

    def store(self, result: object) -> None:
        """Store the changed values. If one cannot be stored, raise before the first."""
        changes: list[tuple[Table[Any, Any], Any, object]] = []
        self._result = result
        for row, copies in self._rows.items():
            values: list[object] = []
            for copy in copies:
                if copy.has_changed() and not self._is_given_away(row, copy):
                    values.append(copy.value)
                elif copy.is_unsaved:
                    values.append(copy.table._read(copy.data))
            if len(values) > 1:
                raise ConfigError(
                    f"{type(self._target).__name__} has changed two objects for one key of a Table, such as one that "
                    "it has assigned and one that it has read afterwards: change only one of them"
                )
            if values:
                table = copies[0].table
                table._encode(values[0])
                check_classes(schema_of(table._hint), values[0])
                changes.append((table, _exact_key(row[1]), values[0]))
        for table, key, value in changes:
            table[key] = value

    # Where else a value is

    def _is_given_away(self, row: _RowId, copy: _Copy) -> bool:
        if not _has_other_references(copy):
            return False
        is_returned = not copy.is_in_place and id(copy.value) in self._returned
        return is_returned or self._is_assigned(row, copy) or id(copy.value) in self._in_fields

    @functools.cached_property
    def _returned(self) -> set[int]:
        return {*map(id, _parts_of([self._result]))}

    @functools.cached_property
    def _in_fields(self) -> set[int]:
        """The parts of the fields after the command. `_is_in_fields` is for the time before."""
        return {*map(id, self._parts_of_fields())}

    def _is_assigned(self, row: _RowId, copy: _Copy) -> bool:
        """Whether the value, as it is now, has been assigned to another row, or is a part of such a value."""
        self._index_assignments(row)
        holder = self._last_holder(row, copy.value)
        return holder is not None and not holder.has_changed()

    def _shares_a_part(self, row: _RowId, copy: _Copy) -> bool:
        """Whether a change of the value could also change one that was assigned to another row."""
        self._index_assignments(row)
        return bool(self._holders) and any(self._last_holder(row, part) for part in _parts_of([copy.value]))

    def _last_holder(self, row: _RowId, part: object) -> _Copy | None:
        """Return the last assignment to another row that contains this object."""
        if id(part) not in self._holders:
            return None
        _, holders = self._holders[id(part)]
        return next((holders[other] for other in reversed(holders) if other != row), None)

    def _index_assignments(self, except_row: _RowId) -> None:
        for row in [row for row in self._unindexed if row != except_row]:
            copy = self._unindexed.pop(row)
            for part in _parts_of([copy.value]):
                _, holders = self._holders.setdefault(id(part), (part, {}))
                holders.pop(row, None)
                holders[row] = copy

    def _is_in_fields(self, copy: _Copy) -> bool:
        return any(part is copy.value for part in self._parts_of_fields())

    def _parts_of_fields(self) -> Iterator[object]:
        return _parts_of([getattr(self._target, name) for name in self._target._schema().fields])


def run_command(function: Callable[..., Any], target: Replicated, *arguments: Any) -> Any:
    """Run a command, and store what it has changed in place. An entry of 0.6.0 loses those changes, as it did there."""
    if target._home._progress.entry._level < RELEASE_LEVEL:
        return function(target, *arguments)
    return run_with_edits(function, target, *arguments)


def run_with_edits(function: Callable[..., Any], target: Replicated, *arguments: Any) -> Any:
    """Run a command or `wake`. Unless it raises, store the values of tables that it has changed in place."""
    progress = target._home._progress
    progress.edits = edits = Edits(target)
    try:
        result = function(target, *arguments)
    finally:
        progress.edits = None
    edits.store(result)
    return result


def _exact_key(key: str | int) -> str | int:
    """Return a key as a table takes it in an assignment. A read also accepts subclasses, such as a `StrEnum`."""
    return str.__str__(key) if isinstance(key, str) else int(key)


@functools.cache
def _count_of_only_reference() -> int:
    """Measured at the first use, because making a `Table` imports msgspec."""
    return _Copy(Table(), [], b"", is_read=True).reference_count()


def _has_other_references(copy: _Copy) -> bool:
    """False if only aioraft refers to the value, so that the command cannot have given it away.

    That only skips searches which would find nothing. Without it, each change would walk all fields of its object.
    """
    deriver = copy.table._deriver
    is_origin = deriver is not None and deriver.refers_to(copy.value)
    return copy.reference_count() > _count_of_only_reference() + is_origin


def _parts_of(values: list[Any]) -> Iterator[object]:
    """Yield the containers and records among `values` and within them, each once. It empties the list."""
    seen = set[int]()
    while values:
        value = values.pop()
        if id(value) in seen or (items := _items_of(value)) is None:
            continue
        seen.add(id(value))
        yield value
        if not PLAIN.issuperset(map(type, items)):
            values += items


def _items_of(value: Any) -> Iterable[Any] | None:
    """Return what a container or record holds. None for other values, and for constants that Python shares."""
    kind = value.__class__
    if issubclass(kind, dict):
        return [*value.values()]
    if issubclass(kind, (list, set)):
        return [*value]
    if issubclass(kind, (tuple, frozenset)):
        return [*value] or None
    if kind is bytearray:
        return ()
    if kind in PLAIN or style_of(kind) is None:
        return None
    return [getattr(value, name, None) for name in field_names(kind)]
