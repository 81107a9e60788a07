"""A web service with a node of aioraft, whose leader `web_failover.py` kills.

    python -m benches.programs.web_node NUMBER MEMBERS URLS DATA_DIR

It writes the messages `leader` and `ready`, like `bench_node.py`. When it reads `{"until": monotonic}` from standard
input, it measures its event loop until that time, and writes the result of `longest_stall_ms` as `{"turn": [...]}`.
"""

from __future__ import annotations

import asyncio
import collections
import json
import logging
import sys

from aiohttp import web

import aioraft
import aioraft.aiohttp
from aioraft.aiohttp import linearizable
from benches.harness.load import commands, longest_stall_ms, send


class Effects(aioraft.StateMachine[int]):
    """Counts how often each request has taken effect."""

    def __init__(self) -> None:
        self.counts: collections.Counter[str] = collections.Counter()

    def apply(self, entry: aioraft.Entry) -> int:
        name = bytes(entry.data).decode()
        self.counts[name] += 1
        return self.counts[name]


def application(node: aioraft.Node[int], effects: Effects) -> web.Application:
    routes = web.RouteTableDef()

    @routes.post("/{name}")
    async def write(request: web.Request) -> web.Response:
        try:
            await node.propose(request.match_info["name"].encode(), key=request.headers.get("Idempotency-Key"))
        except aioraft.AppliedWithoutResultError:
            return web.Response(text="repeated")
        return web.Response(text="written")

    @routes.get("/")
    @linearizable
    async def read(_: web.Request) -> web.Response:
        return web.json_response(len(effects.counts))

    @routes.get("/effects")
    @linearizable
    async def show(_: web.Request) -> web.Response:
        return web.json_response(effects.counts)

    app = web.Application()
    app.add_routes(routes)
    aioraft.aiohttp.setup(app, node)
    return app


async def main(number: int, members: dict[int, str], urls: dict[int, str], data_dir: str) -> None:
    effects = Effects()
    node = aioraft.Node(id=number, members=members, data_dir=data_dir, state_machine=effects)
    runner = web.AppRunner(application(node, effects), access_log=None)
    await runner.setup()
    host, port = urls[number].removeprefix("http://").split(":")
    await web.TCPSite(runner, host, int(port)).start()
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(report_leader(node))
        await node.ready()
        send({"ready": True})
        async for command in commands():
            send({"turn": await longest_stall_ms(command["until"])})


async def report_leader(node: aioraft.Node[int]) -> None:
    async for leadership in node.leadership():
        send({"leader": leadership.leader, "term": leadership.term})


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(name)s: %(message)s")
    members, urls = (
        {int(member): address for member, address in json.loads(argument).items()} for argument in sys.argv[2:4]
    )
    asyncio.run(main(int(sys.argv[1]), members, urls, sys.argv[4]))
