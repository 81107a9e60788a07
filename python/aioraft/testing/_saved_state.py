"""`SavedState`: what a snapshot saves of a replica, and the comparison of replicas that have different histories.

Replicas that have applied the same entries must have equal snapshots. But if one was restored or has answered queries,
unequal bytes prove nothing: a pickle shows which equal strings are one object, and a dict may have another order.
"""

from __future__ import annotations

import collections
import dataclasses
import functools
import json
from collections.abc import Callable, Iterator
from typing import Any, Final, cast

import msgspec

from .._binding._replica._checks._snapshot_check import state_digest_of
from .._binding._state_machine import StateMachine, has_snapshot, restore_at_once
from .._core import Entry
from ..objects._classes._replicated import tables_of
from ..objects._replica._objects import Objects
from ._findings import Finding
from ._replicas import comparable_state, own_machine, take_snapshot
from ._state_text import fields_of, format_text_difference, format_value

_TEXT_CHARACTERS_MAX: Final = 40
"""A longer string in a snapshot may be an encoding itself, such as a pickle in Base64."""

_ATTRIBUTE_PARTS_MAX: Final = 20_000
_SHOWN_ATTRIBUTES_MAX: Final = 3
_HIDDEN: Final = ("_aioraft_", "__", "_SQLiteStateMachine__")
"""The prefixes of the attributes that are not the application's."""


@dataclasses.dataclass(frozen=True)
class SavedState:
    """The state of a replica at one moment, in the forms in which its class offers it."""

    digest: int | None
    comparable: bytes | None
    snapshot: bytes | list[bytes]
    """Empty if the class has no `snapshot`, or if `comparable_state` replaces it."""

    @classmethod
    def of(cls, machine: StateMachine[Any], entry: Entry) -> SavedState:
        """Capture the state after `entry`. Raises `Disagreement` if `snapshot` raises."""
        comparable = comparable_state(machine)
        snapshot = take_snapshot(machine, entry) if comparable is None and has_snapshot(machine) else b""
        return cls(state_digest_of(own_machine(machine)), comparable, snapshot)

    @property
    def data(self) -> bytes:
        """The whole state as bytes."""
        return b"".join(self._chunks) if self.comparable is None else self.comparable

    @property
    def _chunks(self) -> list[bytes]:
        return [self.snapshot] if isinstance(self.snapshot, bytes) else self.snapshot

    def declared_difference(self, other: SavedState) -> str | None:
        """Return the name of a method that differs, although the class promises that it is equal for equal states."""
        if self.comparable != other.comparable:
            return "comparable_state"
        return "state_digest" if self.digest != other.digest else None

    def has_other_values(self, other: SavedState) -> bool:
        """Whether two snapshots in JSON or MessagePack contain different values, in whatever order."""
        if self.snapshot == other.snapshot:
            return False
        return collections.Counter(_values(self._chunks)) != collections.Counter(_values(other._chunks))


def _values(part: object) -> Iterator[object]:
    """Yield the numbers and short strings in a part of a snapshot, and nothing for bytes in an unknown format."""
    if isinstance(part, bytes):
        part = _decoded(part)
    if isinstance(part, dict):
        part = list(cast("dict[object, object]", part).items())
    if isinstance(part, list | tuple):
        for item in cast("list[object]", part):
            yield from _values(item)
    elif isinstance(part, str):
        if len(part) <= _TEXT_CHARACTERS_MAX:
            yield part
    elif isinstance(part, int | float) and part == part:  # NaN equals nothing
        yield part


def _decoded(data: bytes) -> object:
    for decode in (json.loads, msgspec.msgpack.decode):
        try:
            return decode(data)
        except (ValueError, TypeError, RecursionError, msgspec.DecodeError):
            continue
    return None


def attribute_texts(machine: StateMachine[Any], *, sorts_mappings: bool = True) -> dict[str, str]:
    """Return the attributes of a state machine and the replicated ones of its objects, as texts that equal values
    share.
    """
    text_of = functools.partial(_bounded_text, sorts_mappings=sorts_mappings)
    if not isinstance(machine, Objects):
        attributes = {name: value for name, value in fields_of(machine).items() if not name.startswith(_HIDDEN)}
        return {f"{type(machine).__name__}.{name}": text_of(value) for name, value in attributes.items()}
    texts = {} if machine._aioraft_own is None else attribute_texts(machine._aioraft_own, sorts_mappings=sorts_mappings)
    for name, target in machine._aioraft_targets.items():
        attributes = {field: getattr(target, field) for field in target._schema().fields}
        attributes |= {table: dict(rows.items()) for table, rows in tables_of(target).items()}
        attributes["save()"] = target.save()
        texts |= {f"{name}.{field}": text_of(value) for field, value in attributes.items()}
    return texts


def _bounded_text(value: object, *, sorts_mappings: bool) -> str:
    """Format an attribute. It may lead to the whole program, or be a graph with countless paths."""
    try:
        return format_value(value, budget=iter(range(_ATTRIBUTE_PARTS_MAX)), sorts_mappings=sorts_mappings)
    except Exception:  # also from a `__repr__` of the application
        return "(not shown)"


def describe_attributes(one: dict[str, str], other: dict[str, str], labels: tuple[str, str]) -> str:
    """Show the first attributes that differ between two results of `attribute_texts`. Empty if none does."""
    lines: list[str] = []
    for name in [name for name in one | other if one.get(name) != other.get(name)][:_SHOWN_ATTRIBUTES_MAX]:
        first = one.get(name, "missing")
        second = other.get(name, "missing")
        lines += [
            f"{name} is",
            f"  {format_text_difference(first, second)}  {labels[0]},",
            f"  {format_text_difference(second, first)}  {labels[1]}.",
        ]
    return "\n".join(lines)


@dataclasses.dataclass(frozen=True)
class UnequalSnapshots:
    """Two snapshots that should have the same state, but not the same bytes. Only restoring them can tell."""

    event: str
    """What has happened, as a sentence."""
    advice: str
    states: tuple[SavedState, SavedState]
    labels: tuple[str, str]
    is_order_relevant: bool = False
    """Whether the order of a mapping counts. A restore may change it, but a query may not."""

    def check(self, factory: Callable[[], StateMachine[Any]]) -> Finding | None:
        """Restore both snapshots, and return a finding if the attributes differ. Raises what the application raises."""
        machine = factory()  # one instance, so that whatever `__init__` sets is equal
        first, second = self.states
        earlier = self._restored_attributes(machine, first)
        one = self._restored_attributes(machine, first)
        other = self._restored_attributes(machine, second)
        for name in [name for name in one if one[name] != earlier.get(name)]:  # such as a count of the restores
            other[name] = one[name]
        difference = describe_attributes(one, other, self.labels)
        return Finding(f"{self.event}\n{difference}\n{self.advice}") if difference else None

    def _restored_attributes(self, machine: StateMachine[Any], state: SavedState) -> dict[str, str]:
        restore_at_once(machine, state.snapshot if isinstance(state.snapshot, bytes) else iter(state.snapshot))
        return attribute_texts(machine, sorts_mappings=not self.is_order_relevant)
