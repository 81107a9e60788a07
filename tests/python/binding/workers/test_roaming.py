"""A worker uses another member while its own node cannot serve, and then returns."""

import asyncio
import dataclasses

import pytest

import aioraft
from aioraft._binding._cluster._endpoint_file import EndpointFile
from aioraft._binding._cluster._workers._declared_state import Build
from aioraft._binding._cluster._workers._forwarded_calls import ForwardedCalls
from aioraft._web._report import why_not_ready
from tests.support.worker_scenes import Scene, Tally, room


def edited_room():
    return Tally()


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
