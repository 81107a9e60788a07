"""The arguments of a call that is encoded again after a wait: for an earlier version, another route, or in steps."""

import asyncio
import contextlib
import dataclasses

import pytest

import aioraft
import aioraft.sync
from aioraft._binding._wire._moved import CopyMovedError
from aioraft.objects import Dict, List, Objects
from aioraft.sqlite import Database, Statement, connect
from aioraft.sync._wrapping import LoopThread
from aioraft.testing import Cluster
from tests.support.processes import reserved_addresses


class OldCart(aioraft.Replicated):
    @aioraft.command
    def fill(self, skus: list[str]) -> list[str]:
        return skus


class NewCart(aioraft.Replicated):
    @aioraft.command(version=2)
    def fill(self, skus: list[str], times: int = 2) -> list[str]:
        return skus * times

    @fill.before(1)
    def _fill_1(self, skus: list[str]) -> list[str]:
        return skus


@dataclasses.dataclass
class Note:
    text: str
    author: str = dataclasses.field(default="", compare=False)


async def changed_after_its_start(call, change):
    task = asyncio.create_task(call)
    await asyncio.sleep(0)
    change()
    return await task


@pytest.mark.asyncio
@pytest.mark.virtual
@pytest.mark.parametrize("caller", ["node", "client"])
async def test_an_earlier_version_gets_the_given_arguments(caller):
    builds = iter([NewCart, NewCart, OldCart])
    async with (
        Cluster(3, lambda: Objects({"cart": next(builds)()})) as cluster,
        cluster.connect(cluster.nodes[0].address) as client,
    ):
        cart, skus = NewCart.on(client if caller == "client" else cluster.nodes[0], "cart"), ["bolt"]
        assert await changed_after_its_start(cart.fill(skus), skus.clear) == ["bolt"]


@pytest.mark.asyncio
@pytest.mark.virtual
async def test_a_command_that_is_made_of_several_calls_stores_the_given_value():
    async with Cluster(1, objects={"notes": Dict[Note]()}) as cluster:
        notes, new = Dict[Note].on(cluster.nodes[0], "notes"), Note("given")
        await notes.put("a", Note("old"))
        replacing = notes.compare_and_set("a", Note("old"), new)
        assert await changed_after_its_start(replacing, lambda: setattr(new, "text", "changed"))
        assert await notes.get("a") == Note("given")


@pytest.mark.asyncio
@pytest.mark.virtual
async def test_a_call_that_is_retried_because_the_replica_has_moved_has_the_given_arguments(monkeypatch):
    def move_once(owner, method):
        async def moved(*_):
            monkeypatch.undo()
            await asyncio.sleep(0)
            raise CopyMovedError("the replica has moved", False)

        monkeypatch.setattr(owner, method, moved)

    async with Cluster(1, groups={"shops": lambda: Objects({"steps": List[str](), "stock": Dict[int]()})}) as cluster:
        group = await cluster.groups(1, "shops").open("north")
        steps, stock = List[str].on(group, "steps"), Dict[int].on(group, "stock")
        await steps.extend(["first"])
        await stock.put("bolt", 5)
        move_once(group._log, "_submit")
        await changed_after_its_start(steps.extend(added := ["given"]), added.clear)
        assert await steps.items() == ["first", "given"]
        move_once(group._log.route, "wait_until_readable")
        assert await changed_after_its_start(stock.get_many(keys := ["bolt"]), keys.clear) == {"bolt": 5}


BLOBS = {"blobs": "CREATE TABLE blob (data)"}
INSERT = "INSERT INTO blob VALUES (?) RETURNING data"


@pytest.mark.asyncio
async def test_sql_parameters_are_copied_before_the_wait_for_the_migrations():
    async with Cluster(1, Database) as cluster:
        db, buffer = connect(cluster.nodes[0], migrations=BLOBS), bytearray(b"given")
        assert (await changed_after_its_start(db.execute(INSERT, [buffer]), buffer.clear)).rows == [{"data": b"given"}]


@pytest.mark.slow
def test_a_blocking_connection_copies_parameters_on_the_calling_thread(tmp_path, monkeypatch):
    buffer, hand_over = bytearray(), LoopThread.call

    def clear_first(thread, *args, **kwargs):
        buffer.clear()
        return hand_over(thread, *args, **kwargs)

    with aioraft.sync.Node.from_env(data_dir=tmp_path, state_machine=Database) as node:
        db = connect(node, migrations=BLOBS)
        monkeypatch.setattr(LoopThread, "call", clear_first)
        for call in (
            lambda: db.execute(INSERT, [buffer]).rows,
            lambda: db.batch(Statement(INSERT, [buffer]))[0].rows,
            lambda: db.fetch("SELECT :data AS data", parameters={"data": buffer}),
        ):
            buffer[:] = b"given"
            assert call() == [{"data": b"given"}]


@pytest.mark.slow
def test_a_blocking_call_that_has_to_connect_copies_a_dataclass(monkeypatch):
    note, hand_over = Note("given"), LoopThread.call

    def change_first(thread, *args, **kwargs):
        note.text = "changed"
        return hand_over(thread, *args, **kwargs)

    with (
        reserved_addresses(1) as members,
        aioraft.sync.Node(id=1, members=members, data_dir=None, objects={"notes": Dict[Note]()}),
        contextlib.closing(aioraft.sync.connect([members[1]])) as client,
    ):
        notes = client.object(Dict[Note], "notes")
        monkeypatch.setattr(LoopThread, "call", change_first)
        notes.put("a", note)
        assert notes.get("a") == Note("given")
