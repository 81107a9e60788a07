"""Membership changes while processes are killed: each change completes, and no command is lost or applied twice."""

from __future__ import annotations

import asyncio
import pathlib
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from tests.support import PROGRAMS
from tests.support.processes import (
    DEADLINE_S,
    QUICK_ELECTIONS,
    Process,
    Processes,
    make_random,
    reserved_addresses,
    three_of_kind,
)

pytestmark = [pytest.mark.asyncio, pytest.mark.processes]

IN_FLIGHT = 16
MORE = 200


class Managing(Processes):
    """Replicas that change their members."""

    program = PROGRAMS / "member_node.py"

    async def assert_voters(self, numbers: set[int]) -> None:
        for members in await self.ask(self.running, "members"):
            assert members == {str(number): True for number in sorted(numbers)}


@asynccontextmanager
async def cluster_with_joiners(
    folder: pathlib.Path, seed: int, most: int
) -> AsyncIterator[tuple[Managing, list[Process]]]:
    """Yield three running replicas, and `most` unstarted ones that can join."""
    with reserved_addresses(3 + most) as free:
        async with three_of_kind(Managing, folder, seed) as processes:
            joiners: list[Process] = []
            founders = {process.number: ":".join(map(str, process.address)) for process in processes.all}
            for number in range(4, 4 + most):
                members = founders | {number: free[number]}
                joiners.append(Process(processes, number, members, folder, dict(QUICK_ELECTIONS)))
            yield processes, joiners


@pytest.mark.nightly
async def test_all_members_are_replaced_one_by_one_while_the_caller_is_killed(tmp_path: pathlib.Path) -> None:
    chance = make_random()
    async with cluster_with_joiners(tmp_path, chance.getrandbits(32), 4) as (processes, joiners):
        await processes.ask(processes.all, "load", in_flight=IN_FLIGHT)
        for new in joiners:
            processes.all.append(new)
            await new.start()
            old, *stay = [process for process in processes.running if process is not new]
            caller = chance.choice(stay)
            arguments = {"old": old.number, "new": new.number, "address": ":".join(map(str, new.address))}
            _ = caller.asking("replace", **arguments)
            await asyncio.sleep(chance.uniform(0, 0.1))  # at a random moment of the replacement
            await caller.kill()
            # Retry on the restarted caller, or on another node.
            if chance.random() < 0.5:
                await processes.start()
                again = caller
            else:
                again = next(process for process in stay if process is not caller)
            assert await again.ask("replace", **arguments) == [new.number, old.number]
            await processes.until(lambda: old.stopped is not None, "the old node to hear of it")  # noqa: B023
            assert old.stopped is not None
            assert "was removed from its cluster" in old.stopped
            await old.end()
            processes.all.remove(old)
            if not caller.is_running:
                await caller.start()
            await processes.ask([new, caller], "load", in_flight=IN_FLIGHT)
            await processes.assert_voters({process.number for process in processes.running})
            await processes.more(processes.running, MORE)
        await processes.stop_load()
        await processes.assert_counted_once()


@pytest.mark.nightly
async def test_members_change_while_the_leader_is_killed(tmp_path: pathlib.Path) -> None:
    chance = make_random()
    async with cluster_with_joiners(tmp_path, chance.getrandbits(32), 2) as (processes, joiners):
        await processes.ask(processes.all, "load", in_flight=IN_FLIGHT)
        for new in joiners:
            leader = await processes.leader()
            processes.all.append(new)
            await new.start()
            caller = next(process for process in processes.running if process not in (leader, new))
            address = ":".join(map(str, new.address))
            adding = caller.asking("add", number=new.number, address=address)
            await asyncio.sleep(chance.uniform(0, 0.01))
            await leader.kill()
            async with asyncio.timeout(DEADLINE_S):
                assert await adding == [new.number]
            await processes.start()
            leader = await processes.leader()
            caller = next(process for process in processes.running if process not in (leader, new))
            promoting = caller.asking("promote", number=new.number)
            await asyncio.sleep(chance.uniform(0, 0.05))
            await leader.kill()
            async with asyncio.timeout(DEADLINE_S):
                assert await promoting == [new.number]
            await processes.start()
            idle = [process for process in processes.running if process is new or process.starts > 1]
            await processes.ask(idle, "stop")
            await processes.ask(idle, "load", in_flight=IN_FLIGHT)
            await processes.more(processes.running, MORE)
            await processes.assert_voters({process.number for process in processes.all})
        await processes.stop_load()
        await processes.assert_counted_once()
