"""aioraft.objects.Table behaves like a dict, even while snapshots of it are being read."""

from __future__ import annotations

import copy
import http
import itertools
import math
import random
import zlib
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from aioraft._binding._codec._values import encoder
from aioraft._core import Rows
from aioraft.objects import Table
from tests.support.thorough import rounds

pytestmark = pytest.mark.unit

KEYS = st.integers(0, 9)
STEPS = st.lists(
    st.one_of(
        st.tuples(st.just("set"), KEYS),
        st.tuples(st.just("set"), KEYS),
        st.tuples(st.just("delete"), KEYS),
        st.tuples(st.just("clear"), KEYS),
        st.tuples(st.just("take"), KEYS),
        st.tuples(st.just("read"), KEYS),
        st.tuples(st.just("drop"), KEYS),
    ),
    max_size=60,
)


@pytest.mark.slow
@settings(deadline=None, derandomize=True, max_examples=rounds(200, nightly=2000))
@given(STEPS)
def test_a_table_behaves_like_a_dict_and_snapshots_ignore_later_changes(steps: list[tuple[str, int]]) -> None:
    table: Table[int, int] = Table()
    expected: dict[int, int] = {}
    snapshots = []
    for number, (step, key) in enumerate(steps):
        if step == "set":
            table[key] = expected[key] = number
        elif step == "delete" and key in expected:
            del table[key], expected[key]
        elif step == "clear":
            table.clear()
            expected.clear()
        elif step == "take":
            snapshots.append((table._snapshot(), list(expected.items()), list[tuple[int, int]]()))
        elif snapshots:
            parts, _, found = snapshots[key % len(snapshots)]
            if step == "drop":
                del snapshots[key % len(snapshots)]
            else:
                found += [(key, table._read(data)) for keys, values in parts for key, data in zip(keys, values)]  # noqa: B905
        assert (list(table.items()), len(table)) == (list(expected.items()), len(expected))
        assert [key in table for key in range(10)] == [key in expected for key in range(10)]
    for parts, then, found in snapshots:
        found += [(key, table._read(data)) for keys, values in parts for key, data in zip(keys, values, strict=True)]
        assert found == then


@pytest.mark.parametrize("is_read", [False, True])
def test_deleting_a_key_during_iteration_raises_with_or_without_a_snapshot(is_read: bool) -> None:
    table: Table[int, int] = Table()
    for key in range(9):
        table[key] = key
    reader = table._snapshot() if is_read else None
    for key in table:
        table[key] += 1  # no key is added or removed
    with pytest.raises(RuntimeError, match="keys of a Table changed"):
        for key in table:
            del table[key]
    assert list(table.values()) == list(range(2, 10))
    assert (reader is not None) == is_read


@pytest.mark.slow
def test_a_large_table_behaves_like_a_dict_while_it_grows_and_shrinks() -> None:
    table, expected, rng = Table[str, bytes](), dict[str, bytes](), random.Random(1)
    letters = ("a", "b", "\0", "ß", "\ud800", "\uffff", "\U0001f600", "a" * 14, "b" * 45)
    for added, kept in ((3000, 0.9), (500, 0.3), (0, 0.1), (2000, 0.5), (0, 0)):
        parts, then = table._snapshot(), list(expected.items())
        for _ in range(added):
            key = "".join(rng.choices(letters, k=rng.randrange(7)))
            table[key] = expected[key] = rng.randbytes(rng.randrange(rng.choice((40, 110, 300))))
        for key in rng.sample(list(expected), round(len(expected) * (1 - kept))):
            del table[key], expected[key]
        assert list(table.items()) == list(expected.items())
        assert [row for keys, values in parts for row in zip(keys, map(table._read, values), strict=True)] == then
        for prefix in ("", *letters):
            under = {key: value for key, value in expected.items() if key.startswith(prefix)}
            assert list(table._under(prefix)) == list(under.items())
            assert table._sorted_keys(prefix) == sorted(under)
    assert (table._digest(), table._size()) == ((0, 0), (0, 0))


def test_ranges_of_keys_are_those_of_a_sorted_list() -> None:
    order: list[Any] = ["", "a", "a\0", "ab", "a\U0010ffff", "b", "ba", "\ud800", -5, 0, 7, 2**63]
    for keys in (order, order[::2], order[1::2]):
        rows = Rows()
        rows.extend(keys, [b""] * len(keys))
        for prefix, low, high in itertools.product(("", "a", "ab", "c"), [None, *order], [None, *order]):
            span = order[0 if low is None else order.index(low) + 1 : None if high is None else order.index(high)]
            expected = [key for key in span if key in keys and str(key).startswith(prefix)]
            for limit in (0, 2, 99):
                assert rows.sorted_keys(prefix, low, limit, high) == expected[:limit]
                assert rows.sorted_keys(prefix, high, limit, low, reverse=True) == expected[::-1][:limit]


