"""A worker of the aiohttp service that service.py measures. It stores orders, and shows them.

    python service_worker.py aioraft NUMBER MEMBERS DATA_DIR
    python service_worker.py redis-py|valkey-glide HOST:PORT

It writes `{"ready": its port}`, and on aioraft also the message `leader` of bench_node.py.
"""

from __future__ import annotations

import asyncio
import json
import sys

from aiohttp import web

import aioraft
import aioraft.aiohttp
from aioraft.objects import Dict
from bench_node import report_leader
from key_values import Store, as_json
from load import send
from orders import Order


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


async def on_aioraft(number: str, members: str, data_dir: str) -> None:
    orders, addresses = Dict[Order](), {int(member): it for member, it in json.loads(members).items()}
    node = aioraft.Node.from_env(objects={"orders": orders}, id=int(number), members=addresses, data_dir=data_dir)
    app = application(Store(orders.put, orders.get))
    aioraft.aiohttp.setup(app, node)
    await listen(app)
    await report_leader(node)


async def on_redis(library: str, address: str) -> None:
    if library == "redis-py":
        from redis_client import connect
    else:
        from glide_client import connect
    client = await connect(address)
    await listen(application(as_json(Store(client.set, client.get))))
    await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(on_aioraft(*sys.argv[2:]) if sys.argv[1] == "aioraft" else on_redis(*sys.argv[1:]))
