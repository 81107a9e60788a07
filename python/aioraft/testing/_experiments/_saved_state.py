"""The definition of equal states: replicas have the same state if they save the same.

A class with `comparable_state` defines that itself. Otherwise unequal snapshots prove nothing: gzip writes the time, a
pickle shows which equal strings are one object, and a set may have any order. So they are restored, and the attributes
decide. Only if a part of the state is invisible in the attributes, such as a file, the bytes decide.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from .._state_text import format_difference
from ._instances import Instance, InstanceFactory, SavedState
from ._states import State, state_differences
from ._values import Difference

COMPARABLE_STATE: Final = "comparable_state()"
SNAPSHOT_BYTES: Final = "snapshot()"
"""The label of a difference that only the bytes show. It is no proof if the replicas have different histories."""

_LISTED_ATTRIBUTES_MAX: Final = 3


def saved_differences(
    factory: InstanceFactory, one: SavedState, other: SavedState, *, exact: bool = False
) -> dict[str, Difference]:
    """Return how two states differ, by label. For `exact`, see `find_difference`.

    Raises `CheckSkipped` and `SnapshotFailure`.
    """
    if one == other:
        return {}
    if one.is_comparable or other.is_comparable or factory.is_durable:
        return byte_differences(one, other)
    reader = factory.new()  # one instance for both, so that whatever `__init__` sets is equal
    first = _read(factory, reader, one)
    second = _read(factory, reader, one)
    differences = state_differences(second, _read(factory, reader, other), exact=exact)
    # Each restore changes such an attribute: it counts the restores, or `restore` appends to it.
    if unsteady := state_differences(first, second, exact=exact).keys():
        on_new = state_differences(first, _read(factory, factory.new(), other), exact=exact)
        noise = state_differences(first, _read(factory, factory.new(), one), exact=exact)
        differences = {label: found for label, found in differences.items() if label not in unsteady}
        differences |= {label: found for label, found in on_new.items() if label in unsteady - noise.keys()}
    if differences or reader.shows_whole_state:
        return differences
    return byte_differences(one, other)


def _read(factory: InstanceFactory, reader: Instance, state: SavedState) -> State:
    with factory.at_fixed_time():
        reader.restore_data(state.data)
    return reader.state()


def byte_differences(one: SavedState, other: SavedState) -> dict[str, Difference]:
    """Return where the bytes of two states differ."""
    ours = one.to_bytes()
    theirs = other.to_bytes()
    if ours == theirs:
        return {}
    label = COMPARABLE_STATE if one.is_comparable else SNAPSHOT_BYTES
    return {label: Difference(label, format_difference(ours, theirs), format_difference(theirs, ours))}


def list_differences(differences: Mapping[str, Difference], one_place: str, other_place: str) -> list[str]:
    """Return a line of a message for each of the first differences."""
    listed = list(differences.values())[:_LISTED_ATTRIBUTES_MAX]
    return [f"  {difference.describe(one_place, other_place)}." for difference in listed]
