"""Which data counts as equal when a retry is compared with its first call."""

import collections
import dataclasses
import datetime
import decimal
import enum
import functools
import itertools
import os
import pathlib
import subprocess
import sys
import types
import uuid
from typing import NamedTuple

import attrs
import msgspec
import pydantic
import pytest

import aioraft
from aioraft.objects._codec._data_digests import DIGEST_BYTES_MAX, is_same_data, new_digest
from aioraft.objects._transactions._request_data import data_of_transaction, digest_of_parts

pytestmark = pytest.mark.unit

NOON = datetime.datetime(2027, 1, 1, 12, tzinfo=datetime.UTC)
TOKYO = datetime.timezone(datetime.timedelta(hours=9))
Size = enum.StrEnum("Size", "S L")


def digest(value):
    found = new_digest()
    found.add("", value)
    return found.finish()


def same(first, second):
    assert is_same_data(digest(first), digest(second)) == is_same_data(digest(second), digest(first))
    return is_same_data(digest(first), digest(second))


def dataclass(required, optional, name="Order"):
    defaults = [(field, object, dataclasses.field(default=value)) for field, value in optional.items()]
    return dataclasses.make_dataclass(name, [*required, *defaults], frozen=True)


def attrs_class(required, optional):
    fields = {field: attrs.field() for field in required}
    return attrs.make_class("Order", fields | {field: attrs.field(default=it) for field, it in optional.items()})


def struct(required, optional):
    return msgspec.defstruct("Order", [*required, *((field, object, it) for field, it in optional.items())])


def model(required, optional):
    fields = dict.fromkeys(required, (object, ...)) | {field: (object, it) for field, it in optional.items()}
    return pydantic.create_model("Order", **fields)


def named_tuple(required, optional):
    return collections.namedtuple("Order", [*required, *optional], defaults=optional.values())


STYLES = pytest.mark.parametrize("style", [dataclass, attrs_class, struct, model, named_tuple])
Order = dataclass(["item"], {"count": 1})


class Untouchable:
    """Stands for a lazy proxy."""

    def __getattribute__(self, name):
        raise AssertionError(name)

    def __iter__(self):
        raise AssertionError


class LazyDict(dict):
    __iter__ = __getitem__ = __len__ = keys = items = None


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ({"a": 1, "b": [2]}, {"b": [2], "a": 1}),
        ({1: 0, "1": 1, (1,): 2, None: 3}, {None: 3, (1,): 2, "1": 1, 1: 0}),
        ([{"a": 1, "b": 2}] * 3, [{"b": 2, "a": 1}, {"a": 1, "b": 2}, {"b": 2, "a": 1}]),
        (set([0, 8, 16]), frozenset([16, 8, 0])),  # noqa: C405 - these collide, so each set has its own order
        ({Order("a"): 1, Order("b"): 2}, {Order("b"): 2, Order("a"): 1}),
        ({Size.S: 1, Size.L: 2}, {"l": 2, "s": 1}),
        (collections.OrderedDict(a=1), types.MappingProxyType({"a": 1})),
        ([1, (2, 3)], (1, collections.deque([2, 3]))),
        ([1, 0, 2**70], [1.0, -0.0, 2.0**70]),
        (float("nan"), -float("nan")),
        (decimal.Decimal("1.50"), decimal.Decimal("1.5")),
        (decimal.Decimal("2.00"), 2),
        (NOON, NOON.astimezone(TOKYO)),
        (NOON.timetz(), NOON.astimezone(TOKYO).timetz()),
        ({"a": 1, "pool": object(), object(): 2}, {"a": 1}),
        ([1, object(), {2, object()}], [1, {2}]),
        (b"a", bytearray(b"a")),
        ([[1]] * 500, [[1] for _ in range(500)]),
    ],
)
def test_equal_data_matches(first, second):
    assert same(first, second)


def test_values_of_every_kind_are_told_apart():
    extra = pydantic.create_model("Extra", __config__={"extra": "allow"})
    makers = [
        *(int, str, bytes, complex, range, decimal.Decimal, datetime.timedelta, datetime.date.fromordinal, Order),
        lambda n: n / 3,
        lambda n: 10**5000 + n,
        lambda n: "\ud800" * n,
        lambda n: "a" * 1000 + str(n),
        lambda n: decimal.Decimal("0." + "1" * 50 + str(n)),
        lambda n: uuid.UUID(int=n),
        lambda n: NOON.replace(microsecond=n),
        lambda n: pathlib.PurePath(str(n)),
        lambda n: pydantic.SecretStr(str(n)),
        lambda n: [*Size][n - 1],
        lambda n: enum.Enum("Pair", {"A": (1, 1), "B": (2, 2)})((n, n)),
        lambda n: types.SimpleNamespace(a=n),
        lambda n: extra(a=n),
        lambda n: Order("a", n),
        lambda n: {n},
        lambda n: {n: 0},
        lambda n: [{"a": 0, "b": n}] * 3,
        lambda n: [{str(n): 0}] * 3,
        lambda n: [0, "a", [n], Order(0)],
        lambda n: LazyDict(a=n),
    ]
    assert [at for at, make in enumerate(makers) if same(make(1), make(2)) or not same(make(1), make(1))] == []


