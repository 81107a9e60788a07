"""Rules E6 to E9: builds with other types and objects run side by side, and after each other."""

import asyncio
import dataclasses
import functools
import uuid
from typing import Annotated, Any

import pydantic
import pytest

import aioraft
from aioraft import UnknownFieldError, UnreadableValueError
from aioraft.objects import Counter, Dict, List, Map, Queue, Set, Table, wait_until, watch_query
from tests.support.deployments import Deployment, side_by_side, ways_to_put
from tests.support.records import BOLT, Item, OwnDict, migrated, record, renamed
from tests.support.type_changes import LARGE, SMALL, Few, Migrated, NewShirt, Shirt

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]
sources = pytest.mark.parametrize("snapshot", [True, False])

Paid = record(name=str, count=int, paid=(bool, False))
PAID, NUT, KEPT = Paid("bolt", 7, True), Item("nut", 1), Paid("nut", 1, True)


@pytest.mark.slow
async def test_e6_no_replica_runs_the_applications_code():
    made = []

    class Counted(pydantic.BaseModel):
        n: int

        def model_post_init(self, _):
            made.append(self.n)

    async with Deployment(None, 3, it=Dict[Counted]) as cluster, cluster.connect() as client:
        items = Dict[Counted].on(client, "it")
        await items.put("a", Counted(n=1))
        await cluster.nodes[0].snapshot()
        await (await cluster.add()).ready()
        assert (await items.pop("a")).n == 1
        assert made == [1, 1, 1]  # the caller has made it, tried its round trip, and read it


@pytest.mark.slow
async def test_e7_no_way_to_the_log_waits_or_erases_a_field(tmp_path):
    new = renamed(record(name=str, amount=int, paid=(bool, False)), count="amount")
    async with Deployment(tmp_path, 3, it=Dict[Item]) as cluster, cluster.connect() as client:
        await cluster[1].put("plain", BOLT)
        await cluster.deploy(1, it=Dict[new])
        await cluster.crash(3)
        for count, calls in enumerate((cluster.nodes[1], client)):
            await asyncio.gather(*ways_to_put(cluster.nodes[0], cluster[1], new("bolt", count, True), 30))
            await asyncio.gather(*ways_to_put(calls, Dict[Item].on(calls, "it"), Item("nut", count), 30))
            assert [*(await cluster[1].items()).values()] == [new("nut", count, True)] * 3


@pytest.mark.parametrize(
    ("kind", "overwrite"),
    [
        (Dict, lambda it: it.update({"0": NUT})),
        (Dict, lambda it: it.replace("", {"0": NUT})),
        (Dict, lambda it: it.compare_and_set("0", BOLT, NUT)),
        (Map, lambda it: it.put("0", NUT)),
        (Map, lambda it: it.compare_and_set("0", BOLT, NUT)),
        (List, lambda it: it.set(0, NUT)),
    ],
)
async def test_e7_each_command_that_overwrites_keeps_fields(kind, overwrite):
    async with side_by_side(*(Map[str, it] if kind is Map else kind[it] for it in (Item, Paid))) as (old, new):
        await (new.append(PAID) if kind is List else new.put("0", PAID))
        await overwrite(old)
        assert await new.get(0 if kind is List else "0") == KEPT


async def test_e7_a_refused_write_changes_nothing_and_a_deletion_begins_afresh():
    async with Deployment(None, it=Dict[list[Paid]]) as cluster, cluster.connect() as client:
        new, old = cluster[1], Dict[list[Item]].on(client, "it")
        await new.put("b", [PAID])

        async def both(t):
            await t.on(old).put("a", [])
            await t.on(old).put("b", [NUT])

        for call in (
            old.update({"a": [], "b": [NUT]}),
            client.transact(both),
            aioraft.using(old, key="k").put("b", [NUT]),
        ):
            with pytest.raises(UnknownFieldError, match="rewrite") as refused:
                await call
            assert (refused.value.key, refused.value.field) == ("b", "Item.paid")
        assert await new.items() == {"b": [PAID]}
        await old.delete("b")
        await old.put("b", [BOLT])
        assert await new.get("b") == [Paid("bolt", 7)]


