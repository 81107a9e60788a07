"""An instance of a subclass, where its base class is declared, is kept or refused."""

import dataclasses
import functools
from typing import ClassVar

import pydantic
import pytest

import aioraft
from aioraft._binding._wire._entries import OBJECT
from aioraft.objects import Objects, Queue, Table
from aioraft.testing import Cluster


@dataclasses.dataclass(frozen=True)
class Event:
    account: str
    sign: ClassVar[int] = 1

    def run(self):
        return 0

    @property
    def label(self):
        return ""


@dataclasses.dataclass(frozen=True)
class Deposit(Event):
    cents: int


@dataclasses.dataclass(frozen=True)
class Reversal(Event):
    of: Event | None


class Refund(Event):
    def run(self):
        return 1


class User(pydantic.BaseModel):
    name: str = ""

    @pydantic.field_validator("name")
    @classmethod
    def tidy(cls, name):
        return name

    def greet(self):
        return ""


class Admin(User):
    rights: set[str]


class NewUser(User):
    model_config = pydantic.ConfigDict(str_strip_whitespace=True)
    name: str = "new"

    @pydantic.field_validator("name")
    @classmethod
    def tidy(cls, name):
        return name.lower()

    def model_post_init(self, context, /):
        pass

    def for_the_form(self):
        pass


class Polite:
    def greet(self):
        return "hello"


class PoliteUser(Polite, User):
    pass


def subclass(**attributes):
    return type("Special", (Event,), attributes)("ann")


@pytest.mark.parametrize(
    ("kind", "value", "lost"),
    [
        (Event, Refund("ann"), r"Refund.run .* `Event \| Refund`"),
        (list[Event | None], [Refund("ann")], "Refund.run"),
        (Event, subclass(sign=-1), "Special.sign"),
        (Event, subclass(label=functools.cached_property(str)), "Special.label"),
        (User, PoliteUser(), "PoliteUser.greet"),
    ],
)
def test_a_subclass_that_overrides_behavior_is_refused(kind, value, lost):
    with pytest.raises(TypeError, match=lost):
        Queue[kind].put.encode("jobs", value)


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (Event, subclass()),
        (Event, subclass(sign=1, __doc__="another", __post_init__=id)),
        (Event, dataclasses.make_dataclass("Same", [], bases=(Event,), frozen=True, slots=True)("ann")),
        (User, NewUser(name="Ann")),
        (Event | Refund, Refund("ann")),
    ],
)
def test_a_subclass_that_loses_nothing_is_accepted(kind, value):
    Queue[kind].put.encode("jobs", value)


@dataclasses.dataclass
class Day:
    events: frozenset[Event]
    by: User | None


class Ledger(aioraft.Replicated):
    events: list[Event]
    days: dict[Event, tuple[int, Day]]
    rows: Table[str, list[Event]]

    @aioraft.command
    def deposit(self, cents: int) -> None:
        self.events.append(Deposit("ann", cents))

    @aioraft.command
    def store(self, is_in_place: bool) -> None:
        self.rows["a"] = []
        if is_in_place:
            self.rows["a"].append(Deposit("ann", 1))
        else:
            self.rows["a"] = [Deposit("ann", 1)]

    @aioraft.query
    def total(self) -> int:
        return sum(event.cents for event in self.events if isinstance(event, Deposit))


def restored(source, kind=Ledger, **fields):
    machine = Objects({"it": source})
    for name, value in fields.items():
        setattr(source, name, value)
    target = kind()
    Objects({"it": target}).restore(iter([*machine.snapshot()]))
    return target


def test_a_restore_keeps_the_subclasses_in_fields():
    events = [Event("ann"), Deposit("ann", 1), Refund("ann"), Reversal("ann", Deposit("ann", 2))]
    days = {event: (1, Day(frozenset(events), Admin(rights={"all"}))) for event in events}
    ledger = restored(Ledger(), events=events, days=days)
    assert (ledger.events, ledger.days) == (events, days)


def test_a_subclass_that_cannot_be_stored_fails_no_snapshot(caplog):
    class Connected(User, arbitrary_types_allowed=True):
        link: type

    ledger = restored(Ledger(), days={Event("ann"): (1, Day(frozenset(), Connected(link=int)))})
    assert type(ledger.days[Event("ann")][1].by) is User
    assert "Ledger.days" in caplog.text


def test_a_subclass_is_refused_as_an_initial_value():
    class WithDefault(aioraft.Replicated):
        last: Event = Deposit("ann", 1)

    ledger = Ledger()
    ledger.events.append(Refund("ann"))
    for make in WithDefault, lambda: Objects({"it": ledger}):
        with pytest.raises(aioraft.ConfigError, match="would be lost"):
            make()


def build(base_fields=(), subclasses=None):
    """Return a replicated class with a `list[Base]`, and the subclasses of that record."""
    base = dataclasses.make_dataclass("Base", [("name", str), *base_fields], kw_only=True)
    made = [dataclasses.make_dataclass(name, fields, bases=(base,)) for name, fields in subclasses.items()]
    return type("Log", (aioraft.Replicated,), {"__annotations__": {"events": list[base]}}), *made


def test_a_build_with_new_fields_reads_the_subclasses():
    old, old_sub = build(subclasses={"Sub": [("cents", int)]})
    new, new_sub = build([("note", str, "")], {"Sub": [("cents", int), ("fee", int, 0)]})
    assert restored(old(), new, events=[old_sub(5, name="a")]).events == [new_sub(5, 0, name="a", note="")]


def test_a_build_without_one_subclass_keeps_the_others(caplog):
    old, kept, gone = build(subclasses={"Kept": [("cents", int)], "Gone": [("fee", int)]})
    new, new_kept = build(subclasses={"Kept": [("cents", int)]})
    events = restored(old(), new, events=[kept(5, name="a"), gone(1, name="b")]).events
    assert events == [new_kept(5, name="a"), new_kept.__base__(name="b")]
    assert "Gone is not defined" in caplog.text


@pytest.mark.parametrize("drops_events", [False, True])
def test_a_migration_of_the_class_is_not_undone(drops_events):
    old, old_sub = build(subclasses={"Sub": [("cents", int)]})
    new, new_sub = build(subclasses={"Sub": [("cents", int)]})
    aioraft.migration(new, version=2)(lambda fields: {"events": []} if drops_events else fields)
    events = restored(old(), new, events=[old_sub(5, name="a")]).events
    assert events == ([] if drops_events else [new_sub(5, name="a")])


@pytest.mark.parametrize("is_in_place", [False, True])
def test_a_table_refuses_a_subclass_except_in_an_entry_of_the_previous_release(is_in_place):
    ledger = Ledger()
    machine = Objects({"it": ledger})
    command = Ledger.store.encode("it", is_in_place)
    machine.apply(aioraft.Entry(1, 1, command, kind=OBJECT, _level=0))
    with pytest.raises(TypeError, match=r"Deposit\.cents would be lost"):
        machine.apply(aioraft.Entry(2, 1, command, kind=OBJECT))
    assert ledger.rows["a"] == []


@pytest.mark.slow
@pytest.mark.asyncio
@pytest.mark.virtual
async def test_the_fields_of_a_subclass_survive_a_restart(tmp_path):
    for total in 5, 10:
        async with Cluster(3, objects={"it": Ledger()}, data_dir=tmp_path) as cluster:
            await Ledger.on(cluster.nodes[0], "it").deposit(5)
            assert [await Ledger.on(node, "it").total() for node in cluster.nodes] == [total] * 3
