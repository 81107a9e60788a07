"""A fake of `DriverHandle`, the Rust object behind a `Node`.

A test drives it step by step, to reach orders of events that a real cluster shows only by chance.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any, cast

import aioraft
from aioraft._binding._log._log import Log
from aioraft._binding._replica._replica import Replica
from tests.support.machines import Adder

if TYPE_CHECKING:
    from aioraft._core import DriverHandle


class StubCore:
    """Has the attributes that `Node` and its iterators read from a core. The methods below complete their waits."""

    def __init__(self) -> None:
        self.stopped: BaseException | None = None
        self.applied = 0
        self.log: list[aioraft.Entry] = []
        self.read_gate: asyncio.Future[None] | None = None
        self.leadership: tuple[int, int, int | None, int | None] = (1, 0, None, None)
        self.full = False
        self.fills_up = False  # if true, each propose_many sets `full`
        self.proposed: list[bytes] = []
        self._waits: list[asyncio.Future[None]] = []

    def as_core(self) -> DriverHandle:
        return cast("DriverHandle", self)

    # Called by tests

    def apply(self, *datas: bytes) -> None:
        for data in datas:
            self.applied += 1
            self.log.append(aioraft.Entry(self.applied, 1, data))
        self._wake()

    def lead(self, term: int, leader: int | None, *, leading: bool) -> None:
        self.leadership = (self.leadership[0] + 1, term, leader, term if leading else None)
        self._wake()

    @property
    def leading_term(self) -> int | None:
        return self.leadership[3] if self.stopped is None else None

    def make_room(self) -> None:
        self.full = False
        self._wake()

    def end(self, error: BaseException) -> None:
        """Mark the core as closed or stopped, and fail all waits with `error`."""
        self.stopped = error
        self._wake()

    # Called by the code under test

    def wait_applied(self, beyond: int) -> asyncio.Future[None]:
        return self._wait()

    def wait_entries(self, after: int) -> asyncio.Future[None]:
        return self._wait()

    def wait_leadership(self, version: int) -> asyncio.Future[None]:
        return self._wait()

    def wait_capacity(self) -> asyncio.Future[None]:
        return self._wait()

    async def read_applied(self, after: int, max_bytes: int) -> tuple[list[aioraft.Entry], int]:
        if self.read_gate is not None:
            await self.read_gate
        return self.log[after:], self.applied

    def propose_in_task(self, data: bytes, timeout: float | None, *_: object) -> asyncio.Future[int]:
        self.proposed.append(data)
        future: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        future.set_result(len(self.proposed))
        return future

    def propose_unless_full(self, data: bytes, timeout: float | None, encode: bool) -> asyncio.Future[int] | None:
        return None if self.full else self.propose_in_task(data, timeout)

    def propose_many(self, items: list[bytes], timeout: float | None, *_: object) -> asyncio.Future[list[Any]]:
        future: asyncio.Future[list[Any]] = asyncio.get_running_loop().create_future()
        results: list[Any] = []
        for item in items:
            self.proposed.append(item)
            failed = item.startswith(b"!")
            results.append(aioraft.NotCommittedError(f"{item!r}") if failed else len(self.proposed))
        future.set_result(results)
        self.full = self.fills_up
        return future

    def _wait(self) -> asyncio.Future[None]:
        if self.stopped is not None:
            raise self.stopped
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waits.append(future)
        return future

    def _wake(self) -> None:
        waits, self._waits = self._waits, []
        for wait in waits:
            if wait.done():
                continue
            if self.stopped is None:
                wait.set_result(None)
            else:
                wait.set_exception(self.stopped)


async def settle() -> None:
    """Let every task run until it waits for the test's next step."""
    for _ in range(20):
        await asyncio.sleep(0)


def log_over(core: DriverHandle) -> Log:
    """Return a log whose route has this core."""
    replica = Replica(Adder(), "the node", aioraft.Config())
    replica.driver = core
    return replica.log