@pytest.mark.slow
@sources
async def test_a_node_holds_objects_that_it_does_not_declare(tmp_path, snapshot):
    queue = functools.partial(Queue[Item], maxsize=1)
    async with Deployment(tmp_path, 2, other=Counter) as cluster, cluster.connect() as client:
        await cluster.nodes[0].objects["other"].add(5)
        await (await cluster.deploy(1, it=queue)).put(BOLT)
        for number in (2, 1):
            await cluster.deploy(number, snapshot=snapshot)
        assert await Counter.on(client, "other").add() == 6
        with pytest.raises(aioraft.ApplyError, match="full"):
            await Queue[Item].on(client, "it").put(NUT)
        with pytest.raises(aioraft.ConfigError, match="no object 'ti'"):
            await Queue[Item].on(client, "ti").put(NUT)
        assert (await (await cluster.deploy(2, it=queue, snapshot=snapshot)).get()).item == BOLT


@sources
async def test_a_drop_is_deliberate_and_frees_the_name(tmp_path, snapshot):
    async with Deployment(tmp_path, it=Dict[Item]) as cluster, cluster.connect() as client:
        await cluster[1].put("a", BOLT, ttl=1000)
        with pytest.raises(aioraft.ConfigError, match="node 1 would add it again"):
            await client.drop_object("it")
        with pytest.raises(aioraft.FatalError, match="is a Dict, and this build declares a List"):
            await (await cluster.deploy(it=List[int], snapshot=snapshot)).append(1)
        await cluster.deploy(snapshot=False)
        items = Dict[Item].on(client, "it")

        async def dropped_meanwhile(t):
            await t.on(items).put("b", await t.on(items).get("a"))
            assert await cluster.nodes[0].drop_object("it")

        with pytest.raises(aioraft.ConfigError):
            await client.transact(dropped_meanwhile)
        assert not await client.drop_object("it")
        assert await (await cluster.deploy(it=Dict[int], snapshot=snapshot)).items() == {}
        await cluster.deploy(snapshot=snapshot)
        await client.drop_object("it")
        assert await (await cluster.deploy(it=List[int], snapshot=snapshot)).append(1) == 1


@pytest.mark.parametrize("reader", ["node", "client"])
async def test_an_unreadable_value_fails_only_its_call(reader):
    kinds = Dict[Shirt], Dict[NewShirt]
    async with side_by_side(*kinds[:: 1 if reader == "node" else -1]) as pair:
        old, new = pair[:: 1 if reader == "node" else -1]
        await old.clear()
        watch, results = old.watch(), watch_query(old.get, "b")
        await anext(watch)
        await new.update({"a": SMALL, "b": LARGE})
        swap = old.compare_and_set("b", Shirt(Few.S), Shirt(Few.S))
        for call in old.get("b"), old.pop("b"), swap, anext(watch), anext(results), old.items():
            with pytest.raises(UnreadableValueError, match=r"Size\.L") as unread:
                await call
            assert (unread.value.key, unread.value.field) == ("b", "Shirt.size")
        assert (unread.value.rest, unread.value.values) == ({"a": Shirt(Few.S)}, {"b": {"size": 2}})
        assert await new.compare_and_set("b", LARGE, SMALL)
        assert [[*(await anext(watch)).items] for _ in range(2)] == [["a"], ["b"]]
        assert await anext(results) == Shirt(Few.S)


@pytest.mark.slow
async def test_a_text_that_only_a_wider_class_parses_is_not_lost():
    async with side_by_side(*(Dict[record(url=it)] for it in (pydantic.HttpUrl, pydantic.AnyUrl))) as (old, new):
        await new.update({"a": {"url": "http://a/"}, "b": {"url": "ftp://b/"}})
        assert (await old.pop("a")).url.host == "a"
        with pytest.raises(UnreadableValueError) as unread:
            await old.pop("b")
        assert (unread.value.key, unread.value.field, await new.keys()) == ("b", "url", ["b"])


