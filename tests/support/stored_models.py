"""A pydantic model with fields of many types, and two dataclasses that differ only by name."""

from __future__ import annotations

import dataclasses
import datetime
import decimal
import enum
import ipaddress
import pathlib
import uuid

import pydantic


class Colour(enum.Enum):
    RED = "red"


class Line(pydantic.BaseModel, frozen=True):
    sku: str = pydantic.Field(validation_alias="SKU", default="bolt")
    count: pydantic.PositiveInt = 1


class Order(pydantic.BaseModel):
    id: uuid.UUID = pydantic.Field(default_factory=uuid.uuid4)
    price: decimal.Decimal = decimal.Decimal("0.10")
    colour: Colour = Colour.RED
    day: datetime.date = datetime.date(2026, 1, 31)
    at: pydantic.AwareDatetime = datetime.datetime(2026, 1, 31, tzinfo=datetime.UTC)
    within: datetime.timedelta = datetime.timedelta(days=1)
    page: pydantic.HttpUrl | None = pydantic.HttpUrl("https://example.com/a")
    file: pathlib.PurePosixPath = pathlib.PurePosixPath("/a")
    host: ipaddress.IPv4Address = ipaddress.IPv4Address("10.0.0.1")
    lines: list[Line] = [Line()]
    follows: Order | None = None


@dataclasses.dataclass(frozen=True)
class Start:
    job: int


@dataclasses.dataclass(frozen=True)
class Stop:
    job: int
