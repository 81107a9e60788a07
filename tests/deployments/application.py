"""The FastAPI application that the tests deploy. Each `with_` function returns one of its builds.

traffic.py describes the routes.
"""

from __future__ import annotations

import json
import logging
import pathlib
import re
import uuid
from collections.abc import Awaitable, Callable
from typing import Any

from fastapi import FastAPI, Request
from fastapi.responses import PlainTextResponse

import aioraft
import aioraft.asgi
import aioraft.sqlite
from aioraft.objects import Dict, Table
from tests.support.documents import text_of

(LINGER_S,) = map(float, re.findall(r"pass `linger=(\d+)`", text_of("docs/guide/deploying.md")))

MIGRATIONS = {
    "001_parcels": "CREATE TABLE parcel (key TEXT PRIMARY KEY, value TEXT)",
    "002_labels": "ALTER TABLE parcel ADD COLUMN label TEXT",
    "002_fails_on_real_data": "CREATE UNIQUE INDEX one_per_length ON parcel (length(key))",
    "002_fails_anywhere": "ALTER TABLE misspelled ADD COLUMN label TEXT",
}
SLOW_WRITE = """
    REPLACE INTO parcel (key, value)
    WITH RECURSIVE counter (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM counter WHERE n < ?)
    SELECT 'count', count(*) FROM counter
"""


class Stock(aioraft.StateMachine[None]):
    """A command is [store, key, value]."""

    def __init__(self) -> None:
        self.stores: dict[str, dict[str, str]] = {"stock": {}}

    def apply(self, entry: aioraft.Entry) -> None:
        store, key, value = json.loads(entry.data)
        self.stores[store][key] = value

    def query(self, question: bytes) -> str | None:
        store, key = json.loads(question)
        return self.stores[store].get(key)

    def snapshot(self) -> bytes:
        return json.dumps(self.stores, sort_keys=True).encode()

    def restore(self, data: bytes) -> None:
        self.stores = json.loads(data)


class ReservingStock(Stock, version=2):
    def upgrade(self, version: int) -> None:
        self.stores["reservations"] = {}


def with_locks() -> FastAPI:
    return _make_app(aioraft.Node.from_env())


def with_objects(state_machine: type[aioraft.StateMachine[Any]] | None = None) -> FastAPI:
    orders = Dict[str]()
    node = aioraft.Node.from_env(objects={"orders": orders}, state_machine=state_machine)
    app = _make_app(node)
    _add_store(app, "orders", orders.put, orders.get)
    if state_machine is Stock:
        _add_commands(app, node, "stock", needs=1)
    return app


def with_till(factor: int) -> FastAPI:
    """Builds with different factors diverge at the first order, although a command's code is all that differs."""

    class Till(aioraft.Replicated):
        orders: Table[str, str]
        total: int = 0

        @aioraft.command
        def put(self, key: str, value: str) -> None:
            self.total += factor * (key not in self.orders)
            self.orders[key] = value

        @aioraft.query
        def get(self, key: str) -> str | None:
            return self.orders.get(key)

        @aioraft.query
        def is_balanced(self) -> bool:
            return self.total == len(self.orders)

    till = Till()
    app = _make_app(aioraft.Node.from_env(objects={"till": till}))
    _add_store(app, "orders", till.put, till.get)

    @app.get("/balanced")
    async def balanced() -> str:
        return str(await till.is_balanced())

    return app


def with_state_machine(state_machine: type[Stock]) -> FastAPI:
    node = aioraft.Node.from_env(state_machine=state_machine)
    app = _make_app(node)
    _add_commands(app, node, "stock", needs=1)
    if state_machine is ReservingStock:
        _add_commands(app, node, "reservations", needs=2)
    return app


def with_database(*migrations: str) -> FastAPI:
    node = aioraft.Node.from_env(state_machine=aioraft.sqlite.Database)
    db = aioraft.sqlite.connect(node, migrations={name: MIGRATIONS[name] for name in migrations})
    app = _make_app(node)
    _add_column(app, db, "parcels", "value")
    if "002_labels" in migrations:
        _add_column(app, db, "labels", "label")

    @app.post("/count/{limit}")
    async def count(limit: int) -> None:
        await db.execute(SLOW_WRITE, [limit], recursive=True, timeout=60)

    @app.post("/halve/{key}/{price}")
    async def halve(key: str, price: float) -> None:
        await db.execute("REPLACE INTO parcel (key, value) VALUES (?, round(? * 0.5, 2))", [key, price])

    return app


def _make_app(node: aioraft.Worker) -> FastAPI:
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(process)d %(levelname)s %(name)s: %(message)s")
    app = FastAPI(lifespan=aioraft.asgi.lifespan(node, linger=LINGER_S), default_response_class=PlainTextResponse)
    app.mount("/raft", aioraft.asgi.admin(node, dashboard_port=9400))

    @app.put("/locks/{key}")
    async def lock(key: str) -> str:
        # A retry gets a new lock, so that it does not wait for the lease of a killed machine.
        async with node.lock(f"{key}-{uuid.uuid4()}", timeout=node.config.propose_timeout) as grant:
            return str(grant.token)

    @app.get("/package")
    async def package() -> str:
        return str(pathlib.Path(aioraft.__file__).parents[1])

    return app


def _add_store(
    app: FastAPI,
    store: str,
    write: Callable[[str, str], Awaitable[object]],
    read: Callable[[str], Awaitable[str | None]],
) -> None:
    @app.put(f"/{store}/{{key}}")
    async def put(key: str, request: Request) -> None:
        await write(key, (await request.body()).decode())

    @app.get(f"/{store}/{{key}}")
    async def get(key: str) -> str | None:
        return await read(key)


def _add_commands(app: FastAPI, node: aioraft.Worker, store: str, *, needs: int) -> None:
    async def write(key: str, value: str) -> None:
        await node.propose(json.dumps([store, key, value]).encode(), needs=needs)

    async def read(key: str) -> str | None:
        return await node.query(json.dumps([store, key]).encode(), needs=needs)

    _add_store(app, store, write, read)


def _add_column(app: FastAPI, db: aioraft.sqlite.Connection, store: str, column: str) -> None:
    async def write(key: str, value: str) -> None:
        await db.execute(f"REPLACE INTO parcel (key, {column}) VALUES (?, ?)", [key, value])

    async def read(key: str) -> str | None:
        row = await db.fetch_one(f"SELECT {column} FROM parcel WHERE key = ?", [key])
        return None if row is None else row[column]

    _add_store(app, store, write, read)
