"""Reading many keys: `get_many`, pages, `scan` and `count`."""

import asyncio
import enum
import itertools

import pytest

import aioraft
import aioraft.sync
from aioraft.objects import Dict, Set
from aioraft.objects._tables import _scan
from aioraft.objects._wire._key_ranges import Range, Ranges
from aioraft.objects._wire._transactions import RANGE, Read
from tests.support.deployments import Deployment, side_by_side
from tests.support.shops import PLACES, shops

KEYS = ["b/2", "a", "b/10", "b/", "b/é", "c", "b/1"]


@pytest.fixture(autouse=True)
def small_pages(monkeypatch):
    monkeypatch.setattr(_scan, "PAGE_ROWS", 2)


@pytest.mark.slow
@pytest.mark.asyncio
@pytest.mark.virtual
@pytest.mark.parametrize("place", PLACES)
async def test_pages_scans_and_counts_are_parts_of_the_sorted_keys(place):
    async def check(on):
        stock, seats = on(shop.stock), on(shop.seats)
        for after, end, reverse in itertools.product((None, "b/10", "z"), (None, "b/1", "b/3"), (False, True)):
            low, high = (end, after) if reverse else (after, end)
            keys = [key for key in sorted(KEYS, reverse=reverse) if key[0] == "b" and (low or "") < key < (high or "~")]
            bounds, items = {"after": after, "end": end, "reverse": reverse}, [(key, len(key)) for key in keys]
            assert [*(await stock.items("b/", limit=3, **bounds)).items()] == items[:3]
            assert await stock.keys("b/", **bounds) == keys
            assert [item async for item in stock.scan("b/", **bounds)] == items
        assert [*await stock.items()] == KEYS
        assert [await stock.count(prefix) for prefix in ("", "b/1", "d")] == [7, 2, 0]
        assert [*(await stock.get_many(["c", "x", "b/2", "c"])).items()] == [("c", 1), ("b/2", 3)]
        assert await seats.get_many([(1, "a"), (9, "a")]) == {(1, "a"): 1}
        assert [item async for item in seats.scan()] == [((n, "a"), n) for n in range(5)]
        assert [tag async for tag in on(shop.tags).scan()] == sorted(KEYS)
        with pytest.raises(TypeError):
            await stock.get_many("abc")

    async with shops(place) as it:
        shop = it.own
        await shop.stock.update({key: len(key) for key in KEYS})
        await shop.seats.update({(n, "a"): n for n in range(5)})
        await shop.tags.update(KEYS)
        await check(lambda target: target)
        await shop.calls.transact(lambda t: check(t.on))


@pytest.mark.slow
@pytest.mark.asyncio
@pytest.mark.virtual
async def test_a_scan_has_each_lasting_key_once_although_keys_change_and_its_node_goes():
    async with (
        Deployment(None, 3, it=Set[int]) as cluster,
        cluster.connect(cluster.nodes[0].status().address) as client,
    ):
        await cluster[2].update([*range(0, 20, 2)])
        numbers, seen = Set[int].on(client, "it"), []
        async for number in numbers.scan():
            seen.append(number)
            await asyncio.gather(numbers.discard(number), numbers.add(number - 1))
            if number == 6:
                await cluster.crash(1)
        assert seen == [*range(0, 20, 2)]


@pytest.mark.asyncio
@pytest.mark.virtual
async def test_a_page_of_a_scan_ends_after_a_large_value():
    async with Deployment(None, it=Dict[bytes]) as cluster:
        await cluster[1].update(dict.fromkeys("ab", bytes(300_000)))
        assert len(await cluster[1].scan().next_page()) == 1


@pytest.mark.asyncio
@pytest.mark.virtual
async def test_a_scan_goes_on_after_a_value_that_it_cannot_read():
    old, new = (enum.Enum("State", {it: it for it in names}) for names in (["open"], ["open", "paid"]))
    async with side_by_side(Dict[old], Dict[new]) as (older, newer):
        await newer.update({"a": new.open, "b": new.paid, "c": new.open})
        with pytest.raises(aioraft.UnreadableValueError, match="'b'"):
            await anext(scan := older.scan())
        assert [key async for key, _ in scan] == ["a", "c"]


@pytest.mark.asyncio
@pytest.mark.virtual
async def test_a_subclass_keeps_fields_and_commands_with_the_names_of_later_methods():
    class Own(Dict[int]):
        count: int
        ttl: list[int]

        def __init__(self):
            super().__init__()
            self.count = 5

        @aioraft.command
        def expire(self) -> int:
            return self.count + len(self.ttl)

    async with Deployment(None, it=Own) as cluster:
        assert await cluster[1].expire() == 5


def test_a_range_covers_its_keys_also_at_the_ends_of_the_alphabet_and_beyond_their_counted_length():
    texts = ["", "a", "a\0", "ab", "b", "a\ud7ff", "a\ue000", "a\U0010ffff", "\U0010ffff" * 2, "a" * 256, "a" * 257]
    for prefix, low, high in itertools.product(texts, repeat=3):
        read = Read("it", RANGE, Range.under(prefix).from_on(low).before(high).as_key())
        for key in texts:
            is_inside, is_covered = key.startswith(prefix) and low <= key < high, Ranges([read]).covering(key[:256])
            assert is_covered if is_inside else not is_covered or len(key) >= 256 or not high


@pytest.mark.asyncio
@pytest.mark.virtual
async def test_other_tasks_run_between_the_pages_of_a_scan():
    async def check(scan):
        await scan.next_page()
        asyncio.get_running_loop().call_soon((other := asyncio.Event()).set)
        await scan.next_page()
        assert other.is_set()

    async with Deployment(None, it=Dict[int]) as cluster:
        await cluster[1].update(dict.fromkeys(KEYS, 0))
        await cluster.nodes[0].transact(lambda t: check(t.on(cluster[1]).scan()))
        await check(cluster[1].scan(stale=True))
