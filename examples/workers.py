"""Web workers that share a counter. On each machine one process is a node, and the workers connect to it.

python examples/workers.py 1                             # the node, and 2 and 3 in other terminals
uvicorn --app-dir examples workers:app --workers 4       # the workers of node 1; NODE=2 for those of node 2
curl -X POST localhost:8000

You can kill a worker or a node at any time: without their node, the workers use another one until it is back.
With gunicorn, which also needs uvicorn-worker:
gunicorn --pythonpath examples workers:app -w 4 -k uvicorn_worker.UvicornWorker
"""

import asyncio
import contextlib
import json
import os
import signal
import sys
from collections.abc import Awaitable, Callable
from typing import Any

import aioraft
from aioraft.objects import Counter

PORT = int(os.environ.get("PORT", "7400"))
MEMBERS = {number: f"127.0.0.1:{PORT + number}" for number in (1, 2, 3)}


def socket_of(node: int) -> str:
    """Return the path of the socket on which a node serves the workers of its machine."""
    return f"data/workers-{node}.sock"


# The workers: an ASGI application without a framework


async def app(
    scope: dict[str, Any], receive: Callable[[], Awaitable[Any]], send: Callable[[Any], Awaitable[None]]
) -> None:
    if scope["type"] == "lifespan":
        await lifespan(scope["state"], receive, send)
    elif scope["type"] == "http":
        hits: Counter = scope["state"]["hits"]
        total = await (hits.add() if scope["method"] == "POST" else hits.value())
        body = json.dumps({"hits": total, "worker": os.getpid()}).encode()
        await send({"type": "http.response.start", "status": 200, "headers": [(b"content-type", b"application/json")]})
        await send({"type": "http.response.body", "body": body + b"\n"})


async def lifespan(
    state: dict[str, Any], receive: Callable[[], Awaitable[Any]], send: Callable[[Any], Awaitable[None]]
) -> None:
    """Keep the worker connected to the cluster while it runs."""
    await receive()
    own = int(os.environ.get("NODE", "1"))
    others = [address for number, address in MEMBERS.items() if number != own]
    async with aioraft.connect([f"unix:{socket_of(own)}", *others]) as client:
        state["hits"] = Counter.on(client, "hits")
        reporting = asyncio.create_task(report(client, state["hits"]))
        await send({"type": "lifespan.startup.complete"})
        await receive()
        reporting.cancel()
    await send({"type": "lifespan.shutdown.complete"})


async def report(client: aioraft.Client, hits: Counter) -> None:
    """Print a report each second, in only one of all workers."""

    async def write(_: object) -> None:
        print(f"worker {os.getpid()} reports {await hits.value()} hits", flush=True)

    await client.every(1, name="report", ttl=5).run(write)


# The node


async def main(number: int) -> None:
    os.makedirs("data", exist_ok=True)
    async with aioraft.Node(
        id=number,
        members=MEMBERS,
        data_dir=f"data/workers-{number}",
        objects={"hits": Counter()},
        client_socket=socket_of(number),
    ) as node:
        await node.wait_stopped()


if __name__ == "__main__":
    # SIGTERM ends it like Ctrl-C. Without a handler, process 1 of a container would ignore it.
    signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))
    with contextlib.suppress(KeyboardInterrupt):
        asyncio.run(main(int(sys.argv[1])))
