"""aioraft.objects: pydantic models, unions of records, and the declarations that people write without thinking."""

from __future__ import annotations

import dataclasses
import itertools
import subprocess
import sys
import uuid
from typing import Annotated, Any, Generic, Literal, NamedTuple, NotRequired, TypedDict, TypeVar

import msgspec
import pydantic
import pytest

import aioraft
from aioraft._binding._codec._values import decoder, encoder, writer
from aioraft.objects import Dict, Job, Local, Map, Objects, Queue, Table
from aioraft.objects._evolution._describe._encoding import encoding_digest
from tests.support.replicas import alone
from tests.support.stored_models import Colour, Line, Order, Start, Stop

pytestmark = pytest.mark.unit

T = TypeVar("T")


@dataclasses.dataclass(frozen=True)
class Restart(Start):
    delay: float = 0.0


class Cat(pydantic.BaseModel):
    kind: Literal["cat"] = "cat"


class Dog(pydantic.BaseModel):
    kind: Literal["dog"] = "dog"


class Box(pydantic.BaseModel, Generic[T]):
    content: T


class Open(pydantic.BaseModel, extra="allow", use_enum_values=True):
    colour: Colour
    _notes: list[str] = pydantic.PrivateAttr(default_factory=list)


@dataclasses.dataclass
class Holder:
    line: Line
    event: Start | Stop


class Pair(NamedTuple):
    line: Line
    times: int = 1


class Renamed(msgspec.Struct, rename="camel", tag=True):
    first_line: Line


class Partly(TypedDict):
    line: Line
    other: NotRequired[Line]
    note: NotRequired[str]


Pet = Annotated[Cat | Dog, pydantic.Field(discriminator="kind")]

VALUES: list[tuple[Any, Any]] = [
    (Order, Order(follows=Order(page=None))),
    (Start | Stop, Stop(1)),
    (Start | Restart, Restart(1)),
    (list[Start | Line | str | list[int] | None], [Start(1), Line(), "a", [1], None]),
    (Pet, Dog()),
    (Box[Start | Stop], Box[Start | Stop](content=Stop(1))),
    (pydantic.RootModel[list[int]], pydantic.RootModel[list[int]]([1])),
    (Open, Open.model_validate({"colour": "red", "more": [1]})),
    (Holder, Holder(Line(), Stop(1))),
    (Pair, Pair(Line())),
    (Renamed, Renamed(Line())),
    (Partly, {"line": Line()}),
    (dict[Start | Stop, tuple[Line, ...]], {kind(job): (Line(),) for job in range(9) for kind in (Start, Stop)}),
]


@pytest.mark.mostly_slow
@pytest.mark.parametrize(("hint", "value"), VALUES, ids=[str(hint)[-40:] for hint, _ in VALUES])
def test_a_value_is_the_same_as_argument_state_and_result(hint: Any, value: Any) -> None:
    kind: Any = Dict[hint]
    replicas = alone(kind)
    assert replicas.apply(kind.setdefault.encode("it", "a", value)) == value
    replicas.restart()
    found = replicas.apply(kind.pop.encode("it", "a"))
    assert (found, type(found)) == (value, type(value))


def test_a_queue_and_the_keys_of_a_map_tell_members_with_equal_fields_apart() -> None:
    jobs, names = alone(Queue[Start | Stop]), alone(Map[Start | Stop, str])
    for event in (Stop(1), Start(1)):
        jobs.apply(Queue[Start | Stop].put.encode("it", event))
        assert jobs.apply(Queue.take.encode("it")) == Job(event, jobs.index)
        assert names.apply(Map[Start | Stop, str].setdefault.encode("it", event, repr(event))) == repr(event)


def test_a_value_without_its_class_name_is_taken_only_if_one_member_fits() -> None:
    assert decoder(Start | Restart)(encoder()({"job": 1, "delay": 2})) == Restart(1, 2)
    assert decoder(Pet)(encoder()(Dog())) == Dog()
    with pytest.raises(ValueError, match="fits several of them, and has no key `_type`"):
        decoder(Start | Stop)(encoder()(Start(1)))


class Restless(pydantic.BaseModel):
    """Everything in it gives another value each time that it runs."""

    name: str
    seen: list[int] = []
    number: int = pydantic.Field(default_factory=itertools.count().__next__)

    @pydantic.field_validator("name")
    @classmethod
    def mark(cls, name: str) -> str:
        return f"{name}!"

    def model_post_init(self, context: Any, /) -> None:
        self.seen.append(len(self.seen))


def test_validators_and_factories_run_where_the_model_is_made_and_nowhere_else() -> None:
    replicas, value = alone(Dict[Restless]), Restless(name="a")
    replicas.apply(Dict[Restless].put.encode("it", "a", value))
    replicas.restart()
    assert replicas.apply(Dict.pop.encode("it", "a")) == value
    assert (value.name, value.seen) == ("a!", [0])


@dataclasses.dataclass
class Ticket:
    name: str
    id: uuid.UUID = dataclasses.field(default_factory=uuid.uuid4)
    tags: list[str] = dataclasses.field(default_factory=lambda: ["new"])


@pytest.mark.parametrize("hint", [Ticket, Order])
def test_an_argument_that_leaves_a_factory_to_the_nodes_is_refused_by_them(hint: Any) -> None:
    kind: Any = Dict[hint]
    put = kind()._schema().commands["put"][1]
    put.read_arguments(put.encode(("a", {"name": "a"}), {}))  # a caller that has the type runs the factory
    with pytest.raises(TypeError, match=r"`id`, whose default would differ between nodes - at `value`"):
        put.read_arguments(encoder()(("a", {"name": "a"}, None)))


