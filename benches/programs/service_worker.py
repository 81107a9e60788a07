"""A worker of the aiohttp service that service.py measures. It stores orders, and shows them.

    python -m benches.programs.service_worker aioraft|node NUMBER MEMBERS DATA_DIR
    python -m benches.programs.service_worker redis-py|valkey-glide HOST:PORT
    python -m benches.programs.service_worker dict

It writes `{"ready": its port}`, and on aioraft also the message `leader` of bench_node.py.
"""

from __future__ import annotations

import asyncio
import json
import pickle
import sys
from typing import Any

from aiohttp import web

import aioraft
import aioraft.aiohttp
from aioraft.objects import Dict
from benches.harness.key_values import Store, as_json
from benches.harness.load import send
from benches.harness.orders import Order
from benches.programs.bench_node import report_leader


def application(orders: Store[Order]) -> web.Application:
    async def put(request: web.Request) -> web.Response:
        await orders.put(request.match_info["key"], Order.model_validate_json(await request.read()))
        return web.Response(text="stored")

    async def get(request: web.Request) -> web.Response:
        if (order := await orders.get(request.match_info["key"])) is None:
            raise web.HTTPNotFound
        return web.json_response(text=order.model_dump_json())

    app = web.Application()
    app.add_routes([web.put("/orders/{key}", put), web.get("/orders/{key}", get)])
    return app


async def listen(app: web.Application) -> None:
    runner = web.AppRunner(app, access_log=None)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0, backlog=1024).start()
    send({"ready": runner.addresses[0][1]})


def node_options(number: str, members: str, data_dir: str) -> dict[str, Any]:
    addresses = {int(member): address for member, address in json.loads(members).items()}
    return {"id": int(number), "members": addresses, "data_dir": data_dir}


async def on_aioraft(*place: str) -> None:
    orders = Dict[Order]()
    node = aioraft.Node.from_env(objects={"orders": orders}, **node_options(*place))
    app = application(Store(orders.put, orders.get))
    aioraft.aiohttp.setup(app, node)
    await listen(app)
    await report_leader(node)


class KeyValues(aioraft.StateMachine[None]):
    """A command is a key, a space and the value."""

    def __init__(self) -> None:
        self._values: dict[bytes, bytes] = {}

    def apply(self, entry: aioraft.Entry) -> None:
        key, _, value = entry.data.partition(b" ")
        self._values[key] = value

    def query(self, question: bytes) -> bytes | None:
        return self._values.get(question)

    def snapshot(self) -> bytes:
        return pickle.dumps(self._values)

    def restore(self, data: bytes) -> None:
        self._values = pickle.loads(data)


async def on_plain_node(*place: str) -> None:
    node = aioraft.Node(state_machine=KeyValues(), **node_options(*place))

    async def put(key: str, value: bytes) -> None:
        await node.propose(b"%b %b" % (key.encode(), value))

    async def get(key: str) -> Any:
        return await node.query(key.encode())

    app = application(as_json(Store(put, get)))
    aioraft.aiohttp.setup(app, node)
    await listen(app)
    await report_leader(node)


async def on_dict() -> None:
    values: dict[str, bytes] = {}

    async def put(key: str, value: bytes) -> None:
        values[key] = value

    async def get(key: str) -> bytes | None:
        return values.get(key)

    await listen(application(as_json(Store(put, get))))
    await asyncio.Event().wait()


async def on_redis(library: str, address: str) -> None:
    if library == "redis-py":
        from benches.programs.redis_client import connect
    else:
        from benches.programs.glide_client import connect
    client = await connect(address)
    await listen(application(as_json(Store(client.set, client.get))))
    await asyncio.Event().wait()


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["aioraft", *arguments]:
            asyncio.run(on_aioraft(*arguments))
        case ["node", *arguments]:
            asyncio.run(on_plain_node(*arguments))
        case ["dict"]:
            asyncio.run(on_dict())
        case arguments:
            asyncio.run(on_redis(*arguments))
