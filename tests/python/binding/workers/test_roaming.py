"""A worker uses another member while its own node cannot serve, and then returns."""

import asyncio
import dataclasses
import functools
import types

import pytest

import aioraft
from aioraft._binding._cluster._endpoint_file import EndpointFile
from aioraft._binding._cluster._workers._declared_state import Build
from aioraft._binding._cluster._workers._forwarded_calls import ForwardedCalls
from aioraft._web._report import why_not_ready
from aioraft.testing import World


class Tally(aioraft.Replicated):
    """An own class keeps the node on the loop of its process, which `Process.block` stops."""

    total: int = 0

    @aioraft.command
    def add(self) -> int:
        self.total += 1
        return self.total

    @aioraft.query
    def get(self) -> int:
        return self.total


def room():
    return Tally()


def edited_room():
    return Tally()


class Scene:
    """Three machines. On the first, `host` runs the node, and `guest` is the worker under test."""

    def __init__(self, replicas=None):
        self.apps, self.replicas = {}, replicas
        self.world = World(1, processes=3, workers=2, main=self.main)

    async def main(self, process, make=room):
        worker = aioraft.Node.from_env(objects={"tally": Tally()})
        rooms = worker.groups("rooms", make, replicas=self.replicas)
        async with worker:
            lobby = await rooms.open("lobby")
            tallies = [worker.objects["tally"], lobby.state]
            self.apps[process] = types.SimpleNamespace(worker=worker, logs=[worker, lobby], tallies=tallies)
            await worker.wait_stopped()

    def play(self, script):
        async def run():
            await asyncio.sleep(8)
            self.machine, *self.others = self.world.machines
            self.cast()
            await script()

        self.world.play(run)

    def cast(self):
        self.host, self.guest = sorted(self.machine.processes, key=lambda it: it.node is None)

    @property
    def app(self):
        return self.apps[self.guest]

    def at_home(self):
        return [it._log.driver().has_local_host for it in self.app.logs]

    async def add(self):
        return await asyncio.gather(*(self.guest.call(it.add) for it in self.app.tallies))

    async def lock(self, ttl):
        async def hold(log):
            async with log.lock("one", ttl=ttl):
                await asyncio.Event().wait()

        tasks = await self.guest.call(lambda: [asyncio.create_task(hold(it)) for it in self.app.logs])
        await asyncio.sleep(1)
        return tasks

    async def locks(self):
        process = self.others[0].processes[0]
        return [len(await process.call(it.locks)) for it in self.apps[process].logs]

    async def lead(self, machine):
        if (leader := self.world.machines[machine.node.status().leader - 1]) is not machine:
            await leader.call(lambda node: node.transfer_leader(machine.number))

    async def deploy(self, machine, make):
        await machine.stop()
        machine.start(functools.partial(self.main, make=make))
        await asyncio.sleep(8)

    async def waits_for_its_node(self):
        self.host.block(8)
        adding = asyncio.ensure_future(self.add())
        await asyncio.sleep(7)
        waits = self.at_home() == [True, True] and not adding.done()
        await adding
        await asyncio.sleep(4)
        return waits


@pytest.mark.slow
@pytest.mark.parametrize("trouble", ["frozen", "restarts"])
def test_calls_and_locks_continue_elsewhere_and_return(trouble, monkeypatch):
    async def start_late(node, start=aioraft.Node.start):
        await asyncio.sleep(20)
        await start(node)

    async def script():
        holders = await scene.lock(ttl=10)
        if trouble == "frozen":
            scene.host.block(20)
        else:
            monkeypatch.setattr(aioraft.Node, "start", start_late)
            scene.host.kill()
        for total in range(1, 26):
            assert await asyncio.wait_for(scene.add(), 4) == [total, total]
            assert total > 15 or scene.at_home() == [False, False]
            await asyncio.sleep(1)
        assert scene.at_home() == [True, True]
        assert not any(it.done() for it in holders)
        assert await scene.locks() == [1, 1]

    (scene := Scene()).play(script)


@pytest.mark.slow
def test_a_silent_member_is_left_before_its_connection_times_out():
    async def script():
        await scene.lead(scene.machine)
        scene.host.block(30)
        await scene.add()
        (used,) = (it.id for it in scene.app.worker.status().peers if it.connected)
        scene.world.machines[used - 1].pause(20)
        assert await asyncio.wait_for(scene.guest.call(scene.app.tallies[0].add), 4.5) == 2

    (scene := Scene()).play(script)


