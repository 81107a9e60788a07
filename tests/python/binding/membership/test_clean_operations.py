"""Drains and the ends of new members never cost the majority: `from_env` in virtual time."""

import asyncio
from unittest import mock

import pytest

import aioraft
from aioraft._binding._cluster._workers._persisted_drain_state import SharedLifetime
from aioraft.objects import Counter
from aioraft.testing import World
from aioraft.testing._world._faults import network_partition
from tests.python.simulation.scenarios.drains import drain, voters


def play(script, *, founders=3, spares=1, replicas=None, **settings):
    """Call `script` with the machines, once all have joined. Each has two workers."""

    async def main(process):
        worker = aioraft.Node.from_env(**settings)
        rooms = worker.groups("rooms", Counter, replicas=replicas)
        async with worker:
            opens[process] = rooms.open
            await worker.wait_stopped()

    async def begin():
        for machine in world.machines:
            machine.start()
        await asyncio.sleep(8)
        for name in "abcd":
            await first().call(write, name)
        await asyncio.sleep(2)
        await script(*world.machines)
        for name in "abcd":
            await first().call(write, name)

    def first():
        return next(it for it in opens if it in it.machine.processes)

    async def write(name):
        await (await opens[first()](name)).state.add()

    opens = {}
    (world := World(1, processes=founders, spares=spares, workers=2, main=main)).play(begin, timeout=200)


def host_of(machine):
    return next(it for it in machine.processes if it.node is not None)


async def stay(witness, expected, seconds=4):
    for _ in range(50 * seconds):
        await asyncio.sleep(0.02)
        assert await voters(witness) == expected


async def become(witness, expected):
    async with asyncio.timeout(10):
        while await voters(witness) != expected:
            await asyncio.sleep(0.1)


@pytest.mark.slow
@pytest.mark.parametrize(("wanted", "leave"), [(3, False), (3, True), (None, True)])
def test_v5_a_drain_outlasts_takeovers_until_it_is_cancelled(wanted, leave):
    async def script(one, two, *_):
        before = await voters(two)
        assert await drain(one, leave=leave) is None
        host_of(one).kill()
        one.start()
        await stay(two, {2, 3, 4})
        await asyncio.gather(host_of(one).stop(), stay(two, {2, 3, 4}))
        one.start()
        assert await one.call(lambda node: node.id) == 1
        assert await drain(one, cancel=True) is None
        await become(two, before)
        host_of(one).kill()
        await stay(two, before)

    play(script, voters=wanted)


@pytest.mark.slow
def test_v5_a_drain_ends_with_the_last_process():
    async def script(one, two, *_):
        assert await drain(one) is None
        one.cut_power()
        one.start()
        await become(two, {1, 2, 3})

    play(script, voters=3)


@pytest.mark.slow
def test_v5_a_member_that_was_removed_during_a_long_takeover_joins_drained():
    async def script(one, two, *_):
        assert await drain(one, leave=True) is None
        host_of(one).kill()
        one.pause(10)
        await stay(two, {2, 3, 4}, 18)
        assert await one.call(lambda node: node.id) == 5

    play(script, voters=3)


@pytest.mark.slow
def test_v5_a_drain_succeeds_only_once_it_is_recorded():
    async def script(one, *_):
        with mock.patch.object(SharedLifetime, "_record", side_effect=OSError):
            assert "record" in await drain(one)
        assert await drain(one) is None

    play(script, voters=3)


@pytest.mark.slow
def test_v6_a_drain_fails_while_another_voter_is_drained_or_down():
    async def script(one, two, _):
        assert await drain(two) is None
        assert "the cluster the majority" in await drain(one)
        assert await drain(two, cancel=True) is None
        await two.stop()
        await asyncio.sleep(2)
        assert "the cluster the majority" in await drain(one)
        two.start()
        await asyncio.sleep(3)
        assert await drain(one) is None
        assert "the cluster the majority" in await drain(two, leave=True)

    play(script, spares=0)


async def is_unreached(machine, witness):
    peers = await witness.call(lambda node: node.status().peers)
    return any(peer.address == machine.address and not peer.connected for peer in peers)


@pytest.mark.slow
@pytest.mark.parametrize("link", ["between-the-others", "its-own"])
def test_v6_a_drain_waits_until_partitioned_voters_have_connected(link):
    async def script(*machines):
        leader_id = await machines[0].call(lambda node: node.status().leader)
        leader = machines[leader_id - 1]
        one, other = (machine for machine in machines if machine is not leader)
        with network_partition(leader._scheduler, [one], [other]):
            # The drain begins before the link has been broken for long enough to impair a voter.
            while not await is_unreached(other, one):
                await asyncio.sleep(0.05)
            await asyncio.sleep(0.1)
            draining = asyncio.create_task(drain(one if link == "its-own" else leader))
            await asyncio.sleep(35)
            assert not draining.done(), draining.result()
        assert await draining is None

    play(script, spares=0)


