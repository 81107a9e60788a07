"""Rule E8 with many values: a node tries its new type in steps, and is not ready before its verdict."""

import asyncio
import contextlib
from typing import Literal

import pytest

import aioraft
from aioraft._binding._runtime._background_proposal_limit import BackgroundProposals
from aioraft.objects import Dict, Queue, Set
from aioraft.objects._evolution._describe import _key_types
from aioraft.objects._evolution._rollout import _dry_run
from tests.support.records import Item, migrated, record
from tests.support.services import played

ITEMS = {str(n): Item("1", n) for n in range(80)}
Parsed = migrated(record(n=int), lambda old: {"n": int(old["name"])})


@pytest.fixture
def slow_trials(monkeypatch):
    """Each value takes a tenth of a virtual second, so that a trial outlasts the start of a worker."""

    class SlowJobs:
        def __init__(self, loop):
            self.loop = loop

        def add(self, jobs):
            with contextlib.suppress(StopIteration):
                next(jobs)()
                self.loop.call_later(0.1, self.add, jobs)

    monkeypatch.setattr(_dry_run, "JobQueue", SlowJobs)


@pytest.mark.slow
@played(1)
async def test_the_event_loop_turns_during_a_trial_which_reads_each_value_once(service):
    events = []

    def migration(old):
        events.append("value")
        asyncio.get_running_loop().call_soon(events.append, "turn")
        return old

    await (await service.deploy(Dict[Item])).update(ITEMS)
    await service.deploy(Dict[migrated(record(name=str), migration)])
    assert events.index("turn") < len(ITEMS) <= events.count("value") < len(ITEMS) + 5


@played(1)
async def test_the_event_loop_turns_while_keys_are_tried(service, monkeypatch):
    def losses(*arguments, real=_key_types.losses):
        events.append("key")
        asyncio.get_running_loop().call_soon(events.append, "turn")
        return real(*arguments)

    events = []
    monkeypatch.setattr(_key_types, "losses", losses)
    await (await service.deploy(Set[Literal[*ITEMS]])).update([*ITEMS])
    with pytest.raises(aioraft.FatalError, match="keep that member"):
        await service.deploy(Set[Literal[*[*ITEMS][:-1]]])
    assert events.index("turn") < len(ITEMS)


@pytest.mark.slow
@pytest.mark.parametrize("must_catch_up", [pytest.param(False, marks=pytest.mark.nightly), True])
@played(3)
async def test_ready_raises_a_refusal_that_comes_after_the_start(service, slow_trials, must_catch_up):
    items = await service.deploy(Dict[Item])
    await items.clear()
    if must_catch_up:
        await service.world.machines[0].stop()
    await items.update(ITEMS | {"last": Item("x", 0)})
    for _ in range(2):  # its shape has not entered the log
        with pytest.raises(aioraft.FatalError, match="ValueError in line"):
            await service.deploy(Dict[Parsed], 0)
    await items.delete("last")
    await (await service.deploy(Dict[Parsed])).put("new", Parsed(2))


@pytest.mark.slow
@played(1)
async def test_a_group_writes_only_after_its_trial(service, slow_trials):
    service.in_group = True
    await (await service.deploy(Dict[Item])).update(ITEMS | {"last": Item("x", 0)})
    with pytest.raises(aioraft.RaftError, match="ValueError in line"):
        await (await service.deploy(Dict[Parsed])).put("new", Parsed(2))
    await (await service.deploy(Dict[Item])).delete("last")
    await (await service.deploy(Dict[Parsed])).put("new", Parsed(2))


@pytest.mark.slow
@pytest.mark.parametrize("in_group", [False, True])
@played(1)
async def test_a_node_is_not_ready_before_the_trial_that_follows_its_note(service, monkeypatch, in_group):
    service.in_group, noted = in_group, []
    await (await service.deploy(Dict[Item])).update(ITEMS)

    def add_late(chores, chore):
        asyncio.get_running_loop().call_later(3, lambda: noted.append(chore()))

    monkeypatch.setattr(BackgroundProposals, "add", add_late)
    await service.deploy(Dict[Parsed])
    assert noted


@pytest.mark.slow
@played(2)
async def test_a_class_leaves_the_union_of_a_queue_with_a_warning_while_others_have_it(service, caplog):
    mail, fax = record("Mail", to=str), record("Fax", number=int)
    await (await service.deploy(Queue[mail | fax])).clear()
    await service.deploy(Queue[mail], 0)
    assert "keep Fax in the union" in caplog.text
    caplog.clear()
    await service.deploy(Queue[mail], 1, 0)
    assert "Fax" not in caplog.text


@pytest.mark.slow
@played(1)
async def test_a_command_that_times_out_during_the_trial_names_it(service, slow_trials):
    error, machine = asyncio.get_running_loop().create_future(), service.world.machines[0]

    async def main():
        async with aioraft.Node.from_env(objects={}) as worker:
            group = await worker.groups("tenants", Dict[Parsed]).open("a")
            with pytest.raises(aioraft.ProposalTimeoutError) as caught:
                await group.state.put("new", Parsed(2), timeout=2)
            error.set_result(caught.value)
            await worker.wait_stopped()

    service.in_group = True
    await (await service.deploy(Dict[Item])).update(ITEMS)
    await machine.stop()
    machine.start(main)
    assert "validated the stored values" in str(await error)
