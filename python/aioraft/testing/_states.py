"""Turns the `factory` and `objects` of a test into a function that makes the state of each node."""

from __future__ import annotations

import copy
from collections.abc import Callable, Mapping
from typing import Any, TypeAlias, TypeVar

from .._errors import ConfigError, safe_repr
from .._state_machine import StateMachine, check_factory, claim
from ..objects._objects import Objects
from ..objects._replicated import Replicated, check_objects

__all__ = ["GivenGroups", "GivenObjects", "state_factory"]

R = TypeVar("R")

GivenObjects: TypeAlias = Mapping[str, Replicated] | Callable[[], Mapping[str, Replicated]]
GivenGroups: TypeAlias = Mapping[str, Callable[[], object] | tuple[Callable[[], object], int]]


def state_factory(
    factory: Callable[[], StateMachine[R]] | None, objects: GivenObjects | None
) -> Callable[[], StateMachine[R]]:
    if factory is not None:
        check_factory(factory)
        if objects is None:
            return factory

    def make() -> StateMachine[R]:
        own = None if factory is None else factory()
        if own is not None:
            claim(own)
        if callable(objects):
            return Objects(objects(), own)
        return Objects({name: _another(name, model) for name, model in check_objects(objects or {}).items()}, own)

    return make


def _another(name: str, model: Any) -> Any:
    """Return a new object that is made as `model` was."""
    if isinstance(model, type) or not isinstance(model, Replicated):
        return model  # `Objects` refuses it
    try:
        args, kwargs = copy.deepcopy(model._made_with)
    except TypeError as error:
        raise ConfigError(
            f"the arguments of objects[{safe_repr(name)}] cannot be copied for each node ({error}): give a function "
            "that returns new objects, as in objects=lambda: {...}"
        ) from error
    return getattr(model, "__orig_class__", type(model))(*args, **kwargs)