@pytest.mark.parametrize(
    ("first", "second"),
    [
        (1, "1"),
        ([1, 2], [2, 1]),
        ([[1], [2, 3]], [[1, 2], [3]]),
        ([1, [2]], [[2], 1]),
        ([], {}),
        ({"a": 1, "b": 2}, {"a": 2, "b": 1}),
        (NOON, NOON.replace(tzinfo=None)),
        (dataclass(["cents"], {}, "Deposit")(5), dataclass(["cents"], {}, "Withdrawal")(5)),
        (Order("a", None), Order("a", Order("b"))),
    ],
)
def test_other_data_does_not_match(first, second):
    assert not same(first, second)


@STYLES
@pytest.mark.parametrize("added", [{}, {"note": "set by the later build"}, {"note": Order("nested", 7)}])
def test_a_field_that_a_later_build_adds_with_a_default_is_not_compared(style, added):
    old, new = style(["item"], {"count": 1}), style(["item"], {"count": 1, "note": ""})
    assert same({"lines": [old(item="a", count=8)]}, {"lines": [new(item="a", count=8, **added)]})
    assert not same({"lines": [old(item="a")]}, {"lines": [new(item="a", count=8, **added)]})
    assert not same({"lines": [old(item="b", count=8)]}, {"lines": [new(item="a", count=8, **added)]})


def test_a_field_with_a_factory_may_be_added():
    old = dataclass(["item"], {})
    new = dataclasses.make_dataclass("Order", ["item", ("id", object, dataclasses.field(default_factory=uuid.uuid4))])
    assert same(old("a"), new("a"))
    assert not same(new("a"), new("a"))


@STYLES
def test_a_later_build_may_change_a_default_or_declare_one(style):
    builds = [style(["item", "count"], {}), style(["item"], {"count": 1}), style(["item"], {"count": 2})]
    assert all(same(builds[0](item="a", count=1), build(item="a", count=1)) for build in builds)
    assert same(builds[1](item="a"), builds[2](item="a", count=1))


def test_a_class_may_move_to_another_module():
    moved = dataclass(["item"], {"count": 1})
    moved.__module__, moved.__qualname__ = "elsewhere", "Shop.Order"
    assert same(Order("a"), moved("a"))


def test_a_field_that_equality_ignores_is_not_compared():
    kind = dataclasses.make_dataclass("Order", [("trace", str, dataclasses.field(compare=False))])
    assert same(kind("a"), kind("b"))


def test_a_digest_stays_short_with_many_optional_fields():
    kind = dataclass([], {f"field_{at:03}": 0 for at in range(200)})
    assert len(digest(kind())) <= DIGEST_BYTES_MAX
    assert not same(kind(), kind(field_199=1))


def test_only_the_data_in_a_container_counts_and_the_rest_is_untouched():
    numbers = iter([1, 2])

    def request(item):
        return {"user": Untouchable(), "rows": numbers, "order": Order(item, Untouchable()), "then": lambda: None}

    assert same(request("a"), request("a"))
    assert not same(request("a"), request("b"))
    assert [*numbers] == [1, 2]


def test_the_state_of_a_replicated_object_is_not_data():
    @dataclasses.dataclass
    class Till(aioraft.Replicated):
        cents: int = 0

    assert same(Till(1), Till(2))


def test_an_attribute_that_would_be_loaded_is_not_read():
    kind = dataclasses.make_dataclass("Row", ["id", "lines"])
    first, second = kind(1, []), kind(2, [])
    kind.lines = property(lambda _: pytest.fail("loaded"))
    assert not same(first, second)


@pytest.mark.slow
def test_cycles_and_depth_end():
    def graph(name):
        node = dataclasses.make_dataclass("Node", ["name", "list", "set"], eq=False)
        nodes = [node(f"{name}{at}", [], set()) for at in range(8)]
        for each in nodes:
            each.list += nodes
            each.set.update(nodes)
        return nodes

    def nested(name):
        return functools.reduce(lambda inner, _: {"name": name, "inner": inner}, range(5000))

    for make in (graph, nested):
        assert same(make("a"), make("a"))
        assert not same(make("a"), make("b"))


