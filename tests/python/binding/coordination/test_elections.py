"""Node.election: one candidate leads, all nodes can see which, and a successor takes over at once."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

import aioraft
from aioraft._binding._coordination import _drop_in
from aioraft.coordination import Election, Leader, LeaderElection, LeadershipChecker
from aioraft.testing.plugin import RaftCluster
from tests.support.beside import Place, beside, for_ever
from tests.support.driver_help import DEADLINE, outcome
from tests.support.machines import Adder
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual]

LONG_S = 1000.0


async def lead(election: Election, place: Place) -> str:
    async with election as grant:
        with place.taken(grant):
            await for_ever()
    return "resigned"


async def test_cancelled_waits_of_an_observer_share_one_pending_watch(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(1, Adder) as cluster:
        [node] = cluster.nodes
        election = node.election("nobody")
        leaders = election.leaders()
        assert await anext(leaders) is None
        claims = node._log.claims()
        for _ in range(3):
            waiting = asyncio.ensure_future(anext(leaders))
            await asyncio.sleep(0)
            assert len(claims._holder_waits._watches) == 1
            waiting.cancel()
            assert isinstance(await outcome(waiting), asyncio.CancelledError)
        async with asyncio.timeout(DEADLINE), election as grant:
            assert await anext(leaders) == Leader(1, grant.token)


async def test_an_observer_sees_each_new_leader(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder) as cluster:
        one, other, observer = (node.election("one", ttl=LONG_S) for node in cluster.nodes)
        place = Place()
        leaders = observer.leaders()
        assert await anext(leaders) is None
        async with asyncio.timeout(DEADLINE), beside(lead(one, place)):
            first = await place.arrivals.get()
            assert await anext(leaders) == await observer.leader() == Leader(1, first.token)
            assert (one.is_leader, other.is_leader, observer.is_leader) == (True, False, False)
            async with beside(lead(other, place)):
                await until(lambda: cluster.nodes[1]._log.route.held is not None, "the other to stand")
                waiting = asyncio.ensure_future(anext(leaders))
                await asyncio.sleep(0)
                waiting.cancel()  # the iterator must not lose a change of the leader
                await one.resign()
                second = await place.arrivals.get()
                newest = await anext(leaders)
                while newest is None:
                    newest = await anext(leaders)
                assert newest == Leader(2, second.token)
                assert not one.is_leader
            while await anext(leaders) is not None:
                pass


async def test_resigning_raises_nothing_and_the_candidate_can_lead_again(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder) as cluster:
        election = cluster.nodes[0].election("one", ttl=LONG_S)
        await election.resign()  # has no effect: this candidate does not lead
        place = Place()
        for _ in range(3):
            leading = asyncio.create_task(lead(election, place))
            await place.arrivals.get()
            await election.resign()
            assert await leading == "resigned"
            async with asyncio.timeout(DEADLINE), cluster.nodes[1].election("one"):
                pass


async def test_resigning_from_inside_ends_the_body_there(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(1, Adder) as cluster:
        election = cluster.nodes[0].election("one")
        reached = False
        async with election:
            await election.resign()
            reached = True
        assert not reached
        task = asyncio.current_task()
        assert task is not None
        assert task.cancelling() == 0


async def test_observers_end_with_their_node(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(1, Adder) as cluster:
        (node,) = cluster.nodes
        election = node.election("one")
        leaders = election.leaders()
        assert await anext(leaders) is None
        waiting = asyncio.ensure_future(anext(leaders))
        looking = asyncio.ensure_future(election.leader())
        await asyncio.sleep(0)
        await node.aclose()
        assert type(await outcome(waiting)) is StopAsyncIteration
        assert type(await outcome(looking)) is aioraft.NodeClosedError
        with pytest.raises(aioraft.NodeClosedError):
            election.leaders()


# `LeaderElection`, the plug-in for frameworks


class Watcher:
    """A task for `LeaderElection` that records its start and its stops."""

    def __init__(self) -> None:
        self.checker: LeadershipChecker | None = None
        self.stopped = 0

    @property
    def works(self) -> bool:
        return self.checker is not None and self.checker.is_leader

    async def start(self, leadership_checker: LeadershipChecker) -> None:
        self.checker = leadership_checker

    async def stop(self) -> None:
        self.stopped += 1


async def test_an_election_with_tasks(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(3, Adder) as cluster:
        elections = [LeaderElection(node, "one", ttl=LONG_S) for node in cluster.nodes]
        watchers = [Watcher() for _ in elections]
        for election, watcher in zip(elections, watchers, strict=True):
            election.register_task(watcher)
            await election.start()
        for _ in elections:
            await until(lambda: sum(watcher.works for watcher in watchers) == 1, "one to lead")
            leader = next(election for election in elections if election.is_leader)
            with pytest.raises(aioraft.RaftError, match="already started"):
                await leader.start()
            await leader.stop()
            assert not leader.is_leader
            await leader.stop()
        assert [watcher.stopped for watcher in watchers] == [1, 1, 1]


async def test_an_election_retries_after_a_refusal(raft_cluster: RaftCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    async with raft_cluster(1, Adder) as cluster:
        election = LeaderElection(cluster.nodes[0], "one", ttl=LONG_S)
        refusals = [aioraft.RaftError("this client has too many locks")]
        enter = type(election._election).__aenter__

        async def refuse(standing: Any) -> Any:
            if refusals:
                raise refusals.pop()
            return await enter(standing)

        monkeypatch.setattr(type(election._election), "__aenter__", refuse)
        monkeypatch.setattr(_drop_in, "_RETRY_S", 0.01)
        await election.start()
        await until(lambda: election.is_leader, "it leads")
        await election.stop()


class Unstoppable(Watcher):
    async def stop(self) -> None:
        await super().stop()
        raise ValueError("it goes on")


async def test_a_task_that_cannot_start_stops_those_before_it(raft_cluster: RaftCluster) -> None:
    class Broken(Watcher):
        async def start(self, leadership_checker: LeadershipChecker) -> None:
            raise KeyError

    async with raft_cluster(1, Adder) as cluster:
        election = LeaderElection(cluster.nodes[0], "one", ttl=LONG_S)
        tasks = [Unstoppable(), Watcher(), Broken(), Watcher()]
        for task in tasks:
            election.register_task(task)
        with pytest.raises(KeyError) as raised:
            await election.start()
        assert [task.stopped for task in tasks] == [1, 1, 0, 0]
        assert "it goes on" in "".join(raised.value.__notes__)
        async with asyncio.timeout(DEADLINE), cluster.nodes[0].election("one"):
            pass


async def test_other_tasks_stop_and_leadership_ends_if_one_task_cannot_stop(raft_cluster: RaftCluster) -> None:
    async with raft_cluster(1, Adder) as cluster:
        election = LeaderElection(cluster.nodes[0], "one", ttl=LONG_S)
        tasks = [Unstoppable(), Watcher()]
        for task in tasks:
            election.register_task(task)
        await election.start()
        with pytest.raises(ValueError, match="it goes on"):
            await election.stop()
        assert [task.stopped for task in tasks] == [1, 1]
        async with asyncio.timeout(DEADLINE), cluster.nodes[0].election("one"):
            pass
