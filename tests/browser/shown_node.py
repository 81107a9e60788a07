"""A replica with something to show on its dashboard: python shown_node.py ID MEMBERS URLS DATA_DIR [next]."""

from __future__ import annotations

import asyncio
import contextlib
import json
import random
import sys
import urllib.parse
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

import pydantic
from aiohttp import web

import aioraft
import aioraft.aiohttp
from aioraft.objects import Counter, Dict, Queue

ZONES = ("north", "south", "west")
TOKEN = "the token of the tests"


class Customer(pydantic.BaseModel):
    id: int
    name: str
    password: pydantic.SecretStr


class Audit(aioraft.Replicated):
    """Only the next release has it."""

    @aioraft.command
    def begin(self) -> None:
        pass


class Cart(aioraft.StateMachine[int]):
    """Counts the applied commands."""

    def __init__(self) -> None:
        self.count = 0

    def apply(self, _entry: aioraft.Entry) -> int:
        self.count += 1
        return self.count

    def snapshot(self) -> bytes:
        return str(self.count).encode()

    def restore(self, data: bytes) -> None:
        self.count = int(data)


def main() -> None:
    number = int(sys.argv[1])
    members, urls = ({int(one): address for one, address in json.loads(given).items()} for given in sys.argv[2:4])
    orders, customers, mails = Counter(), Dict[Customer](), Queue[Customer](attempts=2)
    added = {"audit": Audit()} if sys.argv[5:] == ["next"] else {}
    node = aioraft.Node(
        id=number,
        members=members,
        data_dir=f"{sys.argv[4]}/{number}",
        objects={"orders": orders, "customers": customers, "mails": mails, **added},
        metadata={"http": urls[number], "name": f"orders-{'abc'[number - 1]}", "zone": ZONES[number - 1]},
        cluster="orders",
    )

    carts = node.groups("carts", Cart, replicas=1)

    async def fill_cart(request: web.Request) -> web.Response:
        cart = await carts.open(request.match_info["name"])
        return web.Response(text=str(await cart.propose(b"bolt")))

    async def sign_up(request: web.Request) -> web.Response:
        for place, name in enumerate(await request.json()):
            customer = Customer(id=2**60 + place, name=name, password=pydantic.SecretStr("hunter2"))
            await customers.put(name[:40], customer)
            await mails.put(customer)
        return web.Response()

    async def report() -> None:
        while not await customers.size():
            await asyncio.sleep(0.1)
        await node.every(600, name="report").run(lambda _: asyncio.sleep(0))

    async def send(customer: Customer) -> None:
        if "@" not in customer.name and await customers.get("postmaster@example.org") is None:
            raise ValueError(f"{customer.name} is no address")

    async def work(_: web.Application) -> AsyncIterator[None]:
        jobs = (
            lambda: sell(orders),
            lambda: hold_lock(node),
            lambda: lead_election(node),
            lambda: mails.consume(send, retry_after=0.01),
            report,
            *(it.begin for it in added.values()),
        )
        tasks = [asyncio.create_task(repeat(one)) for one in jobs]
        yield
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)

    app = web.Application()
    aioraft.aiohttp.setup(app, node)
    app.cleanup_ctx.append(work)
    app.router.add_post("/carts/{name}", fill_cart)
    app.router.add_post("/customers", sign_up)
    app.add_subapp("/raft", aioraft.aiohttp.admin(node, token=TOKEN, shows_values=number != 3, open_to="loopback"))
    app.add_subapp("/locked", aioraft.aiohttp.admin(node, token=TOKEN, shows_values=True))
    app.add_subapp("/closed", aioraft.aiohttp.admin(node))
    url = urllib.parse.urlsplit(urls[number])
    web.run_app(app, host=url.hostname, port=url.port, print=None)


async def repeat(work: Callable[[], Awaitable[None]]) -> None:
    """Repeat `work` forever. Ignore Raft errors: tests cause them on purpose by killing nodes."""
    while True:
        with contextlib.suppress(aioraft.RaftError):
            await work()
        await asyncio.sleep(0.1)


async def sell(orders: Counter) -> None:
    """Make a few hundred proposals a second."""
    while True:
        await asyncio.gather(*(orders.add() for _ in range(random.randint(1, 8))))
        await asyncio.sleep(random.uniform(0.005, 0.03))


async def hold_lock(node: aioraft.Calls[Any]) -> None:
    async with node.lock("invoices"):
        await asyncio.sleep(random.uniform(2, 20))


async def lead_election(node: aioraft.Calls[Any]) -> None:
    async with node.election("scheduler"):
        await asyncio.Event().wait()


if __name__ == "__main__":
    main()
