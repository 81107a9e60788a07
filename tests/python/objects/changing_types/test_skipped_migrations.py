"""A migration that a base class gets later does not run for a subclass with its own: such a new build is refused."""

import dataclasses
from unittest import mock

import pytest

import aioraft
from aioraft.objects import Dict
from aioraft.objects._evolution._registry._skipped_migrations import SkippedMigrations
from tests.support.records import OwnDict, migrated, record
from tests.support.services import played

REMEDY = r"does not run for its subclass Order.*@aioraft.migration\(Order, version=3\)"


def to_cents(old):
    return {**old, "price": 100 * old["price"]}


def order(*, in_cents=False, follows=False, base_name="Priced", **fields):
    base = migrated(record(base_name, price=int), *[to_cents] * in_cents)
    kind = dataclasses.make_dataclass("Order", [(name, *it) for name, it in fields.items()], bases=(base,), frozen=True)
    return migrated(kind, dict, *[to_cents] * follows)


def as_the_last_release():
    """That has neither announced nor refused skipped migrations, since it has known no classes."""
    initialize = SkippedMigrations.__init__
    return mock.patch.object(SkippedMigrations, "__init__", lambda self, declared: initialize(self, {}))


@pytest.mark.slow
@pytest.mark.parametrize("kind", [Dict, OwnDict])
@pytest.mark.parametrize("crash", [False, True])
@played(2)
async def test_it_is_refused_although_no_shape_has_changed(service, kind, crash):
    first, last = order(), order(in_cents=True, follows=True)
    await (await service.deploy(kind[first])).put("a", first(5))
    for _ in range(2):  # a refused build has not run
        with pytest.raises(aioraft.FatalError, match=REMEDY):
            await service.deploy(kind[order(in_cents=True)], 0, crash=crash)
    assert await (await service.deploy(kind[first], 0)).get("a") == first(5)
    assert await (await service.deploy(kind[last])).get("a") == last(500)


@pytest.mark.slow
@pytest.mark.parametrize("kind", [Dict, OwnDict])
@played(1)
async def test_a_group_refuses_its_calls(service, kind):
    service.in_group, first = True, order()
    await (await service.deploy(kind[first])).put("a", first(5))
    orders = await service.deploy(kind[order(in_cents=True)])
    for call in orders.get, orders.delete:
        with pytest.raises(aioraft.RaftError, match=REMEDY):
            await call("a")
    assert await (await service.deploy(kind[first])).get("a") == first(5)


@pytest.mark.slow
@played(1)
async def test_a_program_that_has_run_so_before_goes_on_also_with_a_new_field(service, caplog):
    before, later = order(in_cents=True), order(in_cents=True, note=(str, ""))
    with as_the_last_release():
        await (await service.deploy(Dict[before])).put("a", before(500))
    assert await (await service.deploy(Dict[before])).get("a") == before(500)
    assert await (await service.deploy(Dict[later])).get("a") == later(500)


@pytest.mark.slow
@played(1)
async def test_after_the_last_release_a_new_shape_shows_that_the_build_is_new(service):
    with as_the_last_release():
        await (await service.deploy(Dict[first := order()])).put("a", first(5))
    for _ in range(2):
        with pytest.raises(aioraft.FatalError, match=REMEDY):
            await service.deploy(Dict[order(in_cents=True, note=(str, ""))])


@played(1)
async def test_a_new_cluster_has_no_values_that_could_need_it(service):
    await (await service.deploy(Dict[kind := order(in_cents=True)])).put("a", kind(500))
    assert await (await service.deploy(Dict[kind])).get("a") == kind(500)


@pytest.mark.slow
@played(1)
async def test_a_rollback_from_the_remedy_and_a_renamed_base_are_no_new_skips(service):
    skipping = order(in_cents=True)
    with as_the_last_release():
        await (await service.deploy(Dict[skipping])).put("a", skipping(5))
    await service.deploy(Dict[order(in_cents=True, follows=True)])
    assert await (await service.deploy(Dict[skipping])).get("a") == skipping(5)
    renamed = order(in_cents=True, base_name="WithPrice")
    assert await (await service.deploy(Dict[renamed])).get("a") == renamed(5)


@pytest.mark.slow
@played(1)
async def test_what_has_run_after_going_back_to_the_last_release_starts_again(service):
    await (await service.deploy(Dict[first := order()])).put("a", first(5))
    skipping = order(in_cents=True)
    with as_the_last_release():
        await (await service.deploy(Dict[skipping], crash=True)).put("a", skipping(500))
    assert await (await service.deploy(Dict[skipping], crash=True)).get("a") == skipping(500)


@pytest.mark.slow
@played(1)
async def test_a_build_that_one_group_refuses_writes_to_no_new_group(service):
    service.in_group, first, skipping = True, order(), order(in_cents=True)
    await (await service.deploy(Dict[first])).put("a", first(5))
    with pytest.raises(aioraft.RaftError, match=REMEDY):
        await (await service.deploy(Dict[skipping])).delete("a")

    async def write_to_new_group():
        await (await service.groups.open("b")).state.put("a", skipping(500))

    with pytest.raises(aioraft.RaftError, match=REMEDY):
        await service.world.machines[0].processes[-1].call(write_to_new_group)
