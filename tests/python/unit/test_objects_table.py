"""aioraft.objects.Table behaves like a dict, even while snapshots of it are being read."""

from __future__ import annotations

import copy
import http
import math
import random
import zlib
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from aioraft.objects import Table
from thorough import rounds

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


def test_a_large_table_behaves_like_a_dict_while_it_grows_and_shrinks() -> None:
    table, expected, rng = Table[str, bytes](), dict[str, bytes](), random.Random(1)
    letters = ("a", "b", "\0", "ß", "\ud800", "\uffff", "\U0001f600", "a" * 14)
    for added, kept in ((3000, 0.9), (500, 0.3), (0, 0.1), (2000, 0.5), (0, 0)):
        parts, then = table._snapshot(), list(expected.items())
        for _ in range(added):
            key = "".join(rng.choices(letters, k=rng.randrange(7)))
            table[key] = expected[key] = rng.randbytes(rng.randrange(40))
        for key in rng.sample(list(expected), round(len(expected) * (1 - kept))):
            del table[key], expected[key]
        assert list(table.items()) == list(expected.items())
        assert [row for keys, values in parts for row in zip(keys, map(table._read, values), strict=True)] == then
        for prefix in ("", *letters):
            under = {key: value for key, value in expected.items() if key.startswith(prefix)}
            assert list(table._under(prefix)) == list(under.items())
            assert table._sorted_keys(prefix) == sorted(under)
    assert (table._digest(), table._size()) == ((0, 0), (0, 0))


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
        table[1.5] = []  # type: ignore[index]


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
