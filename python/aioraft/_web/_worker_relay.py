"""Passes requests for the admin application to the worker that runs the machine's node, because a web server gives each
request to any of its workers.

They take a Unix socket that only this user can open. A request, and the head of its answer, are a line of JSON each.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import os
import socket
import stat
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any, Final

from .._binding._runtime import runtime
from .._binding._system.server_detection import RELAY_SUFFIX
from ._messages import SLOW_READER_S, Answer, Request, text_answer

_LINE_BYTES_MAX: Final = 1 << 20
_POLL_S: Final = 0.25

_log: Final = logging.getLogger("aioraft.web")


def _path(client_socket: str) -> str:
    return f"{client_socket.removesuffix('.sock')}{RELAY_SUFFIX}"


async def serve_workers(client_socket: str, answer: Callable[[Request, Any], Awaitable[Answer]]) -> None:
    """Answer the other workers until this is cancelled. `answer` also gets the `settings` that `relay` was given."""
    tasks: set[asyncio.Task[None]] = set()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            fields, body, settings = json.loads(await reader.readline())
        except (OSError, ValueError):  # the other worker has ended, or has reached its deadline
            return
        found = await answer(Request(**fields, body=_once(bytes.fromhex(body))), settings)
        with contextlib.suppress(OSError):
            size_bytes = len(found.body) if isinstance(found.body, bytes) else None
            writer.write(json.dumps([found.status, found.headers, size_bytes]).encode() + b"\n")
            async for part in _once(found.body) if isinstance(found.body, bytes) else found.body:
                if writer.is_closing():
                    return
                writer.write(part)
                async with asyncio.timeout(SLOW_READER_S):
                    await writer.drain()

    def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        tasks.add(task := asyncio.create_task(serve(reader, writer)))
        task.add_done_callback(tasks.discard)
        task.add_done_callback(lambda _: writer.close())

    path = _path(client_socket)
    with contextlib.ExitStack() as stack:
        try:
            if sys.platform != "win32" and runtime.has_sockets:
                listener = stack.enter_context(socket.socket(socket.AF_UNIX))
                if _is_own_socket(path):  # that of an earlier process
                    os.unlink(path)
                listener.bind(path)
                os.chmod(path, 0o600)  # before it listens
                stack.callback((await asyncio.start_unix_server(accept, sock=listener, limit=_LINE_BYTES_MAX)).close)
        except OSError as error:
            _log.warning("the other workers' dashboards cannot show the node: %s: %s", path, error)
        try:
            await asyncio.Event().wait()
        finally:
            for task in tasks:
                task.cancel()


async def relay(
    client_socket: str, request: Request, settings: object, timeout: float | None, has_ended: Callable[[], bool]
) -> Answer | None:
    """Return the answer of the node's process; None if there is none, and nothing has changed.

    A stream ends with that process, or when `has_ended` returns true.
    """
    path = _path(client_socket)
    if sys.platform == "win32" or not _is_own_socket(path):
        return None
    fields = {"method": request.method, "mount": request.mount, "path": request.path}
    maps = {"headers": dict(request.headers), "query": dict(request.query)}
    may_have_changed = False
    with contextlib.ExitStack() as stack, contextlib.suppress(OSError, ValueError, EOFError):
        async with asyncio.timeout(timeout):
            reader, writer = await asyncio.open_unix_connection(path, limit=_LINE_BYTES_MAX)
            stack.callback(writer.close)
            writer.write(json.dumps([fields | maps, (await request.read_body()).hex(), settings]).encode() + b"\n")
            may_have_changed = request.method == "POST"
            status, headers, size_bytes = json.loads(await reader.readline())
            if size_bytes is not None:
                return Answer(status, await reader.readexactly(size_bytes), headers)
        return Answer(status, _stream(reader, stack.pop_all(), has_ended), headers)
    if may_have_changed:
        return text_answer(
            504, "the node's process did not respond: check whether the request took effect before retrying"
        )
    return None


def _is_own_socket(path: str) -> bool:
    """Whether `path` is a socket of this user. In a shared directory, another user's socket would get the token."""
    try:
        found = os.lstat(path)
    except OSError:
        return False
    return sys.platform != "win32" and stat.S_ISSOCK(found.st_mode) and found.st_uid == os.geteuid()


async def _once(part: bytes) -> AsyncIterator[bytes]:
    yield part


async def _stream(
    reader: asyncio.StreamReader, connection: contextlib.ExitStack, has_ended: Callable[[], bool]
) -> AsyncIterator[bytes]:
    with connection, contextlib.suppress(ConnectionError):
        while not has_ended() and not reader.at_eof():
            part = b""
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_POLL_S):
                    part = await reader.read(_LINE_BYTES_MAX)
            if part:
                yield part
