"""`KeyLifetime`: an idempotency key lasts for the longer of its client's and its node's `Config.key_lifetime`."""

from __future__ import annotations

import asyncio
from typing import Final

from ..._core import DriverHandle
from .._codec._type_hints import msgspec
from .._log._route import before_sending
from .._runtime._deadline import Deadline
from .._wire._entries import OBJECT
from .._wire._outcomes import await_query
from .._wire._queries import LifetimeOfKeys, encode_query

_VALID_S: Final = 10.0
"""For how long an answer counts. The nodes may restart with another setting."""


class KeyLifetime:
    """The sender writes the lifetime into each entry, so a client asks its node."""

    def __init__(self, driver: DriverHandle, own_s: float) -> None:
        self._core = driver
        self._own_s = own_s
        self._valid_until = 0.0
        self._of_node_s = 0.0

    async def seconds(self, deadline: Deadline) -> float:
        now = asyncio.get_running_loop().time()
        if now >= self._valid_until:
            question = encode_query(LifetimeOfKeys())
            with before_sending("a call with a key"):
                _, answer = await await_query(self._core.query(question, OBJECT, True, deadline.seconds()))
            self._of_node_s = msgspec().msgpack.decode(answer)
            self._valid_until = now + _VALID_S
        return max(self._own_s, self._of_node_s)
