"""The pydantic model that the benchmarks store."""

import datetime
import decimal
import uuid

import pydantic


class Line(pydantic.BaseModel):
    item: str
    count: int
    price: decimal.Decimal
    weight: float


class Order(pydantic.BaseModel):
    id: uuid.UUID
    customer: str
    at: datetime.datetime
    lines: list[Line]
    note: str | None = None


def order(count: int, at: str = "2027-01-01T00:00:00Z") -> Order:
    lines = [Line(item=f"item-{n}", count=n, price=decimal.Decimal("9.90"), weight=0.5) for n in range(count)]
    return Order(id=uuid.UUID(int=7), customer="customer-7", at=datetime.datetime.fromisoformat(at), lines=lines)


ORDER = order(5)
