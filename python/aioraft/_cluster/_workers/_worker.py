"""`Worker`: a client of its machine's node, which it runs itself if no other process does."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Mapping
from typing import Any, Final, TypeVar

from ..._config import check_cluster, check_timeout
from ..._errors import ConfigError, RaftError, safe_repr
from ..._replica._blueprint import Blueprint
from ..._runtime._pacing import Deadline, paced_calls
from ..._state_machine import StateMachine
from .._calls import Calls
from .._client import Client, _check_addresses
from .._groups import ClientGroups
from .._groups._arrival import host_has_copies, wait_for_copies
from .._groups._of_node import check_kind
from .._node import Node
from ._environment import own_variables, read_environment
from ._keeper import Beside, Keeper

__all__ = ["Worker"]

S = TypeVar("S")

_START_S: Final = 5.0
"""How long `start` waits for the cluster. Web servers kill a worker that takes long to start."""


@paced_calls
class Worker(Client):
    """One of the processes that run an application on a machine, or the only one. Made by `Node.from_env`.

    It is a `Client` of the machine's node, which runs in the event loop of one of these processes. When that process
    ends, another one starts the node, and the calls, locks and watches of the remaining processes continue.
    """

    def __init__(
        self,
        *,
        objects: Mapping[str, Any] | None = None,
        state_machine: Callable[[], StateMachine[Any]] | None = None,
    ) -> None:
        """Private: use `Node.from_env`."""
        if state_machine is not None and not callable(state_machine):
            raise ConfigError(
                f"state_machine = {safe_repr(state_machine)}: each start of the node needs a new one: give its class, "
                "or a function that makes it"
            )
        found = self._environment = read_environment()
        self._blueprint = None if objects is None else Blueprint(objects)
        self._make_machine = state_machine
        self._kinds: dict[str, tuple[Callable[[], Any], int | None]] = {}
        self._keeper: Keeper | None = None
        self._beside_node: Callable[[str], Beside] = contextlib.nullcontext  # set by the admin application
        if found.node is not None:
            Node(**found.node)  # checks the settings in every process, not only at a takeover
        super().__init__(found.addresses, objects=objects, cluster=found.cluster, config=found.config)

    async def start(self) -> None:
        """Start the machine's node unless another process runs it, and connect. `async with` does this.

        Returns when it is connected, or after five seconds: calls then wait for the cluster, until their deadlines. A
        closed worker can be started again, in any event loop. Each start uses the variables that are set at that time.

        Raises what `Node.start` raises. If it fails or is cancelled, it leaves nothing open.
        """
        if not self._closing and (self._running is not None or self._keeper is not None):
            raise RaftError(f"{self._display_name} has been started already: start it once, or use `async with` alone")
        if own_variables() != self._environment.variables:
            found = read_environment()
            self._addresses, self._cluster = _check_addresses(found.addresses), check_cluster(found.cluster)
            self._environment, self._config, self._closing = found, found.config, True
        if self._closing:
            self._renew()
        settings, deadline = self._environment.node, Deadline(_START_S)
        try:
            if settings is not None:
                self._keeper = Keeper(
                    settings["data_dir"], settings["client_socket"], lambda: self._make(settings), self._beside_node
                )
                await asyncio.wait([self._keeper.settled], timeout=deadline.seconds())
                if self._closing:
                    raise self._session.not_running_error()
                if self._keeper.task.done():
                    self._keeper.task.result()
            connected = self._start_for_stale_queries()
            self._address = ", ".join(self._addresses)
            await asyncio.wait([connected], timeout=deadline.seconds())
            if connected.done():
                connected.result()
        except BaseException:
            await self.aclose()
            raise

    def _renew(self) -> None:
        super()._renew()
        self._keeper = None

    def _make(self, settings: dict[str, Any]) -> Node[Any]:
        machine: Any = None if self._make_machine is None else self._make_machine()
        node: Node[Any] = Node(
            **settings,
            objects=None if self._blueprint is None else self._blueprint.make(),
            state_machine=machine,
        )
        for kind, (make, replicas) in list(self._kinds.items()):
            node._groups.of_kind(kind, make, replicas)
        return node

    async def aclose(self, *, leave: bool = False) -> None:
        """Close as a `Client` does. Then close the node if it runs here, so that another process takes over.

        `leave` is as for `Node.aclose`, and counts only in the process that runs the node: give it to the last one.
        """
        keeper = self._keeper
        self._leave_if(leave)
        try:
            await super().aclose()  # first, because it needs a node to release its locks
        finally:
            if keeper is not None and keeper.task.get_loop() is asyncio.get_running_loop():
                await keeper.aclose()

    def _leave_if(self, leave: bool) -> None:
        if leave and (node := self._node) is not None:
            node._leaves = True

    async def ready(self, *, timeout: float | None = None) -> None:
        """As `Node.ready`, for the machine's node."""
        deadline = Deadline(check_timeout(timeout))
        await super().ready(timeout=timeout)
        if self._kinds and self._environment.node is not None:
            await wait_for_copies("the node", lambda: host_has_copies(self._session, deadline.seconds()), deadline)

    async def wait_stopped(self) -> None:
        """Wait until this worker is closed. Raises `FatalError` if the node stops by itself in this process."""
        keeper, closed = self._keeper, asyncio.ensure_future(super().wait_stopped())
        try:
            if keeper is not None:
                await asyncio.wait([closed, keeper.task], return_when=asyncio.FIRST_COMPLETED)
                if keeper.task.done() and not keeper.task.cancelled():
                    keeper.task.result()
            await closed
        finally:
            closed.cancel()

    def groups(self, kind: str, make: Callable[[], S], *, replicas: int | None = None) -> ClientGroups[S]:
        """Return the groups of this kind, as with `Node.groups`. Call it in every process, best at import time."""
        self._declare(kind, make, replicas)
        return super().groups(kind, make)

    def _declare(self, kind: str, make: Callable[[], Any], replicas: int | None) -> None:
        """Give the node this kind of groups. `aioraft.sync` calls this from other threads."""
        check_kind(kind, make, replicas)
        if self._kinds.setdefault(kind, (make, replicas)) != (make, replicas):
            raise ConfigError(f"groups({kind!r}) was called before with other arguments: reuse what that call returned")
        keeper = self._keeper

        def offer() -> None:
            if keeper is not None and keeper.node is not None and kind not in keeper.node._groups._kinds:
                keeper.node._groups.of_kind(kind, make, replicas)

        if keeper is not None and not keeper.task.done():
            keeper.task.get_loop().call_soon_threadsafe(offer)

    @property
    def _node(self) -> Node[Any] | None:
        """The machine's node while it runs in this process, otherwise None."""
        return self._keeper.node if self._keeper is not None and self._keeper.has_started else None

    def _node_or_self(self) -> Calls[Any]:
        return self._node or self

    def __repr__(self) -> str:
        return f"<aioraft.Worker of {self._cluster!r}: {self._repr_state()}>"
