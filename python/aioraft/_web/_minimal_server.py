"""Answers one HTTP request on a connection. It serves the dashboard's own port, for which `aioraft.asgi` has no server.

Only programs of this machine connect, a few times a second. So each connection is closed after its answer, which also
marks the end of a stream.
"""

from __future__ import annotations

import asyncio
import contextlib
import http
import urllib.parse
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Final

from ._messages import BODY_MAX, SLOW_READER_S, Answer, Request, text_answer

_REQUEST_S: Final = 10.0
"""How long a connection may take to send its request. Browsers open some in advance, and never use them."""


async def answer_connection(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, answer: Callable[[Request], Awaitable[Answer]]
) -> None:
    """Read a request, and write what `answer` returns for it. The caller closes the connection."""
    with contextlib.suppress(OSError, EOFError):  # the client has disconnected, or is too slow
        try:
            async with asyncio.timeout(_REQUEST_S):
                request = await _read_request(reader, peer=(writer.get_extra_info("peername") or [""])[0])
        except (ValueError, asyncio.LimitOverrunError):
            refusal = text_answer(400, "send an HTTP/1.1 request, with Content-Length if it has a body")
            await _write_answer(writer, refusal, has_body=True)
        else:
            await _write_answer(writer, await answer(request), has_body=request.method != "HEAD")


async def _read_request(reader: asyncio.StreamReader, peer: str) -> Request:
    """Raises ValueError for a malformed request. The limit of `reader` bounds the length of its head."""
    head = await reader.readuntil(b"\r\n\r\n")
    first_line, *header_lines = head.decode(errors="surrogateescape").removesuffix("\r\n\r\n").split("\r\n")
    method, target, version = first_line.split(" ")
    headers: dict[str, str] = {}
    for line in header_lines:
        name, value = line.split(":", 1)
        headers[name.lower()] = value.strip()
    if not version.startswith("HTTP/1.") or not target.startswith("/") or "transfer-encoding" in headers:
        raise ValueError
    # One byte more than is allowed lets a command refuse its body as too long.
    body = await reader.readexactly(min(int(headers.get("content-length", "0")), BODY_MAX + 1))
    path, _, query = target.partition("?")
    return Request(
        method=method,
        mount="/",
        path=urllib.parse.unquote(path[1:]),
        headers=headers,
        body=_once(body),
        query=dict(urllib.parse.parse_qsl(query, keep_blank_values=True)),
        peer=peer,
    )


async def _write_answer(writer: asyncio.StreamWriter, answer: Answer, *, has_body: bool) -> None:
    headers = {**answer.headers, "Connection": "close"}
    if isinstance(answer.body, bytes):
        headers["Content-Length"] = str(len(answer.body))
        parts = _once(answer.body)
    else:
        parts = answer.body
    lines = [f"HTTP/1.1 {answer.status} {http.HTTPStatus(answer.status).phrase}"]
    lines += [f"{name}: {value}" for name, value in headers.items()]
    await _write(writer, "\r\n".join([*lines, "", ""]).encode("latin-1"))
    if has_body:
        async for part in parts:
            await _write(writer, part)


async def _write(writer: asyncio.StreamWriter, data: bytes) -> None:
    if writer.is_closing():  # uvloop would raise RuntimeError
        raise ConnectionResetError
    writer.transport.set_write_buffer_limits(0)  # `drain` then waits for all bytes, so closing loses none
    writer.write(data)
    async with asyncio.timeout(SLOW_READER_S):
        await writer.drain()


async def _once(part: bytes) -> AsyncIterator[bytes]:
    yield part
