"""The types of a service whose node gets a class, and whose handlers are methods. Only type checkers read this."""

from typing import assert_type

from aiohttp import web

import aioraft
import aioraft.aiohttp


class Length(aioraft.StateMachine[int]):
    def apply(self, entry: aioraft.Entry) -> int:
        return len(entry.data)


class View(web.View):
    @aioraft.aiohttp.linearizable
    async def get(self) -> web.Response:
        return web.Response()


class Handlers:
    @aioraft.aiohttp.on_leader(proxy=True)
    async def put(self, request: web.Request) -> web.Response:
        return web.Response(text=request.path)


def service(app: web.Application) -> None:
    assert_type(aioraft.Node(id=1, members={}, data_dir=None, state_machine=Length), aioraft.Node[int])
    app.add_routes([web.view("/view", View), web.put("/method", Handlers().put)])
