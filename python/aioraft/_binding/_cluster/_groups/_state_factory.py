"""`StateFactory`: calls the application's `make` for the groups of one kind, and checks what it returns."""

from __future__ import annotations

import typing
from collections.abc import Callable
from typing import Any, Final, Generic, TypeVar, cast

from ... import _objects_layer
from ..._errors import ConfigError, exception_for_log, safe_repr
from ..._state_machine import StateMachine, check_state_machine, claim, is_claimed

S = TypeVar("S")

STATE: Final = "state"
"""If a group's state is a replicated object, that object has this name in the group."""


class StateFactory(Generic[S]):
    """Makes the initial state of each group of one kind, with the `make` that was passed to `groups()`."""

    def __init__(self, make: Callable[[], S]) -> None:
        self._make = make
        origin: object = typing.get_origin(make) or make
        self.made_class = origin if isinstance(origin, type) else None
        """The class of the states; None if `make` is a function."""
        self._spare: S | None = None
        """The state that `check` has made. The next group gets it, so that `make` is not called once too often."""

    @property
    def known_obstacle(self) -> str | None:
        """Why the class in `make` cannot be a group's state; None if it can, or if `make` is a function.

        This does not call `make`, for which it may be too early.
        """
        return None if self.made_class is None else _why_no_group(self.made_class)

    def check(self, kind: str, name: str) -> None:
        """Raise `ConfigError` unless `make` works. Call this before a group is created.

        A group for which no node can make a state takes no snapshots, and so would fail every backup of the cluster.
        """
        try:
            self._spare = self.make()
        except ConfigError as error:
            raise ConfigError(f"{kind} {name!r} cannot be opened: {error}") from error.__cause__ or error

    def make(self) -> S:
        """Return the state of a new group. Raises `ConfigError`."""
        state = self._spare
        self._spare = None
        if state is None:
            try:
                state = self._make()
            except Exception as error:
                raise ConfigError(f"`make` raised {exception_for_log(error)}: see the cause") from error
        _check_state(state)
        return state


def _why_no_group(state_class: Any) -> str | None:
    """Return why a class cannot be a group's state: it is a state machine that stores its own data. Otherwise None."""
    if StateMachine not in state_class.__mro__ or state_class.durable_applied is StateMachine[Any].durable_applied:
        return None
    return (
        f"the state of a group cannot manage its own durability, as {state_class.__name__} does: make it the node's "
        "state_machine, or give groups an in-memory state, without durable_applied()"
    )


def _check_state(state: object) -> None:
    """Raise `ConfigError` unless `state`, a result of `make`, is an unused state machine or replicated object fit for a
    group.
    """
    if not isinstance(state, StateMachine):
        _objects_layer.check_group_state(state)
        return
    machine: StateMachine[Any] = cast(Any, state)
    if is_claimed(machine):
        raise ConfigError(
            f"`make` returned {safe_repr(machine)}, which is already in use: it must create a new state each time"
        )
    if obstacle := _why_no_group(type(machine)):
        raise ConfigError(obstacle)
    check_state_machine(machine)


def machine_of(state: object) -> StateMachine[Any]:
    """Return the state machine for a group's new state. A replicated object is wrapped in `Objects`."""
    if not isinstance(state, StateMachine):
        return _objects_layer.Objects({STATE: state})
    machine: StateMachine[Any] = cast(Any, state)
    # Reserve the instance, so that `_check_state` notices if `make` returns it again.
    claim(machine)
    return machine
