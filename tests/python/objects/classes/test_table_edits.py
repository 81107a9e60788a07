"""A command's changes in place to the values of a `Table` are stored, unless it has given those values away."""

import dataclasses
import enum
from typing import Any

import pytest

import aioraft
from aioraft._binding._wire._entries import OBJECT, TIME
from aioraft.objects import Objects, Table
from aioraft.objects._replica import _edits
from aioraft.testing import Cluster

DEFAULT = [0]


class Key(enum.StrEnum):
    A = "a"


@dataclasses.dataclass
class Note:
    items: list[int]


@dataclasses.dataclass
class Bill:
    prices: list[int]
    total: int = 0

    @aioraft.deterministic
    def __post_init__(self):
        self.total = sum(self.prices)


class Shop(aioraft.Replicated):
    rows: Table[str, list[int]]
    notes: Table[str, Note]
    bills: Table[str, Bill]
    last: list[int]

    @aioraft.command
    def run(self, name: str) -> Any:
        return COMMANDS[name](self)

    @aioraft.command
    def add(self, key: str, item: int) -> None:
        self.rows.setdefault(key, []).append(item)

    @aioraft.query
    def peek(self, key: str) -> list[int]:
        self.rows[key].append(-1)
        return self.rows[key]

    def wake(self):
        self.rows["a"].append(9)


COMMANDS = {}


class Replica:
    """A `Shop` whose row "a" is [1], without a node."""

    def __init__(self, level=10):
        self.shop = Shop()
        self.machine = Objects({"shop": self.shop})
        self.level = level
        self.index = 0
        self.run(lambda shop: shop.rows.update(a=[1]))

    def run(self, function):
        COMMANDS["test"] = function
        return self.apply(Shop.run.encode("shop", "test"), OBJECT, self.level)

    def apply(self, data, kind, level):
        self.index += 1
        return self.machine.apply(aioraft.Entry(self.index, 1, data, self.index, kind=kind, _level=level))


def twice(shop):
    shop.rows["a"].append(2)
    shop.rows["a"].append(3)


def by_setdefault(shop):
    first = shop.rows.setdefault("b", DEFAULT)
    first.append(1)
    shop.rows.setdefault("b", DEFAULT).append(2)
    first.append(3)


def after_its_assignment(shop):
    row = shop.rows["b"] = []
    row.append(1)
    shop.rows["b"].append(2)
    row.append(3)


def in_a_loop(shop):
    for row in shop.rows.values():
        row.append(2)


def by_two_names(shop):
    one = shop.rows["a"]
    other = shop.rows[Key.A]
    one.append(2)
    other.append(3)


def then_read_for_the_result(shop):
    shop.rows["a"].append(2)
    return shop.rows["a"]


def beside_an_equal_value(shop):
    shop.rows["a"].append(2)
    shop.rows["b"] = [1, 2]


def then_refused(shop):
    shop.rows[Key.A].append(2)
    return False


def returned(shop):
    row = shop.rows["a"]
    row.append(2)
    return {"row": row}


def as_a_template(shop):
    for number, key in enumerate("bc"):
        row = shop.rows["a"]
        row.append(number)
        shop.rows[key] = row


def inside_another_value(shop):
    row = shop.rows["a"]
    row.append(2)
    shop.notes["a"] = Note(row)


def into_a_field(shop):
    shop.last = shop.rows["a"]
    shop.last.append(2)


def from_a_field(shop):
    shop.last.append(2)
    shop.rows["a"] = shop.last
    shop.last.clear()
    assert shop.rows["a"] == [2]


def after_a_copy_to_another_key(shop):
    shop.rows["b"] = shop.rows["a"]
    shop.rows["a"].append(2)


def with_one_buffer(shop):
    buffer = []
    for key in "ab":
        buffer.append(0)
        shop.rows[key] = buffer


def then_replaced(shop):
    row = shop.rows["a"]
    shop.rows["a"] = [5]
    row.append(2)


def then_deleted(shop):
    shop.rows["a"].append(2)
    shop.rows.pop("a").append(3)


def then_cleared(shop):
    shop.rows["a"].append(2)
    shop.rows.clear()


def in_a_new_table(shop):
    shop.rows = {"b": [1]}
    shop.rows["b"].append(2)