@pytest.mark.slow
def test_counts_and_places_stay_right_while_keys_come_and_go() -> None:
    rows, expected, rng = Rows(), dict[str, None](), random.Random(1)
    for added, kept in ((2000, 1), (9000, 0.9), (0, 0.15), (4000, 0.5), (0, 0), (3000, 1)):
        for _ in range(added):
            key = "".join(rng.choices("abc", (5, 3, 1), k=rng.randrange(16)))
            expected[key] = None
            rows.put(key, b"")
        for key in rng.sample(list(expected), round(len(expected) * (1 - kept))):
            del expected[key]
            rows.remove(key)
        for prefix in ("", "a", "b", "c", "d", "aa", "ab", "ba", "aaa", "abc"):
            assert rows.count(prefix) == sum(key.startswith(prefix) for key in expected)
        assert sorted(set(expected), key=lambda key: rows.place(key) or 0) == list(expected)
        assert rows.place("d") is None


@pytest.mark.parametrize("arrange", [list, reversed, lambda it: random.Random(1).sample(it, len(it))])
def test_times_and_ranges_cross_the_pages_in_any_order(arrange):
    rows, times, rng = Rows(), {}, random.Random(1)
    rows.index_times()
    keys = [f"{n:04}{'x' * 60 * (n % 97 == 0)}" for n in range(1500)]
    for key in *arrange(keys), *keys[::3]:
        times[key] = rng.randrange(-3, 9) / 2
        rows.put(key, encoder()(times[key]))
    for left, key in enumerate(sorted(times, key=lambda it: (times[it], it))):
        assert (rows.first_time(), rows.first_due(99)) == (times.pop(key), key)
        assert rows.remove(key)
        if left % 50 == 0:
            low, high = sorted(rng.sample(keys, 2))
            between = sorted(it for it in times if low < it < high)
            assert rows.sorted_keys("", low, 9999, high) == between
            assert rows.sorted_keys("", high, 9999, low, reverse=True) == between[::-1]
            assert (rows.page(0, 9999)[0], rows.newest(200)) == ([*times], [*times][::-1][:200])
    assert (rows.first_time(), rows.size(), rows.digest()) == (None, (0, 0), (0, 0))


def test_keys_are_found_as_in_a_dict() -> None:
    expected: dict[Any, int] = dict.fromkeys(("1", 1, 200, "GET", -(2**63), 2**63, -(10**30)), 0)
    table = Table[Any, int]()
    table.update(expected)
    assert list(table) == list(expected)
    for key in (*expected, True, 1.0, 1.5, b"1", None, math.nan, 2.0**63, http.HTTPStatus.OK, http.HTTPMethod.GET):
        assert (key in table) == (key in expected)
    with pytest.raises(TypeError, match="unhashable"):
        table.get([])


def test_a_value_is_changed_by_assignment_only() -> None:
    table: Table[str, list[int]] = Table()
    table["a"] = [1]
    table["a"].append(2)
    assert table["a"] == [1]
    assert repr(table) == "Table({'a': [1]})"
    with pytest.raises(TypeError, match="a key of a Table is a str or an int, not float"):
        table[1.5] = []


def test_parts_are_small() -> None:
    table: Table[int, None] = Table()
    for key in range(1001):
        table[key] = None
    assert [len(keys) for keys, _ in table._snapshot()] == [1000, 1]


def test_its_digest_is_that_of_earlier_builds() -> None:
    """Nodes of different builds compare their digests."""
    table: Table[str | int, object] = Table()
    table.update({"bolt": 1, "Schraube ß": [2], "\ud800": None, 7: "x", -(10**20): b"y"})
    table["bolt"] = 3
    del table[7]
    assert table._digest() == (4207259133, 6060342363473034522)
    table["bolt"] = 4
    assert table._digest() == (1898529118, 1809129494815941057)
    copied = copy.deepcopy(table)
    copied["bolt"] = 3
    assert copied._digest() == (4207259133, 6060342363473034522)
    assert table._digest() == (1898529118, 1809129494815941057)
    assert table._key_of(zlib.crc32(b"bolt")) == "bolt"
