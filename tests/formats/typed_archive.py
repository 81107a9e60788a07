"""The content of the archive `typed-5`: models, dataclasses, enums, flags and a migration, on a node that is killed."""

import asyncio
import dataclasses
import datetime
import decimal
import enum
import pathlib
import shutil
import sys
import uuid
from typing import Any

import msgspec
import pydantic

import aioraft
from aioraft.objects import Dict

Colour = enum.Enum("Colour", {"RED": "red", "BLUE": "blue"})
Right = enum.Flag("Right", "READ WRITE ADMIN")


class Line(pydantic.BaseModel, extra="allow"):
    price: decimal.Decimal
    weight: float = 0


class Order(pydantic.BaseModel):
    id: uuid.UUID
    at: datetime.datetime
    lines: list[Line]
    colour: Colour = Colour.BLUE
    file: pathlib.PurePosixPath | None = None


@dataclasses.dataclass
class User:
    since: datetime.datetime
    rights: Right = Right.READ


class Visit(msgspec.Struct, omit_defaults=True):
    user: User
    times: list[datetime.datetime] = []


@dataclasses.dataclass
class Cart:
    prices: list[int]
    total: int = 0
    checks: int = 0

    def __post_init__(self):
        self.total = sum(self.prices)
        self.checks += 1


@dataclasses.dataclass
class Stock:
    amount: int


@aioraft.migration(Stock, version=2)
def rename_count(old):
    return {"amount": old["count"]}


AT = datetime.datetime.fromisoformat("2027-01-01T00:30:00+09:00")
ORDER = Order(id=uuid.UUID(int=7), at=AT, lines=[Line(price="9.90", note=[1])], file="/a")
VALUES = {
    "orders": (Order, ORDER),
    "users": (User, User(AT, Right.READ | Right.WRITE)),
    "visits": (Visit, Visit(User(AT))),
    "events": (list[Order | User | Colour], [ORDER, User(AT), Colour.RED]),
}


def objects(stock: Any = Stock) -> dict[str, Any]:
    return {"stock": Dict[stock](), "carts": Dict[Cart](), **{name: Dict[hint]() for name, (hint, _) in VALUES.items()}}


def digests(targets: dict[str, Any]) -> dict[str, list[int]]:
    module = sys.modules[aioraft.objects.Objects.apply.__module__]  # it has another name in the former release
    found = module.ObjectDigests(targets, None).for_comparison({name: {"": b""} for name in targets})
    return {part: list(digest) for part, digest in found.items()}


async def fill(home: pathlib.Path, node_with: Any) -> dict[str, object]:
    former = dataclasses.make_dataclass("Stock", [("count", int)])
    async with node_with(home / "running", **(it := objects(former))) as node:
        await it["stock"].put("bolt", former(7))
        for name, (_, value) in VALUES.items():
            await it[name].put("in the snapshot", value)
        await node.snapshot()
    async with node_with(home / "running", **(it := objects())):
        await it["stock"].put("nut", Stock(8))
        await it["carts"].put("ann", Cart([2, 3]))
        for name, (_, value) in VALUES.items():
            await it[name].put("in the log", value)
        await asyncio.sleep(1.2)  # the node stores the check for its replay after 0.5 s, and a snapshot after 2 s
        shutil.copytree(home / "running", home / "data")
        return {"aioraft": aioraft.__version__, "digests": digests(it)}
