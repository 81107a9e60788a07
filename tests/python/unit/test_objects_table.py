"""aioraft.objects.Table behaves like a dict, even while snapshots of it are being read."""

from __future__ import annotations

import copy
import zlib

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from aioraft.objects import Table, _table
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


def test_changes_are_as_cheap_as_before_once_a_snapshot_was_read() -> None:
    table: Table[int, int] = Table()
    for key in range(9):
        table[key] = key
    reader = table._snapshot()
    for key in table:
        table[key] += 1
    assert sum(len(keys) for keys, _ in reader) == 9
    for _ in table:
        table[0] = 0  # no key is added or removed
    assert table._reader is None
    assert list(table.values()) == [0, *range(2, 10)]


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
    for key in range(_table._ROWS_PER_PART + 1):
        table[key] = None
    assert [len(keys) for keys, _ in table._snapshot()] == [_table._ROWS_PER_PART, 1]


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
