"""The contract of idempotency keys (docs/reference/retries.md), for each kind of write and each way."""

import sqlite3

import pytest

import aioraft
import aioraft.sqlite
from tests.python.contract.awaited import Awaited
from tests.python.contract.declared import FarTooMuch
from tests.python.contract.ways import Client, Cluster, FromEnv, Group, GroupOfNode, Node, OtherWorker, Sync


class Propose:
    """`add` adds to a total, and returns the outcome. `reject` makes a call that fails, and returns its exception."""

    machine = "KeepingTill"
    keeps_rejections = True
    refusal = FarTooMuch

    def __init__(self, way):
        self.way = way

    async def add(self, amount, **options):
        return await self.way.home.propose(b"%d" % amount, **options)

    async def reject(self, **options):
        with pytest.raises(aioraft.ApplyError) as raised:
            await self.way.home.propose(b"too much", **options)
        return raised.value.__cause__

    async def total(self):
        return await self.way.home.query(b"total")


class ProposeWithoutResults(Propose):
    """Only a verdict can be repeated, so that stands for the outcome of a first call too."""

    machine = "Till"

    async def add(self, amount, **options):
        try:
            await super().add(amount, **options)
        except aioraft.AppliedWithoutResultError as error:
            return error.accepted
        return True

    async def reject(self, **options):
        with pytest.raises((aioraft.ApplyError, aioraft.AppliedWithoutResultError)) as raised:
            await self.way.home.propose(b"too much", **options)
        assert isinstance(raised.value, aioraft.ApplyError) or raised.value.accepted is False
        return FarTooMuch(100)


class Sql(Propose):
    machine = "Database"
    refusal = sqlite3.IntegrityError

    @property
    def db(self):
        home = self.way.home
        migrations = {"1": "CREATE TABLE till (total CHECK (total < 1000)); INSERT INTO till VALUES (0)"}
        if isinstance(home, Awaited):
            return Awaited(aioraft.sqlite.connect(home.target, migrations=migrations))
        return aioraft.sqlite.connect(home, migrations=migrations)

    async def add(self, amount, **options):
        result = await self.db.execute("UPDATE till SET total = total + ? RETURNING total", [amount], **options)
        return result.rows[0]["total"]

    async def reject(self, **options):
        with pytest.raises(sqlite3.Error) as raised:
            await self.add(1000, **options)
        return raised.value

    async def total(self):
        return (await self.db.fetch_one("SELECT total FROM till"))["total"]


class Using(Propose):
    machine = "Till"
    keeps_rejections = False
    refusal = IndexError

    async def add(self, amount, **options):
        return await aioraft.using(self.way["hits"], **options).add(amount)

    async def reject(self, **options):
        with pytest.raises(aioraft.ApplyError) as raised:
            await aioraft.using(self.way["steps"], **options).set(5, "beyond the end")
        return raised.value.__cause__

    async def total(self):
        return await self.way["hits"].value()


class Transact(Using):
    refusal = ValueError

    async def add(self, amount, **options):
        async def add(t, amount):
            if amount < 0:
                raise ValueError("negative")
            return await t.on(self.way["hits"]).add(amount)

        return await self.way.home.transact(add, amount, name="add", **options)

    async def reject(self, **options):
        with pytest.raises(ValueError, match="negative") as raised:
            await self.add(-1, **options)
        return raised.value


CASES = [
    pytest.param(
        write,
        (way, ["hits", "steps"] * issubclass(write, Using), {"machine": write.machine}),
        id=f"{write.__name__}-{way.__name__}",
        marks=[pytest.mark.slow] * (way not in (Node, Client)),
    )
    for write in (Propose, ProposeWithoutResults, Sql, Using, Transact)
    for way in (Node, Client, FromEnv, OtherWorker, Cluster, Group, GroupOfNode, Sync)
    if not (write is Sql and way in (Group, GroupOfNode))  # a group cannot have a `Database`
]


@pytest.mark.asyncio
@pytest.mark.parametrize(("kind", "way"), CASES, indirect=["way"])
async def test_a_key_returns_its_first_outcome_and_never_that_of_another_request(kind, way):
    write = kind(way)
    first = await write.add(1, key="ann")
    with_fingerprint = await write.add(10, key="bob", fingerprint="body")
    rejection = await write.reject(key="cy")
    assert type(rejection) is write.refusal

    async def check():
        assert await write.add(1, key="ann") == first
        assert await write.add(20, key="bob", fingerprint=b"body") == with_fingerprint
        repeated = await write.reject(key="cy")
        assert (type(repeated), str(repeated)) == (type(rejection), str(rejection))
        others = [{"key": "ann"}, {"key": "bob"}, *[{"key": "cy"}] * write.keeps_rejections]
        for options in others:
            with pytest.raises(aioraft.KeyReusedError, match="fingerprint="):
                await write.add(2, **options)
        with pytest.raises(aioraft.KeyReusedError):
            await write.add(10, key="bob", fingerprint="another body")
        assert await write.total() == 11

    await check()
    await way.snapshot()
    await way.restart()
    await check()

    if not write.keeps_rejections:
        assert await write.add(100, key="cy") == 111
