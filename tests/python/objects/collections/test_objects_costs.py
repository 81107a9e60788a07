"""The work and the memory of a call do not depend on the size of its object. Work is counted in lines of Python."""

from __future__ import annotations

import functools
import random
import subprocess
import sys
from collections.abc import Callable
from typing import Any

import pytest

from aioraft.objects import Dict, List, Objects, Queue, Table
from aioraft.objects._replica import _staged_snapshot
from tests.support.heap import kept_bytes
from tests.support.replicas import Replicas, alone, snapshot

pytestmark = pytest.mark.unit


def lines_of(work: Callable[[], object]) -> int:
    count, former = 0, sys.gettrace()

    def trace(*_: object) -> Any:
        nonlocal count
        count += 1
        return trace

    sys.settrace(trace)
    try:
        work()
    finally:
        sys.settrace(former)
    return count


def filled(size: int) -> Replicas:
    replicas = Replicas(lambda: Objects({"keys": Dict[int](), "list": List[int](), "jobs": Queue[int]()}))
    replicas.apply(Dict[int].update.encode("keys", {f"{n}/": n for n in range(size)}, ttl=60))
    replicas.apply(List[int].extend.encode("list", list(range(-size // 2, size // 2))))
    return replicas


@pytest.mark.slow
@pytest.mark.parametrize("name", ["items", "keys"])
def test_the_first_query_of_a_prefix_visits_no_other_keys(name: str) -> None:
    keys = filled(2000).target("keys")
    ask = functools.partial(keys._schema().queries[name].function, keys, "77/")
    assert lines_of(ask) < 500
    assert list(ask()) == ["77/"]


COMMANDS = {
    "delete_prefix": Dict[int].delete_prefix.encode("keys", "77/"),
    "insert": List[int].insert.encode("list", 1000, 7),
    "pop": List[int].pop.encode("list", 1000),
    "remove": List[int].remove.encode("list", 0),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", COMMANDS)
def test_a_command_visits_no_other_rows(name: str) -> None:
    filled(2000).apply(COMMANDS[name])  # a process examines each class once
    assert lines_of(functools.partial(filled(2000).apply, COMMANDS[name])) < 1000


@pytest.mark.slow
def test_no_renewal_rebuilds_the_schedule() -> None:
    renew = functools.partial(filled(500).apply, Dict[int].put.encode("keys", "77/", 1, ttl=60), after=0.001)
    assert max(lines_of(renew) for _ in range(1100)) < 1000


@pytest.mark.slow
def test_no_step_of_a_restore_grows_with_the_state(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_staged_snapshot, "_STEP_S", 0)

    def longest_step(size: int) -> int:
        replicas = filled(size)
        for n in range(size):
            replicas.apply(Queue[int].put.encode("jobs", n))
        chunks, restored = snapshot(replicas.machines[0]), replicas.make()
        steps = restored._restore_in_steps(iter(chunks))
        longest = max(iter(lambda: lines_of(functools.partial(next, steps, None)), 0))
        assert snapshot(restored) == chunks
        return longest

    assert 1.5 * longest_step(200) > longest_step(4000)


def test_a_stored_value_takes_little_more_than_its_size() -> None:
    table = Table[str, bytes]()
    assert 1 < kept_bytes(lambda: table.update((str(n), bytes(4096)) for n in range(2000))) / (2000 * 4096) < 1.15


@pytest.mark.slow
@pytest.mark.parametrize("order", [1, -1, 7919])
def test_a_short_row_takes_little_more_than_its_value_and_twice_its_key(order):
    table, rows = Table[str, bytes](), ((f"{n * order % 20_000:015}", bytes(64)) for n in range(20_000))
    assert 96 < kept_bytes(lambda: table.update(rows)) / 20_000 < 140


@pytest.mark.slow
def test_scattered_deletions_free_their_memory() -> None:
    table = Table[int, int]()
    full_bytes = kept_bytes(lambda: table.update((n, n) for n in range(20_000)))
    assert -kept_bytes(lambda: sum(table.pop(n) for n in range(20_000) if n % 100)) > 0.9 * full_bytes


def test_snapshots_share_the_rows_and_release_them_when_abandoned() -> None:
    table, snapshots = Table[int, bytes](), list[object]()
    rows = dict.fromkeys(range(1000), bytes(2000))
    table.update(rows)
    assert kept_bytes(lambda: snapshots.extend([table._snapshot(), table._snapshot()])) < 100_000
    table.update(rows)
    assert -kept_bytes(snapshots.clear) > 1_900_000


FILLS_ITS_MEMORY = """
import itertools, resource
from aioraft.objects import Table
table = Table()
limit = int(open("/proc/self/statm").read().split()[5]) * resource.getpagesize() + (48 << 20)
resource.setrlimit(resource.RLIMIT_DATA, (limit, limit))
try:
    table.update(zip(itertools.count(), itertools.repeat(bytes(200))))
except MemoryError:
    table.clear()
"""


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="only Linux enforces the limit")
def test_a_table_without_memory_raises_instead_of_aborting() -> None:
    subprocess.run([sys.executable, "-c", FILLS_ITS_MEMORY], check=True, timeout=60)


@pytest.mark.slow
def test_a_long_list_has_the_positions_and_the_digest_of_former_releases() -> None:
    """They keep the items in an ordinary table, and move those on the shorter side."""
    replicas, expected, first, rng = alone(List[bytes]), list[bytes](), 0, random.Random(2)
    for step in range(5000):
        size = len(expected)
        if not expected or rng.random() < (0.9 if step < 2400 else 0.1):
            index = rng.choice((0, size, rng.randint(0, size)))
            expected.insert(index, rng.randbytes(70_000 if step == 99 else rng.choice((254, rng.randrange(600)))))
            replicas.apply(List[bytes].insert.encode("it", index, expected[index]))
            first -= index < size - index
        else:
            index = rng.choice((0, size - 1, *rng.choices(range(size), k=6)))
            assert replicas.apply(List[bytes].pop.encode("it", index)) == expected.pop(index)
            first += index < size - index
        if step % 200 < 2:
            former, items = Table[int, bytes](), replicas.target("it")._items
            former.update(enumerate(expected, first))
            assert (dict(items), items._digest(), items._size()) == (dict(former), former._digest(), former._size())
        if step % 700 == 0:
            replicas.restart()


def test_a_list_reads_its_rows_in_the_order_of_former_releases() -> None:
    items = List[int]()._items
    for positions in ([0, -1, 1], [-2, -3, 2], [3, -4]):
        items._restore(positions, [*map(items._write, positions)])
    assert list(items.values()) == list(range(-4, 4))
    with pytest.raises(ValueError, match="consecutive"):
        items._restore([5], [items._write(5)])


def test_a_list_removes_an_equal_item_with_another_encoding() -> None:
    replicas = alone(List[Any])
    replicas.apply(List[Any].extend.encode("it", ["a", 1.0, {"a": 1, "b": 2}]))
    assert all(replicas.apply(List[Any].remove.encode("it", item)) for item in (1, {"b": 2, "a": 1}, "a"))
