"""`SlowPath`: all for which a request may have to wait before `Log.send` proposes it. Most requests never take one."""

from __future__ import annotations

from typing import Any

from .._runtime._deadline import Deadline
from .._wire._entries import Data, check_key, encode_key
from ._backend import Outgoing
from ._backpressure import wait_for_room
from ._route import Plain, Route
from ._subscription_start import STARTING, Log


class SlowPath:
    """The waits of one request on one route. They share its deadline."""

    def __init__(self, log: Log, route: Route, request: Any, deadline: Deadline) -> None:
        self._log, self._route, self._request = log, route, request
        self.deadline = deadline
        self.key: bytes | None = None
        """The encoded idempotency key of a `Plain` request, once `wait` has returned."""
        self.declined: bytes | None = None
        """The form in which the host has declined the request, if it has."""

    async def wait(self, outgoing: Outgoing | None) -> Outgoing:
        """Return the request when it may be proposed, which must happen before the next await.

        `outgoing` is the request as far as it could be encoded without waiting.
        """
        log, request, driver = self._log, self._request, self._route.started_driver()
        data, version, size_bytes, is_unchecked, needs_fence = outgoing or await self._negotiate()
        if STARTING and log.held_writes.must_wait(log, request):
            data = bytes(data) if type(data) in (bytearray, memoryview) else data  # its owner may reuse it meanwhile
            await log.held_writes.wait(log, request, self.deadline)
            size_bytes = None  # the memory may be taken by now
        if driver.full:
            await wait_for_room(driver, self.deadline)
            size_bytes = None
        if size_bytes is None:
            size_bytes = await self._reserve_memory(data, version)
        return data, version, size_bytes, is_unchecked, needs_fence

    async def _negotiate(self) -> Outgoing:
        """Encode a request that needs the cluster for that: for the lifetime of its key, or for a common version."""
        request, route = self._request, self._route
        if type(request) is not Plain:
            return await route.required_backend().negotiate(request, self.declined, self.deadline)
        if request.key is not None:
            self.key = encode_key(check_key(request.key), await route.key_lifetime(self.deadline))
        return request.data, None, 0, False, False

    async def _reserve_memory(self, data: Data, version: Any) -> int:
        if type(self._request) is Plain:  # nothing is known of what a state machine keeps
            return 0
        return await self._route.required_backend().reserve(self._request, bytes(data), version, self.deadline)