@pytest.mark.slow
async def test_a_consumer_leaves_unreadable_items_to_another_build():
    async with side_by_side(functools.partial(Queue[Shirt], attempts=1), Queue[NewShirt]) as (old, new):
        for item in LARGE, LARGE, SMALL:
            await new.put(item)
        handled = asyncio.Queue()
        consumer = asyncio.create_task(old.consume(handled.put))
        assert await handled.get() == Shirt(Few.S)
        consumer.cancel()
        await asyncio.wait([consumer])
        assert [(await new.get()).item for _ in range(2)] == [LARGE, LARGE]


@pytest.mark.slow
async def test_a_wrong_migration_loses_nothing_and_is_rolled_back(tmp_path):
    wrong = migrated(record(name=str, amount=int), lambda old: old["amount"])
    async with Deployment(tmp_path, 2, it=Dict[Item]) as cluster:
        await cluster[1].clear()
        new = await cluster.deploy(1, it=Dict[wrong])
        await cluster[2].put("a", BOLT)  # too late for the trial
        with pytest.raises(UnreadableValueError, match="failed with KeyError"):
            await new.pop("a")
        with pytest.raises(aioraft.ProposalTimeoutError, match="node 2"):
            await new.put("b", wrong("nut", 1), timeout=1)
        assert await (await cluster.deploy(1, it=Dict[Paid])).items() == {"a": Paid("bolt", 7)}


async def test_a_migration_gets_the_fields_of_a_release_that_was_rolled_back(tmp_path):
    new = migrated(record(state=str), lambda old: {"state": "paid" if old.get("paid") else "open"})
    async with Deployment(tmp_path, it=Dict[Item]) as cluster:
        await cluster[1].put("a", BOLT)
        await (await cluster.deploy(it=Dict[Paid])).put("b", PAID)
        await (await cluster.deploy(it=Dict[Item])).put("b", NUT)
        assert await (await cluster.deploy(it=Dict[new])).items() == {"a": new("open"), "b": new("paid")}


@pytest.mark.slow
async def test_commands_compare_and_compute_with_migrated_values(tmp_path):
    cents = migrated(Annotated[int, "cents of a deployment"], lambda euros: round(100 * euros))
    async with Deployment(tmp_path, it=Dict[float], list=List[float]) as cluster, cluster.connect() as client:
        await cluster[1].update(dict.fromkeys("abcdef", 1.0))
        await cluster.nodes[0].objects["list"].extend([1.0, 2.0])
        new = await cluster.deploy(it=Dict[cents], list=List[cents])
        assert [await new.compare_and_set("a", it, 5) for it in (1, None, 100)] == [False, False, True]
        assert [await aioraft.using(new, key="k").compare_and_delete("b", 100) for _ in range(2)] == [True, True]
        assert await new.increment("c") == 101
        await cluster.nodes[0].transact(lambda t: t.write(new.increment, "d", 2))
        await cluster.nodes[0].transact(lambda t: t.write(new.compare_and_set, "e", 100, 6))
        assert await Dict[Any].on(client, "it").items() == {"a": 5, "c": 101, "d": 102, "e": 6, "f": 100}
        numbers = List[cents].on(client, "list")
        assert (await numbers.remove(200), await numbers.items()) == (True, [100])


@pytest.mark.parametrize(("new", "amount"), [(renamed(record(name=str, n=(int, 0)), count="n"), 7), (Migrated, 14)])
async def test_a_repeat_by_another_build_gets_the_first_result_in_its_own_type(tmp_path, new, amount):
    async with Deployment(tmp_path, it=Queue[Item]) as cluster:
        await cluster[1].put(BOLT)
        first = await aioraft.using(cluster[1], key="k").take(1000)
        await cluster.deploy(it=Queue[new])
        async with cluster.connect() as client:
            for jobs in [cluster[1], Queue[new].on(client, "it")] * 2:  # looked up at first, and then sent
                assert await aioraft.using(jobs, key="k").take(1000) == (new("bolt", amount), first.lease)
                assert await jobs.take() is None
            await jobs.put(new("nut", 1))
            assert [(await aioraft.using(jobs, key="l").take()).item for _ in range(2)] == [new("nut", 1)] * 2


