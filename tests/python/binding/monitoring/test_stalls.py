"""A stalled application is reported, and loses its leadership but nothing else (rule H4).

In virtual time, `time.sleep` blocks the event loop of all nodes while their drivers go on.
"""

import asyncio
import contextlib
import dataclasses
import pickle
import time

import pytest

import aioraft
from aioraft._binding._memory import Budget
from aioraft.objects import Counter
from aioraft.sqlite import SQLiteStateMachine
from aioraft.testing import Cluster
from tests.support.processes import reserved_addresses
from tests.support.typed import Typed
from tests.support.waiting import until

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual, pytest.mark.slow]

CONFIG = aioraft.Config(election_timeout=0.5, heartbeat_interval=0.1, close_timeout=1)


class Sleeper(aioraft.StateMachine):
    """A command or question is the number of seconds that it takes."""

    def apply(self, entry):
        time.sleep(float(entry.data))
        return entry.index

    def query(self, question):
        time.sleep(float(question))

    def snapshot(self):
        return b""

    def restore(self, data):
        pass


class BatchSleeper(Sleeper):
    def apply_batch(self, entries):
        assert type(pickle.loads(pickle.dumps(entries))) is list
        return [self.apply(entry) for entry in entries]


class SQLiteSleeper(SQLiteStateMachine):
    schema = {1: ""}  # noqa: RUF012
    apply = Sleeper.apply


MACHINES = {
    "apply": {"factory": Sleeper},
    "apply_batch": {"factory": BatchSleeper},
    "sqlite": {"factory": SQLiteSleeper},
    "beside objects": {"factory": Sleeper, "objects": lambda: {"hits": Counter()}},
}


async def logged_stalls(caplog):
    await asyncio.sleep(1)  # the records have waited for the loop
    return [text.partition(" is stalled in ")[2].partition(":")[0] for text in caplog.messages if "stalled in" in text]


def stalled_members(node):
    status = node.status()
    members = status, *status.peers
    assert all((member.impairment == "stalled") == bool(member.stall) for member in members)
    return {member.id for member in members if member.stall}


@pytest.mark.parametrize("kind", MACHINES)
async def test_the_report_names_the_entry_once(kind, caplog):
    async with Cluster(1, config=CONFIG, **MACHINES[kind]) as cluster:
        node = await cluster.leader()
        await node.propose(b"0")
        first, slow, last = await node.propose_many([b"0", b"25", b"0"], timeout=60)
        expected = f"one of the entries {first} to {last}" if kind == "apply_batch" else f"entry {slow}"
        assert await logged_stalls(caplog) == [expected]
        assert (node.status().stall, node.status().impairment) == (None, None)


@pytest.mark.parametrize("kind", MACHINES)
async def test_a_backlog_of_slow_commands_is_no_stall(kind, caplog):
    async with Cluster(1, config=CONFIG, **MACHINES[kind]) as cluster:
        await (await cluster.leader()).propose_many([b"9.5"] * 4, timeout=60)
        assert await logged_stalls(caplog) == []


async def test_iterating_over_a_batch_again_is_no_progress(caplog):
    class Circling(Sleeper):
        def apply_batch(self, entries):
            return [[self.apply(entry) for entry in entries] for _ in range(15)][-1]

    async with Cluster(1, Circling, config=CONFIG) as cluster:
        index = await (await cluster.leader()).propose(b"1", timeout=60)
        assert await logged_stalls(caplog) == [f"entry {index}"]


async def test_the_report_names_other_work(caplog):
    class SlowSnapshots(Sleeper):
        def snapshot(self):
            time.sleep(12)
            return b""

    async with Cluster(1, SlowSnapshots, groups={"rooms": Sleeper}, config=CONFIG) as cluster:
        node = await cluster.leader()
        await node.query(b"12")
        await asyncio.sleep(1)
        async with cluster.connect() as client:
            await client.query(b"12", timeout=60)
        await asyncio.sleep(1)
        time.sleep(12)
        await asyncio.sleep(1)
        await node.snapshot(timeout=60)
        await asyncio.sleep(1)
        index = await (await cluster.groups(1, "rooms").open("a\nb")).propose(b"12", timeout=60)
        other, in_group = "other code on its event loop", f'entry {index} of group "rooms/a\\nb"'
        assert await logged_stalls(caplog) == ["a query", "a query", other, "snapshot()", in_group]


