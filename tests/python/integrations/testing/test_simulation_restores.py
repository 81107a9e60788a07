"""A simulation compares a restored replica with its original, after both have applied further entries."""

from __future__ import annotations

import gzip
import io
import json
import pickle
import random
import threading
import time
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
    def snapshot(self) -> bytes:
        return zlib.compress(super().snapshot())

    def restore(self, data: bytes) -> None:
        super().restore(zlib.decompress(data))


@pytest.mark.mostly_slow
@pytest.mark.parametrize("machine", [IntegerKeys, Tuples, Compressed])
def test_a_type_that_json_loses_is_found_with_its_attribute(machine: type[Stock]) -> None:
    with pytest.raises(SimulationError, match=rf"{machine.__name__}\.extra\[.* is") as caught:
        simulate(machine)
    assert caught.value.check == "restore brings back what snapshot took"


def test_a_snapshot_that_fails_only_after_a_restore_is_blamed_on_the_restore() -> None:
    class SortsKeys(IntegerKeys):
        def snapshot(self) -> bytes:
            return json.dumps([self.items, self.extra], sort_keys=True).encode()

    with pytest.raises(SimulationError, match=r"(?s)does not bring back.*raised TypeError"):
        simulate(SortsKeys)


@pytest.mark.slow
def test_a_restore_that_merges_is_found_even_if_a_removal_is_rare_and_brief() -> None:
    class Merges(Stock):
        def apply(self, entry: aioraft.Entry) -> None:
            self.items = {"bolt": 1} if entry.index == 100 else {"bolt": 1, "nut": 1}

        def restore(self, data: bytes) -> None:
            self.items.update(json.loads(data)[0])

    with pytest.raises(SimulationError, match=r"(?s)keeps a part of the previous state.*Merges\.items"):
        simulate(Merges)


class SameListTwice(aioraft.Replicated):
    lists: dict[str, list[int]]

    @aioraft.command
    def add(self, number: int) -> None:
        self.lists = self.lists or dict.fromkeys(["odd", "even"], [])  # noqa: RUF024  # the bug
        self.lists["odd" if number % 2 else "even"].append(number)


@pytest.mark.slow
def test_a_field_of_an_object_is_named() -> None:
    commands = [SameListTwice.add.encode("numbers", number) for number in range(4)]
    with pytest.raises(SimulationError, match=r"objects\['numbers'\]\.lists"):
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


class Gzipped(Stock):
    """Has a lock, which cannot be compared, and a time in each snapshot."""

    def __init__(self) -> None:
        super().__init__()
        self.lock = threading.Lock()

    def snapshot(self) -> bytes:
        return gzip.compress(super().snapshot(), mtime=random.getrandbits(31))

    def restore(self, data: bytes) -> None:
        super().restore(gzip.decompress(data))


class Buffered(Stock):
    """Only its snapshot shows what is in its buffer."""

    def __init__(self) -> None:
        super().__init__()
        self.buffer = io.StringIO()

    def snapshot(self) -> bytes:
        return gzip.compress(json.dumps([self.items, self.buffer.getvalue()]).encode(), mtime=time.time())

    def restore(self, data: bytes) -> None:
        self.items, text = json.loads(gzip.decompress(data))
        self.buffer = io.StringIO(text)


class ListsASet(Stock):
    def __init__(self) -> None:
        super().__init__()
        self.seen: set[int] = set()

    def note(self, item: str, change: int) -> None:
        self.seen.add(change * 64)

    def snapshot(self) -> bytes:
        return json.dumps([self.items, list(self.seen)]).encode()

    def restore(self, data: bytes) -> None:
        self.items, seen = json.loads(data)
        self.seen = set(seen)


def test_a_divergence_that_only_the_bytes_show_is_found() -> None:
    class Diverges(Buffered):
        def note(self, item: str, change: int) -> None:
            self.buffer.write(str(random.random()))

    with pytest.raises(SimulationError, match="replicas agree on the state"):
        simulate(Diverges)


@pytest.mark.slow
@pytest.mark.parametrize("machine", [Pickled, OmitsZeros, Gzipped, Buffered, ListsASet])
def test_unequal_bytes_of_equal_states_are_not_reported(machine: type[Stock]) -> None:
    assert findings_of(machine) == []


@pytest.mark.slow
def test_an_attribute_with_countless_paths_does_not_stall_the_comparison() -> None:
    class Tangled(Pickled):
        def __init__(self) -> None:
            super().__init__()
            self.graph: list[Any] = []
            for _ in range(60):
                self.graph = [self.graph, self.graph]

    assert findings_of(Tangled) == []


def test_a_result_that_differs_after_a_restore_names_the_omitted_field() -> None:
    class Numbered(Stock):
        number = 0

        def apply(self, entry: aioraft.Entry) -> Any:
            self.number += 1
            return self.number

    with pytest.raises(SimulationError, match=r"Numbered\.number is") as caught:
        simulate(Numbered)
    assert caught.value.check == "restore brings back what snapshot took"