async def test_dicts_with_labelled_keys_are_equal_in_any_order():
    async with Deployment(None, it=Dict[dict[uuid.UUID | str, int]]) as cluster:
        await cluster[1].put("a", {uuid.NAMESPACE_OID: 1, "b": 2})
        assert await cluster[1].compare_and_delete("a", {"b": 2, uuid.NAMESPACE_OID: 1})


async def test_the_caller_compares_and_judges_by_its_own_class():
    @dataclasses.dataclass
    class Lease:
        owner: str
        seen: int = dataclasses.field(compare=False)

        def __bool__(self):
            return self.seen > 2

    async with side_by_side(Dict[Lease], Dict[Lease]) as (ours, theirs):
        await ours.put("a", Lease("ann", 1))
        waiting = asyncio.create_task(wait_until(theirs.get, "a"))
        assert [await theirs.compare_and_set("a", Lease(it, 2), Lease(it, 3)) for it in ("bob", "ann")] == [False, True]
        assert (await waiting).seen == 3


@pytest.mark.slow
@sources
async def test_e8_only_a_new_shape_is_refused(tmp_path, snapshot):
    async with Deployment(tmp_path, it=Dict[Shirt]) as cluster:
        await cluster[1].put("a", Shirt(Few.S))
        await (await cluster.deploy(it=Dict[NewShirt])).put("b", LARGE)
        hotfix = record("Shirt", size=Few, note=(str, ""))
        with pytest.raises(aioraft.FatalError, match=r"Size\.L"):
            await (await cluster.deploy(it=Dict[hotfix], snapshot=snapshot)).delete("b")
        for hint in Shirt, hotfix:  # now it reads all that the nodes read
            assert await (await cluster.deploy(it=Dict[hint], snapshot=False)).pop("a") in (Shirt(Few.S), None)


@pytest.mark.slow
async def test_e8_a_rollback_serves_the_groups_that_the_later_build_has_created(tmp_path):
    async with Deployment(tmp_path) as cluster:
        for hint, value, names in (Shirt, Shirt(Few.S), "a"), (NewShirt, LARGE, "ab"), (Shirt, Shirt(Few.S), "ab"):
            await cluster.deploy()
            shops = cluster.nodes[0].groups("shops", List[hint])
            sizes = [await (await shops.open(name)).state.append(value) for name in names]
        assert sizes == [3, 2]


async def test_e8_a_new_member_with_a_wrong_type_stops_alone():
    async with Deployment(None, it=Dict[Item]) as cluster:
        await cluster[1].put("a", BOLT)
        cluster.build = {"it": Dict[record(name=str, amount=(int, 0))]}
        with pytest.raises(aioraft.FatalError, match=r"aioraft\.rename"):
            await (await cluster.add()).wait_stopped()
        assert await cluster[1].pop("a") == BOLT


async def test_a_client_with_an_undeclared_rename_is_refused():
    async with side_by_side(Dict[Item], Dict[record(name=str, amount=(int, 0))]) as (nodes, clients):
        await nodes.put("a", BOLT)
        with pytest.raises(TypeError, match=r"Item\.count is gone"):
            await clients.get("a")


@pytest.mark.slow
async def test_a_group_learns_the_releases_that_it_has_skipped_from_the_others(tmp_path):
    second, third = renamed(record(name=str, n=int), count="n"), record(name=str, n=int, paid=(bool, False))
    async with Deployment(tmp_path) as cluster:

        async def restart(*hints):
            await cluster.deploy()
            kinds = [cluster.nodes[0].groups(kind, Dict[it]) for kind, it in zip("ab", hints, strict=False)]
            return [(await it.open("shop")).state for it in kinds]

        for state in await restart(Item, Item):
            await state.put("a", BOLT)
        _, idle = await restart(Item, third)
        with pytest.raises(aioraft.FatalError, match=r"Item\.count is gone"):
            await idle.delete("a")
        await (await restart(second))[0].delete("other")
        assert [await it.pop("a") for it in await restart(third, third)] == [third("bolt", 7)] * 2


