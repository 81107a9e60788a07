"""Proxies between nodes, whose connections a test can break."""

from __future__ import annotations

import asyncio
import contextlib
import pathlib
from collections.abc import AsyncIterator
from typing import Any

from tests.support.processes import P, reserved_addresses, three_of_kind


class Tunnel:
    """A proxy in front of a node. A test can disturb its current connections; later ones work."""

    def __init__(self, target: str) -> None:
        self._target = target.rsplit(":", 1)
        self._open: list[asyncio.Event] = []
        self._writers: list[asyncio.StreamWriter] = []

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[str]:
        """Run the proxy, and yield its address."""
        server = await asyncio.start_server(self._accept, "127.0.0.1", 0)
        try:
            yield "127.0.0.1:{1}".format(*server.sockets[0].getsockname())
        finally:
            server.close()
            self.cut()

    def cut(self) -> None:
        """Abort the current connections."""
        for writer in self._writers:
            writer.transport.abort()
        self._writers.clear()

    def inject(self, data: bytes) -> None:
        """Send `data` to both ends of the current connections."""
        for writer in self._writers:
            if not writer.is_closing():
                writer.write(data)

    def forget(self) -> None:
        """Stop forwarding on the current connections, but leave them open."""
        for is_dead in self._open:
            is_dead.set()

    async def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            to_node = await asyncio.open_connection(*self._target)
        except OSError:
            writer.transport.abort()
            return
        is_dead = asyncio.Event()
        self._open.append(is_dead)
        self._writers += writer, to_node[1]
        await asyncio.gather(
            self._carry(reader, to_node[1], is_dead), self._carry(to_node[0], writer, is_dead), return_exceptions=True
        )

    async def _carry(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, is_dead: asyncio.Event) -> None:
        while (data := await reader.read(2**16)) and not is_dead.is_set():
            writer.write(data)
            await writer.drain()
        if not is_dead.is_set():
            writer.close()


@contextlib.asynccontextmanager
async def three_behind_tunnels(
    kind: type[P], folder: pathlib.Path, seed: int, **settings: Any
) -> AsyncIterator[tuple[P, list[Tunnel]]]:
    """Like `three_of_kind`, with a tunnel in front of each process."""
    async with contextlib.AsyncExitStack() as stack:
        listen = stack.enter_context(reserved_addresses(3))
        tunnels = {number: Tunnel(address) for number, address in listen.items()}
        members = {number: await stack.enter_async_context(tunnel.running()) for number, tunnel in tunnels.items()}
        async with three_of_kind(kind, folder, seed, members=members, listen=listen, **settings) as processes:
            yield processes, list(tunnels.values())
