"""`ObjectLog` wraps a log of the binding for objects and transactions, and finds the back end for each call."""

from __future__ import annotations

import itertools
from collections.abc import Awaitable, Callable
from typing import Any, Protocol, TypeVar, cast

from ..._binding._config import DEFAULT_TIMEOUT, Timeout, check_timeout
from ..._binding._log._log import Log
from ..._binding._runtime import runtime
from ..._binding._runtime._failure_backoff import back_off_after_failures
from ._backend import Backend, Call, backend_of, pin_arguments
from ._contention_queues import WaitQueues

T = TypeVar("T")


class _RouteOfObjects(Protocol):
    backend: Backend


class _LogOfObjects(Protocol):
    """A `Log` whose routes all have one of our back ends. Declared, so that no call pays for checking that."""

    route: _RouteOfObjects


class ObjectLog:
    """The objects' state for one `Log`: see `of`. It outlives the back ends, which end with their routes."""

    def __init__(self, log: Log) -> None:
        self.base = log
        """The wrapped log. Its `send` takes a `Call` or a `Compound`."""
        self._routes = cast("_LogOfObjects", log)
        self.id = log.id
        self.config = log.config
        self.wait_queues = WaitQueues()
        self.numbers = itertools.count(runtime.random.getrandbits(63))
        """Numbers for the commits and the ages of transactions."""

    @staticmethod
    def of(log: Log) -> ObjectLog:
        if not isinstance(object_log := log.object_log, ObjectLog):
            object_log = log.object_log = MovingObjectLog(log) if log.can_move else ObjectLog(log)
        return object_log

    def current(self) -> Backend:
        """Return the back end for a new command."""
        return self._routes.route.backend

    def on_backend(self, action: Callable[[Backend], Awaitable[T]]) -> Awaitable[T]:
        """Run a step of a call that has a `Deadline`."""
        return action(self._routes.route.backend)

    async def query(self, call: Call, timeout: Timeout, stale: bool) -> Any:
        """Run a query. It takes the route of commands, so that a stale one sees the commands of this process."""
        try:
            seconds = self.config.read_timeout if timeout is DEFAULT_TIMEOUT else check_timeout(timeout)
            return await self._routes.route.backend.query(call, stale, seconds)
        except Exception:
            await back_off_after_failures()
            raise


class MovingObjectLog(ObjectLog):
    """The `ObjectLog` of a group on a node. A query or a step is retried if the node's replica moves."""

    def current(self) -> Backend:
        return backend_of(self.base.current())

    def on_backend(self, action: Callable[[Backend], Awaitable[T]]) -> Awaitable[T]:
        return self.base.on_route(lambda route: action(backend_of(route)))

    async def query(self, call: Call, timeout: Timeout, stale: bool) -> Any:
        log = self.base
        call = pin_arguments(call)

        def run_query(seconds: float | None) -> Awaitable[Any]:
            route = log.current() if log.is_diverted else log.route
            return backend_of(route).query(call, stale, seconds)

        return await log.read(run_query, timeout)