class Desk(aioraft.Replicated):
    line: Line = Line()
    orders: list[Order]
    by_event: dict[str, Start | Stop]
    archive: Table[str, Order]
    cache: Local[dict[str, int]]

    @aioraft.command
    def patch(self, patch: Line) -> Line:
        self.line = self.line.model_copy(update=patch.model_dump(exclude_unset=True))
        return self.line

    @aioraft.command
    def add(self, order: Order) -> Any:
        self.orders.append(order)
        self.by_event["last"] = Stop(len(self.orders))
        return order.lines


def test_models_in_fields_and_the_fields_that_a_caller_has_set() -> None:
    replicas, order = alone(Desk), Order()
    replicas.apply(Desk.patch.encode("it", Line(count=3)))
    assert replicas.apply(Desk.add.encode("it", order)) == [{"sku": "bolt", "count": 1}]
    replicas.restart()
    patched = replicas.apply(Desk.patch.encode("it", Line.model_validate({"SKU": "nut"})))
    assert (patched.sku, patched.count) == ("nut", 3)
    assert (replicas.target("it").orders, replicas.target("it").by_event) == ([order], {"last": Stop(1)})


def test_declared_lists_and_dicts_start_empty_and_are_not_shared() -> None:
    one, other = Desk(), Desk()
    one.orders.append(Order())
    assert (other.orders, other.by_event, other.cache) == ([], {}, {})


def test_a_wrong_argument_is_refused_with_its_place() -> None:
    wrong = Order.model_construct(lines=[Line.model_construct(count="many")])
    with pytest.raises(TypeError, match=r"Expected `int`, got `str` - at `order.lines\[0\].count`; nothing was sent"):
        Desk.add.encode("it", wrong)
    with pytest.raises(TypeError, match=r"Expected `Start \| Stop`, got `int` - at `item`"):
        Queue[Start | Stop].put.encode("it", 5)


def test_models_can_be_nested_as_deeply_as_other_values() -> None:
    order = Order(lines=[])
    for _ in range(98):
        order = Order(follows=order, lines=[])
    replicas = alone(Desk)
    replicas.apply(Desk.add.encode("it", order))
    replicas.restart()
    order.follows = order
    with pytest.raises(TypeError, match="nested deeper than 100 levels"):
        Desk.add.encode("it", order)


class Wave(pydantic.BaseModel, arbitrary_types_allowed=True):  # pydantic 2.7 knows no `complex`
    phases: list[complex]


class Vague(pydantic.BaseModel):
    line: Line | dict[str, int]


@pytest.mark.parametrize(
    ("hint", "says"),
    [(set[Line], "holds a set"), (Box[Wave], "Wave.phases holds a complex"), (Vague, "Vague.line: .* told apart")],
)
def test_what_could_not_be_read_back_is_refused_at_once(hint: Any, says: str) -> None:
    with pytest.raises(aioraft.ConfigError, match=says):
        Objects({"it": Dict[hint]()})


def test_types_that_msgspec_handles_keep_its_bytes_and_its_functions() -> None:
    value = (Ticket("a"), Start(1))
    assert writer(tuple[Ticket, Start | None])(value) == msgspec.msgpack.encode(value)
    assert writer(list[int]) is encoder()
    assert decoder(Ticket).__qualname__ == decoder(int).__qualname__ != decoder(Order).__qualname__


def test_the_digest_of_a_type_is_the_same_in_every_environment() -> None:
    """Nodes compare their states only where these numbers are equal."""
    forms = [encoding_digest(hint) for hint in (int, Order, Holder, Renamed, Pair)]
    assert forms == [3218785103, 665514922, 2132911534, 502176981, 3260443149]
    assert encoding_digest(Start | Stop | None) == encoding_digest(None | Stop | Start) != encoding_digest(Start | None)


WITHOUT_PYDANTIC = """
import dataclasses, sys
from aioraft.objects import Objects, Queue
A, B = (dataclasses.make_dataclass(name, [("n", int)]) for name in "AB")
Objects({"it": Queue[A | B]()}).snapshot()
Queue[A | B].put.encode("it", A(1))
sys.exit("pydantic" in sys.modules)
"""


@pytest.mark.slow
def test_pydantic_is_not_imported() -> None:
    subprocess.run([sys.executable, "-c", WITHOUT_PYDANTIC], timeout=60, check=True)


LATER_CLASS = """
import dataclasses, aioraft

class Shelf(aioraft.Replicated):
    items: list[Item]

    @aioraft.command(version=2)
    def add(self, item: Item) -> Item:
        self.items.append(item)
        return item

    @add.before(1)
    def _add_1(self, item: Item) -> Item: ...

    @aioraft.query
    def first(self) -> Item: ...

@dataclasses.dataclass
class Item:
    part: Part

@dataclasses.dataclass
class Part:
    name: str
"""


@pytest.mark.skipif(sys.version_info < (3, 14), reason="older Pythons evaluate annotations at once")
def test_annotations_can_name_a_later_class() -> None:
    names: dict[str, Any] = {"__name__": __name__}
    exec(compile(LATER_CLASS, "shelf", "exec", dont_inherit=True), names)
    item = names["Item"](names["Part"]("bolt"))
    assert alone(names["Shelf"]).apply(names["Shelf"].add.encode("it", item)) == item
