"""Values, messages and kept results take one translation; and a new build is tried before it is accepted (rule E8)."""

import asyncio
import enum
import uuid
from typing import Annotated

import pytest

import aioraft
from aioraft.objects import Dict, Queue, Topic
from aioraft.testing import World
from tests.support.records import BOLT, Item, doubled, migrated, record, renamed

Doubled = migrated(record(name=str, amount=int), doubled)
Renamed = renamed(record(name=str, n=(int, 0)), count="n")
Cents = migrated(Annotated[int, "cents of a result"], lambda euros: round(100 * euros))
Few, More = enum.Enum("Size", "S"), enum.Enum("Size", "S L")


class Site:
    """A build is given as the classes of its objects, by their names."""

    def __init__(self, size=1, clients=0, **build):
        self.build, self.workers, self.refusals = build, {}, []
        self.world = World(1, processes=size, clients=clients, main=self.main)

    async def main(self, process):
        try:
            async with aioraft.Node.from_env(objects={name: it() for name, it in self.build.items()}) as worker:
                self.workers[process] = worker
                await worker.wait_stopped()
        except aioraft.FatalError as error:
            self.refusals.append(str(error))
            await asyncio.Future()

    async def at(self, number, call):
        await asyncio.sleep(5)
        [process] = self.world.machines[number].processes
        return await process.call(lambda: call(self.workers[process], **self.workers[process].objects))

    async def deploy(self, *numbers, **build):
        self.build = build
        for number in numbers:
            await self.world.machines[number].stop()
            self.world.machines[number].start()
            await asyncio.sleep(5)


def shop(kind, value):
    """Return a build, and a call that keeps `value` in every way, and returns what the first such call has kept."""

    class Till(aioraft.Replicated):
        @aioraft.command
        def bill(self) -> kind:
            return value

    async def keep(worker, items, jobs, steps, events, till, marks):
        async def handle(*_):
            return value

        async def buy(t) -> kind:
            await t.on(items).put("a", value)
            await t.write(events.publish, value)
            return value

        position = await marks.setdefault("first", await events.position())
        found = [await worker.transact(buy, key="k", fingerprint="body"), await items.get("a")]
        found += [await aioraft.using(till, key="k").bill() for _ in range(2)]  # looked up, and then sent
        found += [await aioraft.using(items, key="k", fingerprint="body").setdefault("b", value)]
        async with events.subscribe(after=position) as messages:
            found.append((await anext(messages)).value)
        for queue, handler in (jobs, handle), (steps, aioraft.transactional(handle)):
            consumer = asyncio.create_task(queue.consume(handler))
            if not isinstance(value, int | float):
                found.append(await queue.result(await queue.submit(1, id="j"), kind))
            consumer.cancel()
        return found

    return {
        "items": Dict[kind],
        "jobs": Queue[int],
        "steps": Queue[int],
        "events": Topic[kind],
        "till": Till,
        "marks": Dict[str],
    }, keep


@pytest.mark.slow
@pytest.mark.parametrize(
    ("old", "value", "new", "other", "expected"),
    [
        (Item, BOLT, Doubled, Doubled("nut", 0), Doubled("bolt", 14)),
        (list[Renamed], [Renamed("bolt", 7)], list[Item], [], [BOLT]),
        (float, 0.05, Cents, 0, 5),
        pytest.param(int, 5, Cents, 0, 500, marks=pytest.mark.nightly),
    ],
)
def test_results_and_messages_read_as_values_do(old, value, new, other, expected):
    (first, keep), (second, repeat) = shop(old, value), shop(new, other)
    site = Site(clients=1, **first)

    async def script():
        count = len(await site.at(1, keep))
        await site.deploy(0, 1, **second)
        assert [await site.at(number, repeat) for number in (0, 1)] == [[expected] * count] * 2

    site.world.play(script)


def test_a_queue_with_the_shapes_of_results_can_be_dropped_and_added_again():
    build, keep = shop(Item, BOLT)
    site = Site(**build)

    async def script():
        found = await site.at(0, keep)
        await site.deploy(0, **{name: it for name, it in build.items() if name != "jobs"})
        await site.at(0, lambda worker, **_: worker.drop_object("jobs"))
        site.build = build
        site.world.machines[0].cut_power()  # so that it replays the drop on its own instance
        site.world.machines[0].start()
        assert await site.at(0, keep) == found

    site.world.play(script)


@pytest.mark.slow
def test_e8_a_migration_is_tried_on_every_stored_value():
    site, items = Site(3, it=Dict[Item]), {f"{n}": Item("secret" if n == 7 else "1", n) for n in range(10)}

    async def script():
        await site.at(0, lambda _, it: it.update(items))
        await site.deploy(0, it=Dict[migrated(record(n=int), lambda old: {"n": int(old["name"])})])
        [refusal] = site.refusals
        assert "ValueError in line" in refusal
        assert "secret" not in refusal
        assert await site.at(1, lambda _, it: it.items()) == items
        await site.deploy(0, it=Dict[migrated(record(n=int), lambda old: {"n": old["count"]})])
        assert (await site.at(0, lambda _, it: it.get("7"))).n == 7

    site.world.play(script)


Mail = record("Mail", size=More, to=str | None)
WithId = record("Mail", size=More, to=str | None, id=(uuid.UUID, uuid.uuid4))


@pytest.mark.slow
def test_e8_a_new_shape_must_read_what_the_other_members_write():
    site, narrow = Site(3, it=Queue[Mail], items=Dict[Mail]), record("Mail", size=Few, to=str | None)

    async def script():
        await site.at(0, lambda _, it, items: it.clear())
        for kind in WithId, narrow, record("Mail", size=More, to=str):
            await site.deploy(0, it=Queue[kind])
            assert "node 2 writes" in site.refusals.pop()
        await site.deploy(0, it=Queue[migrated(record("Mail", to=str), dict)], items=Dict[narrow])
        await site.deploy(0, it=Queue[Mail])
        assert not site.refusals

    site.world.play(script)


@pytest.mark.slow
def test_e8_a_group_refuses_a_new_shape_only_while_another_member_writes_the_former():
    site, shops = Site(2, it=Dict[int]), {}

    async def clear(kind, *numbers):
        async def call(worker, it):
            if worker not in shops:
                shops[worker] = worker.groups("shops", Queue[kind])
            await (await shops[worker].open("a")).state.clear()

        await asyncio.gather(*(site.at(number, call) for number in numbers))

    async def script():
        await clear(Mail, 0, 1)
        await site.deploy(0, it=Dict[int])
        with pytest.raises(aioraft.FatalError, match="node 2 writes"):
            await clear(WithId, 0)
        await site.deploy(1, it=Dict[int])
        await clear(WithId, 1)
        await clear(WithId, 0)

    site.world.play(script)


@pytest.mark.slow
def test_e8_the_members_builds_are_not_judged_by_an_outdated_copy():
    site = Site(2, it=Queue[Mail])

    async def script():
        await site.at(0, lambda _, it: it.clear())
        await site.world.machines[1].stop()
        await site.deploy(0, it=Queue[WithId])
        await asyncio.sleep(30)
        assert not site.refusals

    site.world.play(script)
