"""Pairs of an old and a new stored type, and helpers that convert a value between them."""

from __future__ import annotations

import enum
import time
import uuid
from typing import Annotated, Any, NamedTuple, NewType
from unittest import mock

import msgspec
import pydantic

from aioraft._binding._codec._schemas import schema_of
from aioraft._binding._codec._values import argument_writer, decoder, writer
from aioraft.objects._evolution._convert._conversion import Conversion
from aioraft.objects._evolution._convert._schema_history import Revision, SchemaHistory
from aioraft.objects._evolution._convert._schema_prefix import prefix_of, split_prefix
from aioraft.objects._evolution._describe._encoding import describe, parse_description
from tests.support.records import BOLT, Item, doubled, migrated, record


def functional(maker: Any, *args: Any, **options: Any) -> Any:
    """Make a class by a call that type checkers would allow only in an assignment to the class's name."""
    return maker(*args, **options)


Start, Stop = record("Start", job=int), record("Stop", job=int)
Size = functional(enum.Enum, "Size", "S L")
Right = functional(enum.Flag, "Right", "READ WRITE")
Place = functional(NamedTuple, "Place", [("shelf", int), ("box", int)])
Sparse = msgspec.defstruct("Sparse", [("count", int, 1)], omit_defaults=True)
COMPATIBLE: dict[str, tuple[Any, Any, Any, str]] = {
    "a field with a default": (Item, BOLT, record(name=str, count=int, note=(str, "")), "count=7, note=''"),
    "a constant factory": (Item, BOLT, record(name=str, count=int, tags=(list[str], list)), "tags=[]"),
    "a removed field": (Item, BOLT, record(count=int), "Item(count=7)"),
    "another order, another name": (Item, BOLT, record("Part", count=int, name=str), "Part(count=7, name='bolt')"),
    "a wider type": (Item, BOLT, record(name=str | None, count=float), "count=7.0"),
    "a narrower type that fits": (Item | None, BOLT, Item, "count=7"),
    "a model": (Item, BOLT, pydantic.create_model("Item", name=(str, ...), count=(int, 0)), "count=7"),
    "a new member of an enum": (Size, Size.L, functional(enum.Enum, "Size", "S L XL"), "Size.L"),
    "a new flag": (Right, ~Right(0), functional(enum.Flag, "Right", "READ WRITE ADMIN"), "READ|WRITE"),
    "a union": (Stop, Stop(1), Start | Stop, "Stop(job=1)"),
    "a member that is not stored": (Start | Stop, Stop(1), Stop, "Stop(job=1)"),
    "a type for what had none": (Any, BOLT, Item, "count=7"),
}
INCOMPATIBLE: dict[str, tuple[Any, Any, Any, str]] = {
    "renamed": (Item, BOLT, record(name=str, amount=(int, 0)), r"Item.count is gone and Item.amount is new.*\(Item, v"),
    "required": (Item, BOLT, record(name=str, count=int, price=int), r"Item.price is new and has no default"),
    "uuid4": (
        Item,
        BOLT,
        record(name=str, count=int, id=(uuid.UUID, uuid.uuid4)),
        r"Item.id is new, and its default_f",
    ),
    "clock": (Item, BOLT, record(name=str, count=int, at=(int, lambda: int(time.time()))), r"Item.at is new"),
    "retyped": (Item, BOLT, record(name=str, count=str), r"Item.count was int and is str now.*\(Item, version=2\)"),
    "narrowed": (Item, BOLT, record(name=uuid.UUID, count=int), r"Item.name was str and is UUID now"),
    "nested": (list[Item | None], [BOLT], list[record(name=str, n=(int, 0)) | None], r"Item.count is gone"),
    "builtin": (int, 7, str, r"Dict._items was int and is str now: name the new type"),
    "renumbered": (Size, Size.L, functional(enum.Enum, "Size", "S M L"), r"Size.L would be read as Size.M"),
    "renumbered flag": (Right, ~Right(0), functional(enum.Flag, "Right", "READ ADMIN WRITE"), r"read as Right.ADMIN"),
    "moved bit": (Right, ~Right(0), functional(enum.IntFlag, "Right", {"READ": 1, "WRITE": 4}), r"as Right\(2\)"),
    "no such member": (Size, Size.L, functional(enum.Enum, "Size", "S"), r"Size has changed.*\(Size, version=2\)"),
    "reordered": (Place, Place(1, 2), functional(NamedTuple, "Place", [("box", int), ("shelf", int)]), r"Place.shelf"),
    "left the union": (Start | Stop, Stop(1), Start, r"keep Stop in the union"),
    "omitted default": (
        Sparse,
        Sparse(),
        msgspec.defstruct("Sparse", [("count", int, 2)], omit_defaults=True),
        r"default of Sparse.count",
    ),
    "older": (migrated(record(n=int), lambda old: old), {"n": 1}, record(n=int), r"newer build|does not know"),
}