@pytest.mark.parametrize(("election_timeout", "limit_s"), [(0.5, 10), (3, 30)])
async def test_the_limit_is_ten_election_timeouts_and_at_least_ten_seconds(election_timeout, limit_s):
    config = dataclasses.replace(CONFIG, election_timeout=election_timeout, heartbeat_interval=election_timeout / 5)
    async with Cluster(1, Sleeper, config=config) as cluster:
        node = await cluster.leader()
        await asyncio.sleep(2.9)
        with cluster.pause_loop(1):
            await asyncio.sleep(limit_s - 0.05)
            assert stalled_members(node) == set()
            await asyncio.sleep(2)
            assert stalled_members(node) == {1}


async def test_a_failed_measurement_of_memory_does_not_end_the_heartbeats(caplog, monkeypatch):
    def fail_once(*_, **__):
        monkeypatch.undo()
        raise MemoryError

    async with Cluster(1, Sleeper, config=CONFIG):
        monkeypatch.setattr(Budget, "renew", fail_once)
        await asyncio.sleep(15)
        assert await logged_stalls(caplog) == []


async def test_an_idle_leader_hands_over_the_cluster_and_its_idle_groups():
    async with Cluster(3, Sleeper, groups={"rooms": Sleeper}, config=CONFIG) as cluster:
        old = await cluster.leader()
        other = cluster.nodes[old.id % 3]
        rooms = [await cluster.groups(other.id, "rooms").open(f"{number}") for number in range(9)]
        await asyncio.sleep(60)  # the groups go to rest

        def leaders():
            return {log.status().leader for log in (other, *rooms)}

        assert old.id in {room.status().leader for room in rooms}
        with cluster.pause_loop(old.id):
            await until(lambda: leaders().isdisjoint({old.id, None}), "all leadership to move")
            for node in cluster.nodes:
                assert stalled_members(node) == {old.id}
                assert (node.status().voters, node.status().failures_tolerated) == (3, 0)
            async with cluster.connect(other.address) as client:
                await until(lambda: stalled_members(client) == {old.id}, "a client to show it")
            await asyncio.sleep(25)
            assert old.id not in leaders()
        await until(lambda: not stalled_members(other), "the report to clear")
        await until(lambda: other.status().failures_tolerated == 1, "the member to count again")
        await until(lambda: old.id in leaders(), "its groups to return")


@pytest.mark.parametrize("stalled", [1, 2, 3])
async def test_no_transfer_chooses_a_stalled_member_which_still_votes(stalled):
    async with Cluster(3, Sleeper, config=CONFIG) as cluster:
        await cluster.leader()
        with cluster.pause_loop(stalled):
            await asyncio.sleep(13)
            leader = await cluster.leader()
            with pytest.raises(aioraft.TransferError, match="stalled"):
                await leader.transfer_leader(stalled)
            await leader.transfer_leader()
            assert leader.status().leader not in (stalled, leader.id)
            await leader.aclose()
            await (await cluster.leader()).propose(b"0")


async def test_leadership_stays_during_a_long_migration(tmp_path, caplog):
    class Migrating(Sleeper, version=2):
        def upgrade(self, version, entry):
            time.sleep(0 if upgrades else 20)
            upgrades.append(entry.index)

    upgrades, builds = [], [Sleeper]
    async with Cluster(3, lambda: builds[-1](), config=CONFIG, data_dir=tmp_path) as cluster:
        await (await cluster.leader()).propose(b"0")
        builds.append(Migrating)
        for number in (1, 2, 3):
            await cluster.restart(number)
        leader = await cluster.leader()
        term = leader.status().term
        await leader.propose(b"0", needs=2, timeout=60)
        assert f"the upgrade at entry {upgrades[0]}" in await logged_stalls(caplog)
        assert leader.status().term == term


