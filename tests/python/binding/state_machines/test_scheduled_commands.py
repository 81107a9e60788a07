"""The leader proposes what `scheduled_command` returns, once its time has come (rule T2)."""

import asyncio
import json
import logging

import pytest

import aioraft
import aioraft.sync
from aioraft.testing import Cluster, Simulation, SimulationError
from tests.support.machine_ways import WAYS, two_callers
from tests.support.waiting import until
from tests.support.warehouses import Deployment

pytestmark = pytest.mark.virtual


class Reminders(aioraft.StateMachine[None]):
    """A number sets a reminder for so many seconds later. `delays` has how late each one has rung."""

    def __init__(self):
        self.due, self.delays = [], []

    def apply(self, entry):
        if entry.data != b"ring":
            self.due = sorted([*self.due, entry.timestamp + float(entry.data)])
        elif self.due:
            self.delays.append(entry.timestamp - self.due.pop(0))

    def scheduled_command(self):
        return (self.due[0], b"ring") if self.due else None

    def query(self, question):
        return self.delays

    def snapshot(self):
        return json.dumps([self.due, self.delays]).encode()

    def restore(self, data):
        self.due, self.delays = json.loads(data)


async def delays_of(caller, count):
    return await anext(delays async for delays in caller.watch(b"") if len(delays) >= count)


def errors(caplog, text):
    return [it for it in caplog.records if it.levelno == logging.ERROR and text in it.getMessage()]


@pytest.mark.asyncio
@pytest.mark.parametrize("way", WAYS)
async def test_the_command_comes_at_its_time_as_an_ordinary_one(way, tmp_path):
    async with two_callers(way, Reminders, tmp_path) as (_, caller):
        await caller.propose_many([b"1000", b"0.2", b"0.1", b"0"])
        delays = await delays_of(caller, 3)
        assert len(delays) == 3
        assert all(0 <= delay < (5 if way == "from_env" else 0.1) for delay in delays)
        entries = caller.commits(after=0)
        assert [(await anext(entries)).data for _ in range(7)][4:] == [b"ring"] * 3


@pytest.mark.asyncio
async def test_the_schedule_of_a_new_member_requests_no_read_barrier():
    async with Cluster(1, Reminders) as cluster:
        learner = await cluster.add()
        await cluster.nodes[0].propose(b"1000")
        await until(lambda: learner.state_machine.due, "it has caught up")
        assert learner.metrics().reads.answered == 0


@pytest.mark.asyncio
async def test_it_is_not_early_while_other_entries_move_the_time():
    async with Cluster(3, Reminders) as cluster:
        leader = await cluster.leader()
        await leader.propose(b"0.5")
        while not leader.state_machine.delays:
            await leader.propose(b"1000")
        assert leader.state_machine.delays[0] >= 0


@pytest.mark.asyncio
async def test_it_survives_a_failover_and_a_restart_from_snapshots(tmp_path):
    async with Cluster(3, Reminders, data_dir=tmp_path) as cluster:
        leader = await cluster.leader()
        await leader.propose_many([b"2", b"20"])
        await cluster.crash(leader.id)
        await delays_of(await cluster.leader(), 1)
        await (await cluster.restart(leader.id)).ready()
        await asyncio.gather(*(node.snapshot() for node in cluster.nodes))
        await asyncio.gather(*(node.aclose() for node in cluster.nodes))
        nodes = [await cluster.restart(number) for number in (1, 2, 3)]
        assert min(await delays_of(nodes[0], 2)) >= 0


@pytest.mark.asyncio
async def test_a_leader_that_is_cut_off_does_not_send_its_command_after_its_successor(tmp_path):
    async with Cluster(3, Reminders) as cluster:
        leader = await cluster.leader()
        await leader.propose(b"1000")
        cluster.delay(0.05, source=leader.id)
        await leader.propose(b"0")
        cluster.isolate(leader.id)
        await delays_of(await cluster.leader(), 1)
        cluster.heal()
        await asyncio.sleep(2)  # nothing more happens
        assert len(await leader.query(b"")) == 1


@pytest.mark.slow
@pytest.mark.asyncio
async def test_it_wakes_a_resting_group():
    async with Cluster(3, groups={"desks": Reminders}) as cluster:
        desk = await cluster.groups(1, "desks").open("a")
        await desk.propose(b"60")
        await asyncio.sleep(61)  # it rests after a few seconds, and any call would wake it
        (delay,) = desk.state_machine.delays
        assert 0 <= delay < 1


