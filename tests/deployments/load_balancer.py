"""A load balancer that sends requests only to servers whose readiness probe succeeds."""

from __future__ import annotations

import asyncio
import collections
import dataclasses
import itertools
import time
from collections.abc import Iterator

import aiohttp

from tests.support.processes import DEADLINE_S
from tests.support.waiting import until


@dataclasses.dataclass(frozen=True)
class Probe:
    path: str
    period_s: float
    timeout_s: float
    failure_threshold: int


@dataclasses.dataclass(frozen=True)
class Response:
    server: str
    status: int | None
    """None if the connection failed or the request timed out."""
    text: str
    received_at: float = dataclasses.field(default_factory=time.monotonic)


class Backend:
    """One server behind the load balancer."""

    def __init__(self, name: str, url: str) -> None:
        self.name = name
        self.url = url
        self.is_ready = False
        self.probes: list[Response] = []

    async def request(self, method: str, path: str, body: str | None = None, timeout_s: float = DEADLINE_S) -> Response:
        timeout = aiohttp.ClientTimeout(total=timeout_s)
        try:
            async with aiohttp.request(method, self.url + path, data=body, timeout=timeout) as response:
                return Response(self.name, response.status, await response.text())
        except (aiohttp.ClientError, TimeoutError) as error:
            return Response(self.name, None, repr(error))

    async def follow(self, probe: Probe) -> None:
        failures = 0
        while True:
            response = await self.request("GET", probe.path, timeout_s=probe.timeout_s)
            self.probes.append(response)
            if response.status == 200:
                failures = 0
                self.is_ready = True
            else:
                failures += 1
                if failures >= probe.failure_threshold:
                    self.is_ready = False
            await asyncio.sleep(probe.period_s)

    async def until_ready(self) -> None:
        try:
            await until(lambda: self.is_ready, f"{self.name} is ready")
        except AssertionError as error:
            error.add_note(f"The last probe: {self.probes[-1:]}")
            raise


class LoadBalancer:
    def __init__(self) -> None:
        self.dropped: list[Response] = []
        """The requests that a server did not answer, although it counted as ready."""
        self._probing: dict[Backend, asyncio.Task[None]] = {}
        self._turns: dict[str, Iterator[int]] = collections.defaultdict(itertools.count)
        """One rotation for each route. With a shared one, three writers in step would each reach only one of three servers."""

    @property
    def ready(self) -> list[Backend]:
        return [backend for backend in self._probing if backend.is_ready]

    def add(self, backend: Backend, probe: Probe) -> None:
        self._probing[backend] = asyncio.create_task(backend.follow(probe))

    async def remove(self, backend: Backend) -> None:
        backend.is_ready = False
        probing = self._probing.pop(backend)
        probing.cancel()
        await asyncio.wait([probing])

    async def request(self, method: str, path: str, body: str | None = None) -> Response:
        """Send a request to the next ready server. Retry it only if that server does not answer at all."""
        turns = self._turns[path.rpartition("/")[0]]
        while True:
            await until(lambda: bool(self.ready), "any server is ready")
            backend = self.ready[next(turns) % len(self.ready)]
            response = await backend.request(method, path, body)
            if response.status is not None:
                return response
            self.dropped.append(response)

    async def close(self) -> None:
        for backend in list(self._probing):
            await self.remove(backend)
