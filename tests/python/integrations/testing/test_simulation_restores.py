"""A simulation compares a restored replica with its original, after both have applied further entries."""

from __future__ import annotations

import json
import pickle
import zlib
from typing import Any

import pytest

import aioraft
from aioraft.testing import SimulationError
from tests.support.simulations import Stock, findings_of, simulate


class IntegerKeys(Stock):
    def note(self, item: str, change: int) -> None:
        self.extra[abs(change)] = self.extra.get(abs(change), 0) + 1


class Tuples(Stock):
    def note(self, item: str, change: int) -> None:
        if (item, change) not in self.extra.setdefault("seen", []):
            self.extra["seen"].append((item, change))


class Compressed(IntegerKeys):
    """The simulation cannot read its snapshots."""

    def snapshot(self) -> bytes:
        return zlib.compress(super().snapshot())

    def restore(self, data: bytes) -> None:
        super().restore(zlib.decompress(data))


@pytest.mark.parametrize("machine", [IntegerKeys, Tuples])
def test_a_type_that_json_loses_is_found_with_its_attribute(machine: type[Stock]) -> None:
    with pytest.raises(SimulationError, match=rf"{machine.__name__}\.extra is") as caught:
        simulate(machine)
    assert caught.value.check == "restore brings back what snapshot took"


def test_a_snapshot_that_fails_only_after_a_restore_is_blamed_on_the_restore() -> None:
    class SortsKeys(IntegerKeys):
        def snapshot(self) -> bytes:
            return json.dumps([self.items, self.extra], sort_keys=True).encode()

    with pytest.raises(SimulationError, match="restored one raised TypeError"):
        simulate(SortsKeys)


def test_a_digest_proves_a_difference_in_any_format() -> None:
    class Digested(Compressed):
        def state_digest(self) -> int:
            return len(self.extra)

    with pytest.raises(SimulationError, match=r"state_digest\(\) differs"):
        simulate(Digested)


@pytest.mark.slow
def test_a_difference_in_an_unknown_format_is_a_finding() -> None:
    [finding] = findings_of(Compressed)
    assert not finding.is_note
    assert "Compressed.extra is" in finding.text


class SameListTwice(aioraft.Replicated):
    lists: dict[str, list[int]]

    @aioraft.command
    def add(self, number: int) -> None:
        self.lists = self.lists or dict.fromkeys(["odd", "even"], [])  # noqa: RUF024  # the bug
        self.lists["odd" if number % 2 else "even"].append(number)


@pytest.mark.slow
def test_a_field_of_an_object_is_named() -> None:
    commands = [SameListTwice.add.encode("numbers", number) for number in range(4)]
    with pytest.raises(SimulationError, match=r"numbers\.lists is"):
        simulate(objects={"numbers": SameListTwice()}, command=commands)


class Counted(Stock):
    """Has an attribute that rightly differs after a restore."""

    applied = 0

    def apply(self, entry: aioraft.Entry) -> Any:
        self.applied += 1
        return super().apply(entry)


class Pickled(Counted):
    """A pickle writes the same string once. After a restore, "sold" in the state is another object than in the code."""

    def note(self, item: str, change: int) -> None:
        self.extra[item] = "sold"

    def snapshot(self) -> bytes:
        return pickle.dumps([self.items, self.extra])

    def restore(self, data: bytes) -> None:
        self.items, self.extra = pickle.loads(data)


class OmitsZeros(Counted):
    """An item that comes back has its old place in the original, and the last one after a restore."""

    def snapshot(self) -> bytes:
        return json.dumps([[item, left] for item, left in self.items.items() if left]).encode()

    def restore(self, data: bytes) -> None:
        self.items = dict(json.loads(data))


@pytest.mark.slow
@pytest.mark.parametrize("machine", [Pickled, OmitsZeros])
def test_unequal_bytes_of_equal_states_are_not_reported(machine: type[Stock]) -> None:
    simulation = simulate(machine)
    assert simulation._Simulation__findings._unequal_by_advice, "the snapshots never differed"
    assert simulation._aioraft_findings_at_teardown() == []


@pytest.mark.slow
def test_an_attribute_with_countless_paths_does_not_stall_the_comparison() -> None:
    class Tangled(Pickled):
        def __init__(self) -> None:
            super().__init__()
            self.graph: list[Any] = []
            for _ in range(60):
                self.graph = [self.graph, self.graph]

    assert findings_of(Tangled) == []


@pytest.mark.slow
def test_a_factory_that_is_used_up_gives_a_note() -> None:
    is_used_up = False

    def factory() -> Compressed:
        if is_used_up:
            raise StopIteration
        return Compressed()

    simulation = simulate(factory)
    is_used_up = True
    [note] = simulation._aioraft_findings_at_teardown()
    assert note.is_note
    assert "StopIteration" in note.text


def test_a_result_that_differs_after_a_restore_names_the_omitted_field() -> None:
    class Numbered(Stock):
        number = 0

        def apply(self, entry: aioraft.Entry) -> Any:
            self.number += 1
            return self.number

    with pytest.raises(SimulationError, match=r"(?s)Numbered\.number is.*does `snapshot` omit a field") as caught:
        simulate(Numbered)
    assert caught.value.check == "apply is deterministic"
