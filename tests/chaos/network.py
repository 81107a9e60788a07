"""A proxy that carries all traffic between nodes, and between clients and nodes. Tests can block or delay it.

The proxy has one listening socket for each node. Each process dials from its own IP address (`use_own_ip`), so the
proxy can identify it even under TLS. A `DirectedLink` is one direction between two processes, whichever of them has
dialled. As in TCP, bytes arrive in order or the connection breaks; on a blocked link they wait. No privileges are
needed.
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

from tests.support.disks import compile_shim

CHUNK_BYTES = 64 * 1024
FIRST_HOST = ipaddress.IPv4Address("127.1.0.0")


def prepare(folder: pathlib.Path) -> str:
    """Return the library that must be preloaded into a process that calls `use_own_ip`."""
    return str(compile_shim("host_shim", folder))


def host_of(number: int) -> str:
    """Return the IP address of the node or client with this number."""
    return str(FIRST_HOST + number)


def use_own_ip(number: int) -> None:
    """Make this process dial from its own IP address from now on."""
    os.environ["AIORAFT_TEST_HOST"] = host_of(number)


class DirectedLink:
    """One direction of the traffic between two processes."""

    def __init__(self) -> None:
        self._block_count = 0
        self._delays_s: list[float] = []
        self._open = asyncio.Event()
        self._open.set()

    @property
    def is_clear(self) -> bool:
        return self._open.is_set() and not self._delays_s

    @contextlib.contextmanager
    def blocked(self) -> Iterator[None]:
        """Block all traffic during the `with` block."""
        self._block_count += 1
        self._open.clear()
        try:
            yield
        finally:
            self._block_count -= 1
            if self._block_count == 0:
                self._open.set()

    @contextlib.contextmanager
    def delayed(self, seconds: float) -> Iterator[None]:
        """Delay all traffic during the `with` block."""
        self._delays_s.append(seconds)
        try:
            yield
        finally:
            self._delays_s.remove(seconds)

    async def wait_to_forward(self) -> None:
        """Wait for this link's delay, and until it is not blocked."""
        await asyncio.sleep(sum(self._delays_s))
        await self._open.wait()


class Network:
    """The proxy: its listening sockets, and the links between all processes."""

    def __init__(self, listening: dict[int, str], rng: random.Random, clients: Iterable[int] = ()) -> None:
        """`listening` has each node's real address, and `clients` the numbers of the clients."""
        self.links = {link: DirectedLink() for link in itertools.permutations([*listening, *clients], 2)}
        self._listening = listening
        self._random = rng
        self._servers: dict[int, asyncio.Server] = {}
        self._connections: dict[asyncio.Task[None], tuple[int, int]] = {}

    async def start(self) -> dict[int, str]:
        """Start listening, and return each node's proxy address."""
        members: dict[int, str] = {}
        for node in self._listening:

            async def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, node: int = node) -> None:
                await self._accept(node, reader, writer)

            server = self._servers[node] = await asyncio.start_server(accept, "127.0.0.1", 0)
            host, port = server.sockets[0].getsockname()
            members[node] = f"{host}:{port}"
        return members

    async def close(self) -> None:
        for server in self._servers.values():
            server.close()
        tasks = list(self._connections)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    def break_connections(self, links: Iterable[tuple[int, int]]) -> None:
        """Break the connections that use these links, some of them in the middle of a chunk."""
        broken = set(links)
        for task, (dialer, target) in self._connections.items():
            if {(dialer, target), (target, dialer)} & broken:
                task.cancel()

    async def _accept(self, target: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None
        host, _ = writer.get_extra_info("peername")
        dialer = int(ipaddress.IPv4Address(host)) - int(FIRST_HOST)
        self._connections[task] = dialer, target
        try:
            with contextlib.suppress(OSError):
                await self._connect(dialer, target, reader, writer)
        except asyncio.CancelledError:
            pass  # broken on purpose: the server must not log an error
        finally:
            del self._connections[task]
            writer.transport.abort()

    async def _connect(
        self, dialer: int, target: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        # A node whose copy of a group is moving away connects to itself. No fault disturbs that.
        forward, backward = (
            (DirectedLink(), DirectedLink())
            if dialer == target
            else (self.links[dialer, target], self.links[target, dialer])
        )
        # Connecting needs both directions. If the dialer gives up meanwhile, its bytes still arrive, late.
        await forward.wait_to_forward()
        await backward.wait_to_forward()
        host, port = self._listening[target].rsplit(":", 1)
        target_reader, target_writer = await asyncio.open_connection(host, int(port))
        pumps = [self._pump(forward, reader, target_writer), self._pump(backward, target_reader, writer)]
        tasks = [asyncio.create_task(pump) for pump in pumps]
        try:
            # When one direction ends, end both: nodes never half-close a connection.
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            target_writer.transport.abort()

    async def _pump(self, link: DirectedLink, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while chunk := await reader.read(CHUNK_BYTES):
            try:
                await link.wait_to_forward()
            except asyncio.CancelledError:
                writer.write(chunk[: self._random.randrange(len(chunk))])  # deliver only a part of the chunk
                raise
            writer.write(chunk)
            await writer.drain()
