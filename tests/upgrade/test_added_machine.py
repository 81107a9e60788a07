"""A state machine is added on one node, while the others run the previous release without it (rule D8)."""

import asyncio

import pytest

import aioraft
from tests.support.waiting import until
from tests.upgrade.releases import FORMER, FORMER_VERSION, THIS

pytestmark = [pytest.mark.asyncio, pytest.mark.skipif(FORMER_VERSION < "0.5.0", reason="needs 0.5.0")]


async def add_machine_beside_a_leader_without_it(run):
    await run.start([1, 2, 3], FORMER)
    await run.start([1], THIS, "state machine")
    leader = await run(1, "(await calls.wait_for_leader()).leader")
    await run(leader, "await calls.transfer_leader(3)")


async def test_the_first_command_waits_for_the_members_of_the_previous_release(run):
    await add_machine_beside_a_leader_without_it(run)
    async with aioraft.connect([run.members[1]]) as client:
        waiting = asyncio.ensure_future(client.propose(b"1", timeout=60))
        await until(lambda: client._log.running_driver().first_command_obstacle, "the command is held")
        await run.start([2], THIS, "state machine")
        assert not waiting.done()
        await run.start([3], THIS, "state machine")
        assert await waiting == 1


@pytest.mark.skipif(FORMER_VERSION != "0.5.0", reason="needs a host that holds no command itself")
async def test_a_client_of_the_new_node_keeps_the_first_command_at_a_leader_of_the_previous_release(run):
    await add_machine_beside_a_leader_without_it(run)
    async with aioraft.connect([run.members[1]]) as client:
        with pytest.raises(aioraft.ProposalTimeoutError, match="waits for node"):
            await client.propose(b"1", timeout=2)  # before the first host's status
        await until(
            lambda: [peer.id for peer in client.status().peers if peer.connected] == [3], "a move to the leader"
        )
        with pytest.raises(aioraft.ProposalTimeoutError, match="waits for node 3"):
            await client.propose(b"1", timeout=2)
        waiting = asyncio.ensure_future(client.propose(b"1", timeout=60))
        await run.start([2, 3], THIS, "state machine")
        assert await waiting == 1
