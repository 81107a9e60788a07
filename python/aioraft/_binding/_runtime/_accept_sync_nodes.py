"""Lets a function that takes a node also take a blocking one of `aioraft.sync`, whose event loop runs on another
thread.

Such a node wraps an asynchronous one, which it replaces after a fork or a failed start. So keep the node that was
given, and reach the asynchronous one through these functions at each use.
"""

from __future__ import annotations

import functools
from collections.abc import Awaitable, Callable
from typing import Any, TypeVar, cast

N = TypeVar("N")
T = TypeVar("T")


class SyncObject:
    """A replicated object of `aioraft.sync`, as the modules below that package know it."""

    def _unwrapped(self) -> Any:
        """Return the asynchronous object that this one wraps."""
        raise NotImplementedError


class HasReadinessChecks:
    """A mixin for nodes and clients, to which other packages can add checks for `/readyz`."""

    @functools.cached_property
    def _aioraft_readiness_checks(self) -> dict[object, Callable[[Any], Awaitable[str | None]]]:
        """The added checks, each under a key of its owner's choice.

        A check gets the asynchronous node, and returns why it is not ready, or None.
        """
        return {}


class SyncCalls(HasReadinessChecks):
    """A node, client or group of `aioraft.sync`, as the modules below that package know it."""

    def _unwrapped(self) -> Any:
        """Return the asynchronous node, client or group that this one wraps at present."""
        raise NotImplementedError

    async def _await(self, action: Callable[[Any], Awaitable[T]], *, connects: bool) -> T:
        """Await `action` with the asynchronous node, on that node's loop.

        With `connects`, a client or worker starts first.
        """
        raise NotImplementedError

    def _post(self, function: Callable[[], object]) -> None:
        """Have the node's loop call `function` soon, if that loop runs."""
        raise NotImplementedError

    async def _astart(self) -> None:
        """Start the node or client as `start` does, without blocking the caller's loop."""
        raise NotImplementedError

    async def _aclose(self) -> None:
        """Close the node or client as `close` does, without blocking the caller's loop."""
        raise NotImplementedError

    def _renew(self) -> None:
        """Let a closed node or client start again, on a new thread."""
        raise NotImplementedError


def unwrapped(node: N | SyncCalls) -> N:
    """Return the asynchronous node, without starting it. Outside its loop, use only what any thread may use."""
    return cast("N", node._unwrapped()) if isinstance(node, SyncCalls) else node


async def on_loop_of(node: N | SyncCalls, action: Callable[[N], Awaitable[T]], *, connects: bool = True) -> T:
    """Await `action` with the asynchronous node, in that node's loop. Cancelling this cancels the action.

    With `connects`, a blocking client or worker starts first, as at any call. A blocking node raises `NodeClosedError`
    once its loop has ended.
    """
    return await (node._await(action, connects=connects) if isinstance(node, SyncCalls) else action(node))


def post_to(node: object, function: Callable[[], object]) -> None:
    """Call `function` at once. For a blocking node, have its loop call it soon, if that loop runs."""
    if isinstance(node, SyncCalls):
        node._post(function)
    else:
        function()