PROGRAM = """
import dataclasses, datetime, decimal
from aioraft.objects._transactions._request_data import data_of_transaction, digest_of_parts

@dataclasses.dataclass(frozen=True)
class Line:
    item: str
    count: int = 1

def handle(customer, lines):
    prices = {"a": decimal.Decimal("1.50"), "b": 0.5, "at": datetime.date(2027, 1, 1)}
    return lambda t: print(t, [(it, customer) for it in lines], {"x": prices, "y": -1}, sep="a", end=("b", 7))

function = handle("ann", {Line("a"), Line("b", 2), Line("c"), "d", "e"})
print(digest_of_parts("key", data_of_transaction(function, (), b"")).finish().hex())
"""


@pytest.mark.slow
@pytest.mark.parametrize("seed", ["1", "2"])
def test_a_digest_is_the_same_in_every_process_and_release(seed):
    environment = os.environ | {"PYTHONHASHSEED": seed}
    printed = subprocess.check_output([sys.executable, "-c", PROGRAM], env=environment, text=True)
    assert printed.strip() == "3a8de88c89b1d4149177c6cff26259e1a59e"


# The data of a transaction


def buy(t, customer, item="bolt", *more, express=False, **options): ...


def same_call(first, second):
    digests = [
        digest_of_parts("key", data_of_transaction(function, tuple(args), b"")).finish()
        for function, *args in (first, second)
    ]
    return is_same_data(*digests)


@pytest.mark.parametrize(
    "retry",
    [
        (buy, "ann", "bolt"),
        (functools.partial(buy, customer="ann"),),
        (functools.partial(buy, express=False, item="bolt"), "ann"),
        (functools.wraps(buy)(lambda *args: buy(*args)), "ann"),
    ],
)
def test_it_does_not_matter_how_arguments_are_passed(retry):
    assert same_call((buy, "ann"), retry)


@pytest.mark.parametrize(
    "other",
    [
        (buy, "bob"),
        (buy, "ann", "saw"),
        (buy, "ann", "bolt", "nut"),
        (functools.partial(buy, customer="bob"),),
        (functools.partial(buy, express=True), "ann"),
        (functools.partial(buy, color="red"), "ann"),
        (functools.partial(functools.update_wrapper(functools.partial(buy, item="saw"), buy), express=False), "ann"),
    ],
)
def test_every_argument_is_compared(other):
    assert not same_call((buy, "ann"), other)


def test_a_later_build_may_rename_parameters_and_add_optional_ones():
    def later(t, buyer, item="bolt", source="", *, express=False, trace=""): ...

    assert same_call((buy, "ann"), (functools.partial(later, trace="7"), "ann", "bolt", "web"))


class Purchase(NamedTuple):
    customer: str

    def __call__(self, t): ...

    def run(self, t): ...


def in_function(customer):
    def run(t):
        buy(t, customer)

    return run


def in_partial(customer):
    action = functools.partial(buy, customer=customer)
    return lambda t: action(t)


def in_helper(customer):
    helper = in_function(customer)
    return lambda t: helper(t)


@pytest.mark.parametrize(
    "make",
    [
        lambda customer: lambda t: buy(t, customer),
        lambda customer: lambda t, it=customer: buy(t, it),
        lambda customer: lambda t: [buy(t, customer) for _ in "ab"],
        lambda customer: eval(f"lambda t: buy(t, {customer!r})"),
        lambda customer: eval("lambda t: buy(t, customer)", {"customer": customer}),
        lambda customer: Purchase(customer).run,
        Purchase,
        in_function,
        in_partial,
        in_helper,
    ],
)
def test_the_data_that_a_function_brings_along_is_compared(make):
    assert same_call((make("ann"),), (make("ann"),))
    assert not same_call((make("ann"),), (make("bob"),))


def test_every_literal_of_a_lambda_is_compared():
    functions = [eval(f"lambda t: buy(t, {literal})") for literal in ("-1", "''", "False", "True", "None", "0", "300")]
    for first, second in itertools.combinations(functions, 2):
        assert not same_call((first,), (second,))


def test_the_function_that_a_closure_was_given_is_compared():
    def refund(t, customer): ...

    def decorated(operation):
        def wrapper(t):
            operation(t, "ann")

        return wrapper

    assert same_call((decorated(buy),), (decorated(buy),))
    assert not same_call((decorated(buy),), (decorated(refund),))


def test_the_counters_and_logs_of_a_function_are_not_compared():
    def make(count, attempts):
        def run(t):
            nonlocal count
            count += 1
            attempts.append(run)

        return run

    assert same_call((make(0, []),), (make(5, [1]),))


def test_without_the_idempotency_key_no_part_of_a_digest_can_be_guessed():
    async def register(t, password, hint=""): ...

    first, second = (
        digest_of_parts(key, data_of_transaction(register, ("secret", "pet"), b"")).finish() for key in ("ann", "bob")
    )
    for part in slice(0, 6), slice(6, 12), slice(14, 18):
        assert first[part] != second[part]
