"""`Session`: how a process uses a log of which it has no copy. A `Client` has one, and so has each `RemoteGroup`."""

from __future__ import annotations

import functools
from collections.abc import Mapping
from typing import Any

from .._config import Config
from .._core import Core, Entry
from .._log._fences import LogId
from .._log._remote import Remote
from .._runtime import runtime
from .._transactions._channels import RemoteChannel
from .._transactions._guarded import call_guarded
from .._wire import _outcomes
from .._wire._entries import APPLICATION
from ..objects._replicated import Replicated
from ._calls import wait_uninterrupted

__all__ = ["Session"]


class Session:
    """A session in a log, on one of the nodes that have a copy. That node is called the host."""

    def __init__(self, config: Config, cluster: str, ttl: float, objects: Mapping[str, Replicated], log: LogId) -> None:
        """`ttl` is in seconds. Raises `ConfigError` for objects that cannot be replicated, or that belong to a node."""
        self._config = config
        self._cluster = cluster
        self._ttl = ttl
        self._addresses: list[str] = []
        self.remote = Remote(config, objects, log)
        self.channel: RemoteChannel | None = None

    def make_core(self, addresses: list[str], group: tuple[Core, int, str] | None = None) -> Core:
        """Return a core that uses the nodes at `addresses` once it is started.

        `group` has the core whose thread and credentials it shares, the group's id, and its name in errors.
        """
        self._addresses = addresses
        return Core.connect(
            loop=runtime.running_loop(),
            addresses=addresses,
            cluster=self._cluster,
            session_ttl=self._ttl,
            config=self._config,
            state_machine=ResultDecoder(),
            group=group,
        )

    def attach(self, core: Core) -> str:
        """Let the objects send their calls through `core`. Return the addresses as text: any of them may be in use."""
        self.remote.attach(core)
        self.channel = RemoteChannel(self.remote, self._config)
        self.remote.call_guarded = functools.partial(call_guarded, self.channel)
        return ", ".join(self._addresses)

    async def abandon(self, core: Core) -> None:
        """Close a core whose start has failed or was cancelled."""
        self.remote.has_ended = True
        await wait_uninterrupted(core.close(0))

    async def query(self, core: Core, question: bytes, seconds: float | None, *, stale: bool) -> Any:
        """Query the state machine of the host, and return its answer."""
        return await _outcomes.await_query(core.query(question, APPLICATION, stale, seconds))


class ResultDecoder:
    """Replaces the state machine in a client's core: decodes the results and answers that the connected node sends."""

    def apply(self, entry: Entry) -> Any:
        if entry.kind == APPLICATION:
            return _outcomes.decode(entry.data)
        return entry.index, _outcomes.unwrap_result(entry.data)  # the replicated object knows the type, and decodes it
