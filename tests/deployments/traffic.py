"""Steady writes through the load balancer, and the check that none was lost.

A *store* is a route of the service: `PUT /STORE/KEY` writes a value, and `GET /STORE/KEY` returns it. The store "locks"
is the exception: a write acquires a lock, and returns its fencing token.
"""

from __future__ import annotations

import asyncio
import collections
import contextlib
import itertools
from collections.abc import AsyncIterator, Iterable

from tests.deployments.load_balancer import Backend, LoadBalancer, Response
from tests.support.waiting import until

WRITE_INTERVAL_S = 0.2


class Traffic:
    def __init__(self, balancer: LoadBalancer) -> None:
        self._balancer = balancer
        self._keys = map(str, itertools.count())
        self._responses: dict[str, dict[str, Response]] = collections.defaultdict(dict)
        """The response to each write, by store and key, in the order of the writes."""
        self._may_fail: dict[str, bool] = {}
        """Has an item for each store that is being written."""

    @contextlib.asynccontextmanager
    async def writing(self, stores: Iterable[str], *, may_fail: bool = False) -> AsyncIterator[None]:
        """Write to each store before, during and after the block. Without `may_fail`, any error fails the test."""
        async with asyncio.TaskGroup() as tasks:
            writers = {store: tasks.create_task(self._write_steadily(store, may_fail)) for store in stores}
            self._may_fail |= dict.fromkeys(writers, may_fail)
            await self.until_progress()
            yield
            await self.until_progress()
            for store, writer in writers.items():
                del self._may_fail[store]
                writer.cancel()

    async def _write_steadily(self, store: str, may_fail: bool) -> None:
        for key in self._keys:
            response = await self._balancer.request("PUT", f"/{store}/{key}", f"value {key}")
            assert may_fail or response.status == 200, f"a write to {store} failed: {response}"
            self._responses[store][key] = response
            await asyncio.sleep(WRITE_INTERVAL_S)

    async def until_progress(self) -> None:
        """Wait for a write that begins after now, in each store that may not fail. That shows a quorum."""
        stores = [store for store, may_fail in self._may_fail.items() if not may_fail]
        goals = {store: len(self._responses[store]) + 2 for store in stores}  # the first may be in flight already
        await until(lambda: all(len(self._responses[store]) >= goals[store] for store in stores), "further writes")

    async def until_served_by(self, backend: Backend) -> None:
        """Wait until this server has answered another write to each store."""

        def count(store: str) -> int:
            return sum(response.server == backend.name for response in self._responses[store].values())

        before = {store: count(store) for store in self._may_fail}
        await until(lambda: all(count(store) > before[store] for store in before), f"responses of {backend.name}")

    def acknowledged(self, store: str) -> dict[str, Response]:
        return {key: response for key, response in self._responses[store].items() if response.status == 200}

    async def check_nothing_is_lost(self, stores: Iterable[str], backends: Iterable[Backend]) -> None:
        """Read every acknowledged write from each of the servers."""
        for store in stores:
            writes = self.acknowledged(store)
            assert writes, f"nothing was written to {store}"
            if store == "locks":
                tokens = [int(response.text) for response in writes.values()]
                assert tokens == sorted(set(tokens)), "a cluster that forgets a grant repeats its fencing token"
                continue
            for key in writes:
                for response in await asyncio.gather(*(one.request("GET", f"/{store}/{key}") for one in backends)):
                    assert (response.status, response.text) == (200, f"value {key}"), f"{store}/{key}: {response}"
