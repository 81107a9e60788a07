"""Disks that hang for good, or are slower than the election timeout, in real processes.

Tests rules H1, H2 and H3 of docs/contributing/invariants.md.
"""

import asyncio
import json

import pytest

from aioraft._cli._command import ExitStatus
from tests.support.command_line import command
from tests.support.processes import DEADLINE_S, three_processes

pytestmark = [pytest.mark.asyncio, pytest.mark.slow, pytest.mark.processes]

QUICK = {"election_timeout": 0.3, "heartbeat_interval": 0.05}


async def ask_tool(process, *arguments):
    return await asyncio.to_thread(command, *arguments, "--node", "{}:{}".format(*process.address))


async def status_once(process, condition):
    async with asyncio.timeout(DEADLINE_S):
        while not condition(status := await process.ask("status")):
            await asyncio.sleep(0.05)
    return status


def impairments(status):
    return {member["id"]: member["impairment"] for member in [status, *status["peers"]] if member["impairment"]}


async def test_a_leader_whose_disk_hangs_hands_over_and_does_not_count(tmp_path, disks):
    async with three_processes(tmp_path, 1, **QUICK) as processes:
        hung = await processes.leader()
        others = [process for process in processes.all if process is not hung]
        term = hung.leaderships[-1].term
        disks.fail(f"node-{hung.number}", "hang 0 0 *")
        assert await others[0].ask("propose", count=1) == [1]

        await status_once(others[0], lambda status: status["term"] > term and status["role"] != "candidate")
        assert await others[1].ask("propose", count=20) == [1] * 20
        for process in (hung, others[0]):
            await status_once(process, lambda status: impairments(status) == {hung.number: "hung disk"})
            shown = await ask_tool(process, "status")
            assert shown.returncode == ExitStatus.PROBLEM_FOUND
            assert "failures tolerated: 0" in shown.stdout
            assert (
                f"node {hung.number} does not count toward fault tolerance: a write to its disk hangs" in shown.stdout
            )

        drain = await ask_tool(others[0], "drain")
        assert drain.returncode == ExitStatus.REFUSED
        assert f"node {hung.number} does not count" in drain.stderr
        assert (await ask_tool(others[0], "drain", "--cancel")).returncode == ExitStatus.OK
        transfer = await ask_tool(others[0], "transfer", str(hung.number))
        assert (transfer.returncode, "hangs" in transfer.stderr) == (ExitStatus.REFUSED, True)
        # The cure stays possible.
        assert (await ask_tool(others[0], "demote", str(hung.number))).returncode == ExitStatus.OK

        disks.mend(f"node-{hung.number}")
        assert (await ask_tool(others[0], "promote", str(hung.number))).returncode == ExitStatus.OK
        await status_once(others[0], lambda status: not impairments(status))
        shown = await ask_tool(others[0], "status", "--json")
        assert (shown.returncode, json.loads(shown.stdout)["failures_tolerated"]) == (ExitStatus.OK, 1)
        await processes.assert_counted_once()


async def test_slow_disks_elect_a_leader(tmp_path, disks):
    async with three_processes(tmp_path, 1, **QUICK) as processes:
        leader = await processes.leader()
        others = [process for process in processes.all if process is not leader]
        for process in others:
            disks.fail(f"node-{process.number}", "slow 0 700 raftlog")
        assert await others[0].ask("propose", count=1) == [1]
        await leader.kill()
        await status_once(others[0], lambda status: status["leader"] not in (None, leader.number))
        assert await others[0].ask("propose", count=1) == [1]
        for process in others:
            disks.mend(f"node-{process.number}")
