"""Rule E7 for a value from before a migration: an overwrite by a build that lacks a field is refused."""

import pytest

import aioraft
from aioraft import UnknownFieldError
from aioraft.objects import Dict, List, Map
from tests.support.deployments import Deployment
from tests.support.records import migrated, record, removed
from tests.support.services import played


def order(**fields):
    return migrated(record("Order", code=str, **fields), lambda old: {**old, "code": str(old["code"])})


First, Noted, Lacking = record("Order", code=int, note=(str, "")), order(note=(str, "")), order()
Gone = removed(order(), "note")
OLDER, NEWER, EDIT = First(1, "fragile"), Noted("1", "fragile"), Lacking("2")


async def store_both(deploy, kind=Dict):
    await (await deploy(kind[First])).put("older", OLDER)
    await (await deploy(kind[Noted])).put("newer", NEWER)


def ways_to_overwrite(node, orders, key):
    async def read_and_put(t):
        await t.on(orders).get(key)
        await t.on(orders).put(key, EDIT)

    return [
        lambda: orders.put(key, EDIT),
        lambda: orders.put(key, EDIT),  # the second call takes the short way
        lambda: orders.update({"other": EDIT, key: EDIT}),
        lambda: aioraft.using(orders, key=f"put {key}").put(key, EDIT),
        lambda: orders.replace(key, {key: EDIT}),
        lambda: node.transact(read_and_put),
    ]


@pytest.mark.slow
@pytest.mark.asyncio
@pytest.mark.virtual
@pytest.mark.parametrize("caller", ["node", "client"])
async def test_each_way_is_refused_and_a_rollback_finds_the_field(tmp_path, caller, caplog):
    async with Deployment(tmp_path, it=Dict[First]) as cluster:
        await store_both(lambda kind: cluster.deploy(it=kind))
        await cluster.deploy(it=Dict[Lacking])
        async with cluster.connect(objects={"it": Dict[Lacking]()}) as client:
            node = client if caller == "client" else cluster.nodes[0]
            orders = node.objects["it"]
            for overwrite in ways_to_overwrite(node, orders, "older"):
                with pytest.raises(UnknownFieldError, match=r'aioraft.removed\(Order, "note"\)') as refused:
                    await overwrite()
                assert (refused.value.key, refused.value.field) == ("older", "Order.note")
            with pytest.raises(UnknownFieldError):
                await orders.compare_and_set("older", Lacking("1"), EDIT)
            assert not await orders.compare_and_set("older", EDIT, EDIT)
            assert await orders.get("other") is None
            for overwrite in ways_to_overwrite(node, orders, "newer"):
                await overwrite()
        assert caplog.text.count("has values from before a migration") == 1
        orders = await cluster.deploy(it=Dict[Noted])
        assert [await orders.get(it) for it in ("older", "newer")] == [NEWER, Noted("2", "fragile")]


@played(1)
async def test_a_transaction_may_delete_the_value_first(service):
    await store_both(service.deploy)
    orders = await service.deploy(Dict[Lacking])

    async def begin_afresh(t):
        await t.on(orders.target).delete("older")
        await t.on(orders.target).put("older", EDIT)

    await orders.process.call(orders.worker.transact, begin_afresh)
    assert await orders.get("older") == EDIT


@pytest.mark.slow
@pytest.mark.parametrize("in_group", [False, True])
@played(2)
async def test_a_declared_removal_ends_the_refusal_with_the_last_member(service, in_group):
    service.in_group = in_group
    await store_both(service.deploy)
    orders = await service.deploy(Dict[Gone], 0)
    with pytest.raises(UnknownFieldError):
        await orders.put("older", Gone("2"))
    await service.deploy(Dict[Gone], 1)
    await orders.put("older", Gone("2"))


@pytest.mark.slow
@pytest.mark.parametrize(("rewriter", "note"), [(Noted, "fragile"), (Lacking, "")])
@played(1)
async def test_a_rewrite_ends_it_and_keeps_what_its_build_has(service, rewriter, note):
    await store_both(service.deploy)
    await (await service.deploy(Dict[rewriter])).rewrite()
    await (await service.deploy(Dict[Lacking])).put("older", EDIT)
    assert await (await service.deploy(Dict[Noted])).get("older") == Noted("2", note)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "add", "write"),
    [(List.__class_getitem__, "insert", "set"), (lambda it: Map[int, it], "put", "put")],
)
@played(1)
async def test_a_list_and_a_map_are_refused_too(service, kind, add, write):
    await getattr(await service.deploy(kind(First)), add)(0, OLDER)
    await service.deploy(kind(Noted))
    with pytest.raises(UnknownFieldError, match=r"Order\.note"):
        await getattr(await service.deploy(kind(Lacking)), write)(0, EDIT)


