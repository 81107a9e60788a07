"""Rule E5: which values a build holds back for another one, judged by the notes in the log."""

import enum
import uuid
from typing import Annotated, Literal, NamedTuple

import msgspec
import pydantic
import pytest

import aioraft
from aioraft._binding._codec._values import decoder, encoder
from aioraft._binding._wire._entries import OBJECT, TIME
from aioraft.objects import Dict, Objects, ObjectsMismatch
from tests.support.records import Item, doubled, migrated, record
from tests.support.replicas import snapshot

pytestmark = pytest.mark.unit


def side_by_side(*hints, first_is_former=False):
    """Return a replica for each type. Their builds were deployed in this order, on nodes 1, 2 and so on."""
    machines = [Objects({"it": Dict[hint]()}) for hint in hints]
    notes = [it._announcements.encode(number) for number, it in enumerate(machines, 1)]
    if first_is_former:
        note = decoder(dict)(notes[0])
        types = decoder(dict)(note["types"]["it"])
        note["types"]["it"] = encoder()({"generation": 0, "version": 1, "shapes": types["shapes"][:3]})
        notes[0] = encoder()(note)
    for number, machine in enumerate(machines, 1):
        machine._aioraft_copies.node = number
        for index, note in enumerate(notes, 1):
            machine.apply(aioraft.Entry(index, 1, note, kind=TIME))
    return machines


def put_of(machine):
    return machine._methods.newest_first(machine._aioraft_targets["it"], "put")[0]


def loss(machine, value):
    put = put_of(machine)
    found = machine._announcements.types.loss(put, put.signature.encode(("a", value), {}), [1, 2])
    return found and found[1]


def model(name, **fields):
    return pydantic.create_model(name, **fields)


Paid = record(name=str, count=int, paid=(bool, False))
Size, Right = enum.Enum("Size", "S L XL"), enum.Flag("Right", "READ WRITE ADMIN")
Start, Stop, Pause = (record(name, job=int) for name in ("Start", "Stop", "Pause"))
Address = model("Address", town=(str, ""))
Customer = model("Customer", n=(int, 0), at=(Address, Address()))
Place = NamedTuple("Place", [("shelf", int), ("box", int | None)])  # noqa: UP014

EDITS = {  # the former type, the new one, a value that both can hold, one that they cannot, and what the error says
    "a field": (Item, Paid, Paid("a", 1), Paid("a", 1, True), "has no field Item.paid"),
    "nested": (dict[str, list[Item]], dict[str, list[Paid]], {"a": []}, {"a": [Paid("a", 1, True)]}, "Item.paid"),
    "optional": (Item | None, Paid | None, None, Paid("a", 1, True), "Item.paid"),
    "a model": (model("Customer", n=(int, 0)), Customer, Customer(), Customer(at=Address(town="x")), "Customer.at"),
    "an enum": (enum.Enum("Size", "S L"), Size, Size.L, Size.XL, "Size.XL"),
    "a key": (dict[enum.Enum("Size", "S L"), int], dict[Size, int], {Size.L: 1}, {Size.XL: 1}, "Size.XL"),
    "a literal": (Literal["a"], Literal["a", "b"], "a", "b", "value"),
    "a union": (Start | Stop, Start | Stop | Pause, Stop(1), Pause(1), "Pause"),
    "the first union": (Start, Start | Stop, Start(1), Stop(1), "Stop"),
    "a float": (int, int | float, 1, 1.5, "which is int there"),
    "None": (int, int | None, 1, None, "None"),
    "a row": (NamedTuple("Place", [("shelf", int), ("box", int)]), Place, Place(1, 2), Place(1, None), "Place.box"),
}
BY_TRAITS = {  # beside a former release, which stores less about its types, fitting values may wait too
    "any text": (uuid.UUID, str, str(uuid.UUID(int=1)), "text", "which is UUID there"),
    "a flag": (enum.Flag("Right", "READ WRITE"), Right, Right.READ | Right.WRITE, Right.READ | Right.ADMIN, "Right"),
    "a limit": (Annotated[int, msgspec.Meta(le=5)], Annotated[int, msgspec.Meta(le=9)], 5, 6, "this int"),
}


@pytest.mark.mostly_slow
@pytest.mark.parametrize(
    ("edit", "is_former"), [*((it, False) for it in EDITS | BY_TRAITS), *((it, True) for it in EDITS)]
)
def test_only_values_that_the_former_build_cannot_hold_wait(edit, is_former):
    old, new, fitting, other, says = (EDITS | BY_TRAITS)[edit]
    _, machine = side_by_side(old, new, first_is_former=is_former)
    assert loss(machine, fitting) is None
    assert "node 1" in loss(machine, other)
    assert says in loss(machine, other)


@pytest.mark.parametrize("is_former", [False, True])
def test_a_value_without_a_field_that_the_former_build_needs_waits(is_former):
    short = record(count=int)
    assert "Item.name" in loss(side_by_side(Item, short, first_is_former=is_former)[1], short(1))


def test_a_removed_field_with_a_default_holds_back_only_the_values_that_set_it():
    old, new = side_by_side(Paid, Item)
    assert (loss(old, Paid("a", 1)), loss(new, Item("a", 1))) == (None, None)
    assert "node 2 has no field Item.paid" in loss(old, Paid("a", 1, True))


@pytest.mark.parametrize("later", [record(name=str, amount=int), migrated(record(name=str, amount=int), doubled)])
def test_neither_a_wrong_build_nor_one_with_a_migration_holds_the_former_one_up(later):
    assert loss(side_by_side(Item, later)[0], Item("a", 1)) is None


@pytest.mark.parametrize("source", ["log", "snapshot"])
def test_a_replica_that_was_passed_over_stops_rather_than_drop_a_field(source):
    old, new = side_by_side(Item, Paid)

    def put(index, value):
        entry = aioraft.Entry(index, 1, put_of(new).encode(("a", value), {}), kind=OBJECT)
        new.apply(entry)
        old.apply(entry) if source == "log" else old.restore(iter(snapshot(new)))

    put(3, Paid("a", 1))
    with pytest.raises((ObjectsMismatch, aioraft.ConfigError), match=r"no field Item\.paid"):
        put(4, Paid("a", 2, True))
    assert old._aioraft_targets["it"]._items["a"] == Item("a", 1)
