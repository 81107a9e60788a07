"""aioraft.objects: the fields of an object, and that a snapshot restores them unchanged."""

from __future__ import annotations

import dataclasses
import enum
import gc
import random
from collections.abc import Iterator
from typing import Any, Generic, NamedTuple, TypeVar

import msgspec
import pytest

import aioraft
from aioraft._binding._wire._entries import OBJECT, TIME
from aioraft.objects import Dict, Local, Objects, ObjectsMismatch, Table
from aioraft.objects._classes import _replicated as _schema
from aioraft.objects._wire._headers import command_header
from tests.support.machines import Adder, Kept
from tests.support.replicas import Replicas, alone, snapshot

pytestmark = pytest.mark.unit

T = TypeVar("T")


class Place(NamedTuple):
    shelf: int
    box: str


@dataclasses.dataclass
class Item:
    name: str
    places: list[Place]


class Store(aioraft.Replicated):
    """Has fields of every kind."""

    count: int = 0
    weight: float = 0
    last: Item | None = None
    by_name: dict[str, Item]
    large: Table[str, Item]
    sizes: Local[dict[str, int]]

    def __init__(self) -> None:
        self.by_name = {}
        self.sizes = {}

    @aioraft.command
    def add(self, item: Item, weight: float = 0.5) -> Item:
        self.count += 1
        self.weight += weight
        self.last = self.by_name[item.name] = self.large[item.name] = item
        self.sizes[item.name] = len(item.places)
        return item

    @aioraft.command
    def fail(self, name: str) -> None:
        self.count += 1
        raise ValueError(name)

    @aioraft.command
    def names(self) -> list[str]:
        return [*self.by_name, *self.large, *self.sizes]

    def load(self, saved: Any) -> None:
        self.sizes = {name: len(item.places) for name, item in self.large.items()}


def test_a_state_of_every_sort_survives_a_restart() -> None:
    replicas = alone(Store)
    bolt = Item("bolt", [Place(1, "a"), Place(2, "b")])
    assert replicas.apply(Store.add.encode("it", bolt)) == bolt
    replicas.apply(Store.add.encode("it", Item("axe", []), weight=2))
    replicas.restart()
    store = replicas.target("it")
    assert (store.count, store.weight, store.last) == (2, 2.5, Item("axe", []))
    assert store.by_name["bolt"] == store.large["bolt"] == bolt
    assert replicas.apply(Store.names.encode("it")) == ["bolt", "axe"] * 3  # in the order in which they came


def test_a_command_that_raises_leaves_all_replicas_alike() -> None:
    replicas = alone(Store)
    with pytest.raises(ValueError, match="told"):
        replicas.apply(Store.fail.encode("it", "told"))
    replicas.restart()
    assert replicas.target("it").count == 1


def test_what_a_caller_does_with_a_result_changes_no_state() -> None:
    replicas = alone(Store)
    result = replicas.apply(Store.add.encode("it", Item("bolt", [])))
    result.places.append(Place(1, "a"))
    assert replicas.machines[0]._aioraft_targets["it"].by_name["bolt"].places == []


@pytest.mark.slow
def test_a_snapshot_does_not_see_later_commands() -> None:
    replicas = alone(Store)
    for number in range(3000):  # several chunks
        replicas.apply(Store.add.encode("it", Item(f"item {number}", [])))
    expected = snapshot(replicas.machines[0])
    taken = replicas.machines[0].snapshot()
    assert isinstance(taken, Iterator)
    found = []
    for chunk in taken:
        found.append(chunk)
        replicas.apply(Store.add.encode("it", Item(f"item {len(found)}", [Place(1, "new")])))
        replicas.apply(Store.add.encode("it", Item(f"more {len(found)}", [])))
    assert found == expected
    assert len(found) > 3
    replicas.restart()


class WithSet(aioraft.Replicated):
    rooms: dict[str, set[str]]


class WithRandom(aioraft.Replicated):
    dice: random.Random


class Undeclared(aioraft.Replicated):
    def __init__(self) -> None:
        self.items: dict[str, int] = {}


class Unset(aioraft.Replicated):
    items: int


class Wrong(aioraft.Replicated):
    items: dict[str, int]

    def __init__(self) -> None:
        self.items = {"a": "b"}


class Filled(aioraft.Replicated):
    items: Table[str, int]

    def __init__(self) -> None:
        self.items["a"] = 1


class Loading(aioraft.Replicated):
    @aioraft.command
    def load(self) -> None: ...


class Variadic(aioraft.Replicated):
    @aioraft.command
    def add(self, *numbers: int) -> None: ...


