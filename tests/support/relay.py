"""`Relay`: a proxy between clients and a node, which a test can cut."""

from __future__ import annotations

import asyncio
import contextlib
import pathlib
import sys
from collections.abc import AsyncIterator

import pytest


class Relay:
    """Forwards connections to one node. It listens on a Unix socket, whose clients never switch to another node."""

    def __init__(self, path: pathlib.Path, address: str, *, bytes_per_s: float | None = None) -> None:
        self.url = f"unix:{path}"
        self.is_cut = False
        self.connections = 0
        self.carried_bytes = 0
        self._bytes_per_s = bytes_per_s
        self._path = path
        self._address = address.rsplit(":", 1)
        self._open: set[asyncio.StreamWriter] = set()

    def cut(self) -> None:
        """Abort all connections, and refuse new ones until `heal` is called."""
        self.is_cut = True
        for writer in self._open:
            writer.transport.abort()

    def heal(self) -> None:
        self.is_cut = False

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[Relay]:
        if sys.platform == "win32":
            pytest.skip("the relay of this test needs a Unix socket")
        server = await asyncio.start_unix_server(self._accept, self._path)
        try:
            yield self
        finally:
            server.close()
            self.cut()

    async def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if self.is_cut:
            writer.close()
            return
        self.connections += 1
        host, port = self._address
        with contextlib.suppress(OSError):
            to_node = await asyncio.open_connection(host, int(port))
            await asyncio.gather(self._carry(reader, to_node[1]), self._carry(to_node[0], writer))

    async def _carry(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._open.add(writer)
        try:
            with contextlib.suppress(OSError):
                while data := await reader.read(2**16):
                    writer.write(data)
                    self.carried_bytes += len(data)
                    await writer.drain()
                    if self._bytes_per_s is not None:
                        await asyncio.sleep(len(data) / self._bytes_per_s)
        finally:
            self._open.discard(writer)
            writer.close()