@pytest.mark.slow
def test_a_worker_that_starts_beside_a_frozen_node_is_served():
    async def script():
        scene.guest.kill()
        scene.host.block(30)
        scene.machine.start()
        await asyncio.sleep(10)
        scene.cast()
        assert await scene.add() == [1, 1]

    (scene := Scene()).play(script)


@pytest.mark.slow
@pytest.mark.parametrize("when", ["away", "returned"])
def test_l3_l4_only_its_own_node_frees_the_locks_of_a_killed_worker(when):
    async def script():
        scene.host.block(10)
        await scene.add()
        await scene.lock(ttl=50)
        await asyncio.sleep(0 if when == "away" else 10)
        assert await scene.locks() == [1, 1]
        scene.guest.kill()
        if when == "away":
            await asyncio.sleep(4)
            assert await scene.locks() == [1, 1]
        await asyncio.sleep(5 if when == "away" else 0.1)
        assert await scene.locks() == [0, 0]

    (scene := Scene()).play(script)


@pytest.mark.slow
def test_w1_in_a_deployment_and_its_rollback_only_members_with_the_same_code_serve():
    async def script():
        await scene.deploy(scene.others[0], edited_room)
        assert not await scene.waits_for_its_node()
        await scene.deploy(scene.others[1], edited_room)
        assert await scene.waits_for_its_node()
        await scene.deploy(scene.others[0], room)
        assert not await scene.waits_for_its_node()

    (scene := Scene()).play(script)


@pytest.mark.slow
def test_w1_a_group_waits_for_a_starting_node_that_has_not_offered_its_kind(monkeypatch):
    async def script():
        for machine in scene.others:
            await scene.deploy(machine, edited_room)
        with monkeypatch.context() as patch:
            patch.setattr(Build, "offer_kinds", lambda *_, **__: {})
            scene.host.kill()
            adding = asyncio.ensure_future(scene.add())
            await asyncio.sleep(4)
        assert await adding == [1, 1]
        assert scene.at_home() == [True, True]

    (scene := Scene()).play(script)


def test_a_group_without_a_copy_here_needs_no_member_with_the_same_code():
    async def script():
        scene.machine = next(it for it in scene.world.machines if not it.node.status().groups.copies)
        await scene.deploy(scene.machine, edited_room)
        scene.cast()
        assert await scene.add() == [1, 1]
        assert scene.at_home() == [True, False]

    (scene := Scene(replicas=1)).play(script)


@pytest.mark.slow
def test_w1_members_of_another_cluster_do_not_serve():
    async def script():
        notice = EndpointFile.read(scene.machine.data_dir)
        dataclasses.replace(notice, lineage=notice.lineage ^ 1).write(scene.machine.data_dir)
        assert await scene.waits_for_its_node()

    (scene := Scene()).play(script)


@pytest.mark.slow
def test_w2_stale_reads_never_go_back():
    async def write(tally):
        while not scene.at_home()[0]:
            await tally.add()

    async def read(tally):
        totals = []
        while not scene.at_home()[0]:
            totals.append(await tally.get(stale=True))
        return [*totals, await tally.get(stale=True)]

    async def script():
        leader = scene.others[0]
        writer = leader.processes[0]
        await scene.lead(leader)
        leader._scheduler.machines.delay_link(leader.number, scene.machine.number, 50_000_000)
        for _ in range(3):
            scene.host.block(5)
            await asyncio.gather(scene.add(), asyncio.sleep(4.99))
            assert not scene.at_home()[0]
            writing = writer.call(write, scene.apps[writer].tallies[0])
            totals, _ = await asyncio.gather(scene.guest.call(read, scene.app.tallies[0]), writing)
            assert totals == sorted(totals)

    (scene := Scene()).play(script)


@pytest.mark.slow
def test_w3_readiness_and_commands_stay_about_the_own_node(monkeypatch):
    asked, answer = set(), ForwardedCalls.answer
    monkeypatch.setattr(ForwardedCalls, "answer", lambda self, it: asked.add(self._node.id) or answer(self, it))

    async def script():
        worker, call = scene.app.worker, scene.guest.call
        scene.host.block(15)
        snapshot = asyncio.ensure_future(call(worker.snapshot))
        await scene.add()
        assert "another member" in await call(why_not_ready, worker)
        with pytest.raises(aioraft.SnapshotTimeoutError, match="machine's node"):
            await call(lambda: worker.snapshot(timeout=1))
        await call(worker.ready)
        assert scene.at_home()[0]
        assert await snapshot > 0
        assert asked == {scene.machine.number}

    (scene := Scene()).play(script)
