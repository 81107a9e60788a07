"""Copies that differ are reported although no command follows, and so is a defect that has caused it."""

import asyncio
import dataclasses
from typing import Any

import pytest

import aioraft
from aioraft._binding._replica._checks._state_comparison import StateComparison
from aioraft.objects import Counter, Dict, List, Set
from aioraft.testing import World
from tests.support.machines import Kept


class Digested(Kept):
    def state_digest(self):
        return self.total


def play(script, arguments):
    """`script` gets the machines, and a function that makes a call on the first one."""
    workers = {}

    async def main(process):
        async with aioraft.Node.from_env(**arguments()) as workers[process]:
            await workers[process].wait_stopped()

    async def call(function):
        [process] = world.machines[0].processes
        return await process.call(function, workers[process])

    async def run():
        await asyncio.sleep(10)
        await script(world.machines, call)

    (world := World(1, processes=3, main=main)).play(run)


def with_counter():
    return {"objects": {"hits": Counter()}}


def add(worker):
    return worker.objects["hits"].add(1)


async def differing(machines):
    return [bool(await it.call(lambda node: node.status().difference)) for it in machines]


@pytest.mark.slow
@pytest.mark.parametrize("case", ["objects", "state machine", "leader of a former release", "restart"])
def test_a_difference_after_the_last_command_is_reported(case, monkeypatch):
    has_objects, ask = case != "state machine", StateComparison._request_when_idle
    if case == "leader of a former release":
        monkeypatch.setattr(StateComparison, "_request_when_idle", lambda it, first: it._driver.leads or ask(it, first))

    def spoil(node):
        vars(node.objects["hits"] if has_objects else node.state_machine)["total"] = 9

    async def script(machines, call):
        await call(add if has_objects else lambda worker: worker.propose(b"1"))
        if case == "restart":
            await asyncio.sleep(60)
            await machines[1].stop()
            machines[1].start()
        await machines[2].call(spoil)
        await asyncio.sleep(30)
        assert await differing(machines) == [True] * 3
        for machine in machines:
            await machine.call(spoil)

    play(script, with_counter if has_objects else lambda: {"state_machine": Digested})


@pytest.mark.slow
def test_a_quiet_log_gets_one_comparison_and_no_more(monkeypatch):
    compared, compare = [], StateComparison._compare_at
    monkeypatch.setattr(StateComparison, "_compare_at", lambda it, *at: compared.append(it.node) or compare(it, *at))

    async def script(machines, call):
        await call(add)
        await asyncio.sleep(1)
        compared.clear()
        await asyncio.sleep(200)
        assert sorted(compared) == [1, 2, 3]
        assert not any(await differing(machines))

    play(script, with_counter)


def defects(caplog):
    return [it for it in caplog.records if "a bug in aioraft" in it.getMessage()]


@pytest.mark.mostly_slow
@pytest.mark.parametrize(
    "command",
    [
        add,
        lambda worker: aioraft.using(worker.objects["hits"], key="once").add(1),
        lambda worker: worker.transact(lambda t: t.write(worker.objects["hits"].add, 1)),
    ],
    ids=["plain", "with a key", "in a transaction"],
)
def test_each_node_logs_an_unexpected_exception_of_our_command_once(command, monkeypatch, caplog):
    async def script(_, call):
        monkeypatch.setattr(Counter, "_set", lambda *_: {}["missing"])
        for _ in range(2):
            with pytest.raises(aioraft.RaftError):
                await call(command)
        await asyncio.sleep(1)

    play(script, with_counter)
    assert [(it.levelname, it.exc_info[0]) for it in defects(caplog)] == [("ERROR", KeyError)] * 3


@dataclasses.dataclass
class Touchy:
    def __eq__(self, other):
        raise AttributeError("the application's mistake")


class Own(List[Touchy]):
    @aioraft.command
    def fail(self) -> None:
        raise TypeError("the application's mistake")


@pytest.mark.slow
def test_refusals_and_the_applications_exceptions_are_no_defects(caplog):
    async def fail(worker):
        own, keys = worker.objects["own"], worker.objects["keys"]
        await own.append(Touchy())
        await keys.put("large", 2**62)
        calls = own.fail(), own.remove(Touchy()), own.set(5, Touchy())
        for call in *calls, keys.increment("none", create=False), keys.increment("large", 2**62):
            with pytest.raises(aioraft.ApplyError):
                await call

    play(lambda _, call: call(fail), lambda: {"objects": {"own": Own(), "keys": Dict[int]()}})
    assert not defects(caplog)


@pytest.mark.slow
def test_an_element_that_no_set_can_hold_is_no_defect(caplog):
    async def fail(worker):
        tags = worker.objects["tags"]
        for call in tags.add(1.5), tags.discard([1]), tags.update([None]):
            with pytest.raises(aioraft.ApplyError, match="TypeError"):
                await call

    play(lambda _, call: call(fail), lambda: {"objects": {"tags": Set[Any]()}})
    assert not defects(caplog)
