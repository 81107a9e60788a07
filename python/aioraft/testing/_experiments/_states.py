"""Lists and freezes the attributes that the application's own classes keep on a replica."""

from __future__ import annotations

import functools
from collections.abc import Iterator
from typing import Any, NamedTuple, TypeAlias

from ..._binding._codec._values import decoder
from ..._binding._state_machine import StateMachine, _overrides, has_snapshot
from ...objects._classes._replicated import ClassSchema, Replicated, tables_of
from ...objects._replica._objects import Objects
from ...objects._tables._table import Table
from ._values import Difference, Freezer, Frozen, attributes_of, find_difference, package_of

State: TypeAlias = dict[str, Frozen]
"""Frozen attributes by their labels, such as `Stock.items` or `objects['login'].token`."""


class Attribute(NamedTuple):
    """An attribute of the application's state machine, or of one of its replicated objects."""

    owner_label: str
    name: str
    value: object

    @property
    def label(self) -> str:
        """The name of the attribute in states and messages."""
        return f"{self.owner_label}.{self.name}"


def is_custom(target: Replicated) -> bool:
    """Whether the application defines the class of an object. Ready-made objects need no checks."""
    return package_of(type(target)) != "aioraft"


def custom_objects(machine: StateMachine[Any]) -> dict[str, Replicated]:
    """Return the replicated objects whose classes the application defines, by name."""
    if not isinstance(machine, Objects):
        return {}
    return {name: target for name, target in machine._aioraft_declared.items() if is_custom(target)}


def application_machine(machine: StateMachine[Any]) -> StateMachine[Any] | None:
    """Return the application's state machine, which may run beside objects; None if there are only objects."""
    return machine._aioraft_own if isinstance(machine, Objects) else machine


def own_machine(machine: StateMachine[Any]) -> StateMachine[Any]:
    """Return the application's state machine, or `machine` if there are only objects."""
    own = application_machine(machine)
    return machine if own is None else own


def can_be_compared(machine: StateMachine[Any]) -> bool:
    """Whether a state machine has a method that returns its whole state."""
    return has_snapshot(machine) or _overrides(machine, "comparable_state")


def classes_of(machine: StateMachine[Any]) -> tuple[type, ...]:
    """Return the application's classes in a state. Replicas with other classes run different builds."""
    return tuple(type(owner) for owner in owners_by_label(machine).values())


def name_classes(machine: StateMachine[Any]) -> str:
    """Return the names of the application's classes in a state, for a message."""
    return " and ".join(dict.fromkeys(kind.__name__ for kind in classes_of(machine)))


def owners_by_label(machine: StateMachine[Any]) -> dict[str, object]:
    """Return the application's state machine and objects, by labels such as `Stock` and `objects['login']`."""
    own = application_machine(machine)
    owners: dict[str, object] = {} if own is None else {type(own).__name__: own}
    return owners | {object_label(name): target for name, target in custom_objects(machine).items()}


def object_label(name: str) -> str:
    """Return the label of a replicated object."""
    return f"objects[{name!r}]"


def list_attributes(machine: StateMachine[Any]) -> Iterator[Attribute]:
    """Yield the attributes of the application's classes, including those that no snapshot saves."""
    for owner_label, owner in owners_by_label(machine).items():
        if isinstance(owner, Replicated):
            values = {name: vars(owner)[name] for name in _declared_names(owner._schema()) if name in vars(owner)}
        else:
            values = attributes_of(owner)
        for name, value in values.items():
            yield Attribute(owner_label, name, value)


def list_ready_made_attributes(machine: StateMachine[Any]) -> Iterator[Attribute]:
    """Yield what the ready-made objects save."""
    targets = machine._aioraft_declared.items() if isinstance(machine, Objects) else ()
    for name, target in targets:
        if not is_custom(target):
            values = {field: getattr(target, field) for field in target._schema().fields} | tables_of(target)
            for field, value in (values | {"save()": target.save()}).items():
                yield Attribute(object_label(name), field, value)


@functools.lru_cache(maxsize=256)
def _declared_names(schema: ClassSchema) -> list[str]:
    """Return the replicated attributes of a class, and the `Local` ones that are not from a ready-made base class."""
    return sorted(name for name in schema.names if name in schema.state or schema.is_own(name))


def freeze_state(machine: StateMachine[Any], freezer: Freezer) -> State:
    """Return the frozen attributes of a state. Raises `TooLargeError`."""
    return {attribute.label: freeze_attribute(attribute.value, freezer) for attribute in list_attributes(machine)}


def freeze_large_state(machine: StateMachine[Any]) -> State:
    """Like `freeze_state`, with a placeholder for an attribute that is too large."""
    return {
        attribute.label: Freezer.for_large_values().or_placeholder(functools.partial(freeze_attribute, attribute.value))
        for attribute in list_attributes(machine)
    }


def freeze_attribute(value: Any, freezer: Freezer) -> Frozen:
    """Return the frozen value of an attribute, which may be a `Table`. Raises `TooLargeError`."""
    if not issubclass(type(value), Table):
        return freezer.freeze(value)
    # Reading a row as its declared type would run the application's validators.
    decode = decoder(Any)
    return freezer.mapping("Table", ((key, decode(value._find(key))) for key in value))


def state_differences(one: State, other: State, *, exact: bool = False) -> dict[str, Difference]:
    """Return the first difference in each attribute that has one, by label. For `exact`, see `find_difference`."""
    found = {label: find_difference(label, one.get(label), other.get(label), exact=exact) for label in one | other}
    return {label: difference for label, difference in found.items() if difference is not None}
