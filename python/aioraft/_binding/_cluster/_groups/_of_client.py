"""Opens and removes a client's groups of one kind. The client uses each group through a session of its own."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from typing import Any, Generic, TypeVar

from .... import _core
from ..._config import DEFAULT_TIMEOUT, Timeout, check_text, resolve_timeout
from ..._errors import (
    AppliedWithoutResultError,
)
from ..._runtime._failure_backoff import methods_with_failure_backoff
from .._calls import Calls
from ._group import Group
from ._group_table import check_group_id, outcome_timeout, remove_group
from ._remote_group import GroupConnections
from ._state_factory import StateFactory

S = TypeVar("S")


@methods_with_failure_backoff
class ClientGroups(Generic[S]):
    """The groups of one kind, for a client. Returned by `Client.groups`."""

    def __init__(self, client: Calls[Any], addresses: list[str], kind: str, make: Callable[[], S]) -> None:
        """See `Client.groups`."""
        self._client = client
        self._kind = check_text("kind", kind)
        self._make = make
        self._states = StateFactory(make)
        self._begin(addresses)

    def _begin(self, addresses: list[str]) -> None:
        """Start with no group sessions, and open later ones at `addresses`. Also called when the client is started
        again.
        """
        self._addresses = addresses
        self._connections = GroupConnections(
            self._client, self._client._log.route.session_ttl, self._kind, self._states
        )

    async def open(self, name: str, *, timeout: Timeout = DEFAULT_TIMEOUT) -> Group[S]:
        """Return the group called `name`, creating it if it does not exist.

        All groups share the client's connection to each node, and an unused group does not need to be closed. The nodes
        must have called `Node.groups` for the same kind. `timeout` and errors are as with `Groups.open`. A read-only
        client gets `NotCommittedError` if the group does not exist.
        """
        check_text("the name of a group", name)
        seconds = resolve_timeout(timeout, self._client.config.propose_timeout)
        advice = f"{self._kind} {name!r} may still be created: call open() again"
        describe_failure = self._client._loops.describe_node_failure
        async with outcome_timeout(seconds, lambda: (self._connections.obstacle(name) or advice) + describe_failure()):
            while True:
                driver = self._client._log.running_driver()
                if (group := self._connections.get_open(name)) is not None:
                    return group
                # Check that `make` works before the group exists, and that a worker's own node knows the kind.
                self._states.check(self._kind, name)
                await self._client._wait_for_kind(self._kind)
                # Creating a group is idempotent, and returns its ID. So the loop begins again if that result was lost,
                # or if the group was removed before the client could connect.
                with contextlib.suppress(AppliedWithoutResultError):
                    group_id = check_group_id(await _core.Groups(driver).create(self._kind, name))
                    group = await self._connections.get(name, group_id, self._addresses)
                    if group is not None:
                        return group

    async def remove(self, name: str, *, force: bool = False, timeout: Timeout = DEFAULT_TIMEOUT) -> None:
        """Remove the group called `name` with its whole state: see `Groups.remove`."""
        check_text("the name of a group", name)
        seconds = resolve_timeout(timeout, self._client.config.propose_timeout)
        opened = self._connections.get_open(name)
        table = _core.Groups(self._client._log.running_driver())
        describe_failure = self._client._loops.describe_node_failure
        await remove_group(table, self._kind, name, seconds, force=force, describe_node_failure=describe_failure)
        if opened is not None:  # it can still look open, because its node may report the removal later
            self._connections.forget(opened)

    def __repr__(self) -> str:
        return f"<aioraft.ClientGroups {self._kind!r}>"
