"""Rule E15: an object keeps what it can do, whatever class a deployment gives it."""

import asyncio
import datetime
import enum
import functools
from typing import Literal

import pytest

import aioraft
from aioraft.objects import Dict, Local, Map, Queue, Set, Topic
from aioraft.testing import World
from tests.support.records import BOLT, Item, record
from tests.support.rollouts import play

Paid = record(name=str, count=int, paid=(bool, False))
Few, More = enum.StrEnum("Region", "EU"), enum.StrEnum("Region", "EU US")
LATER = datetime.datetime(2200, 1, 1, tzinfo=datetime.UTC)
nightly = functools.partial(pytest.param, marks=pytest.mark.nightly)


class Jobs(Queue[Item]):
    @aioraft.query
    def total(self) -> int:
        return sum(item.count for _, item in self._items.values())

    async def consume(self, handler):
        await super().consume(handler, concurrency=2)


def with_command(kind):
    class Own(kind):
        @aioraft.command
        def nothing(self) -> None:
            pass

    return Own


@pytest.mark.slow
def test_e15_a_query_ends_no_submit():
    async def script(service):
        for kind, number in (Jobs, 1), (Jobs, 2), (Queue[Item], 2):
            await service(lambda it: it.submit(BOLT))
            await service.deploy(kind, number)
            await service(lambda it: it.submit(BOLT), number)
        assert await service(lambda it: it.total()) == 6 * BOLT.count

    play(script, Queue[Item], 2)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "use", "says"),
    [
        (Queue[int], lambda it: it.submit(1), "submit"),
        (Dict[int], lambda it: it.put("a", 1, ttl="keep"), "keep"),
        nightly(Dict[int], lambda it: it.put("a", 1, ttl=LATER), "date"),
        nightly(Dict[int], lambda it: it.expire("a", 1), "expire"),
        nightly(Topic[int], lambda it: it.publish(1), "publish"),
    ],
)
def test_e15_the_first_node_refuses_a_class_that_lacks_what_is_in_use(kind, use, says):
    async def script(service):
        await service(use)
        await service(lambda it: it.clear())
        for _ in range(2):
            with pytest.raises(aioraft.FatalError, match=says):
                await service.deploy(functools.partial(own, keep=0) if says == "publish" else own, 1)
        await service.deploy(kind, 1)
        await service(use)

    own = with_command(kind)
    play(script, kind, 2)


@pytest.mark.slow
def test_e15_the_rollback_of_a_command_gives_everything_back_and_may_be_undone():
    async def script(service):
        await service(lambda it: it.put(BOLT))
        await service.deploy(own)
        await service(lambda it: it.nothing())
        await service.deploy(Queue[Item])
        await service(lambda it: it.submit(BOLT))
        await service.deploy(own, 1)
        assert await service(lambda it: it.size()) == 2

    own = with_command(Queue[Item])
    play(script, Queue[Item], 2)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("few", "more"),
    [
        (Few, More),
        nightly(Literal["eu"], Literal["eu", "us"]),
        nightly(Literal[More.EU], More),
        nightly(Few, str),
    ],
)
def test_e15_a_map_keeps_fields_and_keys_that_a_build_lacks(few, more):
    async def script(service):
        await service(lambda it: it.put("eu", BOLT))
        await service.deploy(Map[more, Paid], 2)
        await service(lambda it: it.update(dict.fromkeys(("eu", "us"), Paid("bolt", 7, True))), 2)
        await service(lambda it: it.put("eu", Item("nut", 1)))
        with pytest.raises(aioraft.UnreadableValueError) as unread:
            await service(lambda it: it.items())
        assert (unread.value.key, unread.value.rest) == ("us", {"eu": Item("nut", 1)})
        assert await service(lambda it: it.items(), 2) == {"eu": Paid("nut", 1, True), "us": Paid("bolt", 7, True)}

    play(script, Map[few, Item], 2)


@pytest.mark.slow
def test_e15_a_set_takes_members_and_loses_none_that_a_build_lacks():
    async def script(service):
        await service(lambda it: it.add(Few.EU))
        await service.deploy(Set[More], 2)
        await service(lambda it: it.add(More.US), 2)
        for call, rest in (lambda it: it.all(), [Few.EU]), (lambda it: it.pop(), None):
            with pytest.raises(aioraft.UnreadableValueError) as unread:
                await service(call)
            assert (unread.value.key, unread.value.rest) == ("us", rest)
        assert unread.value.outcome is aioraft.Outcome.APPLIED
        assert await service(lambda it: it.pop(), 2) is More.EU

    play(script, Set[Few], 2)


@pytest.mark.slow
def test_e15_overridden_helpers_take_effect_with_the_last_node():
    class Doubling(Dict[int]):
        def _store(self, key, value):
            super()._store(key, 2 * value)

        def wake(self):
            """Keep expired keys."""

    async def script(service):
        await service(lambda it: it.clear())
        for number, expected in (1, {"a": 1}), (2, {"a": 2, "b": 2}):
            await service.deploy(Doubling, number)
            await service(lambda it: it.put("a", 1), 2)
            await service(lambda it: it.put("b", 1, ttl=0.1), 2)
            await asyncio.sleep(1)
            assert [await service(lambda it: it.items(), at) for at in (1, 2)] == [expected] * 2

    play(script, Dict[int], 2)


def test_e15_the_commands_of_another_object_still_get_decoded_values():
    class Stock(Dict[int]):
        @aioraft.query
        def total(self) -> int:
            return sum(self._items.values())

    class Shop(aioraft.Replicated):
        stock: Local[Stock]

        def __init__(self, stock):
            self.stock = stock

        @aioraft.command
        def restock(self) -> None:
            self.stock._items["a"] = 5

    async def main(_):
        async with aioraft.Node.from_env(objects={"stock": (stock := Stock()), "shop": (shop := Shop(stock))}):
            await stock.put("a", 1)
            await shop.restock()
            totals.put_nowait(await stock.total())
            await asyncio.Event().wait()

    async def script():
        assert await totals.get() == 5

    totals = asyncio.Queue()
    World(1, processes=1, main=main).play(script, timeout=60)


@pytest.mark.slow
@pytest.mark.parametrize("change", ["migration", nightly("command")])
def test_e15_a_set_takes_members_also_outside_of_the_catalog(change):
    async def use(it):
        assert await it.has(new.S)
        assert (await it.discard(new.S), await it.add(new.L), await it.update([new.L, new.S])) == (True, True, 1)
        assert await it.all() == [new.L, new.S]

    async def script(service):
        await service(lambda it: it.add(old.S))
        await service.deploy(with_command(Set[old]) if new is old else Set[new])
        await service(use)

    old = new = enum.Enum("Size", "S L")
    if change == "migration":
        aioraft.migration(new := enum.Enum("Size", "XS S L"), version=2)(lambda value: value + 1)
    play(script, Set[old])


@pytest.mark.slow
def test_e15_a_key_that_a_new_class_cannot_read_stops_no_node():
    async def script(service):
        await service(lambda it: it.put(Few.EU, 1))
        await service.deploy(Map[More, int])
        await service(lambda it: it.put(More.US, 2))
        await service.deploy(with_command(Map[Few, int]))
        with pytest.raises(aioraft.RaftError, match="stored key"):
            await service(lambda it: it.nothing())
        assert await service(lambda it: it.get(Few.EU)) == 1
        await service.deploy(Map[More, int])
        assert await service(lambda it: it.items()) == {More.EU: 1, More.US: 2}

    play(script, Map[Few, int])
