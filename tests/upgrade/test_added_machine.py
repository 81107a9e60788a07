"""A state machine is added on one node, while the others run the previous release without it (rule D8)."""

import asyncio

import pytest

import aioraft
from tests.support.waiting import until
from tests.upgrade.releases import FORMER, THIS

pytestmark = pytest.mark.asyncio


async def test_the_first_command_waits_for_the_members_of_the_previous_release(run):
    await run.start([1, 2, 3], FORMER)
    await run.start([1], THIS, "state machine")
    leader = await run(1, "(await calls.wait_for_leader()).leader")
    await run(leader, "await calls.transfer_leader(3)")
    async with aioraft.connect([run.members[1]]) as client:
        waiting = asyncio.ensure_future(client.propose(b"1", timeout=60))
        await until(lambda: client._log.running_driver().first_command_obstacle, "the command is held")
        await run.start([2], THIS, "state machine")
        assert not waiting.done()
        await run.start([3], THIS, "state machine")
        assert await waiting == 1


async def test_members_of_the_previous_release_follow_the_introduction(run):
    await run.start([1, 2, 3], FORMER, "database absent")
    await run.start([1], THIS, "database 2")
    await run.start([2, 3], FORMER, "database 2")
    leader = await run(1, "(await calls.wait_for_leader()).leader")
    await run(leader, "await calls.transfer_leader(1)")
    assert await run(2, "await calls.propose(b'5')") == 5
    await run.roll(FORMER, "database 2")
    for node in 1, 2, 3:
        assert await run(node, "[await calls.query(b''), calls.status().machine_version]") == [5, 2]
