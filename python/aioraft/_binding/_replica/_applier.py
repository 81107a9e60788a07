"""`Applier`: what applies the entries of a replica. The replica knows nothing else about its state."""

from __future__ import annotations

import abc
import asyncio
import functools
from collections.abc import Callable
from typing import Any, Protocol

from .._errors import ConfigError
from .._log._backend import Backend
from .._log._route import Route
from .._shortages import DescriptorShortage
from .._state_machine import StateMachine
from .._wire._inventory_rows import Contents, InGroup
from .._wire._outcomes import NO_OBJECTS
from ._checks._apply_failures import ApplyFailures
from ._checks._digests import Digests
from ._checks._replay_check import ReplayCheck
from ._checks._state_comparison import StateComparison
from ._replica_context import ReplicaContext


class Applier(abc.ABC):
    """`ComparedMachine` is that of a state machine. The objects layer registers its own with `make_applier`."""

    own: StateMachine[Any] | None
    """The application's state machine, if it has one."""
    copies: StateComparison
    has_digests: bool
    """Whether copies can be compared without a command, by their states alone."""
    backend: Backend | None = None
    """That of the replica's route."""
    restored: asyncio.Event | None = None
    """Exists while a thread restores the state, and is set when that has ended."""

    # The life of a replica

    @abc.abstractmethod
    def open(self, route: Route, replay: ReplayCheck | None, raised: ApplyFailures | None) -> object:
        """Return the object whose `apply`, `snapshot` and `restore` the core calls (`bridge/state_machine`)."""

    def attach(self, context: ReplicaContext) -> None:  # noqa: B027 - a state machine needs nothing of its node
        """The core runs."""

    def after_upgrade(self) -> None:  # noqa: B027
        """The state machine's `upgrade` has returned."""

    def wait_for_descriptors(self, shortage: DescriptorShortage) -> None:  # noqa: B027
        """An entry was rolled back. Have the core apply it again once descriptors are free."""

    @abc.abstractmethod
    def hide_state(self) -> None:
        """The copy has ended. Make direct reads of its state raise an error."""

    # The state

    @property
    def is_midway(self) -> bool:
        """Whether an entry is applied only in part, so that the state must not be shown (rule C8), or a
        snapshot is (rule C9).
        """
        return self.restored is not None

    @abc.abstractmethod
    def digests_for_check(self) -> tuple[Digests, bool]:
        """Return digests of the parts of the state, and whether these are all parts."""

    # The verdict on this build (rule E8). A state machine has passed all its checks once its node has started.

    async def check_build(self) -> None:  # noqa: B027
        """Raise `FatalError` if this build cannot read the state. Called once the state is restored."""

    @property
    def awaits_verdict(self) -> bool:
        """Whether other members must not count on this node yet (rule H3)."""
        return False

    @property
    def may_refuse_build(self) -> bool:
        """Whether the node must not be ready yet."""
        return False

    @property
    def has_unaccepted_build(self) -> bool:
        """Whether this copy of a group has refused the node's build, or is about to judge it (rule E21)."""
        return False

    def types_digest(self) -> int:
        """Return a number that tells the types of this build's objects from those of another; 0 without objects."""
        return 0

    # Clients and operators. The commands and queries of the state machine need none of these.

    def answer(self, question: bytes, *, has_workers: bool) -> object:
        """Return the answer to a client's question. See `NodeParts.has_workers`."""
        raise ConfigError(NO_OBJECTS)

    def admits(self, commands: list[bytes]) -> bool:
        """Return whether all these unchecked commands of a client may be proposed."""
        return False

    async def wait_for_news(self, question: bytes) -> bytes:
        """Return the encoded answer to a client's wait, once there is one."""
        raise ConfigError(NO_OBJECTS)

    async def describe(self, collector: Collector, place: InGroup) -> None:  # noqa: B027
        """Add what operators see of the state to the node's contents."""


class Collector(Protocol):
    """Collects the `Contents` of a node."""

    found: Contents

    async def pace(self) -> None:
        """Call this before each row, so that other tasks can run."""

    def add_builds(self, place: InGroup, digests_of: Callable[[int], dict[str, str] | None]) -> None:
        """List the builds of the members. The function gets the id of one, and returns None if it is unknown."""


@functools.singledispatch
def begin_test_checks(machine: object) -> None:
    """Turn on the checks of a state that cost too much for production. The objects layer registers its own."""
