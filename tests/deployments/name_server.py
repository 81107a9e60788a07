"""A DNS server for the test network, which caches its answers as CoreDNS does."""

from __future__ import annotations

import socket
import socketserver
import struct
import threading
import time
from collections.abc import Mapping, Sequence

HEADER_BYTES = 12
TYPE_A = 1
CLASS_INTERNET = 1
FLAGS_OF_ANSWER = 0x8180
FLAGS_OF_UNKNOWN_NAME = 0x8183
POINTER_TO_QUESTION = 0xC00C


class NameServer:
    """Answers from `records`, which has the IPv4 addresses of each name. It notices changes only after `cache_s`."""

    def __init__(self, address: str, records: Mapping[str, Sequence[str]], cache_s: int) -> None:
        self.address = address
        self.is_up = True
        """A server that is down does not answer at all."""
        self._records = records
        self._cache_s = cache_s
        self._cache: dict[str, tuple[float, Sequence[str]]] = {}
        """For each name, when its entry expires, and its addresses."""
        self._server = socketserver.UDPServer((address, 53), self._handle)
        threading.Thread(target=self._server.serve_forever, daemon=True).start()

    def refresh(self, name: str) -> None:
        """Cache the name's current addresses for the whole time, as after a lookup that has just missed the cache."""
        self._cache[name] = (time.monotonic() + self._cache_s, self._records.get(name, ()))

    def close(self) -> None:
        self._server.shutdown()
        self._server.server_close()

    def _handle(self, request: tuple[bytes, socket.socket], sender: tuple[str, int], _server: object) -> None:
        query, server_socket = request
        if self.is_up:
            server_socket.sendto(self._answer(query), sender)

    def _answer(self, query: bytes) -> bytes:
        labels = []
        offset = HEADER_BYTES
        while length := query[offset]:
            labels.append(query[offset + 1 : offset + 1 + length].decode())
            offset += 1 + length
        (record_type,) = struct.unpack_from(">H", query, offset + 1)
        question = query[HEADER_BYTES : offset + 5]

        addresses = self._look_up(".".join(labels))
        prefix = struct.pack(">HHHIH", POINTER_TO_QUESTION, TYPE_A, CLASS_INTERNET, self._cache_s, 4)
        records = [prefix + socket.inet_aton(address) for address in addresses if record_type == TYPE_A]
        flags = FLAGS_OF_ANSWER if addresses else FLAGS_OF_UNKNOWN_NAME
        return query[:2] + struct.pack(">5H", flags, 1, len(records), 0, 0) + question + b"".join(records)

    def _look_up(self, name: str) -> Sequence[str]:
        if name not in self._cache or self._cache[name][0] <= time.monotonic():
            self.refresh(name)
        return self._cache[name][1]
