"""Clients of node processes that are killed or frozen, and client processes that are killed.

Tests rule S1 of docs/contributing/invariants.md.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import json
import pathlib
import signal
import sys
import time
from collections.abc import AsyncIterator

import pytest

import aioraft
from aioraft.testing.plugin import RaftCluster
from tests.support.driver_help import DEADLINE
from tests.support.machines import Adder
from tests.support.processes import Process, Processes, make_random, three_processes
from tests.support.programs.counting_node import ACKNOWLEDGED, UNKNOWN, Sequence
from tests.support.programs.locking_node import boottime
from tests.support.thorough import rounds
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.processes]

IN_FLIGHT = 16


class Proposer:
    """A client that proposes uniquely named commands, and records their outcomes in `processes`."""

    def __init__(self, client: aioraft.Client, processes: Processes) -> None:
        self.client = client
        self.answered = 0
        self._processes = processes
        self._names = (f"client.{number}" for number in itertools.count())
        self._is_stopping = False

    @contextlib.asynccontextmanager
    async def proposing(self) -> AsyncIterator[None]:
        """Propose while the body runs. At its end, wait for the outcome of every command."""
        async with asyncio.TaskGroup() as tasks:
            for _ in range(IN_FLIGHT):
                tasks.create_task(self._work())
            yield
            self._is_stopping = True

    async def _work(self) -> None:
        while not self._is_stopping:
            name = next(self._names)
            try:
                count = await self.client.propose(json.dumps({"name": name}).encode())
                outcome = ACKNOWLEDGED if count == 1 else f"applied {count} times"
            except aioraft.RaftError as error:
                outcome = UNKNOWN if error.outcome is None else error.outcome.value
            self._processes.note(0, {name: outcome})
            self.answered += 1

    async def more(self, count: int) -> None:
        goal = self.answered + count
        await until(lambda: self.answered >= goal, f"{count} more answers to the client")

    async def host(self) -> Process:
        """Wait until the client is connected to exactly one node, and return that node's process."""
        hosts: list[int] = []
        while len(hosts) != 1:
            hosts = [peer.id for peer in self.client.status().peers if peer.connected]
            await asyncio.sleep(0.01)
        return self._processes.all[hosts[0] - 1]


@contextlib.asynccontextmanager
async def client_of(processes: Processes) -> AsyncIterator[Proposer]:
    addresses = ["{}:{}".format(*process.address) for process in processes.all]
    async with aioraft.connect(addresses, config=aioraft.Config(propose_timeout=DEADLINE)) as client:
        yield Proposer(client, processes)


@pytest.mark.nightly
async def test_a_clients_commands_are_applied_exactly_once_while_nodes_are_killed(tmp_path: pathlib.Path) -> None:
    chance = make_random()
    async with three_processes(tmp_path, chance.randrange(10**9)) as processes, client_of(processes) as proposer:
        commits, seen = proposer.client.commits(after=0), Sequence()
        async with proposer.proposing():
            for turn in range(rounds(2, nightly=4)):
                await proposer.more(chance.randrange(1, 500))
                victim = await (proposer.host() if turn % 2 else processes.leader())
                await victim.kill()
                await proposer.more(100)
                await processes.start()
        await processes.assert_counted_once()
        assert set(processes.fates.values()) == {ACKNOWLEDGED}
        (report,) = await processes.ask(processes.all[:1], "report")
        async for entry in commits:
            seen.add(entry)
            if entry.index >= report["last_index"]:
                break
        assert seen.digest() == report["sequence"]


async def test_proposals_resume_before_the_election_timeout_when_the_leader_is_killed(tmp_path: pathlib.Path) -> None:
    patient = {"election_timeout": 30.0, "heartbeat_interval": 0.1}
    async with three_processes(tmp_path, 1, **patient) as processes, client_of(processes) as proposer:
        await processes.ask(processes.all, "load", in_flight=IN_FLIGHT)
        async with proposer.proposing():
            await proposer.more(100)
            leader = await processes.leader()
            killed_at = time.monotonic()
            await leader.kill()
            # More answers than were in flight: both the pending proposals and new ones must complete.
            await processes.more(processes.running, 10 * IN_FLIGHT)
            await proposer.more(10 * IN_FLIGHT)
            assert time.monotonic() - killed_at < patient["election_timeout"]
        await processes.stop_load()


@pytest.mark.slow
async def test_a_client_leaves_a_node_that_hangs(tmp_path: pathlib.Path) -> None:
    async with three_processes(tmp_path, 1) as processes, client_of(processes) as proposer:
        async with proposer.proposing():
            await proposer.more(100)
            host = await proposer.host()
            host.send_signal(signal.SIGSTOP)
            try:
                await proposer.more(1000)
            finally:
                host.send_signal(signal.SIGCONT)
        await processes.assert_counted_once()
        assert set(processes.fates.values()) == {ACKNOWLEDGED}


SESSION_S = 60.0
"""The default `session_ttl`. A client's lock with a shorter `ttl` is free before its session ends."""
HOLDER = """
import asyncio, sys, aioraft

async def main():
    client = aioraft.connect(sys.argv[1:], cluster="aioraft.testing")
    async with client, client.lock("one", ttl=1) as grant:
        print(grant.token, flush=True)
        await asyncio.get_running_loop().create_future()

asyncio.run(main())
"""


@pytest.mark.slow
async def test_the_lock_of_a_killed_client_is_free_after_its_ttl(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder) as cluster:
        addresses = [node.address for node in cluster.nodes]
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-c", HOLDER, *addresses), stdout=asyncio.subprocess.PIPE
        )
        assert process.stdout is not None
        token = int(await asyncio.wait_for(process.stdout.readline(), DEADLINE))
        process.kill()
        killed_at = boottime()
        async with cluster.nodes[0].lock("one", timeout=DEADLINE) as grant:
            assert grant.token > token
            assert boottime() - killed_at < SESSION_S / 2
        await process.wait()
