"""aioraft.objects: values of random types come back as they were put, also from a snapshot, or are refused."""

import dataclasses
import datetime
import decimal
import enum
import ipaddress
import itertools
import pathlib
import random
import uuid
from typing import Literal, NamedTuple, Union

import attrs
import msgspec
import pydantic
import pytest

from aioraft._binding._codec._type_hints import field_names, setter_of, style_of
from aioraft._binding._codec._values import checked_decoder, writer
from aioraft.objects import Dict
from tests.support.replicas import alone

pytestmark = pytest.mark.unit

Kind = enum.StrEnum("Kind", "MAIL REPORT")
Right = enum.Flag("Right", "READ WRITE")
TIMES = ["2027-01-01T00:30:00+09:00", "1960-06-01T12:00:00.5-03:30", "2027-01-01T00:00Z", "2027-01-01T00:00"]
SCALARS = {
    int: [0, 1, -(2**63)],
    float: [1.0, -0.5],
    str: ["", "mail", "é", str(uuid.UUID(int=1)), TIMES[0]],
    bytes: [b"", b"\x80" * 16],
    type(None): [None],
    uuid.UUID: [uuid.UUID(int=1)],
    decimal.Decimal: [decimal.Decimal("1.10")],
    datetime.date: [datetime.date(2027, 1, 1)],
    datetime.datetime: [*map(datetime.datetime.fromisoformat, TIMES)],
    pathlib.PurePosixPath: [pathlib.PurePosixPath("mail")],
    Kind: [*Kind],
    Right: [Right.READ, Right.READ | Right.WRITE],
    Literal[Kind.MAIL]: [Kind.MAIL],
    pydantic.SecretStr: [pydantic.SecretStr("mail")],
    pydantic.SecretBytes: [pydantic.SecretBytes(b"key")],
    pydantic.ByteSize: [pydantic.ByteSize(1)],
    pydantic.IPvAnyAddress: [*map(ipaddress.ip_address, ["::1", "10.0.0.1"])],
}


class Types:
    """Each method returns a type, and a function that draws values of it."""

    def __init__(self, seed):
        self.random, self.numbers, self.are_hooks_on = random.Random(seed), itertools.count(), False

    def scalar(self):
        hint = self.random.choice([*SCALARS])
        return hint, lambda: self.random.choice(SCALARS[hint])

    def some(self, least=0):
        return range(self.random.randint(least, 3))

    def any(self, depth):
        kind = self.random.choice(["scalar", "set", "json", "union"] + ["record", "list", "dict", "tuple"] * depth)
        if kind in ("scalar", "record"):
            return self.scalar() if kind == "scalar" else self.record(depth - 1)
        if kind == "json":
            return pydantic.JsonValue, lambda: self.random.choice([None, {"a": [1, 1.0, "b"]}])
        if kind == "union":
            members = [self.scalar() for _ in self.some(1)]
            members += [self.record(depth - 1, may_be_row=False) for _ in self.some() if depth]
            return Union[*(hint for hint, _ in members)], lambda: self.random.choice(members)[1]()
        key, draw_key = self.scalar()
        if kind == "set":
            return set[key], lambda: {draw_key() for _ in self.some()}
        item, draw = self.any(depth - 1)
        return {
            "list": (list[item], lambda: [draw() for _ in self.some()]),
            "dict": (dict[key, item], lambda: {draw_key(): draw() for _ in self.some()}),
            "tuple": (tuple[key, item], lambda: (draw_key(), draw())),
        }[kind]

    def record(self, depth, may_be_row=True):
        name, fields = f"Record{next(self.numbers)}", {"zam"[n]: self.any(depth) for n in self.some(1)}
        hints = {key: hint for key, (hint, _) in fields.items()}

        def spoil(record, *_):
            if self.are_hooks_on:
                for key in fields:
                    getattr(getattr(record, key), "clear", list)()
                    setter_of(type(record))(record, key, "spoilt")
                raise ValueError("rejected")

        hooks = ["model_post_init", "__post_init__", "__attrs_post_init__"] if self.random.random() < 0.3 else []
        body = {"__annotations__": hints, "__module__": __name__, **dict.fromkeys(hooks, spoil)}
        style = self.random.choice(["model", "model", "dataclass", "struct", "attrs"] + ["row"] * may_be_row)
        cls = {
            "model": lambda: type(name, (pydantic.BaseModel,), body, arbitrary_types_allowed=True),
            "dataclass": lambda: dataclasses.dataclass(type(name, (), body)),
            "struct": lambda: type(name, (msgspec.Struct,), body, frozen=True),
            "attrs": lambda: attrs.define(type(name, (), body)),
            "row": lambda: NamedTuple(name, hints.items()),
        }[style]()
        make = getattr(cls, "model_construct", cls)
        return cls, lambda: make(**{key: draw() for key, (_, draw) in fields.items()})


def exactly(value):
    """Return all that tells two values apart. `==` ignores offsets, and takes 1 for 1.0."""
    if style_of(type(value)):
        return type(value), [exactly(getattr(value, name)) for name in field_names(type(value))]
    if isinstance(value, set):
        return set, set(map(exactly, value))
    if isinstance(value, list | tuple | dict):
        return type(value), [*map(exactly, value.items() if isinstance(value, dict) else value)]
    return type(value), value, str(value)


@pytest.mark.mostly_slow
@pytest.mark.parametrize("seed", [pytest.param(n, marks=[pytest.mark.nightly] * (n >= 40)) for n in range(400)])
def test_a_random_value_comes_back_as_it_was_put(seed):
    types = Types(seed)
    hint, draw = types.record(2)
    values, stranger = {key: draw() for key in "abcde"}, types.record(0)[1]()
    types.are_hooks_on = True
    kind, expected = Dict[hint], exactly(values)
    replicas = alone(kind)
    replicas.apply(kind.update.encode("it", values))
    replicas.restart()
    assert len({machine._aioraft_targets["it"]._items._digest() for machine in replicas.machines}) == 1
    assert exactly({key: replicas.apply(kind.pop.encode("it", key)) for key in values}) == expected
    assert replicas.target("it")._items._digest() == (0, 0)
    assert exactly(checked_decoder(dict[str, hint])(writer(dict[str, hint])(values))) == expected
    with pytest.raises(TypeError, match=type(stranger).__name__):
        kind.put.encode("it", "a", stranger)