@contextlib.asynccontextmanager
async def nodes_with_priorities(*priorities):
    """Yield the nodes, of which the first leads, and the faults that let their applications hang."""
    faults = aioraft._core.Faults(1)
    async with contextlib.AsyncExitStack() as stack:
        members, nodes = stack.enter_context(reserved_addresses(len(priorities))), []
        for number, priority in enumerate(priorities, 1):
            options = {"state_machine": Sleeper, "config": CONFIG, "priority": priority, "voters": 3}
            node = aioraft.Node(id=number, members=members, data_dir=None, **options)
            node._use_in_test(faults)
            nodes.append(await stack.enter_async_context(node))
        await asyncio.sleep(10)
        assert nodes[0].status().role == "leader"
        stack.callback(lambda: [faults.hang(number, False) for number in members])
        yield nodes, faults


async def test_the_highest_priority_leads_again_only_after_its_stall():
    async with nodes_with_priorities(9, 2, 1) as ((first, second, _), faults):
        term = first.status().term
        faults.hang(1, True)
        await asyncio.sleep(40)
        assert (second.status().role, second.status().term, second.status().voters) == ("leader", term + 1, 3)
        faults.hang(1, False)
        await until(lambda: first.status().role == "leader", "leadership to return")


async def test_neither_an_arbiter_nor_a_hanging_voter_succeeds_a_stalled_leader():
    async with nodes_with_priorities(9, 1, 0) as ((first, second, _), faults):
        term = first.status().term
        faults.hang(1, True)
        await asyncio.sleep(6)
        faults.hang(2, True)
        await asyncio.sleep(20)
        assert first.status().term == term
        faults.hang(2, False)
        await until(lambda: second.status().role == "leader", "the recovered voter to lead")


async def test_an_arbiter_gets_no_idle_group_of_a_stalled_leader():
    async with nodes_with_priorities(9, 0, 0) as (nodes, faults):
        rooms = [node.groups("rooms", Sleeper) for node in nodes]
        lobby = await rooms[1].open("lobby")
        await asyncio.sleep(30)  # the group goes to rest
        faults.hang(1, True)
        await asyncio.sleep(30)
        assert lobby.status().leader == 1


async def test_a_voter_with_a_backlog_does_not_succeed_a_stalled_leader():
    class SlowOnOneNode(Sleeper):
        seconds = 0

        def apply(self, entry):
            time.sleep(self.seconds)

    async with Cluster(2, SlowOnOneNode, config=dataclasses.replace(CONFIG, election_timeout=1)) as cluster:
        leader = await cluster.leader()
        follower, term = cluster.nodes[leader.id % 2], leader.status().term
        follower.state_machine.seconds = 0.2
        with cluster.pause_loop(leader.id):
            backlog = asyncio.ensure_future(follower.propose_many([b""] * 500, timeout=200))
            await until(lambda: stalled_members(follower) == {leader.id}, "the stall")
            await asyncio.sleep(5)
            assert follower.status().term == term
            follower.state_machine.seconds = 0
            await backlog
            await until(lambda: follower.status().role == "leader", "the transfer")


@pytest.mark.parametrize("kind", MACHINES)
async def test_slow_commands_are_logged_with_a_rate_limit(kind, caplog):
    async with Cluster(1, config=CONFIG, **MACHINES[kind]) as cluster:
        node = await cluster.leader()
        await node.propose(b"0.9")
        first, slow, last = await node.propose_many([b"0", b"1.5", b"0"])
        await node.propose(b"2")
        await asyncio.sleep(10)
        later = await node.propose(b"3")
        one, other = (record for record in caplog.records if record.name == "aioraft.apply")
        entries = f"entries {first} to {last}" if kind == "apply_batch" else f"entry {slow}"
        assert f"{entries} took 1.5 s" in one.message
        assert f"entry {later} took 3.0 s" in other.message
        assert "1 more" in other.message


@pytest.mark.real_time
async def test_a_backup_avoids_a_stalled_member(tmp_path, capsys):
    async with Cluster(3, Sleeper, config=CONFIG) as cluster:
        await (await cluster.leader()).propose(b"0")
        with cluster.pause_loop(1):
            await until(lambda: stalled_members(cluster.nodes[0]) == {1}, "the stall")
            addresses = ",".join(node.address for node in cluster.nodes)
            assert "holds the state" in await Typed(capsys)("backup", str(tmp_path / "backup"), "--node", addresses)
