"""`LocalGroup`: a node's copy of a group, which applies the group's log."""

from __future__ import annotations

import contextlib
import dataclasses
import functools
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Protocol, TypeVar, cast

from ..._errors import (
    ConfigError,
    FatalError,
)
from ..._log._remote import hide_state
from ..._replica._objects import Objects
from ..._state_machine import StateMachine, _overrides, claim
from ..._wire._moved import CopyMovedError
from ...coordination._holders import Leftovers
from ...objects._replicated import Replicated
from .._changes import members_from_status
from ._group import STATE, Group, HomeNode, check_state

if TYPE_CHECKING:
    from ..._memory import Budget
    from .._changes import MemberInfo

__all__ = ["LocalGroup"]

S = TypeVar("S")


class _Owner(Protocol):
    """What a copy needs of its `NodeGroups`."""

    @property
    def node(self) -> HomeNode: ...
    def leftovers_of(self, group_id: int) -> Leftovers: ...
    def is_on_all_nodes(self, kind: str) -> bool: ...


class LocalGroup(Group[S]):
    """This node's copy of a group."""

    _is_outdated = False

    def __init__(self, node_groups: _Owner, group_id: int, kind: str, name: str, state: S) -> None:
        super().__init__(node_groups.node, group_id, kind, name, state)
        self._node = node_groups.node
        self._node_groups = node_groups
        self._state_machine = _machine_of(cast(Any, state))

    @property
    def id(self) -> int:
        return self._node.id

    def members(self) -> dict[int, MemberInfo]:
        cluster, group = self._node.members(), members_from_status(self.status())
        if not any(member.votes for member in group.values()):
            return cluster  # the group was just created, and its status has no voters yet
        return {
            node_id: dataclasses.replace(member, votes=group[node_id].votes)
            for node_id, member in cluster.items()
            if node_id in group
        }

    def _leftovers(self) -> Leftovers | None:
        return self._node_groups.leftovers_of(self._group_id)

    def _leads(self) -> bool:
        return self._core.leads

    def _failed_states(self) -> str | None:
        return self._node._failed_states()

    def _nodes_below(self, level: int) -> list[int]:
        return self._node._nodes_below(level)

    def _budget_for_log(self) -> tuple[Budget, bool]:
        return self._node._budget_for_log()[0], self._node_groups.is_on_all_nodes(self._kind)

    def _unreachable_nodes(self) -> set[int]:
        down = {peer.id for peer in self._node.status().peers if not peer.connected}
        return down.union(self._node._core.hung_peers())

    @property
    def state_machine(self) -> StateMachine[Any]:
        if self._is_outdated:
            self._running_core()  # a query whose barrier has ended just before the copy is repeated elsewhere
        return super().state_machine

    @property
    def has_moved(self) -> bool:
        return isinstance(self._core.stopped, CopyMovedError)

    @property
    def can_be_rebuilt(self) -> bool:
        """Whether this copy has failed, and a new state may fare better: not if this build does not fit the log."""
        stopped = self._core.stopped
        is_edited = self._replay is not None and self._replay.has_failed
        return stopped is not None and isinstance(stopped.__cause__, Exception | None) and not is_edited

    def pass_calls_to(self, current: Callable[[str], Replicated]) -> None:
        """From now on, `current` returns the object that stands for this copy's object of a name."""
        if isinstance(self._state_machine, Objects) and self._state_machine.caller is not None:
            self._state_machine.caller.current = current

    def set_diverted(self, is_diverted: bool) -> None:
        """Set whether commands and claims go elsewhere, so that this copy can leave its group (rule G8)."""
        if isinstance(self._state_machine, Objects) and self._state_machine.caller is not None:
            self._state_machine.caller.is_diverted = is_diverted
        if self._held is not None:
            self._held.set_diverted(is_diverted)

    def outdate_state(self) -> None:
        """Make direct reads of this ended copy's state raise an error. The group's `read_barrier` goes on, so a program
        that has kept the state would take it for current.
        """
        state: Any = self._state
        self._is_outdated = True
        if not isinstance(self._state_machine, Objects):
            with contextlib.suppress(TypeError):  # its class allows no subclass
                object.__setattr__(state, "__class__", _outdated(state.__class__))
            return
        for target in self.objects.values():
            for name in target._schema().state:
                vars(target).pop(name, None)
            hide_state(target)


def _machine_of(state: Replicated | StateMachine[Any]) -> StateMachine[Any]:
    """Return the state machine for a group's state. A replicated object is wrapped in `Objects`."""
    check_state(state)
    if isinstance(state, Replicated):
        return Objects({STATE: state})
    if _overrides(state, "durable_applied"):
        raise ConfigError("the state of a group cannot be durable by itself: remove durable_applied()")
    claim(state)
    return state


@functools.cache
def _outdated(kind: Any) -> type:
    """Return a subclass of a state machine's class, whose attributes raise `FatalError`."""

    def refuse(machine: object, name: str) -> Any:
        if name.startswith("__"):
            return object.__getattribute__(machine, name)
        raise FatalError(
            f"{kind.__name__}.{name}: this copy of the group's state has moved or was replaced: call the group's "
            "query(), or take its state again",
            False,
        )

    return type(kind.__name__, (kind,), {"__slots__": (), "__getattribute__": refuse, "__repr__": object.__repr__})