def conversions() -> dict[str, tuple[Any, Any, Any, Any]]:
    inner = migrated(record(name=str, amount=int), doubled)
    outer = migrated(record("Box", part=inner), lambda old: {"part": old["item"]})
    text = migrated(record(name=str), lambda old: {"name": old})
    model = pydantic.create_model("Item", name=(str, ...), id=(uuid.UUID, pydantic.Field(default_factory=uuid.uuid4)))
    migrated(model, lambda old: model(name=old["name"], id=uuid.UUID(int=old["count"])))
    halt, pause = migrated(record("Halt", job=int), lambda old: old), record("Pause", job=int)
    leaving = migrated(record("Stop", job=int), lambda old: pause(old["job"]))
    size = migrated(functional(enum.Enum, "Size", "S M L"), lambda old: {1: 1, 2: 3}[old])
    label = migrated(
        Annotated[str, f"label of {__name__}"], str
    )  # test_schema_history imports this file by another name
    cents = migrated(functional(NewType, "Cents", int), lambda old: round(old * 100))
    labelled = pydantic.create_model("Item", name=(str, ...), count=(label, pydantic.Field(min_length=1)))
    box = record("Box", item=Item)
    return {
        "inner and outer": (list[box], [box(BOLT)], list[outer], [outer(inner("bolt", 14))]),
        "from a builtin type": (str, "bolt", text, text("bolt")),
        "to a model": (Item, BOLT, model, model(name="bolt", id=uuid.UUID(int=7))),
        "in a union": (Item | Stop, BOLT, inner | Stop, inner("bolt", 14)),
        "a renamed member": (Start | Stop, Stop(1), Start | halt, halt(1)),
        "to another member": (Start | Stop, Stop(1), Start | leaving | pause, pause(1)),
        "an enum": (dict[Size, int], {Size.L: 1}, dict[size, int], {size.L: 1}),
        "Annotated": (int | None, 7, label | None, "7"),
        "Annotated in a model": (Item, BOLT, labelled, labelled(name="bolt", count="7")),
        "NewType": (float, 0.25, cents, 25),
    }


CONVERSIONS = conversions()


class Builds:
    """Each type is the parent of the next."""

    def __init__(self, *hints):
        self.hints = hints
        self.history = SchemaHistory(
            tuple(Revision(n, describe(schema_of(it)), 0, max(0, n - 1)) for n, it in enumerate(hints))
        )
        self.stored = None

    def encode(self, build, value):
        return prefix_of((build,)) + argument_writer(self.hints[build], keeps_unset=False)(value)

    def put(self, build, value):
        written = self.encode(build, value)
        self.stored = written if self.stored is None else self.over(written)
        return self

    def over(self, written):
        """Also check that skipping parts of the values, as format 7 does, changes no byte."""
        merged = self.history.merge(self.stored, written, keeps_defaults=True)
        with mock.patch("aioraft.objects._evolution._convert._merging._may_keep", return_value=True):
            assert SchemaHistory(self.history.revisions).merge(self.stored, written, keeps_defaults=True) == merged
        return self.history.merge(self.stored, written)

    def get(self, build):
        (tag, data), hint = split_prefix(self.stored), self.hints[build]
        return decoder(hint)(self.history.migrating(tag, build, schema_of(hint)).of(data))


def converted(value, new):
    """Return a value as an own class reads it."""
    conversion = Conversion(parse_description(describe(schema_of(type(value)))), schema_of(new), "it", {})
    return decoder(new)(conversion.convert(writer(type(value))(value)))


Migrated = migrated(record(name=str, amount=int), doubled)
Few, More = enum.Enum("Size", "S"), enum.Enum("Size", "S L")
Shirt, NewShirt = record("Shirt", size=Few), record("Shirt", size=More)
SMALL, LARGE = NewShirt(More.S), NewShirt(More.L)
