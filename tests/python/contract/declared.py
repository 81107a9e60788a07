"""What the nodes of every way replicate: each ready-made object, and a state machine beside them."""

import dataclasses
import datetime
import decimal
import types

import pydantic

import aioraft
import aioraft.sqlite
from aioraft.objects import Counter, Dict, List, Map, Queue, Set, Topic


class Order(pydantic.BaseModel):
    price: decimal.Decimal
    due: datetime.date | None = None
    tags: tuple[str, ...] = ()


ORDERS = [Order(price="1.50"), Order(price=2, due="2030-01-31"), Order(price=3, tags=["gift", "é"]), Order(price=0)]

KINDS = {
    "hits": Counter,
    "stock": Dict[int],
    "orders": Dict[Order],
    "steps": List[str],
    "history": List[Order],
    "seats": Map[tuple[int, str], Order],
    "names": Set[str],
    "jobs": Queue[Order],
    "events": Topic[Order],
}
ARGUMENTS = {"jobs": {"maxsize": 6, "attempts": 2}, "events": {"keep": 5}}


def subclass(name, kind, mark):
    """If `mark` makes a command, the nodes decode the values, which they otherwise keep encoded."""

    def echo(self, text: str) -> str:
        return text

    body = {"__module__": __name__, "echo": mark(echo)}
    return types.new_class(name.title(), (kind,), exec_body=lambda namespace: namespace.update(body))


WITH_QUERIES = {name: subclass(name, kind, aioraft.query) for name, kind in KINDS.items()}
SUBCLASSES = {name: subclass(name, kind, aioraft.command) for name, kind in KINDS.items()}
SUBCLASSES["events"] = WITH_QUERIES["events"]  # a topic cannot have commands of its own


def make_objects(names, kinds=KINDS):
    return {name: kinds[name](**ARGUMENTS.get(name, {})) for name in names}


@dataclasses.dataclass
class Receipt:
    total: decimal.Decimal


class TooMuch(Exception):
    def __init__(self, limit: decimal.Decimal):
        super().__init__(f"the limit is {limit}")
        self.limit = limit


class FarTooMuch(TooMuch):
    pass


class Jammed(Exception):
    """Not declared."""


class Till(aioraft.StateMachine, raises=TooMuch):
    """Adds up numbers. `applied` is in no snapshot, so it shows how much of the log a start has replayed."""

    def __init__(self):
        self.total = self.applied = 0

    def apply(self, entry):
        if entry.data in (b"receipt", b"too much", b"jam"):
            return self.query(entry.data)
        self.total += int(entry.data)
        self.applied += 1
        return self.total

    def query(self, question):
        if question == b"too much":
            raise FarTooMuch(decimal.Decimal(100))
        if question == b"jam":
            raise Jammed
        answers = {"total": self.total, "applied": self.applied, "receipt": Receipt(decimal.Decimal(self.total))}
        return answers[question.decode()]

    def snapshot(self):
        return b"%d" % self.total

    def restore(self, data):
        self.total = int(data)


class KeepingTill(Till, keeps_results=True):
    pass


MACHINES = {"Till": Till, "KeepingTill": KeepingTill, "Database": aioraft.sqlite.Database}
