"""`HolderWaits`: the calls that wait until the holders of a lock, an election or a presence change."""

from __future__ import annotations

import asyncio
import dataclasses
from typing import Final, TypeAlias

from ..._core import Claims, DriverHandle
from .._runtime._tasks import shielded

_LINGER_S: Final = 1.0
"""How long a watch outlasts its last call. So a loop that waits with a short timeout sends nothing, and gets its answer
even if a round trip takes longer."""

_Key: TypeAlias = tuple[str, tuple[int, ...]]


@dataclasses.dataclass(slots=True)
class _Watch:
    """One wait in the driver, and the calls that share it."""

    number: int
    """Identifies the wait for `DriverHandle.cancel_wait`."""
    answer: asyncio.Future[list[tuple[int, int]]]
    calls: int = 0
    ending: asyncio.TimerHandle | None = None
    """Ends the watch, once no call has used it for `_LINGER_S`."""


class HolderWaits:
    """Calls with equal arguments share one watch in the driver."""

    def __init__(self, driver: DriverHandle, table: Claims) -> None:
        self._driver = driver
        self._table = table
        self._watches: dict[_Key, _Watch] = {}

    async def wait(self, name: str, seen: tuple[int, ...] | None) -> list[tuple[int, int]]:
        """Wait until the fencing tokens of the holders of `name` differ from `seen`; with None, do not wait.

        Return the ID and the token of each holder.
        """
        if seen is None:
            _, answer = self._table.wait_holders(name, None)
            return await answer
        key = name, seen
        if (watch := self._watches.get(key)) is None:
            watch = self._watches[key] = _Watch(*self._table.wait_holders(name, list(seen)))
            watch.answer.add_done_callback(lambda done: self._end(key, done))
        if watch.ending is not None:
            watch.ending.cancel()
        watch.calls += 1
        try:
            return await shielded(watch.answer)
        except asyncio.CancelledError:
            watch.calls -= 1
            if not watch.calls:
                watch.ending = asyncio.get_running_loop().call_later(_LINGER_S, self._end, key, watch.answer)
            raise

    def _end(self, key: _Key, answer: object) -> None:
        """Remove the watch with this `answer`, and cancel its wait in the driver if that is still pending."""
        if (watch := self._watches.get(key)) is not None and watch.answer is answer:
            del self._watches[key]
            if watch.answer.cancel():
                self._driver.cancel_wait(watch.number)
            elif not watch.answer.cancelled():
                watch.answer.exception()  # no call may be left to retrieve it
