"""Sends the requests of service.py: `service_client CONNECTIONS PORT...`.

It reads and writes the same messages as bench_node.py. It speaks HTTP itself, because a library would take about as
much of the processors as the service.
"""

from __future__ import annotations

import asyncio
import random
import re
import sys

from benches.harness.key_values import READ_KEYS
from benches.harness.load import Call, run_loads, send
from benches.harness.orders import ORDER

LENGTH = re.compile(rb"HTTP/1.1 200 .*?Content-Length: (\d+)", re.DOTALL)
Connection = tuple[asyncio.StreamReader, asyncio.StreamWriter]


def requests(method: str, body: str) -> list[bytes]:
    rest = f"HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: {len(body)}\r\n\r\n{body}"
    return [f"{method} /orders/{key} {rest}".encode() for key in READ_KEYS]


async def exchange(connection: Connection, request: bytes) -> None:
    reader, writer = connection
    writer.write(request)
    head = await reader.readuntil(b"\r\n\r\n")
    if (length := LENGTH.match(head)) is None:
        raise RuntimeError(head.splitlines()[0].decode())
    await reader.readexactly(int(length[1]))


def any_of(choices: list[bytes], connection: Connection) -> Call:
    return lambda _: exchange(connection, random.choice(choices))


async def main(count: int, *ports: int) -> None:
    connections = [await asyncio.open_connection("127.0.0.1", ports[it % len(ports)]) for it in range(count)]
    kinds = {"PUT": requests("PUT", ORDER.model_dump_json()), "GET": requests("GET", "")}
    for first in range(0, len(READ_KEYS), count):
        await asyncio.gather(*map(exchange, connections, kinds["PUT"][first:]))
    send({"ready": True})
    await run_loads({what: [any_of(choices, it) for it in connections] for what, choices in kinds.items()})


if __name__ == "__main__":
    asyncio.run(main(*map(int, sys.argv[1:])))
