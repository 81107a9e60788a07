"""A proxy that carries all traffic between nodes, and between clients and nodes. Tests can block or delay it.

Each node is reached at its own listening socket of the proxy (a door). Each process dials from its own IP address
(`live_at`), so the proxy can identify it even under TLS. A `Way` is one direction between two processes, whichever of
them has dialled. As in TCP, bytes arrive in order or the connection breaks; on a blocked way they wait. No privileges
are needed.
"""

from __future__ import annotations

import asyncio
import contextlib
import ipaddress
import itertools
import os
import pathlib
import random
from collections.abc import Iterable, Iterator

from disks import compile_shim

CHUNK_BYTES = 64 * 1024
FIRST_HOST = ipaddress.IPv4Address("127.1.0.0")


def prepare(folder: pathlib.Path) -> str:
    """Return the library that must be preloaded into a process that calls `live_at`."""
    return str(compile_shim("host_shim", folder))


def host_of(number: int) -> str:
    """Return the host of the node or client with this number."""
    return str(FIRST_HOST + number)


def live_at(number: int) -> None:
    """Make this process dial from its own IP address from now on."""
    os.environ["AIORAFT_TEST_HOST"] = host_of(number)


class Way:
    """One direction of the traffic between two processes."""

    def __init__(self) -> None:
        self._holders = 0
        self._delays_s: list[float] = []
        self._open = asyncio.Event()
        self._open.set()

    @property
    def is_clear(self) -> bool:
        return self._open.is_set() and not self._delays_s

    @contextlib.contextmanager
    def held(self) -> Iterator[None]:
        """Block all traffic during the `with` block."""
        self._holders += 1
        self._open.clear()
        try:
            yield
        finally:
            self._holders -= 1
            if self._holders == 0:
                self._open.set()

    @contextlib.contextmanager
    def delayed(self, seconds: float) -> Iterator[None]:
        """Delay all traffic during the `with` block."""
        self._delays_s.append(seconds)
        try:
            yield
        finally:
            self._delays_s.remove(seconds)

    async def passed(self) -> None:
        """Wait for this way's delay, and until it is not blocked."""
        await asyncio.sleep(sum(self._delays_s))
        await self._open.wait()


class Network:
    """All doors and ways."""

    def __init__(self, listening: dict[int, str], chance: random.Random, clients: Iterable[int] = ()) -> None:
        """`listening` has each node's real address, and `clients` the numbers of the clients."""
        self.ways = {way: Way() for way in itertools.permutations([*listening, *clients], 2)}
        self._listening = listening
        self._random = chance
        self._doors: dict[int, asyncio.Server] = {}
        self._carrying: dict[asyncio.Task[None], tuple[int, int]] = {}

    async def start(self) -> dict[int, str]:
        """Start listening, and return each node's proxy address."""
        members: dict[int, str] = {}
        for node in self._listening:

            async def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, node: int = node) -> None:
                await self._accept(node, reader, writer)

            door = self._doors[node] = await asyncio.start_server(accept, "127.0.0.1", 0)
            host, port = door.sockets[0].getsockname()
            members[node] = f"{host}:{port}"
        return members

    async def close(self) -> None:
        for door in self._doors.values():
            door.close()
        carrying = list(self._carrying)
        for task in carrying:
            task.cancel()
        await asyncio.gather(*carrying, return_exceptions=True)

    def break_connections(self, ways: Iterable[tuple[int, int]]) -> None:
        """Break the connections that use these ways, some of them in the middle of a chunk."""
        broken = set(ways)
        for task, (dialer, target) in self._carrying.items():
            if {(dialer, target), (target, dialer)} & broken:
                task.cancel()

    async def _accept(self, target: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None
        host, _ = writer.get_extra_info("peername")
        dialer = int(ipaddress.IPv4Address(host)) - int(FIRST_HOST)
        self._carrying[task] = dialer, target
        try:
            with contextlib.suppress(OSError):
                await self._connect(dialer, target, reader, writer)
        except asyncio.CancelledError:
            pass  # broken on purpose: the server must not log an error
        finally:
            del self._carrying[task]
            writer.transport.abort()

    async def _connect(
        self, dialer: int, target: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        there, back = self.ways[dialer, target], self.ways[target, dialer]
        # Connecting needs both directions. If the dialer gives up meanwhile, its bytes still arrive, late.
        await there.passed()
        await back.passed()
        host, port = self._listening[target].rsplit(":", 1)
        there_reader, there_writer = await asyncio.open_connection(host, int(port))
        pumps = [self._pump(there, reader, there_writer), self._pump(back, there_reader, writer)]
        tasks = [asyncio.create_task(pump) for pump in pumps]
        try:
            # When one direction ends, end both: nodes never half-close a connection.
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            there_writer.transport.abort()

    async def _pump(self, way: Way, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while chunk := await reader.read(CHUNK_BYTES):
            try:
                await way.passed()
            except asyncio.CancelledError:
                writer.write(chunk[: self._random.randrange(len(chunk))])  # torn
                raise
            writer.write(chunk)
            await writer.drain()
