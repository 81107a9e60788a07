"""`KeyLifetime`: an idempotency key lasts for the longer of its client's and its node's `Config.key_lifetime`."""

from __future__ import annotations

import asyncio
from typing import Final

from ..._core import DriverHandle
from .._codec._type_hints import msgspec
from .._log._route import before_sending
from .._runtime._deadline import Deadline
from .._wire._entries import OBJECT
from .._wire._host_info_queries import LifetimeOfKeys, encode_query
from .._wire._outcomes import await_query

_VALID_S: Final = 10.0
"""For how long an answer counts. The nodes may restart with another setting."""


class KeyLifetime:
    """The sender writes the lifetime into each entry, so a client requests the setting of its node."""

    def __init__(self, driver: DriverHandle, client_s: float) -> None:
        self._driver = driver
        self._client_s = client_s
        self._valid_until = 0.0
        self._node_s = 0.0

    async def seconds(self, deadline: Deadline) -> float:
        """Return the lifetime for a new key, in seconds. The node's setting is cached for `_VALID_S`."""
        now = asyncio.get_running_loop().time()
        if now >= self._valid_until:
            question = encode_query(LifetimeOfKeys())
            with before_sending("a call with a key"):
                # The host answers from its own settings, so a stale query is enough, and needs no quorum.
                _, answer = await await_query(self._driver.query(question, OBJECT, True, deadline.seconds()))
            self._node_s = msgspec().msgpack.decode(answer)
            self._valid_until = now + _VALID_S
        return max(self._client_s, self._node_s)
