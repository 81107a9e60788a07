"""Equal keys of a `Map` are one key, however they are spelled."""

import asyncio
import contextlib
import dataclasses
import datetime
import decimal
import ipaddress
import typing
from decimal import Decimal
from unittest import mock

import pydantic
import pytest

from aioraft.objects import Map, Objects, wait_until
from aioraft.objects._collections._equal_keys import canonical_form
from tests.support.deployments import Deployment

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]

SHORT, LONG, LONGER = Decimal("1.5"), Decimal("1.50"), Decimal("1.500")
Book = Map[Decimal, int]


@dataclasses.dataclass(frozen=True)
class Level:
    price: Decimal


class Quote(pydantic.BaseModel, frozen=True):
    price: Decimal


class Pair(typing.NamedTuple):
    name: str
    price: Decimal


def at(hour, offset):
    return datetime.time(hour, tzinfo=datetime.timezone(datetime.timedelta(hours=offset)))


def before_the_gate():
    return mock.patch.object(Objects, "_aioraft_has_release_rules", False)


async def spellings(book):
    return [(str(key), value) async for key, value in book.scan()]


@pytest.mark.parametrize(
    ("hint", "first", "second"),
    [
        (Decimal, LONG, SHORT),
        *(
            pytest.param(*case, marks=pytest.mark.slow)
            for case in [
                (Decimal, Decimal(100), Decimal("1E+2")),
                (Decimal, Decimal("-0.00"), Decimal(0)),
                (Decimal | None, LONG, SHORT),
                (Decimal | str, LONG, SHORT),
                (float, -0.0, 0.0),
                (datetime.time, at(12, 1), at(11, 0)),
                (tuple[str, Decimal], ("a", LONG), ("a", SHORT)),
                (Pair, Pair("a", LONG), Pair("a", SHORT)),
                (Level, Level(LONG), Level(SHORT)),
                (Quote, Quote(price=LONG), Quote(price=SHORT)),
            ]
        ),
    ],
)
async def test_equal_keys_are_one_key_which_keeps_its_first_spelling(tmp_path, hint, first, second):
    async with Deployment(tmp_path, it=Map[hint, int]) as cluster:
        await cluster[1].put(first, 1)
        assert await cluster[1].setdefault(second, 5) == 1
        await cluster.deploy(it=Map[hint, int])
        async with cluster.connect() as client:
            keys = Map[hint, int].on(client, "it")
            assert await keys.compare_and_set(second, 1, 2)
            [(key, value)] = (await keys.items()).items()
            assert (key, value, await keys.size()) == (first, 2, 1)
            assert repr(key) == repr(first)
            assert await keys.get_many([second]) == {second: 2}
            assert await keys.pop(second) == 2


async def test_numbers_that_differ_beyond_the_precision_of_the_context_stay_apart():
    with decimal.localcontext(prec=3):
        assert canonical_form(Decimal("1.0001")) != canonical_form(Decimal("1.0002"))


@pytest.mark.parametrize("snapshot", [True, pytest.param(False, marks=pytest.mark.slow)])
async def test_stored_duplicates_stay_separate_until_they_are_deleted(tmp_path, snapshot):
    async with Deployment(tmp_path, it=Book) as cluster:
        with before_the_gate():
            await cluster[1].put(SHORT, 1)
            assert await cluster[1].get(LONG) is None
            await cluster[1].put(LONG, 2)
            book = await cluster.deploy(snapshot=snapshot, it=Book)
        await book.put(LONG, 3)
        assert (await book.size(), await book.get(SHORT), await book.get(LONG)) == (2, 1, 3)
        assert await book.delete(SHORT)
        await book.put(LONGER, await book.get(SHORT) + 1)
        assert await spellings(book) == [("1.50", 4)]


@pytest.mark.slow
@pytest.mark.parametrize("is_old", [False, True])
async def test_an_address_is_found_after_python_has_changed_its_text(tmp_path, is_old):
    address, kind = ipaddress.IPv6Address("::ffff:10.1.2.3"), Map[ipaddress.IPv6Address, str]
    other_text = "::ffff:a01:203" if "." in str(address) else "::ffff:10.1.2.3"
    async with Deployment(tmp_path, it=kind) as cluster:
        with before_the_gate() if is_old else contextlib.nullcontext():
            await cluster[1].put(address, "spam")
        await cluster.nodes[0].snapshot()
        with mock.patch.object(ipaddress.IPv6Address, "__str__", lambda _: other_text):
            banned = await cluster.deploy(snapshot=False, it=kind)
            assert await banned.get(address) == "spam"
            await banned.put(address, "again")
            assert await banned.size() == 1


@pytest.mark.slow
@pytest.mark.parametrize("is_old", [False, True])
async def test_transactions_and_waits_see_a_write_in_another_spelling(is_old):
    async def add(t, price):
        await t.on(book).put(price, await t.on(book).get(price) + 1)
        return await t.on(book).get(SHORT)

    async with Deployment(None, it=Book) as cluster:
        book = cluster[1]
        with before_the_gate() if is_old else contextlib.nullcontext():
            await book.put(LONG, 0)
        waiting = asyncio.ensure_future(wait_until(book.get, SHORT, timeout=60))
        totals = await asyncio.gather(*(cluster.nodes[0].transact(add, price) for price in (SHORT, LONG, LONGER)))
        assert sorted(totals) == [1, 2, 3]
        assert await waiting
        assert await spellings(book) == [("1.50", 3)]


@pytest.mark.slow
async def test_equal_keys_stay_one_key_after_their_class_has_gained_a_field(tmp_path):
    new = dataclasses.make_dataclass("Level", [("price", Decimal), ("side", str, "buy")], frozen=True)
    async with Deployment(tmp_path, it=Map[Level, int]) as cluster:
        with before_the_gate():
            await cluster[1].put(Level(Decimal("2.0")), 2)
        await cluster[1].put(Level(LONG), 1)
        book = await cluster.deploy(it=Map[new, int])
        assert [await book.get(new(price)) for price in (SHORT, Decimal(2))] == [1, 2]
