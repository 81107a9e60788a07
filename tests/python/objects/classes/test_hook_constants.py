"""A derived field follows its hook wherever that keeps its constants, but not if the result may vary between nodes."""

import dataclasses
import datetime
import fractions
import functools
import os
import random
import time
import types
import typing
import uuid
from time import monotonic

import pydantic
import pytest

import aioraft
from aioraft.objects import Table
from aioraft.objects._codec import _derived_fields
from aioraft.objects._codec._hook_inputs import hooks_read_only_constants
from tests.support.deployments import Deployment


class Settings:
    RATE = 2

    def __init__(self):
        self.rate, self.clock = 2, time.time

    @property
    def doubled(self):
        return 2 * self.rate

    def elapsed(self):
        return self.clock()


class Model(pydantic.BaseModel):
    rate: int = 2


class Pair(typing.NamedTuple):
    rate: int


class Stamp:
    def __init__(self):
        self.at = time.time()


@functools.cache
def cached_rate():
    return RATES["eu"]


def closed_over(rate):
    return lambda _: rate


RATES, STEPS, ZONES = {"eu": 2}, [2], {"de", "fr"}
SETTINGS, MODEL, PAIR, SPACE = Settings(), Model(), Pair(2), types.SimpleNamespace(rate=2)
FROZEN, HALF, START = types.MappingProxyType(RATES), fractions.Fraction(1, 2), datetime.date(2020, 1, 1)
FUNCTIONS, CLOCKS = {"eu": lambda: 2}, {"eu": lambda: time.time()}
DICE, DIGEST = random.Random(), hash

CONSTANT = {
    "dict": lambda _: RATES["eu"] + RATES.get("us", 0),
    "list": lambda _: STEPS[0],
    "set": lambda _: "de" in ZONES,
    "mapping proxy": lambda _: FROZEN["eu"],
    "class": lambda _: Settings.RATE,
    "instance": lambda _: SETTINGS.rate + SETTINGS.doubled,
    "model": lambda _: MODEL.rate,
    "named tuple": lambda _: PAIR.rate,
    "namespace": lambda _: SPACE.rate,
    "fraction": lambda _: int(4 * HALF),
    "date": lambda _: START.year,
    "closure": closed_over(2),
    "default": lambda _, rates=RATES: rates["eu"],
    "cached function": lambda _: cached_rate(),
    "function in a dict": lambda _: FUNCTIONS["eu"](),
}
VARYING = {
    "module": lambda _: time.time(),
    "imported function": lambda _: monotonic(),
    "date": lambda _: datetime.date.today(),
    "environment": lambda _: os.environ["RATE"],
    "uuid": lambda _: uuid.uuid4(),
    "generator": lambda _: DICE.random(),
    "order of a set": lambda _: next(iter(ZONES)),
    "function in a dict": lambda _: CLOCKS["eu"](),
    "attribute of an instance": lambda _: SETTINGS.elapsed(),
    "constructor": lambda _: Stamp().at,
    "alias of a builtin": lambda _: DIGEST("a"),
}


def is_accepted(hook):
    return hooks_read_only_constants([type("Cart", (), {"__post_init__": hook})])


def test_any_spelling_of_a_constant_is_accepted():
    assert [name for name, hook in CONSTANT.items() if not is_accepted(hook)] == []


def test_what_may_vary_between_nodes_is_not_taken_for_a_constant():
    assert [name for name, hook in VARYING.items() if is_accepted(hook)] == []


@dataclasses.dataclass
class Cart:
    prices: list[int]
    total: int = 0

    def __post_init__(self):
        self.total = sum(self.prices) * RATES["eu"]


class Shop(aioraft.Replicated):
    carts: Table[str, Cart]

    @aioraft.command
    def add(self, price: int) -> int:
        cart = self.carts.get("a") or Cart([])
        cart.prices.append(price)
        self.carts["a"] = cart
        return self.carts["a"].total


@pytest.mark.asyncio
@pytest.mark.virtual
@pytest.mark.parametrize(("level", "totals"), [(10, [20, 60]), (255, [0, 0])], ids=["after the gate", "before it"])
async def test_a_field_follows_a_constant_in_a_dict_from_the_gate_on(monkeypatch, level, totals):
    monkeypatch.setattr(_derived_fields, "RELEASE_LEVEL", level)
    async with Deployment(None, it=Shop) as cluster:
        assert [await cluster[1].add(price) for price in (10, 20)] == totals
