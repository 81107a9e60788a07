"""Prices that three processes of a web service share: `python examples/shop.py 1`, and 2 and 3 in other terminals."""

import sys

from aiohttp import web

import aioraft
import aioraft.aiohttp
from aioraft.objects import Dict

number = int(sys.argv[1])
members = {1: "127.0.0.1:7401", 2: "127.0.0.1:7402", 3: "127.0.0.1:7403"}
prices = Dict[float]()  # the same dictionary on all nodes
node = aioraft.Node(
    id=number,
    members=members,
    data_dir=f"data/shop-{number}",
    objects={"prices": prices},
    metadata={"http": f"http://127.0.0.1:{9400 + number}"},  # where the dashboard finds this node
)


async def put(request: web.Request) -> web.Response:
    await prices.put(request.match_info["item"], float(await request.text()))  # now two of the three have it on disk
    return web.Response(text="done\n")


async def get(request: web.Request) -> web.Response:
    return web.json_response(await prices.items())  # as new as the last put, on any node


app = web.Application()
app.add_routes([web.put("/prices/{item}", put), web.get("/prices", get)])
app.add_subapp("/raft", aioraft.aiohttp.admin(node, dashboard_port=9400 + number))  # probes, and the dashboard
aioraft.aiohttp.setup(app, node)  # the node starts and closes with the service
web.run_app(app, host="127.0.0.1", port=8080 + number)