@pytest.mark.slow
async def test_a_rewrite_erases_a_field_and_loses_no_concurrent_write(tmp_path):
    async with Deployment(tmp_path, 2, it=Dict[Paid]) as cluster:
        keys = [*map(str, range(250, 0, -1))]
        await cluster[1].update(dict.fromkeys(keys, PAID), ttl=1000)
        new = await cluster.deploy(1, it=Dict[Item])
        with pytest.raises(aioraft.ProposalTimeoutError, match="node 2"):
            await new.rewrite()
        await cluster.deploy(2, it=Dict[Item])
        rewriting, count = asyncio.create_task(new.rewrite()), 0
        while not rewriting.done():
            assert await new.compare_and_set("250", Item("bolt", 7 + count), Item("bolt", 8 + count))
            count += 1
        assert (await rewriting, await new.rewrite()) == (250, 0)
        found = await (await cluster.deploy(1, it=Dict[Paid])).items()
        assert ([*found], {*found.values()}) == (keys, {Paid("bolt", 7), Paid("bolt", 7 + count)})
        await cluster.advance(1001)
        assert await cluster[1].keys() == ["250"]


async def test_a_rewrite_runs_no_validator_again(tmp_path):
    salted = Annotated[str, pydantic.AfterValidator(lambda it: f"{it}!")]
    async with Deployment(tmp_path, it=Dict[salted]) as cluster:
        await cluster[1].put("a", "x")
        new = await cluster.deploy(it=Dict[salted | None])
        assert (await new.rewrite(), await new.get("a")) == (1, "x!")


@pytest.mark.slow
async def test_a_rewrite_retires_a_migration_and_keeps_leases_and_order(tmp_path):
    retired = record(name=str, amount=int, note=(str, ""))
    aioraft.retire_migrations(retired, version=2)
    async with Deployment(tmp_path, it=functools.partial(Queue[Item], attempts=1)) as cluster:
        for count in range(4):
            await cluster[1].put(Item("a", count), priority=count)
        await cluster[1].give_back((await cluster[1].take()).lease)
        leased = await cluster[1].take(1000)
        with pytest.raises(aioraft.FatalError, match="declare its migration"):
            await cluster.deploy(it=Queue[retired])
        await cluster.deploy(it=Queue[Migrated], snapshot=False)
        async with cluster.connect() as client:
            with pytest.raises(aioraft.ConfigError, match="needs the type"):
                await Queue[Any].on(client, "it").rewrite()
            assert await Queue[Migrated].on(client, "it").rewrite() == 4
        jobs = await cluster.deploy(it=Queue[retired])
        assert await jobs.give_back(leased.lease, counts=False)
        assert [(await jobs.take()).item.amount for _ in range(3)] == [4, 2, 0]
        assert await jobs.failed() == [retired("a", 6)]


class Stock(OwnDict[Paid]):
    @aioraft.query
    def total(self) -> int:
        return sum(it.count for it in self._items.values())


@pytest.mark.slow
@sources
async def test_an_object_can_get_commands_of_its_own(tmp_path, snapshot):
    async with Deployment(tmp_path, 2, it=Dict[Item]) as cluster, cluster.connect() as client:
        items = Dict[Item].on(client, "it")
        await items.put("a", BOLT)
        stock = await cluster.deploy(1, it=Stock, snapshot=snapshot)
        await stock.put("b", PAID)
        assert await stock.total() == 14
        with pytest.raises(aioraft.ProposalTimeoutError, match="node 2"):
            await stock.touch("a", timeout=1)
        await cluster.deploy(2, it=Stock, snapshot=snapshot)
        await stock.touch("a")
        assert await items.pop("a") == BOLT
        assert await (await cluster.deploy(2, it=Stock, snapshot=snapshot)).items() == {"b": PAID}


