"""aioraft.objects: models, unions, exceptions and changed types, through clients, groups and the command line."""

from __future__ import annotations

import asyncio
import dataclasses
import decimal
import json
import pathlib
import random
from typing import Any

import pytest

import aioraft
import aioraft.sync
from aioraft.objects import Dict, Objects, Queue
from aioraft.testing import TEST_CONFIG, Cluster
from aioraft.testing.plugin import RaftSimulation
from tests.support.deployments import builds
from tests.support.records import BOLT, Item, OwnDict, doubled, migrated, record
from tests.support.stored_models import Order, Start, Stop
from tests.support.typed import Typed
from tests.support.waiting import until

pytestmark = pytest.mark.virtual

Renamed: Any = record(name=str, amount=(int, 0))
Migrated: Any = migrated(record(name=str, amount=int), doubled)


def items(hint: Any) -> Any:
    """Return a factory of nodes with one `Dict`."""
    return lambda: Objects({"items": Dict[hint]()})


def items_on(node: Any, hint: Any) -> Any:
    return Dict[hint].on(node, "items")


@pytest.mark.slow
@pytest.mark.asyncio
async def test_a_client_gets_the_type_that_it_names() -> None:
    order = Order()
    async with (
        Cluster(1, lambda: Objects({"orders": Dict[Order](), "jobs": Queue[Start | Stop]()})) as cluster,
        cluster.connect() as client,
    ):
        untyped, orders = Dict[Any].on(client, "orders"), Dict[Order].on(client, "orders")
        assert await orders.setdefault("a", order) == await orders.get("a") == order
        assert (await anext(orders.watch())).items == {"a": order}
        assert (await untyped.items())["a"]["id"] == str(order.id)
        assert Dict[Order].on(client, "orders") is orders
        with pytest.raises(TypeError, match="whose default would differ between nodes"):
            await untyped.put("b", {})
        for jobs in (Queue[Start | Stop].on(it, "jobs") for it in (client, cluster.nodes[0])):
            for event in (Stop(1), Start(1)):
                await jobs.put(event)
                assert (await jobs.get()).item == event


class Overdrawn(ValueError):
    def __init__(self, account: str, *, missing: decimal.Decimal) -> None:
        super().__init__(f"{account} lacks {missing}")
        self.account, self.missing = account, missing


@dataclasses.dataclass
class Stopped(Overdrawn):
    by: Start | Stop


class Bank(aioraft.Replicated):
    @aioraft.command(raises=Overdrawn)
    def take(self, how: str) -> None:
        error = Stopped(Stop(1)) if how == "subclass" else Overdrawn("ann", missing=decimal.Decimal("0.10"))
        if how == "unencodable":
            vars(error)["handle"] = object()
        raise error

    @aioraft.command
    def take_undeclared(self) -> None:
        raise Stopped(Stop(1))

    @aioraft.query(raises=(KeyError, Stopped))
    def balance(self, account: str) -> int:
        raise Stopped(Stop(2)) if account else KeyError(account)


@pytest.mark.asyncio
async def test_declared_exceptions_reach_a_client_with_their_attributes(monkeypatch: pytest.MonkeyPatch) -> None:
    # A state machine of another test may have declared ValueError, whose unencodable attributes are then replaced.
    monkeypatch.setattr("aioraft._binding._wire._declared_errors.refusals", {})

    async def cause(call: Any) -> Any:
        with pytest.raises(aioraft.ApplyError) as raised:
            await call
        return raised.value.__cause__

    async with Cluster(1, lambda: Objects({"bank": Bank()})) as cluster, cluster.connect() as client:
        cluster.nodes[0].groups("banks", Bank)
        group = await client.groups("banks", Bank).open("north")
        for bank in (Bank.on(cluster.nodes[0], "bank"), group.state, Bank.on(client, "bank")):
            error = await cause(bank.take("plain"))
            assert (type(error), str(error), error.missing) == (Overdrawn, "ann lacks 0.10", decimal.Decimal("0.10"))
            assert await cause(bank.take("subclass")) == Stopped(Stop(1))
            with pytest.raises(Stopped) as raised:
                await bank.balance("ann")
            assert raised.value.args == (Stop(2),)
            with pytest.raises(KeyError):
                await bank.balance("")
        assert type(await cause(bank.take_undeclared())) is aioraft.RemoteError
        assert type(await cause(bank.take("unencodable"))) is aioraft.RemoteError


def test_only_exceptions_that_are_results_can_be_declared() -> None:
    for raises, says in ((PermissionError, "fault of one node"), (int, "an exception class")):
        with pytest.raises(aioraft.ConfigError, match=says):
            aioraft.command(raises=raises)(lambda self: None)


def test_threads_get_models_and_declared_exceptions() -> None:
    order, objects = Order(), {"orders": Dict[Order](), "bank": Bank()}
    with (
        aioraft.sync.Node(id=1, members={1: "127.0.0.1:0"}, data_dir=None, objects=objects, config=TEST_CONFIG) as node,
        aioraft.sync.connect(node.address) as client,
    ):
        client.object(aioraft.sync.Dict[Order], "orders").put("a", order)
        assert [it.object(aioraft.sync.Dict[Order], "orders").get("a") for it in (node, client)] == [order, order]
        with pytest.raises(aioraft.ApplyError) as raised:
            client.object(Bank, "bank").take("subclass")
        assert raised.value.__cause__ == Stopped(Stop(1))


