"""Web servers in the test's own process, for tests that run with both `aioraft.aiohttp` and `aioraft.asgi`."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import AsyncIterator, Callable
from typing import Any

import uvicorn
from aiohttp import web
from fastapi import FastAPI

import aioraft
import aioraft.aiohttp
import aioraft.asgi
from tests.support.waiting import until

MOUNT = "/raft"


@contextlib.asynccontextmanager
async def served_by_aiohttp(node: aioraft.Calls[Any], **settings: Any) -> AsyncIterator[str]:
    """Serve the admin application of `node` with aiohttp, which also starts the node. Yield the admin URL."""
    app = web.Application()
    aioraft.aiohttp.setup(app, node)
    app.add_subapp(MOUNT, aioraft.aiohttp.admin(node, **settings))
    async with running(app) as url:
        yield f"{url}{MOUNT}/"


@contextlib.asynccontextmanager
async def running(app: web.Application) -> AsyncIterator[str]:
    """Run an aiohttp application, and yield its URL without a trailing slash."""
    runner = web.AppRunner(app)
    await runner.setup()
    try:
        listening = bound()  # closed by the site
        await web.SockSite(runner, listening).start()
        yield address_of(listening)
    finally:
        await runner.cleanup()


@contextlib.asynccontextmanager
async def served_by_uvicorn(node: aioraft.Calls[Any], **settings: Any) -> AsyncIterator[str]:
    """Like `served_by_aiohttp`, with FastAPI and uvicorn."""
    app = FastAPI(lifespan=aioraft.asgi.lifespan(node))
    app.mount(MOUNT, aioraft.asgi.admin(node, **settings))
    async with running_on_uvicorn(app) as url:
        try:
            yield f"{url}{MOUNT}/"
        finally:
            await aioraft.asgi.hand_over(node)


@contextlib.asynccontextmanager
async def running_on_uvicorn(app: FastAPI, address: str = "127.0.0.1:0") -> AsyncIterator[str]:
    """Run an ASGI application, and yield its URL without a trailing slash."""
    server = uvicorn.Server(uvicorn.Config(app, log_level="warning", timeout_graceful_shutdown=5))
    with bound(address) as listening:
        serving = asyncio.create_task(server.serve([listening]))
        try:
            await until(lambda: server.started or serving.done(), "uvicorn started")
            yield address_of(listening)
        finally:
            server.should_exit = True
            await serving


SERVERS: dict[str, Callable[..., contextlib.AbstractAsyncContextManager[str]]] = {
    "aiohttp": served_by_aiohttp,
    "uvicorn": served_by_uvicorn,
}


def bound(address: str = "127.0.0.1:0") -> socket.socket:
    """Return a socket bound to `address`, by default to a free port."""
    host, _, port = address.rpartition(":")
    listening = socket.socket()
    listening.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    listening.bind((host, int(port)))
    return listening


def address_of(listening: socket.socket) -> str:
    return f"http://127.0.0.1:{listening.getsockname()[1]}"