@pytest.mark.parametrize(
    ("kind", "says"),
    [
        (WithSet, "WithSet.rooms holds a set, whose order differs between nodes"),
        (WithRandom, "WithRandom.dice holds a Random, which the codec cannot write"),
        (Undeclared, "Undeclared.items is not declared, so no snapshot would hold it"),
        (Unset, "Unset.items is declared and has no value: set it in __init__"),
        (Wrong, "Wrong.items is a dict: Expected `int`, got `str`"),
        (Filled, "Filled.items has rows already: a Table begins empty"),
        (Loading, "Loading.load: every replicated object already has a load"),
        (Variadic, "Variadic.add: its argument numbers must be an ordinary one"),
    ],
    ids=lambda value: value.__name__ if isinstance(value, type) else "",
)
def test_what_cannot_be_replicated_is_refused_at_once(kind: type[aioraft.Replicated], says: str) -> None:
    with pytest.raises(aioraft.ConfigError, match=says):
        Objects({"it": kind()})


class Careless(aioraft.Replicated):
    value: int = 3
    share: float = 1

    @aioraft.command
    def make(self) -> None:
        self.other = 1

    @aioraft.command
    def lose(self) -> None:
        del self.value

    @aioraft.command
    def take(self, share: int) -> None:
        self.share = share

    @aioraft.command
    def show(self, parts: int) -> str:
        return str(self.share // parts)

    @aioraft.command
    def spoil(self) -> None:
        self.value = "text"


def test_a_command_cannot_add_or_delete_attributes() -> None:
    replicas = alone(Careless)
    for command, says in ((Careless.make, "other is not declared"), (Careless.lose, "value belongs to the state")):
        with pytest.raises(aioraft.ConfigError, match=f"Careless.{says}"):
            replicas.apply(command.encode("it"))
        replicas.restart()
        assert vars(replicas.target("it")) == {"value": 3, "share": 1.0}


def test_an_int_assigned_to_a_float_field_becomes_a_float() -> None:
    replicas = alone(Careless)
    assert replicas.apply(Careless.show.encode("it", 1)) == "1.0"
    replicas.apply(Careless.take.encode("it", 7))
    replicas.restart()
    assert replicas.apply(Careless.show.encode("it", 2)) == "3.0"  # a replica that kept the int would say "3"


def test_a_state_that_no_node_could_restore_makes_no_snapshot() -> None:
    replicas = alone(Careless)
    replicas.apply(Careless.spoil.encode("it"))
    with pytest.raises(TypeError, match=r"Careless\.value is a str, which cannot be decoded as its declared type"):
        replicas.machines[0].snapshot()


def test_all_public_names_of_replicated_are_reserved() -> None:
    assert {name for name in vars(aioraft.Replicated) if not name.startswith("_")} == _schema._RESERVED_NAMES


def test_an_unknown_object_or_command_stops_the_node() -> None:
    replicas = alone(Careless)
    for data in (command_header("it", "make", 2), command_header("else", "make", 1), b"", b"\x09it"):
        with pytest.raises(ObjectsMismatch, match="this node does not know"):
            replicas.apply(data)
    with pytest.raises(ObjectsMismatch, match="takes other arguments on this node"):
        replicas.apply(command_header("it", "make", 1) + b"\x91\x01")
    assert not issubclass(ObjectsMismatch, Exception)  # otherwise it would become the command's result


class Sized(aioraft.Replicated, Generic[T]):
    items: Table[str, T]

    @aioraft.command
    def put(self, key: str, item: T) -> T | None:
        before = self.items.get(key)
        self.items[key] = item
        return before


class Places(Sized[Place]):
    pass


@pytest.mark.parametrize("make", [Sized[Place], Places], ids=["parameter", "subclass"])
def test_values_are_decoded_as_the_type_parameter(make: type[Sized[Place]]) -> None:
    replicas = alone(make)
    assert replicas.apply(make.put.encode("it", "a", Place(1, "a"))) is None
    assert replicas.apply(make.put.encode("it", "a", Place(2, "a"))) == Place(1, "a")
    assert type(replicas.target("it").items["a"]) is Place


# How deeply values are nested


def nested(levels: int) -> Any:
    """Return lists nested `levels` deep."""
    value: Any = 1
    for _ in range(levels):
        value = [value]
    return value


@dataclasses.dataclass
class Marked(Item):
    """Has an extra field, which a decoder that expects an `Item` skips."""

    mark: Any


class Listed(enum.Enum):
    DEEP = nested(500)


class Nested(aioraft.Replicated):
    value: Any = None
    rows: Table[str, Any]

    @aioraft.command
    def make(self, levels: int) -> Any:
        return nested(levels)

    @aioraft.command
    def keep(self, levels: int) -> None:
        self.rows["a"] = nested(levels)

    @aioraft.command
    def hold(self, levels: int) -> None:
        self.value = nested(levels)

    @aioraft.command
    def use_up_the_stack(self) -> None:
        def descend() -> None:
            self.rows["a"] = nested(10)
            descend()

        descend()


def test_an_argument_that_may_be_too_deep_for_a_node_is_not_sent() -> None:
    replicas = alone(Dict[Any])
    replicas.apply(Dict[Any].put.encode("it", "a", nested(100)))
    assert replicas.target("it")._items["a"] == nested(100)
    itself: list[Any] = []
    itself.append(itself)
    wide = [{"name": "bolt"}] * 1000
    replicas.apply(Dict[Any].put.encode("it", "b", wide))
    written = msgspec.Raw(b"\x91" * 500 + b"\x01")
    for value in (nested(101), {"a": [*wide, nested(99)]}, itself, written, Listed.DEEP):
        with pytest.raises(TypeError, match=r"Dict\.put: nested deeper than 100 levels; nothing was sent"):
            Dict[Any].put.encode("it", "a", value)
    with pytest.raises(TypeError, match=r"Store\.add: Marked\.mark would be lost"):
        Store.add.encode("it", Marked("bolt", [], nested(500)))


@pytest.mark.parametrize("levels", [300, 5000], ids=["written", "beyond the stack"])
def test_a_command_that_nests_too_deeply_stops_no_node(levels: int) -> None:
    replicas = alone(Nested)
    assert replicas.apply(Nested.make.encode("it", 200)) == nested(200)
    replicas.apply(Nested.keep.encode("it", 200))
    for command in (Nested.make, Nested.keep):
        with pytest.raises(TypeError, match="nested deeper than 200 levels"):
            replicas.apply(command.encode("it", levels))
    replicas.restart()
    assert replicas.target("it").rows["a"] == nested(200)
    replicas.apply(Nested.hold.encode("it", levels))
    with pytest.raises(TypeError, match=r"Nested\.value is .*nested deeper than 200 levels"):
        replicas.machines[0].snapshot()


def test_a_stack_overflow_in_a_command_is_no_result() -> None:
    # Other nodes may have more stack left and succeed, so the error must not become the command's result.
    with pytest.raises(RecursionError):
        alone(Nested).apply(Nested.use_up_the_stack.encode("it"))


# Beside a state machine


class Chunked(Adder):
    """Records the data that it was restored from."""

    def snapshot(self) -> Any:
        return iter([b"1", b"23"])

    def restore(self, data: Any) -> None:
        self.total = [data] if isinstance(data, bytes) else list(data)


class Whole(Chunked):
    def snapshot(self) -> Any:
        return bytearray(b"123")


class InThread(Chunked):
    def snapshot(self) -> Any:
        return lambda: iter([b"1", b"23"])


@pytest.mark.parametrize(
    ("machine", "restored"), [(Chunked, [b"1", b"23"]), (Whole, [b"123"]), (InThread, [b"1", b"23"])]
)
def test_a_state_machine_beside_objects_gets_its_own_snapshot(machine: type[Chunked], restored: list[bytes]) -> None:
    replicas = Replicas(lambda: Objects({"it": Store()}, machine()))
    replicas.apply(Store.add.encode("it", Item("bolt", [])))
    assert replicas.apply(b"5", kind=1) == 5
    taken: Any = replicas.machines[0].snapshot()
    chunks = list(taken() if callable(taken) else taken)
    replicas.machines[1].restore(iter(chunks))
    assert replicas.target("it").count == 1
    own: Any = replicas.machines[1]._aioraft_own
    assert own.total == restored


def test_a_snapshot_from_before_there_were_objects_restores_the_state_machine() -> None:
    for data, restored in ((b"123", [b"123"]), (iter([b"1", b"23"]), [b"1", b"23"])):
        machine = Objects({"it": Store()}, Whole())
        machine.restore(data)
        own: Any = machine._aioraft_own
        assert own.total == restored


def test_a_state_machine_can_be_added_to_nodes_that_have_objects() -> None:
    replicas = alone(Store)
    replicas.apply(Store.add.encode("it", Item("bolt", [])))
    chunks = snapshot(replicas.machines[0])
    machine = Objects({"it": Store()}, Kept())
    machine.restore(iter(chunks))
    assert machine.apply(aioraft.Entry(9, 1, b"5", kind=1)) == 5
    with pytest.raises(aioraft.ConfigError, match="pass the same state_machine= to every node"):
        machine.restore(iter(chunks))  # this would discard the applied command


class Stock(aioraft.Replicated):
    items: dict[str, int]

    def __init__(self) -> None:
        self.items = {}

    @aioraft.command
    def put(self, name: str, count: int) -> None:
        self.items[name] = count


class LargeStock(aioraft.Replicated):
    """A later build of `Stock`, whose dict has become a `Table`."""

    items: Table[str, int]


class RenamedStock(aioraft.Replicated):
    items: list[str] = []  # noqa: RUF012  # each object gets its own copy


def test_a_dict_field_can_be_restored_as_a_table_but_not_as_a_list() -> None:
    replicas = alone(Stock)
    for number in range(3):
        replicas.apply(Stock.put.encode("it", str(number), number))
    chunks = snapshot(replicas.machines[0])
    large, renamed = Objects({"it": LargeStock()}), Objects({"it": RenamedStock()})
    large.restore(iter(chunks))
    target: Any = large._aioraft_targets["it"]
    assert dict(target.items) == {"0": 0, "1": 1, "2": 2}
    with pytest.raises(aioraft.ConfigError, match=r"RenamedStock\.items was dict\[str, int\] and is list\[str\] now"):
        renamed.restore(iter(chunks))


def test_after_a_change_from_int_to_float_restore_and_replay_agree() -> None:
    put = Dict[int].put.encode("it", "bolt", 3)
    before, after = alone(Dict[int]), alone(Dict[float])
    before.apply(put)
    after.apply(put)
    after.machines[1].restore(iter(snapshot(before.machines[0])))
    assert snapshot(after.machines[0])[1:] == snapshot(after.machines[1])[1:]


def test_an_unused_object_is_in_no_snapshot() -> None:
    used = Replicas(lambda: Objects({"it": Store(), "new": Careless()}))
    used.apply(Store.add.encode("it", Item("bolt", [])))
    older = Objects({"it": Store()})
    older.restore(iter(snapshot(used.machines[0])))
    used.apply(Careless.spoil.encode("new"))
    used.machines[0]._aioraft_targets["new"].value = 4
    with pytest.raises(aioraft.ConfigError, match="holds the object 'new', which this node was not given"):
        older.restore(iter(snapshot(used.machines[0])))


def test_a_state_machine_beside_objects_must_have_snapshots_and_not_be_durable() -> None:
    class Durable(Whole):
        def durable_applied(self) -> tuple[int, int] | None:
            return 1, 1

    for machine, says in ((Adder(), r"has no snapshot\(\)"), (Durable(), "persists its own state")):
        with pytest.raises(aioraft.ConfigError, match=says):
            Objects({"it": Store()}, machine)


@pytest.mark.parametrize("names_before", ["ab", "a", "b"])
def test_an_object_with_two_names_is_restored_once(names_before: str) -> None:
    taken, restored = Store(), Store()
    first, second = Objects(dict.fromkeys(names_before, taken)), Objects(dict.fromkeys("ab", restored))
    taken.large["bolt"], taken.count = Item("bolt", []), 7
    second.restore(iter(snapshot(first)))
    assert (list(restored.large), restored.count) == (["bolt"], 7)
    assert restored.large._digest() == taken.large._digest()


def test_an_object_with_a_second_name_keeps_the_initial_values_of_the_first() -> None:
    old, replayed, restored = Store(), Store(), Store()
    replayed.count = restored.count = 2  # as if a later build had another default
    machines = [Objects({"a": old}), *(Objects(dict.fromkeys("ab", store)) for store in (replayed, restored))]
    notes = [machine._announcements.encode(1) for machine in machines[:2]]
    for machine in machines[:2]:
        for index, note in enumerate(notes, 1):
            machine.apply(aioraft.Entry(index, 1, note, kind=TIME))
    machines[2].restore(iter(snapshot(machines[0])))
    assert [old.count, replayed.count, restored.count] == [0, 0, 0]


def test_an_object_belongs_to_one_node() -> None:
    store = Store()
    Objects({"it": store})
    with pytest.raises(aioraft.ConfigError, match=r"objects\['it'\] already belongs to another node"):
        Objects({"it": store})


def test_the_entry_kind_of_object_commands_is_stable() -> None:
    assert OBJECT == 4  # existing logs contain this number


def test_an_empty_object_gives_the_garbage_collector_little_to_visit() -> None:
    # A node has one for each of its groups, and each full collection blocks the event loop while it visits them all.
    made = [Dict[int]()]
    gc.collect()
    before = len(gc.get_objects())
    made += [Dict[int]() for _ in range(100)]
    gc.collect()
    assert (len(gc.get_objects()) - before) / 100 < 60