@pytest.mark.asyncio
async def test_an_idle_schedule_writes_nothing_and_only_the_leader_is_asked():
    class Counting(Reminders):
        asked = 0

        def scheduled_command(self):
            self.asked += 1
            return super().scheduled_command()

    async with Cluster(3, Counting) as cluster:
        leader = await cluster.leader()
        await leader.propose(b"1e300")
        await asyncio.sleep(5)
        before = leader.state_machine.asked, leader.status().commit
        await asyncio.sleep(20)
        assert (leader.state_machine.asked, leader.status().commit) == before
        assert [it.state_machine.asked for it in cluster.nodes if it is not leader] == [0, 0]


@pytest.mark.asyncio
async def test_a_command_waits_for_its_version(tmp_path, caplog):
    class Newer(Reminders, version=2):
        def scheduled_command(self):
            return (self.due[0], b"ring", 2) if self.due else None

    async with Deployment(3, Reminders, tmp_path) as cluster:
        await cluster.wait_agreement()
        await cluster.deploy(Newer, 1, 2)
        node = cluster.nodes[0]
        if (leader := await cluster.leader()) is not node:
            await leader.transfer_leader(1)
        await node.propose(b"0")
        await until(lambda: "node 3 knows only version 1" in caplog.text, "the warning")
        assert await node.query(b"") == []
        await cluster.deploy(Newer, 3)
        await delays_of(node, 1)
        assert node.status().machine_version == 2


class Raising(Reminders):
    def apply(self, entry):
        if entry.data == b"ring":
            raise KeyError("no bell")
        super().apply(entry)


class Forgetful(Reminders):
    def apply(self, entry):
        if entry.data != b"ring":
            super().apply(entry)


def returning(value):
    return type("Wrong", (Reminders,), {"scheduled_command": lambda self: value})


@pytest.mark.mostly_slow
@pytest.mark.asyncio
@pytest.mark.parametrize(
    ("kind", "logged", "entries_max"),
    [
        (Raising, "no bell", 40),
        (Forgetful, "100 scheduled commands in a row", 850),
        (returning((0, "ring")), "it must be bytes", 5),
        (returning(("soon", b"ring")), "it must be a number", 5),
        (returning(b"ring"), "it must be (time, command)", 5),
        (returning((0, b"ring", 2)), "knows only version 1", 5),
        (returning((0, bytes(9 << 20))), "max_entry_bytes", 5),
    ],
)
async def test_a_schedule_that_cannot_work_is_logged_and_slows_down(kind, logged, entries_max, caplog):
    async with Cluster(1, kind) as cluster:
        (node,) = cluster.nodes
        await node.propose(b"0")
        await asyncio.sleep(120)
        assert 1 <= len(errors(caplog, logged)) < 8
        assert node.status().commit < entries_max


@pytest.mark.asyncio
async def test_a_date_in_place_of_a_time_of_the_cluster_is_pointed_out(caplog):
    async with Cluster(1, Reminders) as cluster:
        await cluster.nodes[0].propose(b"1800000000")
        await until(lambda: "is due in 57 years" in caplog.text, "the warning")


@pytest.mark.asyncio
async def test_many_things_that_are_due_at_one_time_are_all_handled_soon():
    async with Cluster(1, Reminders) as cluster:
        await cluster.nodes[0].propose_many([b"1"] * 300)  # one batch, so they have one time
        assert max(await delays_of(cluster.nodes[0], 300)) < 5


@pytest.mark.asyncio
async def test_advance_returns_when_all_that_is_due_has_been_applied():
    async with Cluster(3, Reminders, groups={"desks": Reminders}) as cluster:
        callers = cluster.nodes[0], await cluster.groups(2, "desks").open("a")
        for caller in callers:
            await caller.propose_many([b"600", b"601", b"602", b"9000"])
        await cluster.advance(700)
        assert [len(caller.state_machine.delays) for caller in callers] == [3, 3]


@pytest.mark.real_time
def test_a_blocking_node_has_a_schedule_and_watches(tmp_path):
    with aioraft.sync.Node.from_env(state_machine=Reminders, data_dir=tmp_path) as node:
        answers = node.watch(b"", result=list[float])
        assert next(answers) == []
        node.propose(b"0.01")
        assert len(next(answers)) == 1


@pytest.mark.slow
@pytest.mark.real_time
def test_the_simulation_checks_scheduled_commands_too():
    class Local(Reminders):
        def apply(self, entry):
            return id(self) if entry.data == b"ring" else super().apply(entry)

    Simulation(1, 3, Reminders, command=[b"0.01"]).run()
    with pytest.raises(SimulationError, match="ring"):
        Simulation(1, 3, Local, command=[b"0.01"]).run()