def nested(*, has_phone, version):
    address = record("Address", city=str, **{"phone": (str, "")} if has_phone else {})
    return migrated(record("Customer", address=address), *[dict] * (version - 1)), address


Other, Unnoted = record("Other", n=int), record("Order", code=int)
CHAINS = {
    "the migration itself drops the field": ([First, Lacking], OLDER, EDIT, False),
    "a later field was rolled back": (
        [First, Noted, order(note=(str, ""), paid=(bool, False)), Noted],
        OLDER,
        NEWER,
        False,
    ),
    "a later field is removed again": ([Unnoted, Lacking, Noted, Lacking], Unnoted(1), EDIT, False),
    "the value is of another class": ([First | Other, Noted | Other, Lacking | Other], Other(1), Other(2), False),
    "the value is of that class": ([First | Other, Noted | Other, Lacking | Other], OLDER, EDIT, True),
    "the field came with the migration": ([Unnoted, Noted, Lacking], Unnoted(1), EDIT, True),
    "the field came with the migration, and later once more": (
        [Unnoted, Noted, Lacking, order(note=(str, ""), paid=(bool, False)), Lacking],
        Unnoted(1),
        EDIT,
        True,
    ),
    "it is in a dict": ([dict[str, First], dict[str, Noted], dict[str, Lacking]], {"a": OLDER}, {"a": EDIT}, True),
    "the dict is empty": ([dict[str, First], dict[str, Noted], dict[str, Lacking]], {}, {"a": EDIT}, False),
}
(_A, _a), (_B, _), (_C, _c) = (nested(has_phone=it, version=at) for it, at in ((True, 1), (True, 2), (False, 2)))
CHAINS["an inner record has lost it"] = ([_A, _B, _C], _A(_a("x", "1")), _C(_c("y")), True)
CHAINS["the migration has taken it from an inner record"] = ([_A, _C], _A(_a("x", "1")), _C(_c("y")), False)


def with_buyer(*migrations, **buyer_fields):
    """Return an order that has a `name` of its own, and the class of its buyer."""
    buyer = record("Buyer", number=int, **buyer_fields)
    return migrated(record("Order", name=str, buyer=buyer), *migrations), buyer


def buyer_from_order(old):
    return {"name": old["name"], "buyer": old}


def name_to_buyer(old):
    return {**old, "buyer": {**old["buyer"], "name": old["name"]}}


(_D, _d), (_E, _e), (_F, _) = with_buyer(), with_buyer(name_to_buyer), with_buyer(name_to_buyer, name=(str, ""))
CHAINS["the migration copies it from another class"] = ([_D, _E, _F, _E], _D("x", _d(1)), _E("y", _e(1)), True)
_Flat = record("Order", name=str, number=int)
(_G, _g), (_H, _) = with_buyer(buyer_from_order), with_buyer(buyer_from_order, name=(str, ""))
CHAINS["the migration has made the class from that one"] = ([_Flat, _G, _H, _G], _Flat("x", 1), _G("y", _g(1)), True)


@pytest.mark.slow
@pytest.mark.parametrize("chain", CHAINS)
@played(1)
async def test_only_a_write_that_may_lose_a_field_is_refused(service, chain):
    (first, *later), stored, written, is_refused = CHAINS[chain]
    await (await service.deploy(Dict[first])).put("a", stored)
    for kind in later:
        values = await service.deploy(Dict[kind])
    if is_refused:
        with pytest.raises(UnknownFieldError):
            await values.put("a", written)
    else:
        await values.put("a", written)
        assert await values.get("a") == written


@pytest.mark.slow
@played(1)
async def test_none_replaces_an_older_value_as_it_does_a_newer_one(service):
    await (await service.deploy(Dict[First | None])).put("older", OLDER)
    await (await service.deploy(Dict[Noted | None])).put("newer", NEWER)
    orders = await service.deploy(Dict[Lacking | None])
    with pytest.raises(UnknownFieldError):
        await orders.put("older", EDIT)
    await orders.update({"older": None, "newer": None})
    assert await orders.items() == {"older": None, "newer": None}