async def test_an_unreadable_value_keeps_an_object_from_its_own_class_and_stops_no_node(tmp_path):
    async with Deployment(tmp_path, it=Dict[Shirt]) as cluster:
        await cluster[1].put("a", Shirt(Few.S))
        await (await cluster.deploy(it=Dict[NewShirt])).put("b", LARGE)
        own = await cluster.deploy(it=OwnDict[Shirt])
        with pytest.raises(aioraft.FatalError, match=r"Size\.L"):
            await own.touch("a")
        assert await own.delete("b")
        await asyncio.sleep(10)
        await own.touch("a")


async def test_keys_can_get_another_type(tmp_path):
    seat = migrated(record("Seat", row=int), lambda old: {"row": old})
    async with Deployment(tmp_path, it=Map[int, Item], set=Set[int]) as cluster:
        await cluster[1].put(3, BOLT)
        await cluster.nodes[0].objects["set"].add(1)
        with pytest.raises(aioraft.FatalError, match="was int and is str now"):
            await cluster.deploy(it=Map[str, Item])
        seats = await cluster.deploy(it=Map[seat, Migrated], set=Set[int | str], snapshot=False)
        assert await seats.get(seat(3)) == Migrated("bolt", 14)
        assert await cluster.nodes[0].objects["set"].update([1, "a"]) == 1


def shop(item):
    class Shop(aioraft.Replicated):
        items: Table[str, item]

        @aioraft.command
        def put(self, key: str, value: item) -> None:
            self.items[key] = value

        @aioraft.command
        def sell(self, key: str) -> None:
            self.items[key] = dataclasses.replace(self.items[key], count=0)

    return Shop


@sources
async def test_e9_a_rollback_erases_no_field_in_the_table_of_an_own_class(tmp_path, snapshot):
    async with Deployment(tmp_path, it=shop(Paid)) as cluster:
        for key in "untouched", "changed", "replaced":
            await cluster[1].put(key, PAID)
        old = await cluster.deploy(it=shop(Item), snapshot=snapshot)
        await old.sell("changed")
        await old.put("replaced", NUT)
        await cluster.deploy(it=shop(Item))
        new = await cluster.deploy(it=shop(Paid))
        assert [*new.items.values()] == [PAID, Paid("bolt", 0, True), Paid("nut", 1)]


@pytest.mark.parametrize("kind", [lambda it: Dict[it], lambda it: Map[str, it]], ids=["Dict", "Map"])
async def test_e9_an_object_takes_unknown_fields_along_to_its_own_class(tmp_path, kind):
    def own(item):
        class Own(kind(item)):
            @aioraft.command
            def nothing(self) -> None:
                pass

        return Own

    async with Deployment(tmp_path, it=kind(Paid)) as cluster:
        await cluster[1].put("a", PAID)
        await (await cluster.deploy(it=own(Item))).nothing()
        assert await (await cluster.deploy(it=own(Paid))).get("a") == PAID


@sources
async def test_e9_a_rollback_from_an_own_class_to_the_ready_made_one_erases_no_field(tmp_path, snapshot):
    async with Deployment(tmp_path, it=Dict[Item]) as cluster:
        await cluster[1].put("a", BOLT)
        await (await cluster.deploy(it=Stock)).touch("a")
        await cluster.nodes[0].snapshot()
        await cluster[1].put("b", PAID)
        await cluster.deploy(it=Dict[Item], snapshot=snapshot)
        assert await (await cluster.deploy(it=Stock)).get("b") == PAID


async def test_e9_fields_move_with_the_items_of_a_list(tmp_path):
    def own(item):
        class Own(List[item]):
            @aioraft.command
            def nothing(self) -> None:
                pass

        return Own

    items = [Paid("a", n, n % 3 > 0) for n in range(9)]
    async with Deployment(tmp_path, it=own(Paid)) as cluster:
        await cluster[1].extend(items)
        old = await cluster.deploy(it=own(Item))
        for taken, put in (2, 6), (7, 2), (0, 8), (8, 0):
            await old.pop(taken)
            await old.insert(put, NUT)
            del items[taken]
            items.insert(put, Paid("nut", 1))
        assert await (await cluster.deploy(it=own(Paid))).items() == items
