"""A node of PySyncObj that measures calls in its own process.

    python -m benches.programs.pysyncobj_node JOURNAL KEYS OWN OTHER OTHER

PySyncObj calls back on its own thread. The results are passed to the asyncio loop in batches, which is the cheapest way
to await them. This program reads and writes the same messages as bench_node.py.
"""

from __future__ import annotations

import asyncio
import collections
import functools
import sys
from collections.abc import Callable

from pysyncobj import FAIL_REASON, SyncObj, SyncObjConf
from pysyncobj.batteries import ReplCounter, ReplDict, ReplQueue

from benches.harness.load import Call, put_to_keys, run_loads, send

TIMEOUT_S = 30.0
POLL_INTERVAL_S = 0.2


class Awaitables:
    """Asyncio futures for calls whose results arrive on another thread."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._completed: collections.deque[tuple[asyncio.Future[None], int]] = collections.deque()
        self._is_drain_scheduled = False

    def call(self, method: Callable[..., object], *args: object) -> asyncio.Future[None]:
        future = self._loop.create_future()
        method(*args, callback=lambda _, reason: self._complete(future, reason))
        return future

    def _complete(self, future: asyncio.Future[None], reason: int) -> None:
        self._completed.append((future, reason))
        if not self._is_drain_scheduled:
            self._is_drain_scheduled = True
            self._loop.call_soon_threadsafe(self._drain)

    def _drain(self) -> None:
        self._is_drain_scheduled = False
        while self._completed:
            future, reason = self._completed.popleft()
            if reason == FAIL_REASON.SUCCESS:
                future.set_result(None)
            else:
                future.set_exception(RuntimeError(f"PySyncObj's FAIL_REASON {reason}"))


async def report_leader(replica: SyncObj) -> None:
    reported = None
    while True:
        if (leader := replica._getLeader()) != reported:
            reported = leader
            send({"leader": None if leader is None else int(str(leader).rsplit(":", 1)[1])})
        await asyncio.sleep(POLL_INTERVAL_S)


async def main(journal: str, keys: int, own: str, others: list[str]) -> None:
    dictionary, counter, queue = ReplDict(), ReplCounter(), ReplQueue()
    conf = SyncObjConf(journalFile=journal, appendEntriesUseBatch=False)
    replica = SyncObj(own, others, conf, consumers=[dictionary, counter, queue])
    async with asyncio.timeout(TIMEOUT_S):
        while not replica.isReady():  # noqa: ASYNC110  # its callback runs on another thread
            await asyncio.sleep(POLL_INTERVAL_S)
    send({"ready": True})
    reporting = asyncio.create_task(report_leader(replica))
    call = Awaitables().call

    async def put_and_take(value: bytes) -> None:
        """Only two commands: unlike aioraft's queue, this one needs no third to confirm that an item is done."""
        await call(queue.put, value)
        await call(queue.get)

    calls: dict[str, list[Call]] = {
        "put": [put_to_keys(functools.partial(call, dictionary.set), keys)],
        "add": [lambda _: call(counter.inc)],
        "queue": [put_and_take],
    }
    await run_loads(calls)
    reporting.cancel()


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], int(sys.argv[2]), sys.argv[3], sys.argv[4:]))