@pytest.mark.slow
@pytest.mark.asyncio
async def test_calls_with_a_migrated_type_wait_for_all_voters(tmp_path: pathlib.Path) -> None:
    factory = builds(*[items(Item)] * 3, items(Migrated))
    async with Cluster(3, factory, data_dir=tmp_path) as cluster:
        old = items_on(cluster.nodes[2], Item)
        await old.update({"a": BOLT, "b": BOLT})
        new = items_on(await cluster.restart(1), Migrated)
        assert await new.pop("a") == Migrated("bolt", 14)  # its arguments are the same in both builds
        with pytest.raises(aioraft.ProposalTimeoutError, match="with the migrations of its types, is not known"):
            await new.put("c", Migrated("nut", 1), timeout=1)
        putting = asyncio.create_task(new.put("c", Migrated("nut", 1), timeout=None))
        for number in (2, 3):
            await cluster.restart(number)
        await putting
        async with cluster.connect() as client:
            assert await items_on(client, Any).setdefault("d", {"name": "saw", "amount": 3})
            found = await items_on(client, Migrated).items()
            assert found == {"b": Migrated("bolt", 14), "c": Migrated("nut", 1), "d": Migrated("saw", 3)}
            assert await items_on(client, Item).get("b") == BOLT
            unknown = items_on(client, record(name=str, count=int, note=(str, "")))
            for call in (unknown.get("b"), unknown.put("e", {"name": "bolt", "count": 7})):
                with pytest.raises(aioraft.ConfigError, match="1 migrations on the node, and 0 in this client"):
                    await call


@pytest.mark.asyncio
async def test_a_node_with_other_types_sends_nothing_until_the_former_build_is_gone() -> None:
    async with Cluster(
        3, builds(*[lambda: Objects({"items": OwnDict[Item]()})] * 3, lambda: Objects({"items": OwnDict[Renamed]()}))
    ) as cluster:
        for node in cluster.nodes:
            await node.read_barrier()
        first = cluster.nodes[0]
        await until(lambda: len(first.state_machine._announcements.commands) == 3, "all notes")
        new = await cluster.add()
        await until(lambda: len(new.state_machine._announcements.commands) == 4, "its note")
        with pytest.raises(aioraft.ProposalTimeoutError, match=r"node 1 and node 2 and node 3: Item.count is gone"):
            await items_on(new, Renamed).put("a", Renamed("bolt", 7), timeout=0.5)
        await first.promote(new.id)
        for number in (1, 2, 3):
            await new.remove(number)
        await items_on(new, Renamed).put("a", Renamed("bolt", 7))


@pytest.mark.slow
@pytest.mark.asyncio
async def test_types_that_do_not_fit_into_an_entry_are_left_out() -> None:
    wide = record(**{f"field_{number}": (int, 0) for number in range(500)})
    async with Cluster(1, items(wide), config=dataclasses.replace(TEST_CONFIG, max_entry_bytes=2048)) as cluster:
        assert not await items_on(cluster.nodes[0], wide).delete("a")


@pytest.mark.parametrize("source", ["snapshot", "log"])
@pytest.mark.asyncio
async def test_a_group_says_what_is_wrong_and_takes_the_migration(tmp_path: pathlib.Path, source: str) -> None:
    async def restart(hint: Any) -> Any:
        return (await cluster.restart(1)).groups("shops", OwnDict[hint])

    async with Cluster(1, lambda: Objects({}), data_dir=tmp_path) as cluster:
        shop: Any = await cluster.nodes[0].groups("shops", OwnDict[Item]).open("north")
        await shop.state.put("a", BOLT)
        if source == "snapshot":
            await shop.snapshot()
        shops = await restart(Renamed)
        for method, arguments in (("get", ["a"]), ("delete", ["a"]), ("get", ["a"])):
            with pytest.raises(aioraft.FatalError, match=r"Item.count is gone and Item.amount is new"):
                await getattr((await shops.open("north")).state, method)(*arguments)
        async with cluster.connect() as client:
            with pytest.raises(aioraft.RaftError, match=r"Item.count is gone and Item.amount is new"):
                await client.groups("shops", OwnDict[Renamed]).open("north", timeout=1)
        shop = await (await restart(Migrated)).open("north")
        assert await shop.state.setdefault("a", Migrated("nut", 1)) == Migrated("bolt", 14)


@pytest.mark.slow
@pytest.mark.asyncio
@pytest.mark.real_time
async def test_export_and_import_keep_models_unions_and_migrated_values(
    tmp_path: pathlib.Path, capsys: pytest.CaptureFixture[str]
) -> None:
    def make() -> Objects:
        return Objects({"items": Dict[Migrated](), "orders": Dict[Order](), "jobs": Queue[Start | Migrated | Stop]()})

    typed, order, file = Typed(capsys), Order(), tmp_path / "export.jsonl"
    async with Cluster(1, make) as source, Cluster(1, make) as target:
        [node] = source.nodes
        await items_on(node, Migrated).put("a", Migrated("bolt", 14))
        await Dict[Order].on(node, "orders").put("a", order)
        await Queue[Any].on(node, "jobs").put(Stop(1))
        file.write_text(await typed("export", "--node", node.address))
        [node] = target.nodes
        await typed("import", str(file), "--node", node.address)
        assert await Dict[Order].on(node, "orders").get("a") == order
        assert (await Queue[Start | Stop].on(node, "jobs").get()).item == Stop(1)
        found = await typed("get", "a", "--object", "items", "--node", node.address)
        assert json.loads(found) == {"name": "bolt", "amount": 14}


@pytest.mark.nightly
def test_a_simulation_takes_new_values_as_they_are(raft_simulation: RaftSimulation) -> None:
    def command(rng: random.Random) -> bytes:
        return Dict[Migrated].put.encode("items", "a", Migrated("bolt", rng.randrange(9)))

    raft_simulation(3, items(Migrated), command=command).run(seconds=60)
