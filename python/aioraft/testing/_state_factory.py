"""Turns the `factory` and `objects` of a test into a function that makes the state of each node."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TypeAlias, TypeVar

from .._binding._state_machine import StateMachine, check_factory, claim
from ..objects._classes._replicated import Replicated
from ..objects._replica._object_factory import ObjectFactory
from ..objects._replica._objects import Objects

R = TypeVar("R")

GivenObjects: TypeAlias = Mapping[str, Replicated] | Callable[[], Mapping[str, Replicated]]
GivenGroups: TypeAlias = Mapping[str, Callable[[], object] | tuple[Callable[[], object], int]]


def state_factory(
    factory: Callable[[], StateMachine[R]] | None, objects: GivenObjects | None, *, has_node: bool = True
) -> Callable[[], StateMachine[R]]:
    """Return a function that makes a new state machine from the test's `factory`, its `objects`, or both."""
    if factory is not None:
        check_factory(factory)
        if objects is None:
            return factory
    make_objects = objects if callable(objects) else ObjectFactory(objects or {}).make

    def make() -> StateMachine[R]:
        own = None if factory is None else factory()
        if own is not None:
            claim(own)
        machine = Objects(make_objects(), own)
        if not has_node:  # which would propose that
            machine._open_command_gate()
        return machine

    return make