@pytest.mark.slow
def test_v6_a_dead_voter_delays_no_drain():
    async def script(one, two, *others):
        dead = others[-1]
        dead.cut_power()
        while not await is_unreached(dead, one):
            await asyncio.sleep(0.05)
        async with asyncio.timeout(10):
            assert await drain(one) is None
            assert "the cluster the majority" in await drain(two)

    play(script, founders=5, spares=0)


@pytest.mark.slow
def test_v6_a_drain_fails_if_a_group_needs_the_vote():
    async def script(one, *_):
        assert "a group" in await drain(one)

    play(script, spares=0, replicas=2)


@pytest.mark.slow
@pytest.mark.parametrize("replicas", [None, 3])
def test_v7_new_members_lend_their_votes_once(replicas):
    async def script(one, _, __, *new):
        assert await voters(one) == {1, 2, 3, 4, 5}
        await asyncio.gather(*(it.stop() for it in new))
        await become(one, {1, 2, 3})
        for machine in new:
            machine.start()
        await become(one, {1, 2, 3, 4, 5})
        await new[0].stop()
        await stay(one, {1, 2, 3, 4, 5})

    play(script, spares=2, replicas=replicas)


@pytest.mark.slow
def test_v7_three_jobs_leave_a_cluster_that_tolerates_a_failure():
    async def script(one, _, three, *jobs):
        await asyncio.gather(*(it.stop() for it in jobs))
        three.cut_power()
        await become(one, {1, 2, 3})

    play(script, spares=3, replicas=3)


@pytest.mark.slow
def test_v7_a_job_whose_loop_ends_without_aclose_lends_its_vote():
    async def main(_):
        await aioraft.Node.from_env().start()
        await asyncio.Event().wait()

    async def script():
        one, *_, job = world.machines
        job.start()
        await asyncio.sleep(8)
        assert await voters(one) == {1, 2, 3, 4}
        await asyncio.gather(host_of(job).stop(), stay(one, {1, 2, 3, 4}))
        await job.stop()
        await become(one, {1, 2, 3})

    (world := World(1, processes=3, spares=1, workers=2, main=main)).play(script, timeout=200)


@pytest.mark.slow
def test_v7_only_the_last_worker_lends_the_vote_even_if_it_has_no_node_yet():
    async def script(one, _, __, new):
        await asyncio.gather(host_of(new).stop(), stay(one, {1, 2, 3, 4}))
        new.start()
        await asyncio.sleep(1)
        host, node = host_of(new), new.node
        stopping = asyncio.create_task(host.stop())
        while not node._closing:
            await asyncio.sleep(0.0001)
        host.block(1)  # it has left the lending to its sibling, and still lives when that closes
        await asyncio.gather(new.stop(), stopping)
        await become(one, {1, 2, 3})

    play(script)


@pytest.mark.slow
@pytest.mark.parametrize(("founders", "spares", "remain"), [(1, 3, 3), (4, 2, 4)])
def test_v7_as_many_voters_remain_as_founded_the_cluster_and_at_least_three(founders, spares, remain):
    async def script(one, *others):
        new = others[-spares:]
        if founders > 1:
            await one.call(lambda node: node.demote(2))
        await asyncio.gather(*(it.stop() for it in new))
        await asyncio.sleep(2)
        assert len(await voters(one)) == remain
        for machine in new:
            machine.start()

    play(script, founders=founders, spares=spares)


@pytest.mark.slow
def test_v7_a_vote_that_the_majority_needs_stays_without_a_wait():
    async def script(one, two, three, new, _):
        await asyncio.gather(two.stop(), three.stop())
        await asyncio.sleep(3)
        await asyncio.wait_for(new.stop(), 3)
        assert len(await voters(one)) == 5
        new.start()

    play(script, spares=2)


@pytest.mark.slow
def test_v7_a_learner_by_an_operators_choice_stays_one():
    async def script(one, _, __, new):
        await new.call(lambda node: node.demote(node.id))
        await new.stop()
        new.start()
        await stay(one, {1, 2, 3})

    play(script)


@pytest.mark.slow
def test_v7_all_vote_again_after_a_stop_of_everything():
    async def script(*machines):
        await asyncio.wait_for(asyncio.gather(*(it.stop() for it in machines)), 4)
        for machine in machines:
            machine.start()
        await asyncio.sleep(8)
        assert len(await voters(machines[0])) == 5

    play(script, spares=2)
