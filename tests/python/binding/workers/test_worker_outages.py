"""What a worker says and does while the cluster has no majority, and after its member was removed."""

import asyncio
import contextlib
import pathlib

import pytest

import aioraft
from aioraft.testing import World
from tests.support.worker_scenes import Scene


@pytest.mark.slow
def test_s4_a_write_that_was_held_back_is_not_committed_and_one_that_was_sent_is_unknown():
    async def add_all(seconds):
        adding = (scene.guest.call(lambda it=it: it.add(timeout=seconds)) for it in scene.app.tallies)
        return await asyncio.gather(*adding, return_exceptions=True)

    async def script():
        await scene.add()
        with scene.world.isolate(scene.machine):
            assert [type(it) for it in await add_all(5)] == [aioraft.OutcomeUnknownError] * 2
            for error in await add_all(2):
                assert isinstance(error, aioraft.NotCommittedError)
                assert "knows no leader" in str(error)
        await asyncio.sleep(5)
        assert max(await scene.add()) <= 3

    (scene := Scene()).play(script)


@pytest.mark.slow
def test_held_writes_go_out_in_order_when_there_is_a_leader():
    async def add_in_order(tally):
        return await asyncio.gather(*(tally.add(timeout=60) for _ in range(20)))

    async def script():
        await scene.add()
        for machine in scene.others:
            machine.pause(12)
        await asyncio.sleep(5)
        totals = await asyncio.gather(*(scene.guest.call(add_in_order, it) for it in scene.app.tallies))
        assert totals == [[*range(2, 22)]] * 2

    (scene := Scene()).play(script)


@pytest.mark.slow
@pytest.mark.parametrize("outage_s", [10, 150])
def test_stale_reads_go_on_after_a_takeover_in_an_outage(outage_s):
    async def read():
        return await scene.guest.call(lambda: scene.app.tallies[0].get(stale=True, timeout=0.5))

    async def script():
        await scene.add()
        for machine in scene.others:
            machine.pause(outage_s + 20)
        await asyncio.sleep(3)
        await scene.host.stop()
        await asyncio.sleep(2.5)
        for _ in range(outage_s):
            assert await read() == 1
            await asyncio.sleep(1)
        await asyncio.sleep(20)
        assert (await scene.add())[0] == 2

    (scene := Scene()).play(script)


@pytest.mark.slow
@pytest.mark.parametrize("reader", ["guest", "host"])
def test_w2_a_node_that_was_taken_over_answers_no_stale_read_from_before_what_the_worker_has_seen(reader):
    """A restarted node may not know that its last entries are committed. The host has read its copy directly."""

    async def script():
        process = getattr(scene, reader)
        tally, writer = scene.apps[process].tallies[0], scene.others[0].processes[0]
        await writer.call(scene.apps[writer].tallies[0].add)
        assert await process.call(tally.get) == 1
        with scene.world.isolate(scene.machine):
            scene.host.kill() if reader == "guest" else await process.call(process.node.aclose)
            for _ in range(40):
                with contextlib.suppress(aioraft.ReadTimeoutError):
                    assert await process.call(lambda: tally.get(stale=True, timeout=0.1)) == 1
        assert await process.call(lambda: tally.get(stale=True)) == 1

    (scene := Scene()).play(script)


@pytest.mark.slow
def test_w2_stale_reads_wait_for_the_index_of_a_direct_read():
    async def script():
        host = scene.apps[scene.host]
        await scene.host.call(host.tallies[0].get)
        assert host.worker._session.seen_here
        host.worker._session.seen_here += 100  # as if the next node did not know that these entries are committed
        with scene.world.isolate(scene.machine):
            await scene.host.call(scene.host.node.aclose)
            await asyncio.sleep(5)
            assert await scene.guest.call(lambda: scene.app.tallies[0].get(stale=True, timeout=1)) == 0
            with pytest.raises(aioraft.ReadTimeoutError):
                await scene.host.call(lambda: host.tallies[0].get(stale=True, timeout=1))

    (scene := Scene()).play(script)


@pytest.mark.slow
@pytest.mark.parametrize("way", ["worker", "group", "node"])
def test_check_leader_waits_through_an_election_and_raises_in_an_outage(way):
    async def is_down_within(seconds):
        calls = scene.machine.node if way == "node" else scene.app.logs[way == "group"]
        for _ in range(10 * seconds):
            await asyncio.sleep(0.1)
            try:
                await scene.guest.call(calls.check_leader)
            except aioraft.ProposalTimeoutError:
                return True
        return False

    async def script():
        await scene.lead(scene.others[0])
        scene.others[0].pause(30)
        assert not await is_down_within(10)
        scene.others[1].pause(20)
        assert await is_down_within(8)
        await asyncio.sleep(20)
        assert not await is_down_within(1)

    (scene := Scene()).play(script)


def test_check_leader_waits_through_a_first_start():
    workers = []

    async def main():
        workers.append(worker := aioraft.Node.from_env(objects={}))
        async with worker:
            await worker.wait_stopped()

    async def script():
        for machine in world.machines[1:]:
            machine.cut_power()
        [process] = world.machines[0].processes
        await asyncio.sleep(14)  # the worker begins to connect after five seconds
        await process.call(workers[0].check_leader)
        await asyncio.sleep(2)
        with pytest.raises(aioraft.ProposalTimeoutError, match=r"no leader has been known for 1[01] s"):
            await process.call(workers[0].check_leader)

    (world := World(1, main=main)).play(script)


@pytest.mark.slow
def test_w4_a_worker_leaves_the_other_members_when_its_record_is_deleted():
    async def script():
        scene.host.block(30)
        await scene.add()
        pathlib.Path(scene.machine.data_dir, "processes", "admitted").unlink()
        await asyncio.sleep(2)
        for tally in scene.app.tallies:
            with pytest.raises(aioraft.NotCommittedError, match="was removed, or the cluster rejects it"):
                await scene.guest.call(lambda tally=tally: tally.add(timeout=5))
        await asyncio.sleep(25)
        assert await scene.add() == [2, 2]

    (scene := Scene()).play(script)
