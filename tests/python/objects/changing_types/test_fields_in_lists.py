"""The steps of docs/guide/deploying.md for a field of a list's items: no edit is refused during these rollouts."""

import dataclasses
import itertools

import pytest

import aioraft
from aioraft.objects import Dict
from tests.support.records import record, removed
from tests.support.services import played

Line, Noted = record("Line", count=int), record("Line", count=int, note=(str, ""))
Gone = removed(record("Line", count=int), "note")

_counts = itertools.count(1)


async def edit_everywhere(service, **changes):
    """Each machine reads the list, changes its item, and stores it."""
    for orders in service.values():
        [line] = await orders.get("a")
        known = {name: value for name, value in changes.items() if hasattr(line, name)}
        await orders.put("a", [dataclasses.replace(line, count=next(_counts), **known)])


async def roll_out(service, line, **changes):
    for number in range(3):
        await service.deploy(Dict[list[line]], number)
        await edit_everywhere(service, **changes)


@pytest.mark.slow
@played(3)
async def test_a_field_is_added_one_release_before_it_is_set(service):
    await (await service.deploy(Dict[list[Line]])).put("a", [Line(0)])
    for line in Noted, Line, Noted:  # with a rollback
        await roll_out(service, line)
    await roll_out(service, Noted, note="gift")
    await roll_out(service, Noted)  # the rollback of the release that sets it
    assert (await service[0].get("a"))[0].note == "gift"


@pytest.mark.slow
@played(3)
async def test_a_field_is_reset_one_release_before_it_is_removed(service):
    await (await service.deploy(Dict[list[Noted]])).put("a", [Noted(0, "gift")])
    await roll_out(service, Noted, note="")
    for line in Gone, Noted, Gone:  # with a rollback
        await roll_out(service, line)


@pytest.mark.slow
@played(3)
async def test_without_the_reset_edits_are_refused_until_the_last_machine_declares_the_removal(service):
    await (await service.deploy(Dict[list[Noted]])).put("a", [Noted(0, "gift")])
    with pytest.raises(aioraft.UnknownFieldError):
        await roll_out(service, Gone)
    await service.deploy(Dict[list[Gone]], 1, 2)
    await edit_everywhere(service)