@pytest.mark.parametrize(
    ("function", "rows"),
    [
        (twice, {"a": [1, 2, 3]}),
        (by_setdefault, {"a": [1], "b": [0, 1, 2, 3]}),
        (after_its_assignment, {"a": [1], "b": [1, 2, 3]}),
        (in_a_loop, {"a": [1, 2]}),
        (by_two_names, {"a": [1, 2, 3]}),
        (then_read_for_the_result, {"a": [1, 2]}),
        (beside_an_equal_value, {"a": [1, 2], "b": [1, 2]}),
        (then_refused, {"a": [1, 2]}),
        (after_a_copy_to_another_key, {"a": [1, 2], "b": [1]}),
        (in_a_new_table, {"b": [1, 2]}),
    ],
)
def test_a_change_in_place_is_stored(function, rows):
    replica = Replica()
    replica.run(function)
    assert dict(replica.shop.rows) == rows
    assert DEFAULT == [0]


@pytest.mark.parametrize(
    ("function", "rows"),
    [
        (returned, {"a": [1]}),
        (as_a_template, {"a": [1], "b": [1, 0], "c": [1, 1]}),
        (inside_another_value, {"a": [1]}),
        (into_a_field, {"a": [1]}),
        (from_a_field, {"a": [2]}),
        (with_one_buffer, {"a": [0], "b": [0, 0]}),
        (then_replaced, {"a": [5]}),
        (then_deleted, {}),
        (then_cleared, {}),
    ],
)
def test_a_value_that_was_given_away_or_replaced_is_not_stored(function, rows):
    replica = Replica()
    replica.run(function)
    assert dict(replica.shop.rows) == rows


def then_raising(shop):
    twice(shop)
    raise KeyError


def beside_one_that_cannot_be_encoded(shop):
    twice(shop)
    shop.notes.setdefault("a", Note([])).items.append(object())


def of_two_objects_for_one_key(shop):
    twice(shop)
    row = shop.rows["b"] = []
    shop.rows["b"].append(1)
    row.append(2)


@pytest.mark.parametrize(
    ("function", "error"),
    [
        (then_raising, KeyError),
        (beside_one_that_cannot_be_encoded, TypeError),
        (of_two_objects_for_one_key, aioraft.ConfigError),
    ],
)
def test_a_command_that_raises_stores_no_change_in_place(function, error):
    replica = Replica()
    with pytest.raises(error):
        replica.run(function)
    assert replica.shop.rows["a"] == [1]


def test_an_entry_of_the_previous_release_keeps_its_outcome():
    replica = Replica(level=0)
    assert replica.run(then_read_for_the_result) == [1]
    assert replica.shop.rows["a"] == [1]


@pytest.mark.parametrize(("level", "row"), [(0, [1]), (10, [1, 9])])
def test_wake_follows_the_level_of_earlier_entries_even_after_a_restore(level, row):
    first = Replica(level)
    first.run(lambda shop: shop.wake_at(shop.now + 1))
    restored = Replica(10 - level)
    restored.machine.restore(iter([*first.machine.snapshot()]))
    restored.index = first.index
    for replica in first, restored:
        replica.apply(b"", TIME, 0)
        assert replica.shop.rows["a"] == row


def test_a_derived_field_follows_without_a_walk_of_the_fields(monkeypatch):
    replica = Replica()
    replica.run(lambda shop: shop.bills.update(a=Bill([1])))
    monkeypatch.setattr(_edits.Edits, "_parts_of_fields", None)
    replica.run(lambda shop: shop.bills["a"].prices.append(2))
    replica.run(twice)
    assert replica.shop.bills["a"].total == 3


def test_a_read_after_an_assignment_has_the_derived_fields():
    def add(shop):
        bill = shop.bills.setdefault("a", Bill([1]))
        bill.prices.append(2)
        shop.bills["a"] = bill
        return shop.bills["a"].total

    assert Replica().run(add) == 3


@pytest.mark.asyncio
@pytest.mark.virtual
async def test_commands_of_nodes_clients_and_groups_store_their_changes_and_queries_do_not():
    async with Cluster(1, objects={"shop": Shop()}) as cluster, cluster.connect() as client:
        [node] = cluster.nodes
        group = await node.groups("shops", Shop).open("one")
        for key, shop in enumerate((Shop.on(node, "shop"), Shop.on(client, "shop"), group.state)):
            await shop.add(str(key), 1)
            await aioraft.using(shop, key=str(key)).add(str(key), 2)
            assert await shop.peek(str(key)) == await shop.peek(str(key)) == [1, 2]


def test_a_value_from_setdefault_is_stored_even_if_it_is_returned():
    def add(shop):
        row = shop.rows.setdefault("b", [])
        row.append(len(row))
        return row

    replica = Replica()
    assert [replica.run(add), replica.run(add), replica.shop.rows["b"]] == [[0], [0, 1], [0, 1]]
