"""A replica in a web server, which tests end with a signal.

Usage: `python leaving_node.py SERVER LOOP ID MEMBERS DATA_DIR [quick]`. `quick` selects a short election timeout.
"""

from __future__ import annotations

import asyncio
import json
import logging
import socket
import sys

import aioraft
from aioraft.testing import TEST_CONFIG
from tests.support.driver_help import LOOPS
from tests.support.leaders import STEADY
from tests.support.machines import Adder

LINGER_S = 1.0


def run_aiohttp(node: aioraft.Node[int], loop: asyncio.AbstractEventLoop) -> None:
    from aiohttp import web

    import aioraft.aiohttp

    app = web.Application()
    aioraft.aiohttp.setup(app, node, linger=LINGER_S)
    app.add_subapp("/raft", aioraft.aiohttp.admin(node, open_to="anywhere"))
    web.run_app(app, sock=bound(), loop=loop, print=None)


def run_uvicorn(node: aioraft.Node[int], loop: asyncio.AbstractEventLoop) -> None:
    import uvicorn
    from starlette.applications import Starlette

    import aioraft.asgi

    app = Starlette(lifespan=aioraft.asgi.lifespan(node, linger=LINGER_S))
    app.mount("/raft", aioraft.asgi.admin(node, open_to="anywhere"))
    server = uvicorn.Server(uvicorn.Config(app, log_level="warning"))
    loop.run_until_complete(server.serve([bound()]))


def bound() -> socket.socket:
    """Return a socket that listens on a free port, and print the port."""
    listening = socket.create_server(("127.0.0.1", 0))
    sys.stdout.write(f"{listening.getsockname()[1]}\n")
    sys.stdout.flush()
    return listening


if __name__ == "__main__":
    logging.getLogger("aioraft").setLevel(logging.ERROR)  # hide warnings about a disk that other tests keep busy
    server, kind, number, members, data_dir, *elections = sys.argv[1:]
    node = aioraft.Node(
        id=int(number),
        members={int(one): address for one, address in json.loads(members).items()},
        data_dir=data_dir,
        state_machine=Adder(),
        config=TEST_CONFIG if elections else STEADY,
    )
    {"aiohttp": run_aiohttp, "uvicorn": run_uvicorn}[server](node, LOOPS[kind]())
